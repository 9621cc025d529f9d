//! The recipe, the source and the renditions of a broadcast, which its first recording decides.

use num_rational::Rational64;

use super::grid::COMMON_RATES;
use super::recorder::NO_VIDEO;
use crate::error::{BadVideo, bad};
use crate::model::live_chunk::AUDIO_RATE;
use crate::model::recipe::Recipe;
use crate::model::renditions::{Package, Renditions};
use crate::model::source::{AudioTrack, Label, Mix, Source, Timing, VideoTrack};
use crate::model::time::to_f64;

/// The name of the recipe of all broadcasts. No other recipe can have a space in its name.
pub const RECIPE: &str = "live stream";
/// The name of the MP4 output. It repackages the highest HLS rendition, so it needs no encoder.
pub const MP4: &str = "recording.mp4";

const RECIPE_YAML: &str = "{summary: Live stream, outputs: [{name: hls.m3u8, kind: hls}]}";
/// These are divided by 1001.
const NTSC_NUMERATORS: [i64; 3] = [24_000, 30_000, 60_000];
/// This frame rate is assumed if the first recording has only one frame.
const DEFAULT_RATE: i64 = 30;

/// Returns the recipe of all broadcasts.
pub fn recipe() -> Recipe {
    Recipe::parse(RECIPE, RECIPE, RECIPE_YAML).expect("the recipe is valid")
}

/// Plans the HLS ladder, and adds the output [`MP4`].
///
/// # Errors
/// The source has no video.
pub fn plan_renditions(recipe: &Recipe, source: &Source) -> Result<Renditions, BadVideo> {
    let mut renditions = Renditions::new(recipe, source)?;
    let mp4 =
        Package::Mp4 { video: Some(0), audios: vec![0], has_subtitles: false, has_chapters: false };
    renditions.packages.push((MP4.to_owned(), mp4));
    Ok(renditions)
}

/// Returns the video track, which every broadcast must have.
///
/// # Errors
/// The source has no video.
pub fn video_track(source: &Source) -> Result<&VideoTrack, BadVideo> {
    match &source.video_track {
        Some(track) => Ok(track),
        None => bad(NO_VIDEO),
    }
}

/// Describes a broadcast that has just begun. Its frame rate is the lowest that any chunk gets. It
/// always has exactly one audio track, which is silent while the publisher sends no audio.
///
/// # Errors
/// The recording has no video.
pub fn describe_broadcast(first_recording: Source) -> Result<Source, BadVideo> {
    let mut video = video_track(&first_recording)?.clone();
    let rate = choose_nominal_rate(&video.timing);
    let frame_s = 1.0 / to_f64(rate);
    video.timing = Timing {
        rate,
        is_constant: false,
        frames: 0,
        start_s: 0.0,
        duration_s: 0.0,
        last_frame_s: frame_s,
        longest_frame_s: frame_s,
        has_timestamps: true,
    };

    let audio = AudioTrack {
        stream: video.stream,
        mix: Mix::Standard,
        label: Label::default(),
        codec: String::new(),
        channels: first_recording.audio_tracks.first().map_or(2, |track| track.channels.min(2)),
        sample_rate: AUDIO_RATE as u32,
        start_s: 0.0,
        end_s: 0.0,
        has_overlapping_packets: false,
    };

    Ok(Source {
        video_track: Some(video),
        audio_tracks: vec![audio],
        subtitles: Vec::new(),
        chapters: Vec::new(),
        duration_s: 0.0,
        tracks: Vec::new(),
        warnings: Vec::new(),
        ..first_recording
    })
}

/// Chooses the common or NTSC frame rate that is nearest to the measured one.
fn choose_nominal_rate(timing: &Timing) -> Rational64 {
    if timing.frames <= 1 {
        return DEFAULT_RATE.into();
    }
    let first_to_last_frame_s = timing.duration_s - timing.last_frame_s;
    // The cap keeps the rate finite if all frames have the same timestamp.
    let measured_rate = ((timing.frames - 1) as f64 / first_to_last_frame_s).min(1e3);
    let distance = |rate: &Rational64| (to_f64(*rate) - measured_rate).abs();

    let ntsc_rates = NTSC_NUMERATORS.map(|numerator| Rational64::new(numerator, 1001));
    let candidates = COMMON_RATES.map(Rational64::from).into_iter().chain(ntsc_rates);
    candidates.min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(DEFAULT_RATE.into())
}

/// Completes a source from [`describe_broadcast`], for one chunk or for the finished broadcast.
pub fn with_duration(
    source: &Source,
    duration_s: f64,
    frames: u64,
    highest_rate: Rational64,
) -> Source {
    let mut source = Source { duration_s, ..source.clone() };
    if let Some(VideoTrack { timing, .. }) = &mut source.video_track {
        timing.duration_s = duration_s;
        timing.frames = frames;
        timing.rate = timing.rate.max(highest_rate);
    }
    source
}
