//! The settings of each kind of output, as they are written in a recipe.
//!
//! The recipe reference is generated from these structs, so their doc comments address the authors
//! of recipes. `Number<1, 20, 4>` is a number from 1 to 20 with the default 4.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use serde_saphyr::Spanned;

use super::error::Problem;
use super::resolved::{AudioSettings, Codec, Effect, Excerpt, Grid, Kind, VideoSettings};
use super::setting::{
    Choice, Height, Number, OptionalNumber, Seconds, Setting, check_range, normalize_keyword,
};
use super::yaml::OneOrMany;
use crate::model::function::{FUNCTION_NAME_RULE, is_function_name};
use crate::model::language::is_language_code;

const MIN_HEIGHT: u32 = 90;
const MAX_HEIGHT: u32 = 4320;
const DEFAULT_LADDER: [u32; 4] = [1080, 720, 480, 360];
const MAX_LADDER_RUNGS: usize = 8;

/// The settings of one kind of output, which are all its keys except `name` and `kind`.
pub trait OutputSettings: DeserializeOwned + JsonSchema {
    /// Validates the settings and fills in their defaults.
    fn resolve(&self) -> Result<Kind, Problem>;
}

/// An MP4 file with H.264 or AV1 video, all audio tracks as AAC, text subtitles and chapters.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Transcode {
    /// The video is scaled down to fit a 16:9 box of this height, which is rotated for portrait
    /// video. Without a height, the video keeps its size up to 4K.
    height: OptionalNumber<MIN_HEIGHT, MAX_HEIGHT, Height>,
    /// A filter to apply to the video.
    effect: Choice<Effect>,
    /// Makes the output an excerpt of this duration, without audio.
    seconds: OptionalNumber<1, 600, Seconds>,
    /// Where the excerpt starts, as a percentage of the video's duration. It requires `seconds`.
    start_percent: Number<0, 100, 10>,
    /// Leaves out the audio.
    #[schemars(extend("default" = false))]
    mute: Setting<bool>,
    /// The settings of the video encoder.
    #[schemars(with = "VideoEncoder")]
    video: Setting<OneOrMany<VideoEncoder>>,
    /// The settings of the audio encoder. They are not allowed with `mute` or `seconds`.
    audio: Setting<AudioEncoder>,
}

impl OutputSettings for Transcode {
    fn resolve(&self) -> Result<Kind, Problem> {
        let seconds = self.seconds.resolve("seconds")?;
        if let Some(start_percent) = self.start_percent.get()
            && seconds.is_none()
        {
            return Err(Problem::new(start_percent, "start_percent is only allowed with seconds"));
        }
        let start_percent = self.start_percent.resolve("start_percent")?;

        // An excerpt is muted because its audio would start and end in the middle of a word.
        let is_muted = seconds.is_some() || self.mute.is(true);
        let effect = self.effect.resolve("effect")?;
        Ok(Kind::Transcode {
            height: self.height.resolve("height")?,
            excerpt: seconds.map(|seconds| Excerpt { seconds, start_percent }),
            video: resolve_videos(&self.video, effect, 1)?.remove(0),
            audio: resolve_audio_unless_muted(&self.audio, is_muted)?,
        })
    }
}

/// An HLS master playlist. Each rendition gets a media playlist and one file of CMAF segments, and
/// subtitles and chapters become WebVTT. A DASH manifest ending in `.mpd` lists the same files.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Hls {
    /// The heights of the renditions. The video is not upscaled, so a small source gets fewer. Of
    /// the default heights, those that no viewer would gain from are left out.
    #[schemars(with = "Vec<u32>", extend("default" = DEFAULT_LADDER))]
    #[schemars(length(min = 1, max = MAX_LADDER_RUNGS))]
    #[schemars(inner(range(min = MIN_HEIGHT, max = MAX_HEIGHT)))]
    heights: Setting<Vec<Spanned<Height>>>,
    /// A filter to apply to the video.
    effect: Choice<Effect>,
    /// Leaves out the audio.
    #[schemars(extend("default" = false))]
    mute: Setting<bool>,
    /// The settings of the video encoder, or a list of them with one entry for each codec.
    video: Setting<OneOrMany<VideoEncoder>>,
    /// The settings of the audio encoder. They are not allowed with `mute`.
    audio: Setting<AudioEncoder>,
}

