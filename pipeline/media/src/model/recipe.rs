//! Recipes: which outputs a job makes from its video. They are YAML files in `pipeline/recipes/`.
//! Ingest validates them and writes them to the plan with all defaults. Later steps read the plan.

use std::fmt::{self, Debug};
use std::ops::RangeInclusive;
use std::path::Path;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_saphyr::Spanned;

use crate::model::edits::{Edits, check_image};
use crate::package::captions::is_language;

/// Why a recipe cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    /// There is no recipe of that name.
    #[error("there is no recipe {name:?}; there are: {known}")]
    Unknown {
        name: String,
        /// The names that exist.
        known: String,
    },
    /// The file is not a valid recipe.
    #[error("{file}:{line}: {problem}")]
    Invalid {
        file: String,
        line: u64,
        /// What is wrong and what is allowed.
        problem: String,
    },
    /// The recipe directory or file cannot be read.
    #[error("{path}: {source}")]
    Unreadable { path: String, source: std::io::Error },
}

/// A recipe with every setting resolved.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    /// The file name without `.yaml`.
    pub name: String,
    /// One sentence.
    pub summary: String,
    /// At least one.
    pub outputs: Vec<Output>,
    /// Of all outputs. In a plan they include those of the job.
    pub edits: Edits,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// Name of its main file.
    pub name: String,
    pub kind: Kind,
}

/// What an output is (`docs/reference/recipes.md`). A height is that of the 16:9 frame into which
/// the picture is fitted; without one it keeps its size. Without `audio` an output is muted.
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
        /// One for each codec. H.264 is the first.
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
        /// Without it, it is detected.
        language: Option<String>,
    },
}

impl Kind {
    /// As a recipe names it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Transcode { .. } => "transcode",
            Self::Hls { .. } => "hls",
            Self::Audio { .. } => "audio",
            Self::Poster { .. } => "poster",
            Self::ContactSheet { .. } => "contact_sheet",
            Self::Thumbnails { .. } => "thumbnails",
            Self::Captions { .. } => "captions",
        }
    }

    fn find_av1_preset(&self) -> Option<&str> {
        let videos = match self {
            Self::Transcode { video, .. } => std::slice::from_ref(video),
            Self::Hls { videos, .. } => videos,
            _ => &[],
        };
        videos.iter().find(|video| video.codec == Codec::Av1).map(|video| video.preset.as_str())
    }
}

/// A part of the video.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    pub seconds: u32,
    /// Of the video's length.
    pub start_percent: u32,
}

/// The tiles of a sheet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grid {
    pub columns: u32,
    pub rows: u32,
    /// Pixels.
    pub tile_width: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    None,
    Grayscale,
    Edges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Codec {
    /// By x264.
    H264,
    /// By SVT-AV1.
    Av1,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VideoSettings {
    pub codec: Codec,
    pub effect: Effect,
    /// As the encoder names it.
    pub preset: String,
    /// Constant rate factor, on the scale of the encoder.
    pub crf: u32,
    /// For a video that is transcoded as a whole. The bytes depend on it.
    pub threads: u32,
}

/// For AAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AudioSettings {
    /// Of each track.
    pub bitrate_kbps: u32,
}

