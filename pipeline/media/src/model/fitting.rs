//! What planning has found out about a source, so that its renditions can be fitted to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The average bitrate of a track in kbit/s, if every player takes it as it is. Otherwise it is the
/// obstacle, which completes the sentence "The track is encoded, because".
pub type Copyable = Result<u32, String>;

/// The obstacle for a track with broken packets.
pub const DAMAGED: &str = "it is damaged";

/// The facts that decide which tracks are copied, and which renditions are left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitting {
    pub video: Copyable,
    /// These belong to the source's audio tracks. Those without one cannot be copied.
    pub audios: Vec<Copyable>,
    /// The obstacle for every track that would otherwise be copied.
    pub veto: Option<String>,
    pub trial: Trial,
}

impl Fitting {
    /// Describes a source of which nothing can be copied.
    pub fn new(obstacle: &str, trial: Trial) -> Self {
        let video = Err(obstacle.to_owned());
        Self { video, audios: Vec::new(), veto: Some(obstacle.to_owned()), trial }
    }
}

/// The result of encoding a few seconds of the video. It is empty if there was no such trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The key is [`crate::model::video_rendition::VideoRendition::trial_key`].
    pub bitrates: BTreeMap<String, Bitrate>,
    pub has_closed_captions: bool,
    /// An obstacle to copying that only the packets or the decoder have revealed.
    pub obstacle: Option<String>,
}

/// An estimate for one rendition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bitrate {
    pub average_kbps: u32,
    /// The bitrate of the most demanding part of the video.
    pub highest_kbps: u32,
}