impl OutputSettings for Hls {
    fn resolve(&self) -> Result<Kind, Problem> {
        let is_muted = self.mute.is(true);
        let effect = self.effect.resolve("effect")?;
        Ok(Kind::Hls {
            heights: self.resolve_heights()?,
            is_fitted: self.heights.get().is_none(),
            videos: resolve_videos(&self.video, effect, 2)?,
            audio: resolve_audio_unless_muted(&self.audio, is_muted)?,
        })
    }
}

impl Hls {
    fn resolve_heights(&self) -> Result<Vec<u32>, Problem> {
        let Some(heights) = self.heights.get() else { return Ok(DEFAULT_LADDER.to_vec()) };
        let count = heights.value.len();
        if !(1..=MAX_LADDER_RUNGS).contains(&count) {
            let message = format!("heights has {count} numbers; allowed: 1 to {MAX_LADDER_RUNGS}");
            return Err(Problem::new(heights, message));
        }
        heights
            .value
            .iter()
            .map(|height| check_range("heights", height, MIN_HEIGHT..=MAX_HEIGHT))
            .collect()
    }
}

/// An M4A file with all audio tracks as AAC, and the chapters.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Audio {
    /// The settings of the audio encoder.
    audio: Setting<AudioEncoder>,
}

impl OutputSettings for Audio {
    fn resolve(&self) -> Result<Kind, Problem> {
        Ok(Kind::Audio { audio: resolve_audio(&self.audio)? })
    }
}

/// One frame as a JPEG image, chosen to avoid black frames and fades.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Poster {
    /// The image is scaled down to fit a 16:9 box of this height, as for `transcode`.
    height: OptionalNumber<MIN_HEIGHT, MAX_HEIGHT, Height>,
}

impl OutputSettings for Poster {
    fn resolve(&self) -> Result<Kind, Problem> {
        Ok(Kind::Poster { height: self.height.resolve("height")? })
    }
}

/// Evenly spaced frames, tiled into one JPEG image.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ContactSheet {
    /// The number of tiles from left to right.
    columns: Number<1, 20, 4>,
    /// The number of tiles from top to bottom.
    rows: Number<1, 20, 4>,
    /// The width of a tile, in pixels.
    tile_width: Number<16, 1920, 160>,
}

impl OutputSettings for ContactSheet {
    fn resolve(&self) -> Result<Kind, Problem> {
        let grid = Grid {
            columns: self.columns.resolve("columns")?,
            rows: self.rows.resolve("rows")?,
            tile_width: self.tile_width.resolve("tile_width")?,
        };
        Ok(Kind::ContactSheet { grid })
    }
}

/// Thumbnails for a player's seek bar, as JPEG sprite sheets with a WebVTT index.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Thumbnails {
    /// The time between two thumbnails, in seconds.
    every_s: Number<1, 3600, 10, Seconds>,
    /// The number of thumbnails from left to right in a sheet.
    columns: Number<1, 20, 10>,
    /// The number of thumbnails from top to bottom in a sheet.
    rows: Number<1, 20, 10>,
    /// The width of a thumbnail, in pixels.
    tile_width: Number<16, 1920, 160>,
}

impl OutputSettings for Thumbnails {
    fn resolve(&self) -> Result<Kind, Problem> {
        let grid = Grid {
            columns: self.columns.resolve("columns")?,
            rows: self.rows.resolve("rows")?,
            tile_width: self.tile_width.resolve("tile_width")?,
        };
        Ok(Kind::Thumbnails { every_s: self.every_s.resolve("every_s")?, grid })
    }
}

/// WebVTT captions, transcribed from the default audio track. A recipe can have only one of these.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Captions {
    /// The spoken language, as a code such as `en` or `de`. By default it is detected.
    language: Setting<String>,
}

