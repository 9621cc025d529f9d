//! Lists the processes of a task that decodes video. Without a function, that is one ffmpeg.
//!
//! ```text
//! rows        ffmpeg ──frames──> Python ──> JSON Lines
//! transform   ffmpeg ──frames──> Python ──frames──> ffmpeg ──> video renditions, stills
//!               └──> audio, subtitles, checksums
//! ```
//!
//! The second ffmpeg does not open the source, so no frame can bypass `transform`.

use std::ops::Range;

use num_rational::Rational64;
use serde::Serialize;

use crate::encode::args::Args;
use crate::encode::command::Commands;
use crate::encode::files;
use crate::encode::filters::timing;
use crate::encode::loudness::Gain;
use crate::model::function::{EntryPoint, Function, Interface};
use crate::model::live_chunk::WallClock;
use crate::model::renditions::Renditions;
use crate::model::source::{Size, VideoTrack};
use crate::model::task::VideoChunk;
use crate::model::time::TimeBase;

/// Processes that run at the same time, and decode the task's input once.
pub struct Pass {
    /// The arguments of the ffmpeg that reads the input. It writes a function's frames to its
    /// descriptor 0, because 1 carries its progress.
    pub ffmpeg: Args,
    pub function: Option<FunctionStep>,
}

impl Pass {
    /// Returns whether it makes renditions instead of rows.
    pub fn encodes(&self) -> bool {
        self.function.as_ref().is_none_or(|step| step.encoder.is_some())
    }
}

pub struct FunctionStep {
    pub name: String,
    pub function: Function,
    pub settings: RunnerSettings,
    /// The arguments of the ffmpeg that reads the frames of `transform` from its standard input.
    pub encoder: Option<Args>,
    /// The file for the rows, if the function is no transform.
    pub rows_file: Option<String>,
    /// These ffmpegs decode the neighbours of a live chunk, before and after that of the pass.
    pub earlier_decoders: Vec<Args>,
    pub later_decoders: Vec<Args>,
}

/// What `pipeline/python/functions/runner.py` needs to know about a task.
#[derive(Serialize)]
pub struct RunnerSettings {
    entry_point: EntryPoint,
    #[serde(flatten)]
    size: Size,
    time_base: TimeBase,
    rate: Rational64,
    interval_ticks: Rational64,
    called: Range<i64>,
    frames_before: u32,
    frames_after: u32,
    timeout_s: u32,
    memory_mb: u32,
    /// Only a broadcast has this. It also goes on after an exception.
    pub(super) wall_clock: Option<WallClock>,
}

impl FunctionStep {
    /// Prepares the calls of the function with this index, for the frames within `called`.
    pub(super) fn new(
        renditions: &Renditions,
        index: usize,
        track: &VideoTrack,
        called: Range<i64>,
    ) -> Self {
        let applied = &renditions.functions[index];
        let Interface { frames_before, frames_after, timeout_s, memory_mb, .. } =
            applied.function.interface;

        let settings = RunnerSettings {
            entry_point: applied.entry_point,
            size: applied.size(track),
            time_base: track.stream.time_base,
            rate: track.timing.encoder_rate(),
            interval_ticks: applied.interval_ticks(track),
            called,
            frames_before,
            frames_after,
            timeout_s,
            memory_mb,
            wall_clock: None,
        };
        Self {
            name: applied.name.clone(),
            function: applied.function.clone(),
            settings,
            encoder: None,
            rows_file: (applied.entry_point == EntryPoint::Rows).then(|| files::rows_file(index)),
            earlier_decoders: Vec::new(),
            later_decoders: Vec::new(),
        }
    }
}

impl Commands<'_> {
    /// Lists the passes of a video chunk. Each one writes the checksums of the boundary frames.
    pub fn list_chunk_passes(&self, track: &VideoTrack, chunk: &VideoChunk) -> Vec<Pass> {
        let mut passes = Vec::new();
        for index in self.renditions.find_functions(EntryPoint::Rows) {
            let ffmpeg = self.decode_chunk(track, chunk, Some(index));
            passes.push(self.create_pass(ffmpeg, Some(index), Some(chunk)));
        }

        if self.renditions.has_images_in(&chunk.span()) {
            let ffmpeg = self.encode_video_chunk(track, chunk);
            passes.push(self.create_pass(ffmpeg, self.renditions.transform(), Some(chunk)));
        }
        passes
    }

    /// Lists the passes over the entire file.
    pub fn list_unchunked_passes(&self, file: &str, gains: &[Gain]) -> Vec<Pass> {
        let mut passes = Vec::new();
        for index in self.renditions.find_functions(EntryPoint::Rows) {
            let ffmpeg = self.decode_unchunked_for_rows(file, index);
            passes.push(self.create_pass(ffmpeg, Some(index), None));
        }

        if self.renditions.has_images() || !self.renditions.audios.is_empty() {
            let ffmpeg = self.encode_unchunked(file, gains);
            passes.push(self.create_pass(ffmpeg, self.renditions.transform(), None));
        }
        passes
    }

    fn create_pass(&self, ffmpeg: Args, index: Option<usize>, chunk: Option<&VideoChunk>) -> Pass {
        let (Some(index), Some(track)) = (index, &self.source.video_track) else {
            return Pass { ffmpeg, function: None };
        };
        let called = timing::find_window(track, self.source.trim, chunk, index).called;

        let mut step = FunctionStep::new(self.renditions, index, track, called);
        if step.rows_file.is_none() {
            step.encoder = Some(self.encode_transformed(track, step.settings.size, chunk));
        }
        Pass { ffmpeg, function: Some(step) }
    }
}
