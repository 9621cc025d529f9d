//! The description of a source file, as probing produces it: its tracks and their timing.

use std::ops::Range;

use isolang::Language;
use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::colours::{Colours, Matrix, RefusedMatrix};
use crate::model::fitting::Fitting;
use crate::model::flaw::{Flaw, FlawKind};
use crate::model::language::find_language;
use crate::model::time::{ROUNDING_S, TimeBase, to_f64};
use crate::model::tracks::{SourceTrack, TrackUse};
use crate::model::warning::{Warning, WarningCode};

/// With this timescale, a frame lasts a whole number of ticks at nearly all frame rates.
const DEFAULT_TIMESCALE: i64 = 90_000;
/// Slower video gets no B-frames, because they would hide how long the last frame lasts.
const MIN_RATE_FOR_B_FRAMES: f64 = 5.0;
/// Video with a longer frame gets no B-frames either, because Firefox would drop frames.
const LONG_FRAME_S: f64 = 1.0;
/// Nor does video with up to this many frames. Their delay makes hls.js seek to the first frame,
/// and with so few frames that seek can hang.
const FEW_FRAMES: u64 = 15;
/// With x264's B-frames, presentation lags behind decoding by at most this many frames.
pub(crate) const REORDER_DEPTH: usize = 2;
/// A frame is encoded again after this time, even if it has not changed. Players need some frames a
/// second to seek and to start.
const HOLD_S: f64 = 1.0 / MIN_RATE_FOR_B_FRAMES;
/// Video with a longer frame has pauses, as that of a screen recorder that writes only changes.
const PAUSE_S: f64 = 0.25;
/// The encoder never receives a higher frame rate, because that would raise the H.264 level.
const MAX_ENCODER_RATE: i64 = 240;
/// In ordinary files, the audio outlasts the video by less than this.
const MIN_HOLD_S: f64 = 0.5;
/// Outputs are limited to 4K by default, because players refuse larger H.264.
const DEFAULT_MAX_HEIGHT: u32 = 2160;

/// Chapters are part of the plan, which must stay small.
pub(crate) const MAX_CHAPTERS: usize = 1000;

/// Everything that later stages need to know about the input of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// ffprobe's name for the container format, such as `matroska,webm`.
    pub container: String,
    /// The timestamp in the file that is 0 on the timeline, before any trim.
    pub origin_s: f64,
    /// The index of the stream that starts first. It is set only for formats that allow timestamp
    /// discontinuities, such as MPEG-TS.
    pub first_stream: Option<usize>,
    pub video_track: Option<VideoTrack>,
    /// The default track comes first, because some players always play the first one.
    pub audio_tracks: Vec<AudioTrack>,
    pub subtitles: Vec<Subtitles>,
    pub chapters: Vec<Chapter>,
    /// The duration of the longest video or audio stream.
    pub duration_s: f64,
    /// All tracks of the file, and whether they were chosen.
    pub tracks: Vec<SourceTrack>,
    /// What probing has found, although not all of it may matter for the recipe.
    pub warnings: Vec<Warning>,
    /// What the packets show of damage. The times ignore any trim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flaws: Vec<Flaw>,
    /// The file consists of several recordings, and this may describe only the first of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sections: bool,
    /// If this is set, the other times describe only the part that is kept.
    pub trim: Option<Trim>,
    /// Without this, all frames of all renditions are encoded. That holds for broadcasts, and for
    /// jobs that were planned in format version 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fitting: Option<Fitting>,
}

impl Source {
    /// Returns the time on the timeline at which the last track ends.
    pub fn end_s(&self) -> f64 {
        let video_end = self.video_track.iter().map(|track| track.timing.end_s());
        let audio_ends = self.audio_tracks.iter().map(|track| track.end_s);
        video_end.chain(audio_ends).fold(self.duration_s, f64::max)
    }

    /// Returns how much a trim has removed from the start.
    pub fn skipped_s(&self) -> f64 {
        self.trim.map_or(0.0, |trim| trim.start_s)
    }

    /// Returns for how long a player shows the video, or else the duration of the audio. The last
    /// frame stays on screen while the audio goes on, as in the recording of a still screen.
    pub fn video_duration_s(&self) -> f64 {
        let Some(VideoTrack { timing, .. }) = &self.video_track else { return self.duration_s };
        let held_s = self.end_s() - timing.end_s();
        if held_s > MIN_HOLD_S { timing.duration_s + held_s } else { timing.duration_s }
    }

