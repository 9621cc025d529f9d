//! The outputs of ffmpeg for audio renditions, loudness measurements and subtitles.

use crate::encode::args::{Args, args};
use crate::encode::filters::audio::{self, Filters};
use crate::encode::loudness::{Gain, list_trials};
use crate::encode::{encoders, files, inputs};
use crate::model::aac::{self, AAC_FRAME, OVERLAP_AFTER, OVERLAP_BEFORE};
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Mix, Source, Stream};
use crate::model::task::AudioChunk;

/// Builds the outputs for one chunk, or for the entire source if `chunk` is `None`. Tracks that are
/// not in the chunk's slice are skipped.
pub(super) struct AudioOutputs<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    pub chunk: Option<&'a AudioChunk>,
}

impl AudioOutputs<'_> {
    pub fn encode_renditions(&self, gains: &[Gain]) -> Args {
        let mut args = Args::new();
        for (index, rendition) in self.renditions.audios.iter().enumerate() {
            if rendition.is_copy {
                // The track is decoded only to reveal any damage.
                let stream = self.locate(&self.source.audio_tracks[rendition.track_index].stream);
                args.extend(
                    stream.into_iter().flat_map(|map| args!["-map", map, "-f", "null", "-"]),
                );
                continue;
            }
            let gain = gains.get(rendition.track_index);
            if let Some(filters) = self.filter_track(rendition.track_index, gain) {
                args.extend(self.map_track(rendition.track_index, filters, index));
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
                if let Some(mut filters) = self.filter_track(track_index, gain.as_ref()) {
                    let file = files::loudness_file(track_index, trial);
                    filters.common.push(audio::measure_loudness(track, &file));
                    args.extend(self.map_track(track_index, filters, trial));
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

    /// Precedes input 0. By default, ffmpeg discards each cue that is not UTF-8.
    pub fn keep_all_cues(&self) -> Args {
        let has_track =
            self.source.subtitles.iter().any(|track| self.locate(&track.stream).is_some());
        if has_track { args!["-sub_charenc_mode", "ignore"] } else { Args::new() }
    }

    pub fn extract_subtitles(&self) -> Args {
        let mut args = Args::new();
        if !self.renditions.has_subtitles() {
            return args;
        }
        for (index, track) in self.source.subtitles.iter().enumerate() {
            if let Some(stream) = self.locate(&track.stream) {
                let file = files::subtitles_file(index, track.is_ass);
                let format = if track.is_ass { "ass" } else { "webvtt" };
                args.extend(args!["-map", &stream, "-c:s", format, "-f", format, file]);

                // No decoder reads UTF-16, so the task also gets the packets and a list of them.
                for format in ["data", "framecrc"].into_iter().filter(|_| !track.is_ass) {
                    let file = files::subtitle_packets_file(index, format);
                    args.extend(args!["-map", &stream, "-c", "copy", "-f", format, file]);
                }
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

    /// Feeds the next output from a track. The outputs of one track need different `number`s.
    fn map_track(&self, track_index: usize, filters: Filters, number: usize) -> Args {
        let track = &self.source.audio_tracks[track_index];
        let Mix::Streams(channels) = &track.mix else {
            let stream = match self.chunk {
                Some(_) => self.locate(&track.stream).unwrap_or_default(),
                None => inputs::locate_unchunked_audio(self.source, track_index),
            };
            return args!["-map", stream, "-af", filters.into_chain()];
        };

        let inputs: Vec<_> = channels
            .iter()
            .filter_map(|(stream, pan)| Some((self.locate(stream)?, *pan)))
            .collect();
        let output = format!("audio{track_index}_{number}");
        let graph = filters.into_graph(track, &inputs, &output);
        args!["-filter_complex", graph, "-map", format!("[{output}]")]
    }

    /// Returns `None` if the chunk's slice lacks the track.
    fn filter_track(&self, track_index: usize, gain: Option<&Gain>) -> Option<Filters> {
        let track = &self.source.audio_tracks[track_index];
        let Some(chunk) = self.chunk else {
            return Some(audio::prepare_unchunked(track, self.source.trim, gain));
        };

        let mut shifts = Vec::new();
        for stream in track.streams() {
            shifts.push(chunk.input.stream(stream)?.shift);
        }
        let boundary = aac::start_sample(track, chunk.segments.start);
        let start_sample = (boundary - OVERLAP_BEFORE * AAC_FRAME).max(0);
        let end_sample = self.find_end_sample(track, chunk);
        Some(audio::prepare_chunk(track, &shifts, start_sample, end_sample, gain))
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
