//! The recipe, the source and the renditions of a broadcast, which its first recording decides.

use num_rational::Rational64;

use super::grid::COMMON_RATES;
use super::recorder::NO_VIDEO;
use crate::error::{BadVideo, bad};
use crate::model::edits::Edits;
use crate::model::function::EntryPoint;
use crate::model::live_chunk::{AUDIO_RATE, CLOCK, LiveChunk};
use crate::model::recipe::{Codec, Kind, LiveVideo, Recipe};
use crate::model::renditions::{Package, Renditions};
use crate::model::source::{AudioTrack, Label, Mix, Source, Timing, VideoTrack};
use crate::model::time::to_f64;
use crate::plan::cost::Cost;

/// The recipe of a stream that names none. No other recipe can have a space in its name.
pub const RECIPE: &str = "live stream";
/// The name of the MP4 output. It repackages the highest HLS rendition, so it needs no encoder.
pub const MP4: &str = "recording.mp4";
pub const MP4_STEM: &str = "recording";

const RECIPE_YAML: &str = "{summary: Live stream, outputs: [{name: hls.m3u8, kind: hls}]}";
/// These are divided by 1001.
const NTSC_NUMERATORS: [i64; 3] = [24_000, 30_000, 60_000];
/// This frame rate is assumed if the first recording has only one frame.
const DEFAULT_RATE: i64 = 30;

/// Returns the recipe of a stream that names none.
pub fn recipe() -> Recipe {
    Recipe::parse(RECIPE, RECIPE, RECIPE_YAML).expect("the recipe is valid")
}

/// Returns a recipe as a broadcast runs it. One without a ladder gets the usual one, unless it
/// says that it keeps no video.
///
/// # Errors
/// The recipe cannot run live. The reason begins in lower case, and has no full stop.
pub fn adapt_recipe(mut own: Recipe) -> Result<Recipe, String> {
    let refuse = |problem: &str| {
        let allowed = "a stream takes one HLS output with H.264 and audio, rows and a transform";
        Err(format!("the recipe {} cannot run live, because {problem}; {allowed}", own.name))
    };
    if own.edits != Edits::default() {
        return refuse("it has edits");
    }

    if own.transform.is_some() && !own.live_video.is_ladder() {
        return refuse("a transform needs live_video to be ladder");
    }

    let mut has_ladder = false;
    for output in &own.outputs {
        let name = &output.name;
        match &output.kind {
            Kind::Rows { .. } => {}
            Kind::Hls { .. } if has_ladder => return refuse(&format!("{name} is a second ladder")),
            Kind::Hls { audio: None, .. } => return refuse(&format!("{name} is muted")),
            Kind::Hls { videos, .. } if videos.iter().any(|video| video.codec != Codec::H264) => {
                return refuse(&format!("{name} has AV1"));
            }
            Kind::Hls { videos, .. } if videos.iter().any(|video| video.max_fps.is_some()) => {
                return refuse(&format!("{name} has max_fps"));
            }
            Kind::Hls { .. } => has_ladder = true,
            kind => return refuse(&format!("{name} is of the kind {}", kind.name())),
        }
    }

    if own.live_video == LiveVideo::None {
        own.outputs.retain(|output| matches!(output.kind, Kind::Rows { .. }));
        if own.outputs.is_empty() {
            return refuse("it keeps neither video nor rows");
        }
    } else if !has_ladder {
        own.outputs.extend(recipe().outputs);
    }
    Ok(own)
}

/// Returns how many seconds and how many frames must follow a chunk before the functions with this
/// entry point can run, or `None` if there are none.
pub fn find_lookahead(
    renditions: &Renditions,
    track: &VideoTrack,
    entry_point: EntryPoint,
) -> Option<(f64, u32)> {
    let functions =
        || renditions.find_functions(entry_point).map(|index| &renditions.functions[index]);
    let ticks = functions().map(|applied| applied.count_lookahead_ticks(track)).max()?;
    let frames = functions().map(|applied| applied.function.interface.frames_after).max()?;
    Some((CLOCK.seconds(ticks), frames))
}

/// Estimates the CPU time of a chunk's rows, or of its encoding with any transform.
pub fn estimate_cost_s(
    source: &Source,
    renditions: &Renditions,
    chunk: &LiveChunk,
    entry_point: EntryPoint,
) -> f64 {
    let mut own = match entry_point {
        EntryPoint::Rows => Renditions::default(),
        EntryPoint::Transform => renditions.clone(),
    };
    if renditions.copies_video() {
        own.videos.clear();
    }
    own.functions.clone_from(&renditions.functions);
    own.functions.retain(|function| function.entry_point == entry_point);

    let excerpt = with_duration(source, chunk.video_s(), chunk.frame_count, chunk.rate);
    Cost::estimate(&excerpt, &own).total_s()
}

/// Plans the HLS ladder or the copy that takes its place, and adds the output [`MP4`].
///
/// # Errors
/// The source has no video.
pub fn plan_renditions(recipe: &Recipe, source: &Source) -> Result<Renditions, BadVideo> {
    let mut renditions = Renditions::new(recipe, source)?;
    match recipe.live_video {
        LiveVideo::Ladder => {}
        LiveVideo::None => return Ok(renditions),
        LiveVideo::Copy => {
            renditions.videos.truncate(1);
            renditions.videos[0].is_copy = true;
            renditions.videos[0].size = video_track(source)?.size;
            renditions.packages.retain(|(_, package)| matches!(package, Package::Rows { .. }));
        }
    }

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
    video.stream.time_base = CLOCK;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipe_that_cannot_run_live_is_refused_with_the_reason() {
        const HLS: &str = "{name: a.m3u8, kind: hls}";
        const ROWS: &str = "{name: r.jsonl, kind: rows, function: own}";
        let cases: [(&str, Result<&str, &str>); 10] = [
            (&format!("[{HLS}, {ROWS}], transform: own"), Ok("a.m3u8 r.jsonl")),
            (&format!("[{ROWS}]"), Ok("r.jsonl hls.m3u8")),
            (&format!("[{HLS}, {ROWS}], live_video: none"), Ok("r.jsonl")),
            (&format!("[{HLS}], live_video: none"), Err("neither video nor rows")),
            (&format!("[{HLS}], live_video: copy, transform: own"), Err("a transform needs")),
            ("[{name: a.jpg, kind: poster}]", Err("a.jpg is of the kind poster")),
            (&format!("[{HLS}, {{name: b.m3u8, kind: hls}}]"), Err("b.m3u8 is a second ladder")),
            ("[{name: a.m3u8, kind: hls, mute: true}]", Err("a.m3u8 is muted")),
            ("[{name: a.m3u8, kind: hls, video: {codec: av1}}]", Err("a.m3u8 has AV1")),
            (&format!("[{HLS}], edits: {{loudness_lufs: -16}}"), Err("it has edits")),
        ];
        for (outputs, expected) in cases {
            let yaml = format!("{{summary: s, outputs: {outputs}}}");
            match (adapt_recipe(Recipe::parse("own", "own.yaml", &yaml).unwrap()), expected) {
                (Ok(recipe), Ok(names)) => {
                    let actual: Vec<_> =
                        recipe.outputs.iter().map(|output| &*output.name).collect();
                    assert_eq!(actual.join(" "), names);
                }
                (Err(reason), Err(words)) => assert!(reason.contains(words), "{reason}"),
                (result, _) => panic!("{yaml}: {result:?}"),
            }
        }
    }
}