    /// Returns whether audio was lost on the way to the file, as in a broadcast with bad reception.
    pub(crate) fn lacks_audio_packets(&self) -> bool {
        let video_index = self.video_track.as_ref().map(|track| track.stream.index);
        self.flaws.iter().any(|flaw| match flaw.kind {
            FlawKind::Missing => Some(flaw.stream) != video_index,
            kind => kind == FlawKind::Skipped,
        })
    }

    /// Iterates over the video stream and then the audio streams.
    pub(crate) fn media_streams(&self) -> impl Iterator<Item = &Stream> {
        let video = self.video_track.iter().map(|track| &track.stream);
        video.chain(self.audio_tracks.iter().flat_map(AudioTrack::streams))
    }

    /// Iterates over the video, audio and subtitle streams, in this order.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.media_streams().chain(self.subtitles.iter().map(|track| &track.stream))
    }

    /// Keeps only the video and the first audio track, and returns whether anything was dropped.
    pub fn drop_extra_tracks(&mut self) -> bool {
        if self.audio_tracks.len() <= 1 && self.subtitles.is_empty() {
            return false;
        }
        self.audio_tracks.truncate(1);
        self.subtitles.clear();

        let kept_indexes: Vec<usize> = self.streams().map(|stream| stream.index).collect();
        for track in &mut self.tracks {
            if track.usage != TrackUse::LeftOut && !kept_indexes.contains(&track.index) {
                track.leave_out("it or another track is damaged");
            }
        }
        let message = "Subtitles and further audio tracks are left out: one of them is damaged.";
        self.warnings.push(Warning::new(WarningCode::DamagedTrack, message));
        true
    }
}

/// The part of the source that is kept, as [`Source::apply_trim`] has determined it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trim {
    /// The time in the untrimmed source that is now 0.
    pub start_s: f64,
    /// The duration that is kept, or `None` if the source is kept to its end.
    pub duration_s: Option<f64>,
    /// Earlier frames are dropped. This is negative if the trim starts in the middle of a frame.
    pub first_frame_s: f64,
}

impl Trim {
    /// Returns the interval in which the kept frames start, allowing for rounded timestamps.
    pub(crate) fn frames_s(&self) -> Range<f64> {
        const OPEN_END_S: f64 = 1e9;
        let end_s = self.duration_s.map_or(OPEN_END_S, |duration_s| duration_s - ROUNDING_S);
        self.first_frame_s - ROUNDING_S..end_s
    }
}

/// Identifies a stream in the source file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// ffmpeg's stream index.
    pub index: usize,
    /// The container's own id for the stream, such as an MPEG-TS PID or an MP4 track id.
    pub id: Option<u32>,
    pub time_base: TimeBase,
}

/// The dimensions of a frame, in pixels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub width: u32,
    pub height: u32,
}

impl Size {
    pub fn pixels(self) -> u64 {
        u64::from(self.width) * u64::from(self.height)
    }

    /// Returns the shorter side, which is the number in a name such as 720p, even in portrait.
    pub fn lines(self) -> u32 {
        self.width.min(self.height)
    }

    /// Guesses the matrix of an untagged file as players do: BT.709 for HD, and BT.601 for SD.
    pub fn guess_matrix(self) -> Matrix {
        let is_hd = self.width.max(self.height) >= 1280 || self.lines() > 576;
        if is_hd { Matrix::Bt709 } else { Matrix::Smpte170m }
    }

    /// Multiplies both sides by `factor`, and rounds them to even numbers.
    pub(crate) fn scale(self, factor: f64) -> Self {
        Self {
            width: round_to_even(f64::from(self.width) * factor),
            height: round_to_even(f64::from(self.height) * factor),
        }
    }
}

/// The numbers of pixels that are cut off the edges of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crop {
    pub left: u32,
    pub top: u32,
    pub right: u32,
    pub bottom: u32,
}

