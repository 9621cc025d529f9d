//! Places decoded audio on the timeline without clicks.
//!
//! Timestamps are rarely those of the samples: containers round them, recorders add jitter, and the
//! clock of a microphone drifts. Following them exactly would click, and ignoring them would lose
//! A/V sync. So they are smoothed, and the resampler stretches the audio slightly to follow them.
//! Only a real gap is filled with silence, and only a real overlap is cut.
//!
//! Both steps forget their past with a time constant of one second. So a chunk that is decoded from
//! [`PREROLL_S`] before its start has its samples where the previous chunk would have put them.
//!
//! [`PREROLL_S`]: crate::model::aac::PREROLL_S

use crate::model::source::AudioTrack;

/// A frame that misses its expected time by more than this plus three times the jitter follows a
/// gap or an overlap. Viewers notice an offset from 45 ms on (ITU-R BT.1359).
const GAP_S: f64 = 0.03;
/// Before the jitter of a track is known, a gap must have about 0.1 s, which is ffmpeg's default.
const INITIAL_JITTER_S: f64 = 0.025;
/// A gap counts as at most this much jitter, so that it does not hide the next gap.
const MAX_JITTER_S: f64 = 0.05;
/// All common sample rates divide it, so exact timestamps stay exact.
const TICKS_PER_S: u32 = 705_600_000;

/// Resamples to the output rate, with continuous timestamps. With `first_second` the output begins
/// at that time, with silence if necessary.
pub fn synchronize(track: &AudioTrack, first_second: Option<i64>) -> Vec<String> {
    // `flags=res` allows stretching between equal rates. The correction is a whole number of
    // samples in `comp_duration` seconds, so a long duration makes it fine.
    let stretch = "flags=res:min_comp=0:max_soft_comp=0.1:comp_duration=100";
    // The resampler lags a little, and must still see each jump that the smoothing has kept.
    let jump_s = 0.8 * GAP_S;
    let mut resample =
        format!("aresample={}:{stretch}:min_hard_comp={jump_s}", track.output_rate());
    if let Some(second) = first_second {
        resample += &format!(":first_pts={}", second * i64::from(track.sample_rate));
    }

    // Smoothing would take these overlaps for jitter, and the audio would lag.
    if track.has_overlapping_packets {
        return vec![resample];
    }
    vec![format!("asettb=1/{TICKS_PER_S}"), smooth_timestamps(), resample]
}

/// Low-pass filters the timestamps, but keeps their jumps. The jitter is estimated much as in
/// RFC 3550, section 6.4.1.
fn smooth_timestamps() -> String {
    // These are the numbers of ffmpeg's variables, which hold seconds and persist between frames.
    let expected = 0;
    let previous_end = 1;
    let jitter = 2;
    let smoothed = 3;

    let duration = "NB_SAMPLES/SR";
    let weight = format!("min({duration},1)");
    let error = format!("(T-ld({expected}))");
    let is_continuous = format!("gt(N,0)*lt(abs({error}),{GAP_S}+3*ld({jitter}))");
    let step = format!("min(abs(T-ld({previous_end})),{MAX_JITTER_S})");

    let statements = [
        format!("st({smoothed},if({is_continuous},ld({expected})+{error}*{weight},T))"),
        format!("st({jitter},if(N,lerp(ld({jitter}),{step},{weight}),{INITIAL_JITTER_S}))"),
        format!("st({expected},ld({smoothed})+{duration})"),
        format!("st({previous_end},T+{duration})"),
        format!("round(ld({smoothed})/TB)"),
    ];
    format!("asetpts='{}'", statements.join(";"))
}

/// Chooses the factor for ffmpeg's `-itsscale` with which a chunk reads this track.
///
/// If a tick is longer than a sample, as in Matroska and FLV, ffmpeg guesses where in its tick a
/// frame begins. The guess depends on the first frame that it has read, so neighbouring chunks
/// would disagree for ever. It does not guess if each tick is scaled to a second.
pub fn choose_input_scale(track: &AudioTrack) -> i64 {
    let ticks_per_s = track.stream.time_base.ticks(1.0).max(1);
    if ticks_per_s < i64::from(track.sample_rate) / 2 { ticks_per_s } else { 1 }
}

/// Undoes [`choose_input_scale`], except for what the decoder has added, such as for priming.
pub fn undo_input_scale(track: &AudioTrack) -> Option<String> {
    let scale = choose_input_scale(track);
    let tick = track.stream.time_base.0;
    let ticks = format!("round(T/({scale}*{tick}))");
    (scale > 1).then(|| format!("asetpts=PTS-round({ticks}*({scale}-1)*{tick}/TB)"))
}
