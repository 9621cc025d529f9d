//! Video filters that decide which frames an output gets, and at which timestamps.

use std::ops::Range;

use num_rational::Rational64;

use crate::model::function::Window;
use crate::model::source::{Timing, Trim, VideoTrack};
use crate::model::stills::Stills;
use crate::model::task::VideoChunk;
use crate::model::time::{ROUNDING_S, Timestamp, to_f64};
use crate::probe::index::END;

/// A frame differs from the last one that was kept if the absolute differences in one block of 8×8
/// pixels add up to more than this. A full stop in small, grey type has three times as much.
const MAX_BLOCK_DIFFERENCE: u32 = 128;
/// It also differs if many blocks have more than this, as in a slow fade.
const MAX_COMMON_DIFFERENCE: u32 = 48;
/// "Many" is this share of the blocks of 16×16 pixels.
const COMMON_SHARE: f64 = 0.1;
/// With B-frames, the duration of the last frame is that of one up to two places before it.
const KEPT_LAST_FRAMES: u32 = 5;

/// Deinterlaces the frames that are marked as interlaced, and keeps the frame rate.
pub fn deinterlace(track: &VideoTrack) -> Vec<String> {
    if !track.may_be_interlaced {
        return Vec::new();
    }
    // `bwdif` halves the time base, but later filters count in ticks of the input.
    let timing = &track.timing;
    let tick = if timing.has_timestamps { track.stream.time_base.0 } else { timing.rate.recip() };
    vec!["bwdif=mode=send_frame:deint=interlaced".to_owned(), format!("settb={tick}")]
}

/// Moves the input's timestamps by `shift` onto the timeline, in the time base of the output. At a
/// constant frame rate, it also undoes the rounding of containers that count milliseconds.
pub fn retime(track: &VideoTrack, shift: Timestamp) -> Vec<String> {
    let timing = &track.timing;
    let clock = timing.clock();
    // The shift is in seconds, because ffmpeg chooses the time base of a stream without timestamps.
    let mut filters =
        vec![format!("setpts=PTS+round({}/TB)", shift.seconds()), format!("settb={}", clock.0)];

    if timing.is_constant {
        let start = clock.ticks(timing.start_s);
        let tolerance = clock.ticks(ROUNDING_S);
        let frame_ticks = format!("({}/({}))", timing.timescale(), timing.rate);
        let on_grid = format!("{start}+round(round((PTS-{start})/{frame_ticks})*{frame_ticks})");
        filters.push(format!("setpts='if(lte(abs({on_grid}-PTS),{tolerance}),{on_grid},PTS)'"));
    }
    filters
}

/// Works like [`retime`], but also repeats each frame for as long as it is displayed.
pub fn retime_and_repeat(track: &VideoTrack, shift: Timestamp, rate: Rational64) -> Vec<String> {
    let mut filters = vec![hold_last_frame(track.timing.last_frame_s)];
    filters.extend(retime(track, shift));
    filters.push(format!("fps={rate}"));
    filters.push(format!("settb={}", track.timing.clock().0));
    filters
}

/// Keeps the first frame of each interval at this rate. It also keeps the frames at which the other
/// renditions get a keyframe, if they do so every `keyframe_interval_s`.
pub fn limit_rate(rate: Rational64, keyframe_interval_s: Option<f64>) -> String {
    // The quarter of an interval allows for timestamps that are a little early.
    let find_interval = |time: &str| format!("floor(({time}-start_t)*{rate}+0.25)");
    let is_first = format!("gt({},{})", find_interval("t"), find_interval("prev_selected_t"));
    match keyframe_interval_s {
        Some(interval_s) => {
            let is_due = format!("isnan(prev_selected_t)+gte(t,ld(0)+{interval_s})");
            format!("select='if({is_due},1+0*st(0,t),{is_first})'")
        }
        None => format!("select='isnan(prev_selected_t)+{is_first}'"),
    }
}

/// Drops the frames that repeat the previous one, of every `step`th frame of the source. They must
/// have one size, and a black margin that is cropped afterwards.
pub fn drop_repeats(timing: &Timing, step: u32) -> Option<String> {
    let max_dropped = timing.max_dropped_repeats(step);
    let limits =
        format!("hi={MAX_BLOCK_DIFFERENCE}:lo={MAX_COMMON_DIFFERENCE}:frac={COMMON_SHARE}");

    // Many programs take the end of a video from its last frames, so a box that blinks in the
    // margin keeps these.
    let ending_s = timing.end_s() - f64::from(KEPT_LAST_FRAMES * step) * timing.longest_frame_s;
    let blink = format!("drawbox=16:0:8:8:white:t=fill:enable='gte(t,{ending_s:.6})*mod(n,2)'");
    (max_dropped > 0).then(|| format!("{blink},mpdecimate=max={max_dropped}:{limits}"))
}