/// Rounds a width or height to an even number of at least 2, as 4:2:0 subsampling requires.
pub(crate) fn round_to_even(value: f64) -> u32 {
    ((value / 2.0).round_ties_even() * 2.0).max(2.0) as u32
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VideoTrack {
    pub stream: Stream,
    /// The frame size after rotation and `crop`, but before the pixel aspect ratio is applied.
    pub size: Size,
    /// What the container hides of the rotated frames. It is all 0 if its crop is not usable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crop: Option<Crop>,
    /// The width of a pixel divided by its height, which ffmpeg calls SAR.
    pub pixel_aspect: Rational64,
    /// The container asks players to rotate or mirror the video.
    pub has_display_matrix: bool,
    /// The matrix is a plain rotation that can wait until frames are selected. ffmpeg would apply
    /// it to every frame, once for each filter graph.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<Turn>,
    /// ffmpeg's name for it, such as `yuv420p`.
    #[serde(default)]
    pub pixel_format: String,
    pub colours: Colours,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_matrix: Option<RefusedMatrix>,
    pub alpha: Option<Alpha>,
    /// This is also set if the header leaves it open, because ffmpeg then checks each frame.
    pub may_be_interlaced: bool,
    pub timing: Timing,
    pub projection: Option<Projection>,
    /// How 3D video packs two views into a frame, as defined by Google's Spherical Video V2.
    pub stereo_mode: Option<u8>,
}

impl VideoTrack {
    /// Returns the width divided by the height as a player shows them, which ffmpeg calls DAR.
    pub fn display_aspect(&self) -> f64 {
        f64::from(self.size.width) * to_f64(self.pixel_aspect) / f64::from(self.size.height)
    }

    /// Returns the pixel aspect ratio that preserves the display aspect ratio at another size.
    /// Square pixels stay square, even though rounding the size distorts the frame slightly.
    pub fn pixel_aspect_at(&self, size: Size) -> f64 {
        if self.pixel_aspect == Rational64::ONE {
            return 1.0;
        }
        self.display_aspect() * f64::from(size.height) / f64::from(size.width)
    }

    /// Returns the size at which the video fits into a 16:9 box of this height, or into 4K if there
    /// is none. The box is rotated for portrait video, and the video is never upscaled.
    pub fn fit(&self, height: Option<u32>) -> Size {
        let box_height = f64::from(height.unwrap_or(DEFAULT_MAX_HEIGHT));
        let box_width = box_height * 16.0 / 9.0;
        let short_side = f64::from(self.size.lines());
        let long_side = f64::from(self.size.width.max(self.size.height));

        let factor = (box_height / short_side).min(box_width / long_side);
        self.size.scale(factor.min(1.0))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Turn {
    Clockwise,
    Half,
    Anticlockwise,
}

/// Where a video keeps its transparency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alpha {
    InFrames,
    /// WebM stores it beside the frames of VP8 or VP9, where only libvpx finds it.
    BesideVp8,
    BesideVp9,
}

/// A summary of when the frames of a video track are presented.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timing {
    /// The number of frames per second, which is an average if the frame rate is variable.
    pub rate: Rational64,
    /// All frames are `1 / rate` apart, except for rounding.
    pub is_constant: bool,
    pub frames: u64,
    /// The time of the first frame on the timeline.
    pub start_s: f64,
    pub duration_s: f64,
    /// The duration of the last frame.
    pub last_frame_s: f64,
    /// The longest time for which any frame stays on screen.
    pub longest_frame_s: f64,
    /// This is false for a raw stream whose frames have no duration, and for MXF that does not tell
    /// their order. They are played at `rate`.
    pub has_timestamps: bool,
}

impl Timing {
    pub fn end_s(&self) -> f64 {
        self.start_s + self.duration_s
    }

    /// Returns the ticks per second of the outputs. A constant rate such as 24000/1001 uses its
    /// numerator, so that each frame lasts a whole number of ticks.
    pub fn timescale(&self) -> u32 {
        let numerator = *self.rate.numer();
        let needs_own_timescale =
            self.is_constant && DEFAULT_TIMESCALE % numerator != 0 && numerator >= 10_000;
        let timescale = if needs_own_timescale { numerator } else { DEFAULT_TIMESCALE };
        timescale as u32
    }

    /// Returns the time base of the outputs.
    pub fn clock(&self) -> TimeBase {
        TimeBase::per_second(self.timescale())
    }

    /// Returns the frame rate that the encoder is configured with.
    pub fn encoder_rate(&self) -> Rational64 {
        self.rate.min(MAX_ENCODER_RATE.into())
    }

    pub fn allows_b_frames(&self) -> bool {
        // A broadcast has 0 frames until it ends.
        let has_few_frames = (1..=FEW_FRAMES).contains(&self.frames);
        to_f64(self.rate) >= MIN_RATE_FOR_B_FRAMES && !self.has_long_frames() && !has_few_frames
    }

    /// Returns how many repeats in a row may be dropped from every `step`th frame. Where frames are
    /// slower than on average, the one before must still not become a long frame.
    pub fn max_dropped_repeats(&self, step: u32) -> u32 {
        let frames = (HOLD_S * to_f64(self.rate)).min(LONG_FRAME_S / self.longest_frame_s);
        (frames as u32 / step).saturating_sub(1)
    }

    pub fn has_pauses(&self) -> bool {
        self.longest_frame_s > PAUSE_S
    }

    /// Returns whether a frame stays on screen for more than a second, as in a slide show.
    pub fn has_long_frames(&self) -> bool {
        self.longest_frame_s > LONG_FRAME_S
    }
}

/// How a 360° video maps to the sphere, with the fields of Google's Spherical Video V2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projection {
    /// The yaw, pitch and roll, in degrees.
    pub pose: [i32; 3],
    pub mapping: Mapping,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mapping {
    /// `bounds` are the fractions cropped from the top, bottom, left and right, in units of 2⁻³².
    Equirectangular { bounds: [u32; 4] },
    /// `padding` is the number of pixels around each face.
    Cubemap { padding: u32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudioTrack {
    /// This is only the first stream if `mix` joins several.
    pub stream: Stream,
    #[serde(default, skip_serializing_if = "Mix::is_standard")]
    pub mix: Mix,
    pub label: Label,
    /// ffmpeg's name for the codec, such as `aac`.
    pub codec: String,
    pub channels: u32,
    pub sample_rate: u32,
    /// The time of the first packet on the timeline.
    pub start_s: f64,
    pub end_s: f64,
    /// The timestamps advance far more slowly than the samples, so most samples are dropped.
    pub has_overlapping_packets: bool,
}

impl AudioTrack {
    /// Lists the streams of the file that the track is made of.
    pub fn streams(&self) -> Vec<&Stream> {
        match &self.mix {
            Mix::Streams(channels) => channels.iter().map(|(stream, _)| stream).collect(),
            Mix::Standard | Mix::Channels(_) => vec![&self.stream],
        }
    }

    /// Returns the sample rate of the outputs, in Hz.
    pub fn output_rate(&self) -> u32 {
        if self.sample_rate == 44_100 { 44_100 } else { 48_000 }
    }

    /// AMR must be copied to a file of its own before it is decoded. Old phones put up to 50 frames
    /// into one packet, and inside a video file ffmpeg decodes only the first of them.
    pub fn is_amr(&self) -> bool {
        self.codec.starts_with("amr")
    }
}

/// The share of one channel in each side of a stereo mix, as factors of its amplitude.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pan {
    pub left: f64,
    pub right: f64,
}

/// How the channels of an audio track are mixed down to stereo.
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

/// A track of text subtitles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subtitles {
    pub stream: Stream,
    pub label: Label,
    /// The track is extracted as ASS instead of WebVTT.
    #[serde(default)]
    pub is_ass: bool,
    /// The packets are commands for a CEA-608 decoder, so a cue depends on those around it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cea608: bool,
}

/// The metadata with which a player lists a track in its menu.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// A three-letter ISO 639-2 code.
    pub language: Option<String>,
    /// The language's region or script, such as `BR` or `Hant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subtag: Option<String>,
    pub title: Option<String>,
    pub is_default: bool,
    pub is_forced: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<AudioPurpose>,
}

