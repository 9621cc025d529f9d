//! How the channels of an audio track are mixed down to stereo.

use serde::{Deserialize, Serialize};

use crate::model::source::Stream;

/// The share of one channel in each side of a stereo mix, as factors of its amplitude.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pan {
    pub left: f64,
    pub right: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Mix {
    /// ffmpeg mixes this layout down by itself, even if it changes midway.
    #[default]
    Standard,
    /// ffmpeg would refuse this layout or drop some of its channels. Each channel has the name that
    /// the filter `pan` knows it by, such as `c3` or `TFL`.
    Channels(Vec<(String, Pan)>),
    /// Each channel is a mono stream of its own, as in a broadcast master.
    Streams(Vec<(Stream, Pan)>),
}

impl Mix {
    pub fn is_standard(&self) -> bool {
        *self == Self::Standard
    }
}
