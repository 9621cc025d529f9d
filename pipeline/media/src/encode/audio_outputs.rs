//! The outputs of ffmpeg for audio renditions, loudness measurements and subtitles.

use crate::encode::args::{Args, args};
use crate::encode::filters::audio;
use crate::encode::loudness::{Gain, list_trials};
use crate::encode::{encoders, files, inputs};
use crate::model::aac::{self, AAC_FRAME, OVERLAP_AFTER, OVERLAP_BEFORE};
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Source, Stream};
use crate::model::task::AudioChunk;

/// Builds the outputs for one chunk, or for the entire source if `chunk` is `None`. Tracks that are
/// not in the chunk's slice are skipped.
pub(super) struct AudioOutputs<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    pub chunk: Option<&'a AudioChunk>,
}

/// An input stream, as `-map` names it, and the filters to apply to it.
struct FilteredStream {
    stream: String,
    filters: Vec<String>,
}

impl FilteredStream {
    fn into_args(self) -> Args {
        args!["-map", self.stream, "-af", self.filters.join(",")]
    }
}

impl AudioOutputs<'_> {
    pub fn encode_renditions(&self, gains: &[Gain]) -> Args {
        let mut args = Args::new();
        for (index, rendition) in self.renditions.audios.iter().enumerate() {
            let gain = gains.get(rendition.track_index);
            if let Some(stream) = self.filter_track(rendition.track_index, gain) {
                args.extend(stream.into_args());
                args.extend(encoders::encode_audio(rendition, index));
            }
        }
        args
    }

    /// Measures each track once for each of its trial gains.
    pub fn measure_loudness(&self, previous_gains: &[Gain]) -> Args {
        let mut args = Args::new();
        for (track_index, track) in self.renditions.audio_tracks(self.source) {
            for (trial, gain) in list_trials(previous_gains.get(track_index)).iter().enumerate() {
                if let Some(mut stream) = self.filter_track(track_index, gain.as_ref()) {
                    let file = files::loudness_file(track_index, trial);
                    stream.filters.push(audio::measure_loudness(track, &file));
                    args.extend(stream.into_args());
                    args.extend(args!["-f", "null", "-"]);
                }
            }
        }
        args
    }

    /// Lists the packets of each audio track, so that the task can check that none is missing.
    pub fn list_packets(&self) -> Args {
        let mut args = Args::new();
        for (index, track) in self.source.audio_tracks.iter().enumerate() {
            if let Some(stream) = self.locate(&track.stream) {
                let file = files::packets_file(index);
                args.extend(args!["-map", stream, "-c", "copy", "-f", "framecrc", file]);
            }
        }
        args
    }

    pub fn extract_subtitles(&self) -> Args {
        let mut args = Args::new();
        if !self.renditions.has_subtitles() {
            return args;
        }
        for (index, track) in self.source.subtitles.iter().enumerate() {
            if let Some(stream) = self.locate(&track.stream) {
                let file = files::subtitles_file(index);
                args.extend(args!["-map", stream, "-c:s", "webvtt", "-f", "webvtt", file]);
            }
        }
        args
    }

    /// Returns the value of `-map` for a stream of the source, if input 0 contains it.
    fn locate(&self, stream: &Stream) -> Option<String> {
        match self.chunk {
            Some(chunk) => Some(format!("0:{}", chunk.input.stream(stream)?.specifier)),
            None => Some(format!("0:{}", stream.index)),
        }
    }

    fn filter_track(&self, track_index: usize, gain: Option<&Gain>) -> Option<FilteredStream> {
        let track = &self.source.audio_tracks[track_index];
        let Some(chunk) = self.chunk else {
            return Some(FilteredStream {
                stream: inputs::locate_unchunked_audio(self.source, track_index),
                filters: audio::prepare_unchunked(track, self.source.trim, gain),
            });
        };

        let shift = chunk.input.stream(&track.stream)?.shift;
        let boundary = aac::start_sample(track, chunk.segments.start);
        let start_sample = (boundary - OVERLAP_BEFORE * AAC_FRAME).max(0);
        let end_sample = self.find_end_sample(track, chunk);
        Some(FilteredStream {
            stream: self.locate(&track.stream)?,
            filters: audio::prepare_chunk(track, shift, start_sample, end_sample, gain),
        })
    }

    /// Returns the output sample at which encoding stops, or `None` to go on until the input ends.
    fn find_end_sample(&self, track: &AudioTrack, chunk: &AudioChunk) -> Option<i64> {
        if !chunk.is_last_for(track) {
            return Some(aac::start_sample(track, chunk.segments.end) + OVERLAP_AFTER * AAC_FRAME);
        }
        let is_end_trimmed = self.source.trim.is_some_and(|trim| trim.duration_s.is_some());
        is_end_trimmed.then(|| (track.end_s * f64::from(track.output_rate())).round() as i64)
    }
}
