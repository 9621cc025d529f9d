//! What a viewer sees and hears of a file. [`crate::probe::ffprobe`] finds it out.

use isolang::Language;
use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::time::{TimeBase, float};
use crate::plan::trim::Trim;

/// Ticks per second of the results. At nearly all frame rates a frame lasts a whole number of them.
const CLOCK: i64 = 90_000;
/// Below this frame rate there are no B-frames, because they would hide how long the last frame
/// lasts.
const SLOW: f64 = 5.0;
/// Nor with a frame that lasts longer: Firefox then drops frames.
const LONG_FRAME_S: f64 = 1.0;
/// The highest frame rate that the encoder is set to. More would raise the level of H.264.
const MAX_ENCODER_RATE: i64 = 240;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// As ffprobe names it, such as `matroska,webm`.
    pub container: String,
    /// The time stamp of the file that is 0 on the timeline, before a trim.
    pub origin_s: f64,
    /// The index of the stream that begins first. Only for containers that can join recordings.
    pub first_stream: Option<usize>,
    pub video_track: Option<VideoTrack>,
    /// The default track is the first, because some players play that one.
    pub audio_tracks: Vec<AudioTrack>,
    /// Only those that are text.
    pub subtitles: Vec<Subtitles>,
    pub chapters: Vec<Chapter>,
    /// Of the longest video or audio stream.
    pub length_s: f64,
    /// The pictures of Blu-ray, DVD or DVB, or teletext. No output can hold them.
    pub has_other_subtitles: bool,
    /// A track for which ffmpeg has no decoder.
    pub has_other_audio_tracks: bool,
    /// Sentences for the user about damage.
    pub warnings: Vec<String>,
    /// With it, all times here are those of the part that is kept.
    pub trim: Option<Trim>,
}

impl Source {
    /// Of the stream that ends last.
    pub fn end_s(&self) -> f64 {
        let video_track = self.video_track.iter().map(|video_track| video_track.timing.end_s());
        video_track
            .chain(self.audio_tracks.iter().map(|audio_track| audio_track.end_s))
            .fold(self.length_s, f64::max)
    }

    /// What a trim has removed at the beginning.
    pub fn skipped_s(&self) -> f64 {
        self.trim.map_or(0.0, |trim| trim.start_s)
    }

    /// Of the picture if there is one.
    pub fn duration_s(&self) -> f64 {
        self.video_track.as_ref().map_or(self.length_s, |video_track| video_track.timing.duration_s)
    }

    /// Leaves only the picture and the first audio track. Returns whether there was more.
    pub fn drop_extra_tracks(&mut self) -> bool {
        let has_more = self.audio_tracks.len() > 1 || !self.subtitles.is_empty();
        self.audio_tracks.truncate(1);
        self.subtitles.clear();
        let warning = "Subtitles and further audio tracks are left out: one of them is damaged.";
        self.warnings.extend(has_more.then(|| warning.to_owned()));
        has_more
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// As ffmpeg counts the streams of the file.
    pub index: usize,
    /// The container's own number, such as the PID of a transport stream.
    pub id: Option<u32>,
    pub time_base: TimeBase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub width: u32,
    pub height: u32,
}

impl Size {
    pub fn pixels(self) -> u64 {
        u64::from(self.width) * u64::from(self.height)
    }

    /// The number in a name such as 720p, also for portrait.
    pub fn lines(self) -> u32 {
        self.width.min(self.height)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VideoTrack {
    pub stream: Stream,
    /// After rotation, before the pixel aspect.
    pub size: Size,
    /// Width divided by height of a pixel.
    pub pixel_aspect: Rational64,
    /// Rotated or mirrored.
    pub is_turned: bool,
    pub colours: Colours,
    /// Also if the header leaves it open. Then ffmpeg checks each frame.
    pub may_be_interlaced: bool,
    pub timing: Timing,
    pub projection: Option<Projection>,
    /// Two views in one picture: `stereo_mode` of Google's Spherical Video V2.
    pub stereo_mode: Option<u8>,
}

impl VideoTrack {
    /// Width divided by height, as a player shows it.
    pub fn shape(&self) -> f64 {
        f64::from(self.size.width) * float(self.pixel_aspect) / f64::from(self.size.height)
    }

    /// The pixel aspect that keeps the shape at another size. Square pixels stay square, although
    /// the size is rounded.
    pub fn pixel_aspect_at(&self, size: Size) -> f64 {
        let exact = self.shape() * f64::from(size.height) / f64::from(size.width);
        if self.pixel_aspect == 1.into() { 1.0 } else { exact }
    }

    /// The even size that fits into a 16:9 frame of `height` lines, rotated for portrait. It never
    /// enlarges. Without `height` the limit is 4K: players refuse larger H.264.
    pub fn fit(&self, height: Option<u32>) -> Size {
        let [width, tall, limit] =
            [self.size.width, self.size.height, height.unwrap_or(2160)].map(f64::from);
        let scale = (limit / width.min(tall)).min(limit * 16.0 / 9.0 / width.max(tall)).min(1.0);
        Size { width: even(width * scale), height: even(tall * scale) }
    }
}

/// The nearest even number, at least 2.
pub(crate) fn even(value: f64) -> u32 {
    ((value / 2.0).round_ties_even() * 2.0).max(2.0) as u32
}

/// When frames are shown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timing {
    /// Frames per second; the average unless `is_constant`.
    pub rate: Rational64,
    /// Whether all distances are 1 / `rate`, apart from rounding.
    pub is_constant: bool,
    pub frames: u64,
    /// Of the first frame, on the timeline.
    pub start_s: f64,
    pub duration_s: f64,
    pub last_frame_s: f64,
    pub longest_frame_s: f64,
    /// False for a raw stream whose frames have no duration. They follow each other at `rate`.
    pub has_stamps: bool,
}

impl Timing {
    pub fn end_s(&self) -> f64 {
        self.start_s + self.duration_s
    }