impl AudioSettings {
    pub(crate) const DEFAULT_KBPS: u32 = 128;
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRecipe {
    summary: Spanned<String>,
    outputs: Spanned<Vec<RawOutput>>,
    edits: Option<Spanned<Edits>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOutput {
    name: Spanned<String>,
    kind: Spanned<String>,
    height: Option<Spanned<u32>>,
    heights: Option<Spanned<Vec<Spanned<u32>>>>,
    effect: Option<Spanned<String>>,
    seconds: Option<Spanned<u32>>,
    start_percent: Option<Spanned<u32>>,
    mute: Option<Spanned<bool>>,
    video: Option<Spanned<RawVideos>>,
    audio: Option<Spanned<RawAudio>>,
    columns: Option<Spanned<u32>>,
    rows: Option<Spanned<u32>>,
    tile_width: Option<Spanned<u32>>,
    every_s: Option<Spanned<u32>>,
    language: Option<Spanned<String>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawVideo {
    codec: Option<Spanned<String>>,
    preset: Option<Spanned<String>>,
    crf: Option<Spanned<u32>>,
    threads: Option<Spanned<u32>>,
}

/// One, or a list. An untagged enum would lose the line numbers.
struct RawVideos(Vec<RawVideo>);

impl<'de> Deserialize<'de> for RawVideos {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for RawVideos {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the settings of a video, or a list of them")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self, A::Error> {
        Ok(Self(vec![RawVideo::deserialize(MapAccessDeserializer::new(map))?]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(Self)
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAudio {
    codec: Option<Spanned<String>>,
    bitrate_kbps: Option<Spanned<u32>>,
}

const AV1_PRESETS: &[&str] = &["4", "5", "6", "7", "8", "9", "10", "11", "12"];
const H264_PRESETS: &[&str] =
    &["ultrafast", "superfast", "veryfast", "faster", "fast", "medium", "slow"];
const EFFECTS: &[&str] = &["none", "grayscale", "edges"];

/// How a kind is written: its name, the allowed endings of its file name, and its settings.
struct Syntax(&'static str, &'static [&'static str], &'static [&'static str]);

const KINDS: &[Syntax] = &[
    Syntax(
        "transcode",
        &[".mp4"],
        &["height", "effect", "seconds", "start_percent", "mute", "video", "audio"],
    ),
    Syntax("hls", &[".m3u8"], &["heights", "effect", "mute", "video", "audio"]),
    Syntax("audio", &[".m4a"], &["audio"]),
    Syntax("poster", &[".jpg", ".jpeg"], &["height"]),
    Syntax("contact_sheet", &[".jpg", ".jpeg"], &["columns", "rows", "tile_width"]),
    Syntax("thumbnails", &[".vtt"], &["every_s", "columns", "rows", "tile_width"]),
    Syntax("captions", &[".vtt"], &["language"]),
];

type Problem = (u64, String);

fn at<T>(value: &Spanned<T>) -> u64 {
    value.referenced.line()
}

/// The error for a value that is not among the allowed ones.
fn refused<T: Debug>(field: &str, value: &Spanned<T>, allowed: &str) -> Problem {
    (at(value), format!("{field} is {:?}; allowed: {allowed}", value.value))
}

fn number(field: &str, value: &Spanned<u32>, allowed: RangeInclusive<u32>) -> Result<u32, Problem> {
    if allowed.contains(&value.value) {
        return Ok(value.value);
    }
    Err(refused(field, value, &format!("{} to {}", allowed.start(), allowed.end())))
}

fn choice(
    field: &str,
    value: Option<&Spanned<String>>,
    default: &str,
    allowed: &[&str],
) -> Result<String, Problem> {
    match value {
        None => Ok(default.to_owned()),
        Some(value) if allowed.contains(&value.value.as_str()) => Ok(value.value.clone()),
        Some(value) => Err(refused(field, value, &allowed.join(", "))),
    }
}

/// Whether a recipe can have this name: lower-case letters, digits and dashes.
pub fn is_recipe_name(name: &str) -> bool {
    (1..=40).contains(&name.len())
        && !name.starts_with('-')
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

fn optional(
    field: &str,
    value: &Option<Spanned<u32>>,
    allowed: RangeInclusive<u32>,
) -> Result<Option<u32>, Problem> {
    value.as_ref().map(|value| number(field, value, allowed)).transpose()
}

impl RawVideo {
    /// The defaults of both codecs give about the same SSIM (`docs/reference/benchmarks.md`).
    fn resolve(&self, effect: Effect) -> Result<VideoSettings, Problem> {
        let codec = choice("video.codec", self.codec.as_ref(), "h264", &["h264", "av1"])?;
        let (codec, preset, presets, crf, crfs) = match codec.as_str() {
            "av1" => (Codec::Av1, "7", AV1_PRESETS, 35, 1..=63),
            _ => (Codec::H264, "veryfast", H264_PRESETS, 23, 0..=51),
        };
        Ok(VideoSettings {
            codec,
            effect,
            preset: choice("video.preset", self.preset.as_ref(), preset, presets)?,
            crf: optional("video.crf", &self.crf, crfs)?.unwrap_or(crf),
            threads: optional("video.threads", &self.threads, 1..=16)?.unwrap_or(2),
        })
    }
}

impl RawOutput {
    /// At least one, ordered by codec.
    fn videos(&self) -> Result<Vec<VideoSettings>, Problem> {
        let effect = match choice("effect", self.effect.as_ref(), "none", EFFECTS)?.as_str() {
            "grayscale" => Effect::Grayscale,
            "edges" => Effect::Edges,
            _ => Effect::None,
        };
        let Some(given) = &self.video else {
            return Ok(vec![RawVideo::default().resolve(effect)?]);
        };
        let all = given.value.0.iter().map(|video| video.resolve(effect));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        all.sort_by_key(|video| video.codec);
        match &all[..] {
            [_] => Ok(all),
            [one, other] if self.kind.value == "hls" && one.codec != other.codec => Ok(all),
            _ => Err((at(given), "video can be a list only for hls, with each codec once".into())),
        }
    }

    /// The settings in the file, with their line numbers.
    fn given(&self) -> Vec<(&'static str, u64)> {
        let lines = [
            ("height", self.height.as_ref().map(at)),
            ("heights", self.heights.as_ref().map(at)),
            ("effect", self.effect.as_ref().map(at)),
            ("seconds", self.seconds.as_ref().map(at)),
            ("start_percent", self.start_percent.as_ref().map(at)),
            ("mute", self.mute.as_ref().map(at)),
            ("video", self.video.as_ref().map(at)),
            ("audio", self.audio.as_ref().map(at)),
            ("columns", self.columns.as_ref().map(at)),
            ("rows", self.rows.as_ref().map(at)),
            ("tile_width", self.tile_width.as_ref().map(at)),
            ("every_s", self.every_s.as_ref().map(at)),
            ("language", self.language.as_ref().map(at)),
        ];
        lines.into_iter().filter_map(|(field, line)| Some((field, line?))).collect()
    }

    fn resolve(self) -> Result<Output, Problem> {
        let kind = self.kind.value.clone();
        let Some(Syntax(_, endings, settings)) = KINDS.iter().find(|known| known.0 == kind) else {
            let names: Vec<&str> = KINDS.iter().map(|kind| kind.0).collect();
            return Err(refused("kind", &self.kind, &names.join(", ")));
        };
        let name = &self.name.value;
        let plain = name.len() <= 100
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
            && !name.starts_with('.');
        if !plain {
            let allowed = "letters, digits, dots, dashes and underscores";
            return Err(refused("output name", &self.name, allowed));
        }
        if !endings.iter().any(|ending| name.ends_with(ending)) {
            let allowed = format!("allowed for {kind}: names ending in {}", endings.join(" or "));
            return Err((at(&self.name), format!("output name is {name:?}; {allowed}")));
        }
        if let Some((field, line)) = self.given().iter().find(|one| !settings.contains(&one.0)) {
            let allowed = settings.join(", ");
            return Err((*line, format!("{field} does not belong to {kind}; allowed: {allowed}")));
        }
        let heights: Vec<u32> = match &self.heights {
            Some(given) if (1..=8).contains(&given.value.len()) => given
                .value
                .iter()
                .map(|height| number("heights", height, 90..=4320))
                .collect::<Result<_, _>>()?,
            Some(given) => {
                return Err((
                    at(given),
                    format!("heights has {} numbers; allowed: 1 to 8", given.value.len()),
                ));
            }
            None => vec![1080, 720, 480, 360],
        };
        let excerpt = self.seconds.is_some();
        if let (Some(start), false) = (&self.start_percent, excerpt) {
            return Err((at(start), "start_percent is only allowed with seconds".to_owned()));
        }
        // The audio of an excerpt would begin and end in the middle of a word.
        let muted = self.mute.as_ref().is_some_and(|mute| mute.value) || excerpt;
        if let (Some(audio), true) = (&self.audio, muted) {
            return Err((at(audio), "audio is not allowed with mute or seconds".to_owned()));
        }
        let mut videos = self.videos()?;
        let audio = self.audio.map(|audio| audio.value).unwrap_or_default();
        choice("audio.codec", audio.codec.as_ref(), "aac", &["aac"])?;
        let bitrate_kbps = optional("audio.bitrate_kbps", &audio.bitrate_kbps, 32..=512)?;
        let audio_track =
            AudioSettings { bitrate_kbps: bitrate_kbps.unwrap_or(AudioSettings::DEFAULT_KBPS) };
        let audio = (!muted).then_some(audio_track);
        let height = optional("height", &self.height, 90..=4320)?;
        let start_percent = optional("start_percent", &self.start_percent, 0..=100)?.unwrap_or(10);
        let seconds = optional("seconds", &self.seconds, 1..=600)?;
        let excerpt = seconds.map(|seconds| Excerpt { seconds, start_percent });
        let every_s = optional("every_s", &self.every_s, 1..=3600)?.unwrap_or(10);
        let grid = |tiles| -> Result<Grid, Problem> {
            Ok(Grid {
                columns: optional("columns", &self.columns, 1..=20)?.unwrap_or(tiles),
                rows: optional("rows", &self.rows, 1..=20)?.unwrap_or(tiles),
                tile_width: optional("tile_width", &self.tile_width, 16..=1920)?.unwrap_or(160),
            })
        };
        if let Some(language) = self.language.as_ref().filter(|code| !is_language(&code.value)) {
            return Err(refused("language", language, "a code such as en or de"));
        }
        let kind = match kind.as_str() {
            "transcode" => Kind::Transcode { height, excerpt, video: videos.remove(0), audio },
            "hls" => Kind::Hls { heights, videos, audio },
            "audio" => Kind::Audio { audio: audio_track },
            "poster" => Kind::Poster { height },
            "contact_sheet" => Kind::ContactSheet { grid: grid(4)? },
            "thumbnails" => Kind::Thumbnails { every_s, grid: grid(10)? },
            "captions" => Kind::Captions { language: self.language.map(|code| code.value) },
            _ => unreachable!("{kind} is in KINDS, but has no case"),
        };
        Ok(Output { name: name.clone(), kind })
    }
}

impl Recipe {
    /// Parses a recipe. `file` is its name in errors, and its watermark is beside it.
    pub fn parse(name: &str, file: &str, text: &str) -> Result<Self, RecipeError> {
        let invalid = |(line, problem)| RecipeError::Invalid { file: file.into(), line, problem };
        let raw: RawRecipe = serde_saphyr::from_str(text).map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            let text = error.without_snippet().to_string();
            invalid((line, text.lines().next().unwrap_or_default().to_owned()))
        })?;
        if raw.outputs.value.is_empty() {
            let problem = "outputs is empty; at least one output is needed".to_owned();
            return Err(invalid((at(&raw.outputs), problem)));
        }
        let mut outputs: Vec<Output> = Vec::new();
        for output in raw.outputs.value {
            let line = at(&output.name);
            let output = output.resolve().map_err(invalid)?;
            // `hls.m3u8` also creates `hls-720p.m3u8`, so names must differ without their endings.
            let name = &output.name;
            let stem = Path::new(&output.name).file_stem();
            if outputs.iter().any(|other| Path::new(&other.name).file_stem() == stem) {
                let problem = format!("output {name:?}: names must differ without their endings");
                return Err(invalid((line, problem)));
            }
            let is_captions = |output: &Output| matches!(output.kind, Kind::Captions { .. });
            if is_captions(&output) && outputs.iter().any(is_captions) {
                return Err(invalid((line, "only one output can be captions".to_owned())));
            }
            // SVT-AV1 2.3 can crash if the encoders of one process have different presets.
            if let Some(preset) = output.kind.find_av1_preset()
                && let Some(first) = outputs.iter().find_map(|other| other.kind.find_av1_preset())
                && preset != first
            {
                let problem = format!("all AV1 outputs need the same video.preset; use {first}");
                return Err(invalid((line, problem)));
            }
            outputs.push(output);
        }
        let (line, mut edits) =
            raw.edits.map(|given| (at(&given), given.value)).unwrap_or_default();
        edits.check().map_err(|problem| invalid((line, problem)))?;
        if let Some(watermark) = &mut edits.watermark {
            let path = Path::new(file).with_file_name(&watermark.image);
            watermark.image = path.display().to_string();
            let image =
                std::fs::read(path).map_err(|error| format!("{}: {error}", watermark.image));
            image
                .and_then(|png| check_image(&png).map(drop))
                .map_err(|problem| invalid((line, problem)))?;
        }
        Ok(Self { name: name.to_owned(), summary: raw.summary.value, outputs, edits })
    }

    /// Loads `DIRECTORY/NAME.yaml`. The name comes from the uploader, so it is checked before it
    /// becomes a path.
    pub fn load(directory: &Path, name: &str) -> Result<Self, RecipeError> {
        let path = directory.join(format!("{name}.yaml"));
        if !is_recipe_name(name) || !path.is_file() {
            return Err(RecipeError::Unknown {
                name: name.to_owned(),
                known: known(directory)?.join(", "),
            });
        }
        let text = std::fs::read_to_string(&path).map_err(|source| RecipeError::Unreadable {
            path: path.display().to_string(),
            source,
        })?;
        Self::parse(name, &path.display().to_string(), &text)
    }
}

/// The names of the recipes in a directory, sorted.
pub fn known(directory: &Path) -> Result<Vec<String>, RecipeError> {
    let unreadable =
        |source| RecipeError::Unreadable { path: directory.display().to_string(), source };
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(".yaml"));
        names.extend(stem.filter(|stem| is_recipe_name(stem)).map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
#[path = "recipe_tests.rs"]
mod tests;
