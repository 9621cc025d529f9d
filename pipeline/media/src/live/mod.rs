//! Live input. A *recording* is a short fragmented MP4 that begins with a keyframe. Recordings are
//! placed on one timeline, and cut into ranges. `docs/live.md` explains the design.

mod audio;
mod grid;
mod losses;
mod recording;
mod timeline;
#[cfg(test)]
mod timeline_tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::container::mp4::Sample;
use crate::container::mp4::write::{self, Content};
use crate::model::recipe::Recipe;
use crate::model::renditions::{Package, Renditions};
use crate::model::source::{AudioTrack, Label, Source, Timing, VideoTrack};
use crate::model::time::{TimeBase, float};
use crate::package::segments::{AAC_FRAME, OVERLAP};
use crate::probe::index::ReadAt;
use crate::{BadVideo, bad};

pub use losses::{Loss, Losses};
pub use recording::Recording;
pub use timeline::Timeline;

/// The name of the recipe of all broadcasts. No other recipe can have a space in its name.
pub const RECIPE: &str = "live stream";
/// The MP4 of the result. It has the largest size of the HLS output, and needs no other encoder.
pub const MP4: &str = "recording.mp4";
/// A recording may last so long.
pub const LONGEST_S: f64 = 30.0;
pub const AUDIO_RATE: i64 = 48_000;
const OUTPUTS: &str = "{summary: Live stream, outputs: [{name: hls.m3u8, kind: hls}]}";
/// The advice for a publisher whose stream cannot be recorded.
pub const SUPPORTED_CODECS: &str =
    "Send H.264 with AAC or MP3 (ffmpeg: -c:v libx264 -c:a aac), or use SRT for HEVC.";
const NO_VIDEO: &str = "The stream has no pictures.";
/// Of the timeline. It is that of all results with a variable frame rate.
const CLOCK: TimeBase = TimeBase(Rational64::new_raw(1, 90_000));
/// Frames per second.
const MAX_RATE: i64 = 60;
const RATES: [i64; 10] = [10, 12, 15, 20, 24, 25, 30, 48, 50, MAX_RATE];
const NTSC_RATES: [i64; 3] = [24_000, 30_000, 60_000];
/// A range lasts less than one and a half times this.
const RANGE_S: f64 = 2.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Rtmp,
    Srt,
}

/// The arguments with which ffmpeg copies its standard input into recordings: FLV for RTMP, MPEG-TS
/// for SRT. Their names sort by `run`, and then by time.
pub fn record(protocol: Protocol, run: u64) -> Vec<String> {
    // ffmpeg waits for all tracks a little longer than MediaMTX does.
    let input = match protocol {
        Protocol::Rtmp => "-analyzeduration 2500k -f live_flv",
        Protocol::Srt => "-analyzeduration 12M -scan_all_pmts 0 -f mpegts",
    };
    let mp4 = [
        "movflags=+delay_moov+frag_discont+default_base_moof+skip_trailer",
        // Without keyframes the file must grow, and not the memory of ffmpeg.
        "frag_size=70M",
        "use_editlist=0",
        "avoid_negative_ts=disabled",
        "video_track_timescale=90000",
    ];
    let options = [
        "-nostdin -v warning -protocol_whitelist pipe -probesize 32M -fpsprobesize 0",
        // To find the format it decodes a few frames. 8K passes here, and is refused with a reason.
        "-max_pixels 40M",
        // It removes jumps back. It would also take a pause of one track for a jump ahead.
        "-dts_delta_threshold 3600",
        input,
        "-i pipe:0",
        // Second tracks, and frames before the first keyframe, are copied only to be counted.
        "-map 0:v:0 -map 0:a:0? -map 0:v:1? -map 0:a:1? -c copy -copyinkf",
        "-max_interleave_delta 3M -f segment -segment_time 0.9",
        &format!("-segment_format_options {} {run:09}-%09d.mp4", mp4.join(":")),
    ];
    options.iter().flat_map(|words| words.split(' ')).map(str::to_owned).collect()
}

