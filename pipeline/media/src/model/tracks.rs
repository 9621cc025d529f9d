//! Says what has become of each track of a source, for `--dry-run` and `vpctl jobs show`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::renditions::Renditions;
use crate::model::source::{Source, Stream};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrackUse {
    Kept,
    /// The track is one channel of an audio track of the outputs.
    Joined,
    LeftOut,
}

/// One track of the source, and what has become of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceTrack {
    /// ffprobe's index of the stream.
    pub index: usize,
    /// What the track is, such as `audio, ac3, 6 channels, eng`.
    pub description: String,
    pub usage: TrackUse,
    /// Where the track is in the outputs, or why it is not.
    pub explanation: String,
}

impl fmt::Display for SourceTrack {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, description, usage, explanation } = self;
        let usage = match usage {
            TrackUse::Kept => "kept as",
            TrackUse::Joined => "joined into",
            TrackUse::LeftOut => "left out, because",
        };
        write!(formatter, "{index} ({description}): {usage} {explanation}")
    }
}

/// Lists the tracks of the source. Unlike [`Source::tracks`], this knows the trim and the recipe.
pub fn list_tracks(source: &Source, renditions: &Renditions) -> Vec<SourceTrack> {
    let used_indexes = list_used_streams(source, renditions);

    let mut tracks = source.tracks.clone();
    for track in &mut tracks {
        if track.usage == TrackUse::LeftOut || used_indexes.contains(&track.index) {
            continue;
        }
        let is_available = source.streams().any(|stream| stream.index == track.index);
        let explanation =
            if is_available { "the recipe does not use it" } else { "it is outside the trim" };
        track.leave_out(explanation);
    }
    tracks
}

impl SourceTrack {
    pub(crate) fn leave_out(&mut self, explanation: &str) {
        self.usage = TrackUse::LeftOut;
        explanation.clone_into(&mut self.explanation);
    }
}

fn list_used_streams(source: &Source, renditions: &Renditions) -> Vec<usize> {
    let mut streams: Vec<&Stream> = Vec::new();
    if renditions.decodes_video() {
        streams.extend(source.video_track.as_ref().map(|track| &track.stream));
    }
    for (_, track) in renditions.audio_tracks(source) {
        streams.extend(track.streams());
    }
    if renditions.has_subtitles() {
        streams.extend(source.subtitles.iter().map(|track| &track.stream));
    }
    streams.iter().map(|stream| stream.index).collect()
}