/// Keeps the frames whose timestamps are within `ticks`.
pub fn trim_ticks(ticks: Range<i64>) -> String {
    format!("trim=start_pts={}:end_pts={}", ticks.start, ticks.end)
}

/// Works like [`trim_ticks`], for the output by which ffmpeg reports its progress. ffmpeg 7 drops
/// frames with negative timestamps there, which MPEG-TS has in the last minute before they wrap.
pub fn trim_for_progress(ticks: Range<i64>) -> String {
    let start = ticks.start;
    let trim = trim_ticks(ticks);
    if start < 0 { format!("{trim},setpts=PTS+{}", -start) } else { trim }
}

/// Keeps the frames within an interval of the timeline. It must follow [`retime`].
pub fn trim_seconds(track: &VideoTrack, span: &Range<f64>) -> String {
    let clock = track.timing.clock();
    trim_ticks(clock.ticks(span.start)..clock.ticks(span.end))
}

/// Applies the job's trim after [`retime`]. A first frame that starts before 0 is moved to 0.
pub fn apply_trim(track: &VideoTrack, trim: &Trim) -> Vec<String> {
    vec![trim_seconds(track, &trim.frames_s()), "setpts='max(PTS,0)'".to_owned()]
}

/// Selects the frames that are on display at the times of the stills with these numbers. Each
/// frame gets its still's number as its timestamp, from which ffmpeg makes the file name.
pub fn select_stills(
    track: &VideoTrack,
    shift: Timestamp,
    stills: &Stills,
    numbers: &Range<u64>,
) -> Vec<String> {
    let first_still = track.timing.clock().ticks(stills.first_ms as f64 / 1000.0);

    // A player shows the last frame while the audio goes on. One more still must catch it, and
    // assembly repeats that.
    let step_s = stills.step_ms as f64 / 1000.0;
    let mut filters = vec![hold_last_frame(track.timing.last_frame_s + step_s)];
    filters.extend(retime(track, shift));
    filters.push(format!("setpts=PTS-{first_still}"));
    filters.push(format!("fps=fps=1000/{}:round=up", stills.step_ms));
    filters.push(trim_ticks(numbers.start.cast_signed()..numbers.end.cast_signed()));
    filters
}

/// Returns what the function with this index sees of a chunk, or of the entire source.
pub fn find_window(
    track: &VideoTrack,
    trim: Option<Trim>,
    chunk: Option<&VideoChunk>,
    function: usize,
) -> Window {
    if let Some(chunk) = chunk {
        return chunk.windows[function].clone();
    }
    let to_ticks = |time_s: f64| (time_s / to_f64(track.stream.time_base.0)).ceil() as i64;
    let decoded = match trim.map(|trim| trim.frames_s()) {
        Some(kept_s) => to_ticks(kept_s.start)..to_ticks(kept_s.end).min(END),
        None => -END..END,
    };
    Window { called: 0..END, decoded }
}

/// Moves frames onto the timeline, and keeps the first of each interval within `ticks`. They stay
/// in the source's time base, so that no rounding can make ffmpeg and the plan disagree.
pub fn sample(
    track: &VideoTrack,
    shift: Timestamp,
    ticks: Range<i64>,
    interval_ticks: Rational64,
) -> Vec<String> {
    let divide = format!("*{}/{}", interval_ticks.denom(), interval_ticks.numer());
    let is_first = format!("gt(floor(pts{divide}),floor(prev_selected_pts{divide}))");
    vec![
        format!("setpts=PTS+round({}/TB)", shift.seconds()),
        format!("settb={}", track.stream.time_base.0),
        trim_ticks(ticks),
        "setpts='max(PTS,0)'".to_owned(),
        format!("select='isnan(prev_selected_pts)+{is_first}'"),
    ]
}

/// Repeats the last frame. It must precede [`retime`], because it needs the frame rate, which
/// `setpts` clears since ffmpeg 7.
fn hold_last_frame(duration_s: f64) -> String {
    format!("tpad=stop_mode=clone:stop_duration={duration_s:.6}")
}