impl OutputSettings for Captions {
    fn resolve(&self) -> Result<Kind, Problem> {
        let language = self.language.get();
        if let Some(code) = language
            && !is_language_code(&code.value)
        {
            return Err(Problem::not_allowed("language", code, "a code such as en or de"));
        }
        Ok(Kind::Captions { language: language.map(|code| code.value.clone()) })
    }
}

/// A JSON Lines file with the rows that a function yields for the source's frames, in time order.
#[derive(Deserialize, JsonSchema)]
pub struct Rows {
    /// The name of a function that defines `rows`. It sees the frames without any `transform`.
    #[schemars(with = "String")]
    function: Spanned<String>,
}

impl OutputSettings for Rows {
    fn resolve(&self) -> Result<Kind, Problem> {
        Ok(Kind::Rows { function: resolve_function("function", &self.function)? })
    }
}

pub fn resolve_function(key: &str, name: &Spanned<String>) -> Result<String, Problem> {
    if !is_function_name(&name.value) {
        return Err(Problem::not_allowed(key, name, &format!("a name of {FUNCTION_NAME_RULE}")));
    }
    Ok(name.value.clone())
}

/// The settings of the video encoder. All AV1 outputs of a recipe need the same preset.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(extend(
    "if" = {"properties": {"codec": {"const": "av1"}}, "required": ["codec"]},
    "then" = SVT_AV1.build_schema(),
    "else" = X264.build_schema(),
))]
struct VideoEncoder {
    /// H.264 is encoded by x264. AV1 is encoded by SVT-AV1, and is upscaled if it is below 64p.
    codec: Choice<Codec>,
    #[schemars(description = format!(
        "Trades speed against file size. H.264 takes {}, and AV1 takes {}.",
        X264.describe_presets(),
        SVT_AV1.describe_presets(),
    ))]
    #[schemars(extend("type" = ["string", "integer"]))]
    preset: Setting<String>,
    #[schemars(description = format!(
        "A lower constant rate factor gives better quality. H.264 takes {}, and AV1 takes {}.",
        X264.describe_crfs(),
        SVT_AV1.describe_crfs(),
    ))]
    crf: Setting<u32>,
    /// The number of encoder threads for a video that is not split into chunks.
    threads: Number<1, 16, 2>,
    /// A higher frame rate is divided by a whole number, so 30 turns 60 into 30, and 50 into 25.
    max_fps: OptionalNumber<1, 240>,
    /// Copies H.264 that every player takes, unless an encode would be clearly smaller.
    #[schemars(extend("default" = true))]
    copy: Setting<bool>,
    /// Leaves out frames that repeat the previous one, which makes the frame rate variable.
    #[schemars(extend("default" = true))]
    drop_repeats: Setting<bool>,
}

/// The limits and defaults that depend on the codec. On the sample clips, the defaults of AV1 give
/// at least the VMAF of those of H.264.
struct EncoderOptions {
    presets: &'static [&'static str],
    default_preset: &'static str,
    crfs: RangeInclusive<u32>,
    default_crf: u32,
}

const X264: EncoderOptions = EncoderOptions {
    presets: &["ultrafast", "superfast", "veryfast", "faster", "fast", "medium", "slow"],
    default_preset: "veryfast",
    crfs: 0..=51,
    default_crf: 24,
};

const SVT_AV1: EncoderOptions = EncoderOptions {
    presets: &["4", "5", "6", "7", "8", "9", "10", "11", "12"],
    // With SVT-AV1 2.3 on four real clips, 8 took 40% more CPU time for a tenth fewer bytes, and 10
    // took 40% less for an eighth more.
    default_preset: "9",
    crfs: 1..=63,
    default_crf: 35,
};

impl EncoderOptions {
    /// Expresses the limits in JSON Schema. To an editor, a preset such as `7` is a number.
    fn build_schema(&self) -> Value {
        let names = self.presets.iter().copied().map(Value::from);
        let numbers = self.presets.iter().filter_map(|preset| preset.parse::<u32>().ok());
        let presets: Vec<Value> = names.chain(numbers.map(Value::from)).collect();
        let crf = json!({"minimum": self.crfs.start(), "maximum": self.crfs.end()});
        json!({"properties": {"preset": {"enum": presets}, "crf": crf}})
    }

