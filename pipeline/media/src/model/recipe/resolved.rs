//! A recipe after validation. Ingest stores it in the job's plan, and all later steps read it from
//! there, so a change to the recipe's file cannot affect a running job.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::edits::Edits;
use crate::model::function::Function;

/// A valid recipe with all defaults filled in.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    /// The file name without `.yaml`.
    pub name: String,
    /// The recipe's title in the web app's menu.
    pub summary: String,
    /// There is always at least one output.
    pub outputs: Vec<Output>,
    /// In a job's plan, these include the edits of the job itself.
    pub edits: Edits,
    /// The image of the recipe's own watermark. A plan stores it as an artifact instead.
    #[serde(skip)]
    pub watermark_png: Option<Vec<u8>>,
    /// The name of the function through which the frames of all videos and stills pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transform: Option<String>,
    #[serde(default, skip_serializing_if = "LiveVideo::is_ladder")]
    pub live_video: LiveVideo,
    /// The version of each function that the recipe names. [`Self::bind`] adds them after parsing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, Function>,
}

impl Recipe {
    /// Returns the names of the functions that must be bound before a job is planned.
    pub fn function_names(&self) -> BTreeSet<String> {
        self.list_row_functions().chain(&self.transform).cloned().collect()
    }

    /// Chooses the version of a function that the recipe names.
    ///
    /// # Errors
    /// The function does not define what the recipe needs from it.
    pub fn bind(&mut self, name: &str, function: Function) -> Result<(), String> {
        let needs_transform = self.transform.as_deref() == Some(name);
        let needs_rows = self.list_row_functions().any(|other| other == name);
        for (entry_point, is_missing) in [
            ("transform", needs_transform && !function.interface.has_transform),
            ("rows", needs_rows && !function.interface.has_rows),
        ] {
            if is_missing {
                return Err(format!(
                    "the recipe {} needs the function {name} to define {entry_point}(frame)",
                    self.name
                ));
            }
        }
        self.functions.insert(name.to_owned(), function);
        Ok(())
    }

    fn list_row_functions(&self) -> impl Iterator<Item = &String> {
        self.outputs.iter().filter_map(|output| match &output.kind {
            Kind::Rows { function } => Some(function),
            _ => None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The name of the output's main file.
    pub name: String,
    pub kind: Kind,
}

/// The kind of an output, with its settings.
///
/// A height is that of the 16:9 box into which the video is fitted. An output whose `audio` is
/// `None` is muted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Transcode {
        height: Option<u32>,
        excerpt: Option<Excerpt>,
        video: VideoSettings,
        audio: Option<AudioSettings>,
    },
    Hls {
        heights: Vec<u32>,
        /// The recipe lists no heights, so those that no viewer gains from are left out.
        #[serde(default, skip_serializing_if = "Not::not")]
        is_fitted: bool,
        /// There is one entry for each codec, and H.264 comes first.
        videos: Vec<VideoSettings>,
        audio: Option<AudioSettings>,
    },
    Audio {
        audio: AudioSettings,
    },
    Poster {
        height: Option<u32>,
    },
    ContactSheet {
        grid: Grid,
    },
    Thumbnails {
        every_s: u32,
        grid: Grid,
    },
    Captions {
        /// The language is detected if this is `None`.
        language: Option<String>,
    },
    Rows {
        function: String,
    },
}

impl Kind {
    /// Returns the value of `kind` in a recipe's file.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Transcode { .. } => "transcode",
            Self::Hls { .. } => "hls",
            Self::Audio { .. } => "audio",
            Self::Poster { .. } => "poster",
            Self::ContactSheet { .. } => "contact_sheet",
            Self::Thumbnails { .. } => "thumbnails",
            Self::Captions { .. } => "captions",
            Self::Rows { .. } => "rows",
        }
    }

    pub(super) fn find_av1_preset(&self) -> Option<&str> {
        let videos = match self {
            Self::Transcode { video, .. } => std::slice::from_ref(video),
            Self::Hls { videos, .. } => videos,
            _ => &[],
        };
        videos.iter().find(|video| video.codec == Codec::Av1).map(|video| video.preset.as_str())
    }
}

/// A clip that lasts `seconds`, and starts after `start_percent` of the video's duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    pub seconds: u32,
    pub start_percent: u32,
}

/// The layout of a sheet of stills, each of which is `tile_width` pixels wide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grid {
    pub columns: u32,
    pub rows: u32,
    pub tile_width: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    #[default]
    None,
    Grayscale,
    Edges,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LiveVideo {
    #[default]
    Ladder,
    Copy,
    None,
}

impl LiveVideo {
    pub fn is_ladder(&self) -> bool {
        *self == Self::Ladder
    }
}

/// H.264 is encoded by x264, and AV1 by SVT-AV1.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Codec {
    #[default]
    H264,
    Av1,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VideoSettings {
    pub codec: Codec,
    pub effect: Effect,
    /// The encoder's own name for the preset, such as `veryfast` or `7`.
    pub preset: String,
    /// The constant rate factor, on the encoder's own scale.
    pub crf: u32,
    /// The encoder threads of an unchunked transcode. The recipe fixes their number, because the
    /// output bytes depend on it.
    pub threads: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_fps: Option<u32>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_always_encoded: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub keeps_repeats: bool,
}

/// The settings with which each audio track is encoded as AAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AudioSettings {
    pub bitrate_kbps: u32,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_always_encoded: bool,
}

impl AudioSettings {
    pub(crate) const DEFAULT_KBPS: u32 = 128;
    pub(crate) const DEFAULT: Self =
        Self { bitrate_kbps: Self::DEFAULT_KBPS, is_always_encoded: false };
}