/// Whether this file of [`record`] is the first of its run. Each run has its own clock.
pub fn begins_run(file: &str) -> bool {
    file.ends_with("-000000000.mp4")
}

/// What is wrong with the stream, if this line in the log of [`record`] says so.
pub fn explain_log(line: &str) -> Option<String> {
    if let Some((_, rest)) = line.split_once("Could not find tag for codec ") {
        let codec = rest.split(' ').next()?;
        Some(format!("The codec {codec:.20} is not supported. {SUPPORTED_CODECS}"))
    } else if line.contains("matches no streams") && !line.contains("ignoring") {
        Some(format!("{NO_VIDEO} {SUPPORTED_CODECS}"))
    } else if line.contains("New audio stream") || line.contains("New video stream") {
        Some("A track that began late is not recorded. Send all tracks from the start.".to_owned())
    } else {
        None
    }
}

/// Of a broadcast, up to the end of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub frames: u64,
    /// Frames per second.
    pub highest_rate: Rational64,
    pub losses: Losses,
}

/// One segment of all renditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveChunk {
    /// From 0.
    pub number: u64,
    /// Its video on the timeline. Empty in the last range, which has the rest of the audio.
    pub ticks: Range<i64>,
    /// Frames per second. Other ranges can have other rates.
    pub rate: Rational64,
    /// Their numbers in its input, when that is played at `rate`.
    pub frames: Range<u64>,
    /// So many of them come from the publisher. The others are repetitions.
    pub received_frames: u64,
    /// The frames before this number are black, because the audio has begun before the video.
    pub black_until: u64,
    /// The numbers of its frames of AAC. Never empty.
    pub audio_track: Range<i64>,
    /// Its input is an MP4 of this size with the video, then one with the audio if there is any.
    pub recording_bytes: u64,
    /// The time on the timeline that is 0 in the MP4 with the audio.
    pub audio_origin_s: i64,
    pub totals: Totals,
}

impl LiveChunk {
    /// The time of the frame 0 in its input. So no decoding time is negative.
    pub(crate) const VIDEO_ORIGIN_S: f64 = 100.0;

    pub fn task_name(number: u64) -> String {
        format!("live-{number}")
    }

    pub fn frame_count(&self) -> u64 {
        self.frames.end - self.frames.start
    }

    pub fn start_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.start)
    }

    pub fn video_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.end - self.ticks.start)
    }

    /// How many received frames are missing in `listing`, the content of
    /// [`crate::encode::command::DECODED_FRAMES`].
    pub(crate) fn count_undecoded(&self, listing: &str) -> u64 {
        let times = listing.split_whitespace().filter_map(|word| word.strip_prefix("pts:"));
        let numbers = times
            .filter_map(|ticks| ticks.parse().ok())
            .map(|ticks| (CLOCK.seconds(ticks) * float(self.rate)).round() as u64);
        let decoded = BTreeSet::from_iter(numbers.filter(|number| self.frames.contains(number)));
        self.received_frames.saturating_sub(decoded.len() as u64)
    }

    pub fn audio_s(&self) -> f64 {
        audio_s(self.audio_track.end - self.audio_track.start)
    }

    /// The frames of AAC that are encoded: its own, and those that overlap its neighbours.
    pub(crate) fn encoded_audio(&self) -> Range<i64> {
        (self.audio_track.start - OVERLAP.0).max(0)..self.audio_track.end + OVERLAP.1
    }
}

fn audio_s(frames: i64) -> f64 {
    (frames * AAC_FRAME) as f64 / AUDIO_RATE as f64
}

pub fn recipe() -> Recipe {
    Recipe::parse(RECIPE, RECIPE, OUTPUTS).expect("the recipe is valid")
}