/// What an audio track is for, if it is not the main audio of its program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AudioPurpose {
    Description,
    Commentary,
    ClearDialogue,
}

impl AudioPurpose {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Description => "Audio description",
            Self::Commentary => "Commentary",
            Self::ClearDialogue => "Clear dialogue",
        }
    }
}

impl Label {
    /// Returns the track's language if ISO 639 defines its code.
    pub(crate) fn known_language(&self) -> Option<Language> {
        find_language(self.language.as_deref()?)
    }

    /// Returns the language as a tag of RFC 5646, which demands the shortest code.
    pub(crate) fn language_tag(&self) -> Option<String> {
        let language = self.known_language()?;
        let code = language.to_639_1().unwrap_or(language.to_639_3());
        Some(self.subtag.as_ref().map_or(code.to_owned(), |subtag| format!("{code}-{subtag}")))
    }

    /// Returns the name that a player's menu shows for subtitles with this label.
    pub fn name_subtitles(&self) -> &str {
        let language_name = self.known_language().map(|language| language.to_name());
        self.title.as_deref().or(language_name).unwrap_or("Subtitles")
    }

    /// Whether subtitles that are added to a finished output take the place of these.
    pub(crate) fn is_replaced_by(&self, added: &Self) -> bool {
        // HLS numbers the tracks that would have the same name.
        let suffix = self.name_subtitles().strip_prefix(added.name_subtitles());
        let has_name = suffix
            .is_some_and(|suffix| suffix.is_empty() || suffix.trim_start().parse::<u32>().is_ok());
        has_name
            && self.known_language() == added.known_language()
            && (added.is_forced || !self.is_forced)
    }
}

/// A chapter mark on the timeline. The chapter lasts until the next mark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chapter {
    pub start_s: f64,
    pub title: String,
}