    fn describe_presets(&self) -> String {
        format!("`{}` (default `{}`)", self.presets.join("`, `"), self.default_preset)
    }

    fn describe_crfs(&self) -> String {
        format!("{} to {} (default {})", self.crfs.start(), self.crfs.end(), self.default_crf)
    }
}

impl VideoEncoder {
    fn resolve(&self, effect: Effect) -> Result<VideoSettings, Problem> {
        let codec = self.codec.resolve("video.codec")?;
        let options = match codec {
            Codec::H264 => X264,
            Codec::Av1 => SVT_AV1,
        };

        let preset = match self.preset.get() {
            None => options.default_preset,
            Some(preset) => {
                let keyword = normalize_keyword(&preset.value);
                let known = options.presets.iter().copied().find(|name| *name == keyword);
                let allowed = options.presets.join(", ");
                known.ok_or_else(|| Problem::not_allowed("video.preset", preset, &allowed))?
            }
        };
        let crf = match self.crf.get() {
            None => options.default_crf,
            Some(crf) => check_range("video.crf", crf, options.crfs)?,
        };
        Ok(VideoSettings {
            codec,
            effect,
            preset: preset.to_owned(),
            crf,
            threads: self.threads.resolve("video.threads")?,
            max_fps: self.max_fps.resolve("video.max_fps")?,
            is_always_encoded: self.copy.is(false),
            keeps_repeats: self.drop_repeats.is(false),
        })
    }
}

/// Returns the settings of one to `max_codecs` encoders, ordered by codec.
fn resolve_videos(
    setting: &Setting<OneOrMany<VideoEncoder>>,
    effect: Effect,
    max_codecs: usize,
) -> Result<Vec<VideoSettings>, Problem> {
    let Some(list) = setting.get() else {
        return Ok(vec![VideoEncoder::default().resolve(effect)?]);
    };
    let OneOrMany(encoders) = &list.value;
    let mut videos: Vec<VideoSettings> =
        encoders.iter().map(|encoder| encoder.resolve(effect)).collect::<Result<_, _>>()?;
    videos.sort_by_key(|video| video.codec);

    let repeats_codec = videos.windows(2).any(|pair| pair[0].codec == pair[1].codec);
    if repeats_codec || !(1..=max_codecs).contains(&videos.len()) {
        return Err(Problem::new(list, "video can be a list only for hls, with each codec once"));
    }
    Ok(videos)
}

/// The settings of the audio encoder.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct AudioEncoder {
    /// Only AAC is supported.
    codec: Choice<AudioCodec>,
    /// The bitrate of each audio track, in kbit/s.
    bitrate_kbps: Number<32, 512, { AudioSettings::DEFAULT_KBPS }>,
    /// Copies AAC that every player takes, unless it has clearly more than `bitrate_kbps`.
    #[schemars(extend("default" = true))]
    copy: Setting<bool>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum AudioCodec {
    #[default]
    Aac,
}

fn resolve_audio(setting: &Setting<AudioEncoder>) -> Result<AudioSettings, Problem> {
    let defaults = AudioEncoder::default();
    let encoder = setting.get().map_or(&defaults, |encoder| &encoder.value);
    encoder.codec.resolve("audio.codec")?;
    Ok(AudioSettings {
        bitrate_kbps: encoder.bitrate_kbps.resolve("audio.bitrate_kbps")?,
        is_always_encoded: encoder.copy.is(false),
    })
}

fn resolve_audio_unless_muted(
    setting: &Setting<AudioEncoder>,
    is_muted: bool,
) -> Result<Option<AudioSettings>, Problem> {
    if !is_muted {
        return resolve_audio(setting).map(Some);
    }
    match setting.get() {
        Some(audio) => Err(Problem::new(audio, "audio is not allowed with mute or seconds")),
        None => Ok(None),
    }
}
