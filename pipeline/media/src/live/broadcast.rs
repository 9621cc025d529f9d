//! The recipe, the source and the renditions of a broadcast, which its first recording decides.

use std::collections::BTreeMap;

use num_rational::Rational64;

use super::recorder::NO_VIDEO;
use crate::error::{BadVideo, bad};
use crate::model::edits::Edits;
use crate::model::function::EntryPoint;
use crate::model::live_chunk::{CLOCK, LiveChunk};
use crate::model::recipe::{Codec, Effect, Kind, LiveVideo, Recipe};
use crate::model::renditions::Renditions;
use crate::model::source::{Source, Timing, VideoTrack};
use crate::model::time::to_f64;
use crate::model::video_rendition::VideoRendition;
use crate::plan::cost::Cost;

/// The recipe of a stream that names none. No other recipe can have a space in its name.
pub const RECIPE: &str = "live stream";
/// The name of the MP4 that has the archived packets.
pub const MP4: &str = "recording.mp4";
pub const MP4_STEM: &str = "recording";

const RECIPE_YAML: &str = "{summary: Live stream, outputs: \
    [{name: hls.m3u8, kind: hls}, {name: poster.jpg, kind: poster}]}";
const COMMON_RATES: [i64; 10] = [10, 12, 15, 20, 24, 25, 30, 48, 50, 60];
/// An encoded rendition with more than this share of the pixels that were sent adds nothing.
const MAX_PIXEL_SHARE: f64 = 0.8;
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
        let allowed = "a stream takes no edits, and one HLS output with H.264 and audio";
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
            _ if name.starts_with(MP4_STEM) => {
                return refuse(&format!("{name} may be the name of its recording"));
            }
            Kind::Hls { .. } if has_ladder => return refuse(&format!("{name} is a second ladder")),
            Kind::Hls { audio: None, .. } => return refuse(&format!("{name} is muted")),
            Kind::Hls { videos, .. } if videos.iter().any(|video| video.codec != Codec::H264) => {
                return refuse(&format!("{name} has AV1"));
            }
            Kind::Hls { videos, .. } if videos.iter().any(|video| video.max_fps.is_some()) => {
                return refuse(&format!("{name} has max_fps"));
            }
            Kind::Hls { .. } => has_ladder = true,
            _ => {}
        }
    }

    if own.live_video == LiveVideo::None {
        own.outputs.retain(|output| matches!(output.kind, Kind::Rows { .. }));
        if own.outputs.is_empty() {
            return refuse("it keeps neither video nor rows");
        }
    } else if !has_ladder {
        own.outputs.push(recipe().outputs.swap_remove(0));
    }
    Ok(own)
}