/// # Errors
/// The source has no pictures.
pub fn renditions(recipe: &Recipe, source: &Source) -> Result<Renditions, BadVideo> {
    let mut all = Renditions::new(recipe, source)?;
    let mp4 =
        Package::Mp4 { video: Some(0), audios: vec![0], has_subtitles: false, has_chapters: false };
    all.packages.push((MP4.to_owned(), mp4));
    Ok(all)
}

/// # Errors
/// The source has no pictures.
pub fn video_track(source: &Source) -> Result<&VideoTrack, BadVideo> {
    source.video_track.as_ref().map_or_else(|| bad(NO_VIDEO), Ok)
}

/// What all ranges of a broadcast become, from its first recording: the lowest frame rate, and
/// exactly one audio track.
///
/// # Errors
/// The recording has no pictures.
pub fn describe(first: Source) -> Result<Source, BadVideo> {
    let mut video_track = video_track(&first)?.clone();
    let Timing { frames, duration_s, last_frame_s, .. } = video_track.timing;
    let measured =
        if frames > 1 { (frames - 1) as f64 / (duration_s - last_frame_s) } else { 30.0 };
    let rates = RATES.map(Rational64::from).into_iter();
    let rates = rates.chain(NTSC_RATES.map(|rate| Rational64::new(rate, 1001)));
    let distance = |rate: &Rational64| (float(*rate) - measured.min(1e3)).abs();
    let rate = rates.min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(30.into());
    video_track.timing = Timing {
        rate,
        is_constant: false,
        frames: 0,
        start_s: 0.0,
        duration_s: 0.0,
        last_frame_s: 1.0 / float(rate),
        longest_frame_s: 1.0 / float(rate),
        has_stamps: true,
    };
    let audio_track = AudioTrack {
        stream: video_track.stream,
        label: Label::default(),
        codec: String::new(),
        channels: first.audio_tracks.first().map_or(2, |audio_track| audio_track.channels.min(2)),
        sample_rate: AUDIO_RATE as u32,
        start_s: 0.0,
        end_s: 0.0,
        has_overlapping_packets: false,
    };
    Ok(Source {
        video_track: Some(video_track),
        audio_tracks: vec![audio_track],
        subtitles: Vec::new(),
        chapters: Vec::new(),
        length_s: 0.0,
        warnings: Vec::new(),
        ..first
    })
}

/// A source from [`describe`] with this length, and this highest frame rate.
pub fn with_length(source: &Source, length_s: f64, frames: u64, rate: Rational64) -> Source {
    let mut source = Source { length_s, ..source.clone() };
    if let Some(VideoTrack { timing, .. }) = &mut source.video_track {
        timing.duration_s = length_s;
        timing.frames = frames;
        timing.rate = timing.rate.max(rate);
    }
    source
}

/// Ranges with their common input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    pub input: Vec<u8>,
    pub ranges: Vec<LiveChunk>,
    /// Sentences for the user about the recording.
    pub notes: Vec<String>,
}

pub(crate) struct InMemory<'a>(pub &'a [u8]);

impl ReadAt for InMemory<'_> {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        Ok(self.0[range.start as usize..range.end as usize].to_vec())
    }
}

/// A fragmented MP4 with one track. It is empty without packets.
fn write_track<'a>(
    content: Content,
    timescale: u32,
    description: &[u8],
    packets: impl Iterator<Item = (Sample, &'a [u8])>,
) -> Vec<u8> {
    let sized = packets.map(|(sample, data)| (Sample { size: data.len() as u32, ..sample }, data));
    let (samples, data): (Vec<_>, Vec<_>) = sized.unzip();
    let Some(first) = samples.first() else { return Vec::new() };

    let initialization = write::initialization(&write::Track {
        content,
        label: Label { is_default: true, ..Label::default() },
        timescale,
        description: description.to_vec(),
        samples: Vec::new(),
    });
    let header = write::segment_header(0, first.dts.cast_unsigned(), &samples);
    [initialization, header, data.concat()].concat()
}