    /// Ticks per second of the results. At a constant rate each frame lasts a whole number of them.
    pub fn timescale(&self) -> u32 {
        let rate = *self.rate.numer();
        let is_uneven = self.is_constant && CLOCK % rate != 0 && rate >= 10_000;
        (if is_uneven { rate } else { CLOCK }) as u32
    }

    pub fn clock(&self) -> TimeBase {
        TimeBase::per_second(self.timescale())
    }

    pub fn encoder_rate(&self) -> Rational64 {
        self.rate.min(MAX_ENCODER_RATE.into())
    }

    pub fn allows_b_frames(&self) -> bool {
        float(self.rate) >= SLOW && !self.has_long_frames()
    }

    pub fn has_long_frames(&self) -> bool {
        self.longest_frame_s > LONG_FRAME_S
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colours {
    pub is_rgb: bool,
    pub is_full_range: bool,
    pub matrix: Matrix,
    /// As ffmpeg names them.
    pub primaries: String,
    pub transfer: Transfer,
}

/// From YUV to RGB (ITU-T H.273).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Matrix {
    Bt709,
    Fcc,
    Bt470bg,
    Smpte170m,
    Smpte240m,
    Bt2020Nc,
    Bt2020C,
}

impl Matrix {
    pub const ALL: [Self; 7] = {
        use Matrix::*;
        [Bt709, Fcc, Bt470bg, Smpte170m, Smpte240m, Bt2020Nc, Bt2020C]
    };

    /// What players assume if a file names none: BT.709 for HD, BT.601 for SD.
    pub fn assumed(size: Size) -> Self {
        let is_hd = size.width.max(size.height) >= 1280 || size.lines() > 576;
        if is_hd { Self::Bt709 } else { Self::Smpte170m }
    }

    /// Its names in ffprobe and tags, in the filter `scale`, and in the filter `zscale`.
    pub fn names(self) -> [&'static str; 3] {
        match self {
            Self::Bt709 => ["bt709", "bt709", "709"],
            Self::Fcc => ["fcc", "fcc", "fcc"],
            Self::Bt470bg => ["bt470bg", "bt470", "470bg"],
            Self::Smpte170m => ["smpte170m", "smpte170m", "170m"],
            // Its number, because ffmpeg 5 misspells the name.
            Self::Smpte240m => ["smpte240m", "smpte240m", "7"],
            Self::Bt2020Nc => ["bt2020nc", "bt2020", "2020_ncl"],
            Self::Bt2020C => ["bt2020c", "bt2020", "2020_cl"],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transfer {
    Sdr,
    Pq,
    Hlg,
}

/// How a 360° picture maps to the sphere, with the fields of Google's Spherical Video V2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projection {
    /// Yaw, pitch and roll, degrees.
    pub pose: [i32; 3],
    pub mapping: Mapping,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mapping {
    /// The shares of the sphere that are missing at the top, bottom, left and right, in 1/2³².
    Equirectangular { bounds: [u32; 4] },
    /// Pixels around each face.
    Cubemap { padding: u32 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudioTrack {
    pub stream: Stream,
    pub label: Label,
    /// As ffmpeg names it.
    pub codec: String,
    pub channels: u32,
    pub sample_rate: u32,
    /// Of its first packet, on the timeline.
    pub start_s: f64,
    pub end_s: f64,
    /// Its timestamps advance far more slowly than its samples, so most samples are dropped.
    pub has_overlapping_packets: bool,
}

impl AudioTrack {
    /// The sample rate of the results.
    pub fn output_rate(&self) -> u32 {
        if self.sample_rate == 44_100 { 44_100 } else { 48_000 }
    }

    /// Old phones put up to 50 frames of AMR into one packet. Inside a video, ffmpeg decodes only
    /// the first, so the stream must be copied to a file of its own.
    pub fn is_amr(&self) -> bool {
        self.codec.starts_with("amr")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subtitles {
    pub stream: Stream,
    pub label: Label,
}

/// How a player offers a track.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// Three letters of ISO 639-2.
    pub language: Option<String>,
    pub title: Option<String>,
    pub is_default: bool,
    pub is_forced: bool,
}

impl Label {
    pub(crate) fn known_language(&self) -> Option<Language> {
        // Matroska uses the bibliographic codes of ISO 639-2. These are all that differ.
        const BIBLIOGRAPHIC: &str = "alb:sqi arm:hye baq:eus bur:mya chi:zho cze:ces dut:nld \
            fre:fra geo:kat ger:deu gre:ell ice:isl mac:mkd mao:mri may:msa per:fas rum:ron \
            slo:slk tib:bod wel:cym";
        let code = self.language.as_deref()?;
        let mut pairs = BIBLIOGRAPHIC.split(' ').filter_map(|pair| pair.split_once(':'));
        Language::from_639_3(pairs.find(|pair| pair.0 == code).map_or(code, |pair| pair.1))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chapter {
    /// On the timeline.
    pub start_s: f64,
    pub title: String,
}