/// Returns what a broadcast's recipe makes of the archive at its end, besides the plain copy. The
/// functions and the effect have run already, and a camera needs no ladder.
pub fn find_recording_recipe(own: &Recipe) -> Option<Recipe> {
    let mut recipe = Recipe { transform: None, functions: BTreeMap::new(), ..own.clone() };
    recipe.outputs.retain_mut(|output| match &mut output.kind {
        Kind::Rows { .. } => false,
        Kind::Hls { videos, .. } => {
            videos.iter_mut().for_each(|video| video.effect = Effect::None);
            own.live_video.is_ladder()
        }
        _ => true,
    });
    (!recipe.outputs.is_empty()).then_some(recipe)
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

/// Estimates the CPU time of the functions with this entry point, and of encoding a chunk's video
/// renditions with these indexes.
pub fn estimate_cost_s(
    source: &Source,
    renditions: &Renditions,
    chunk: &LiveChunk,
    entry_point: EntryPoint,
    indexes: &[usize],
) -> f64 {
    let videos = indexes.iter().map(|index| renditions.videos[*index].clone()).collect();
    let mut own =
        Renditions { videos, functions: renditions.functions.clone(), ..Renditions::default() };
    own.functions.retain(|function| function.entry_point == entry_point);

    let mut excerpt = Source { duration_s: chunk.video_s(), ..source.clone() };
    if let Some(VideoTrack { timing, .. }) = &mut excerpt.video_track {
        timing.duration_s = chunk.video_s();
        timing.frames = chunk.sent.count;
    }
    Cost::estimate(&excerpt, &own).total_s()
}

/// Plans what runs during a broadcast. The first video rendition is the archived one, which is a
/// copy unless there is a transform or an effect. The others are disposable.
///
/// # Errors
/// The source has no video.
pub fn plan_renditions(recipe: &Recipe, source: &Source) -> Result<Renditions, BadVideo> {
    let mut recipe = recipe.clone();
    recipe.outputs.retain(|output| matches!(output.kind, Kind::Hls { .. } | Kind::Rows { .. }));
    let mut renditions = Renditions::new(&recipe, source)?;

    // An effect can hide as much as a transform does.
    let is_unchanged = |video: &&VideoRendition| {
        recipe.live_video == LiveVideo::Copy
            || (recipe.transform.is_none() && video.settings.effect == Effect::None)
    };
    if let Some(largest) = renditions.videos.first().filter(is_unchanged) {
        let size = video_track(source)?.size;
        let copy = VideoRendition { is_copy: true, size, ..largest.clone() };
        renditions.videos.insert(0, copy);
    }
    if recipe.live_video == LiveVideo::Copy {
        renditions.videos.truncate(1);
    }
    Ok(renditions)
}

/// Returns whether viewers get the video as it was sent, which browsers can play or not.
pub fn is_served_as_sent(renditions: &Renditions, track: &VideoTrack, is_playable: bool) -> bool {
    match &renditions.videos[..] {
        [copy] => copy.is_copy,
        [copy, ..] => {
            let may_copy = copy.is_copy && !copy.settings.is_always_encoded;
            may_copy && is_playable && !track.may_be_interlaced
        }
        [] => false,
    }
}

/// Returns the index of the largest disposable rendition that viewers need. It can be beyond the
/// last one.
pub fn find_first_rendition(renditions: &Renditions, is_served_as_sent: bool) -> usize {
    let count_pixels = |video: &VideoRendition| video.size.pixels() as f64;
    let Some((copy, ladder)) = renditions.videos.split_first().filter(|_| is_served_as_sent) else {
        return 1;
    };
    let max_pixels = MAX_PIXEL_SHARE * count_pixels(copy);
    1 + ladder.iter().take_while(|video| count_pixels(video) > max_pixels).count()
}

/// Lists the video renditions that a task encodes: the archived one unless that is a copy, and the
/// disposable ones from `first_rendition` on.
pub fn list_encoded(renditions: &Renditions, first_rendition: Option<usize>) -> Vec<usize> {
    let is_wanted =
        |index: usize| index == 0 || first_rendition.is_some_and(|first| index >= first);
    let indexes = 0..renditions.videos.len();
    indexes.filter(|index| is_wanted(*index) && !renditions.videos[*index].is_copy).collect()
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

/// Describes the video of a broadcast that has just begun. No task needs its audio.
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

    Ok(Source {
        video_track: Some(video),
        audio_tracks: Vec::new(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipe_that_cannot_run_live_is_refused_with_the_reason() {
        const HLS: &str = "{name: a.m3u8, kind: hls}";
        const ROWS: &str = "{name: r.jsonl, kind: rows, function: own}";
        let cases: [(&str, Result<&str, &str>); 11] = [
            (&format!("[{HLS}, {ROWS}], transform: own"), Ok("a.m3u8 r.jsonl")),
            (&format!("[{ROWS}]"), Ok("r.jsonl hls.m3u8")),
            (&format!("[{HLS}, {ROWS}], live_video: none"), Ok("r.jsonl")),
            (&format!("[{HLS}], live_video: none"), Err("neither video nor rows")),
            (&format!("[{HLS}], live_video: copy, transform: own"), Err("a transform needs")),
            ("[{name: a.jpg, kind: poster}]", Ok("a.jpg hls.m3u8")),
            ("[{name: recording.mp4, kind: transcode}]", Err("the name of its recording")),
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
