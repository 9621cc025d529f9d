//! The warnings of a job that is done. Whatever vp drops or guesses gets one, because nobody
//! watches all results of a large batch.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kind of a warning. Code branches on this, and people read the message.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum WarningCode {
    /// The end of the source is missing.
    Truncated,
    /// The result lacks a part of a track, or shows it with errors.
    Incomplete,
    /// A damaged track made ffmpeg fail, so only the video and one audio track are kept.
    DamagedTrack,
    /// A part of a track is left out, because its timestamps overlap.
    DamagedTimestamps,
    /// The source is a transport stream with several programs.
    ProgramsLeftOut,
    /// The source has further video tracks.
    VideoLeftOut,
    /// An audio track cannot be decoded.
    AudioLeftOut,
    /// Subtitles are not plain text.
    SubtitlesLeftOut,
    /// A subtitle file that came with the video is left out, entirely or in part.
    SubtitleFileLost,
    /// The source has more audio or subtitle tracks than a job takes.
    TooManyTracks,
    /// Chapters, titles, subtitles or channels exceed a limit, and are cut off.
    LimitReached,
    /// The source does not say which speakers its audio channels are for.
    ChannelsGuessed,
    /// The colours are wrong, because the video has no layer without Dolby Vision.
    DolbyVision,
    /// The alpha channel is ignored, because it would hide the entire video.
    AlphaIgnored,
    /// An output lacks the CEA-608 captions that are inside the source's video.
    ClosedCaptionsLost,
    /// The loudness of an audio track differs from the setting.
    LoudnessMissed,
    /// The recipe asks for generated captions, but there are none.
    NoCaptions,
    /// The recording of a broadcast lacks something that the publisher has sent.
    LiveInputLost,
    /// A broadcast or an export has no single recording of everything that was asked for.
    NotRecorded,
    /// A function has failed on a broadcast, so rows are missing or frames are black.
    FunctionFailed,
    /// The directory to which a batch has delivered also holds files of an earlier delivery.
    LeftoverFiles,
}

/// Something that the outputs of a job lack, or that vp had to guess.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// Python has a built-in `Warning`.
#[schemars(rename = "JobWarning")]
pub struct Warning {
    pub code: WarningCode,
    /// Complete sentences for the user.
    pub message: String,
}

impl Warning {
    pub fn new(code: WarningCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}
