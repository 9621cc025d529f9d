//! Says what has become of each track of a source, for `--dry-run` and `vpctl jobs show`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// Sentences that say why it is copied or encoded, and which renditions or frames are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub decisions: Vec<String>,
}

impl fmt::Display for SourceTrack {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, description, usage, explanation, .. } = self;
        let usage = match usage {
            TrackUse::Kept => "kept as",
            TrackUse::Joined => "joined into",
            TrackUse::LeftOut => "left out, because",
        };
        write!(formatter, "{index} ({description}): {usage} {explanation}")
    }
}

impl SourceTrack {
    pub(crate) fn leave_out(&mut self, explanation: &str) {
        self.usage = TrackUse::LeftOut;
        explanation.clone_into(&mut self.explanation);
    }
}
