//! The commands of a live chunk. Its encoded frames keep their own times.

use std::ops::Range;

use num_rational::Rational64;
use serde_json::json;

use crate::encode::args::Args;
use crate::encode::command::Commands;
use crate::encode::encoders::{self, Scope};
use crate::encode::files::{INPUT, neighbour_file};
use crate::encode::filters::scaling::{self, Target};
use crate::encode::filters::timing;
use crate::encode::inputs;
use crate::encode::passes::{FunctionStep, Pass};
use crate::encode::video_outputs::{Branch, map_outputs, split_into};
use crate::model::function::{EntryPoint, Window};
use crate::model::live_chunk::{CLOCK, LiveChunk, Surroundings};
use crate::model::source::VideoTrack;
use crate::model::time::to_f64;

/// Builds the commands of one chunk.
pub struct LiveCommands<'a> {
    pub job: Commands<'a>,
    pub track: &'a VideoTrack,
    pub around: &'a Surroundings<'a>,
}

impl LiveCommands<'_> {
    /// Returns the pass that encodes the video renditions with these indexes, after any transform.
    pub fn create_video_pass(&self, indexes: &[usize]) -> Pass {
        if let Some(index) = self.job.renditions.transform() {
            return self.create_function_pass(index, Some(self.encode_transformed(index, indexes)));
        }

        let chunk = self.around.chunk;
        let mut filters = self.prepare_frames();
        filters.extend(self.select_frames(chunk.sent.ticks.clone(), 1.into()));
        let branches = self.create_branches(self.track, indexes);
        Pass { ffmpeg: self.decode(INPUT, filters, &branches), function: None }
    }

    /// Returns a pass that encodes black frames instead. It does not open the video, so no frame
    /// can bypass a transform.
    pub fn create_black_pass(&self, indexes: &[usize]) -> Pass {
        let VideoTrack { size, timing, .. } = self.track;
        let shown = &self.around.chunk.shown_ticks;
        let frames = (CLOCK.seconds(shown.end - shown.start) * to_f64(timing.rate)).round();
        let filters = vec![
            format!("color=black:s={}x{}:r={}", size.width, size.height, timing.rate),
            format!("trim=end_frame={},settb={}", frames.max(1.0), CLOCK.0),
            format!("setpts=PTS+{}", shown.start),
        ];

        let branches = self.create_branches(self.track, indexes);
        let mut args = inputs::set_threads(1);
        args.extend(split_into("", filters, &branches));
        args.extend(map_outputs(&branches));
        Pass { ffmpeg: args, function: None }
    }

    /// Returns the pass that makes the rows of the function with this index, unless the chunk has
    /// no frame for it.
    pub fn create_rows_pass(&self, index: usize) -> Option<Pass> {
        let has_frames = !self.find_window(index).called.is_empty();
        has_frames.then(|| self.create_function_pass(index, None))
    }

    /// Writes the row that stands for all those that this function has not made for the chunk.
    pub fn write_gap(&self, index: usize, reason: &str) -> Vec<u8> {
        let LiveChunk { ticks, wall_clock, .. } = self.around.chunk;
        let called = self.find_window(index).called;
        let span_s = CLOCK.seconds(called.start)..CLOCK.seconds(called.end.max(ticks.end));
        write_gap_row(span_s.clone(), wall_clock.to_unix_ms(span_s.start), reason)
    }

    /// Returns the interval of the timeline that the functions with this entry point need to see.
    pub fn find_decoded_ticks(&self, entry_point: EntryPoint) -> Range<i64> {
        let mut ticks = self.around.chunk.sent.ticks.clone();
        for index in self.job.renditions.find_functions(entry_point) {
            let Window { called, decoded } = self.find_window(index);
            if !called.is_empty() {
                ticks = ticks.start.min(decoded.start)..ticks.end.max(decoded.end);
            }
        }
        ticks
    }

    fn find_window(&self, index: usize) -> Window {
        self.job.renditions.functions[index].find_live_window(self.track, self.around)
    }

    fn create_function_pass(&self, index: usize, encoder: Option<Args>) -> Pass {
        let Surroundings { chunk, neighbours } = self.around;
        let Window { called, decoded } = self.find_window(index);

        let mut step = FunctionStep::new(self.job.renditions, index, self.track, called);
        step.encoder = encoder;
        step.settings.wall_clock = Some(chunk.wall_clock);
        for neighbour in neighbours {
            if intersect(&neighbour.sent.ticks, &decoded).is_empty() {
                continue;
            }
            let decoder = self.decode_for_function(index, neighbour);
            if neighbour.number < chunk.number {
                step.earlier_decoders.push(decoder);
            } else {
                step.later_decoders.push(decoder);
            }
        }
        Pass { ffmpeg: self.decode_for_function(index, chunk), function: Some(step) }
    }

    /// Decodes the frames that were sent for the chunk or a neighbour, with their own times.
    fn decode_for_function(&self, index: usize, chunk: &LiveChunk) -> Args {
        let function = &self.job.renditions.functions[index];
        let decoded = intersect(&chunk.sent.ticks, &self.find_window(index).decoded);

        let mut filters = self.select_frames(decoded, function.interval_ticks(self.track));
        filters.extend(scaling::scale_for_function(self.track, function.size(self.track)));
        let branches = [Branch { label: 0, filters, output: encoders::write_to_function(CLOCK) }];

        let is_own = chunk.number == self.around.chunk.number;
        let file = if is_own { INPUT.to_owned() } else { neighbour_file(chunk.number) };
        self.decode(&file, self.prepare_frames(), &branches)
    }

    fn decode(&self, file: &str, filters: Vec<String>, branches: &[Branch]) -> Args {
        let mut args = inputs::set_threads(1);
        args.extend(inputs::configure_video(self.track, "v:0"));
        args.extend(inputs::open_chunk_in(file, self.job.source, self.job.limits));
        args.extend(split_into("[0:v:0]", filters, branches));
        args.extend(map_outputs(branches));
        args
    }

    fn encode_transformed(&self, index: usize, indexes: &[usize]) -> Args {
        let size = self.job.renditions.functions[index].size(self.track);
        let mut track = self.track.clone();
        track.colours = scaling::describe_transformed(&track.colours, size);

        let mut filters = vec![format!("settb={}", CLOCK.0)];
        filters.extend(scaling::convert_transformed(&track, size));
        let branches = self.create_branches(&track, indexes);

        let mut args = inputs::set_threads(1);
        args.extend(inputs::open_transformed());
        args.extend(split_into("[0:0]", filters, &branches));
        args.extend(map_outputs(&branches));
        args
    }

    fn prepare_frames(&self) -> Vec<String> {
        let mut filters = Vec::from_iter(scaling::clear_refused_matrix(self.track));
        filters.extend(timing::deinterlace(self.track));
        filters.extend(scaling::turn(self.track));
        filters
    }

    /// Moves the input onto the timeline, and keeps the first frame of each interval in `ticks`.
    fn select_frames(&self, ticks: Range<i64>, interval_ticks: Rational64) -> Vec<String> {
        let shift = CLOCK.at(-LiveChunk::VIDEO_OFFSET_TICKS);
        timing::sample(self.track, shift, ticks, interval_ticks)
    }

    /// `track` describes the frames that reach the branches.
    fn create_branches(&self, track: &VideoTrack, indexes: &[usize]) -> Vec<Branch> {
        let create = |&index: &usize| {
            let video = &self.job.renditions.videos[index];
            let target = Target::Video(video.settings.effect, video.matrix);
            Branch {
                label: index,
                filters: scaling::scale(track, video.size, target),
                output: encoders::encode_video(&track.timing, video, index, Scope::Chunk),
            }
        };
        indexes.iter().map(create).collect()
    }
}

/// Writes the row that stands for all that are missing in this interval of the timeline.
pub fn write_gap_row(span_s: Range<f64>, unix_ms: i64, reason: &str) -> Vec<u8> {
    let [time_s, end_s] = [span_s.start, span_s.end].map(|time_s| (time_s * 1e6).round() / 1e6);
    let gap = json!({"end_s": end_s, "reason": reason});
    format!("{{\"time_s\": {time_s:?}, \"unix_ms\": {unix_ms}, \"vp_gap\": {gap}}}\n").into()
}

fn intersect(one: &Range<i64>, other: &Range<i64>) -> Range<i64> {
    one.start.max(other.start)..one.end.min(other.end)
}
