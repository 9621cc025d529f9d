//! Decides from a file's header and index whether every player takes a track as it is. Only MP4
//! and QuickTime qualify, because other indexes lack the sizes of the packets.

use crate::container::mp4::{H264, Sample, Track, describe_aac};
use crate::model::aac::AAC_FRAME;
use crate::model::colours::Transfer;
use crate::model::fitting::{Copyable, Fitting, Trial};
use crate::model::recipe::Codec;
use crate::model::source::{AudioTrack, REORDER_DEPTH, Source, VideoTrack};
use crate::model::time::{TimeBase, to_f64};
use crate::model::video_rendition::choose_max_kbps;
use crate::plan::boundaries::MAX_CHUNK_S;
use crate::probe::index::Index;

/// These are Baseline, Main and High.
const PROFILES: [u8; 3] = [66, 77, 100];
/// Level 4.2 is 1080p at 60 frames per second. Encoders misstate it, so both are checked as well.
const MAX_LEVEL: u8 = 42;
const MAX_PIXELS: u64 = 1920 * 1088;
const MAX_RATE: f64 = 61.0;
/// Within this time, a copy may exceed the cap of an encode by as much as x264 itself does.
const PEAK_WINDOW_S: f64 = 4.0;
const PEAK_TOLERANCE: f64 = 1.25;
/// Audio that starts later would leave its first segments empty.
const MAX_AUDIO_START_S: f64 = 1.0;

/// Assesses all tracks of a source, to which any trim was applied.
pub fn assess(source: &Source, index: &Index, trial: Trial) -> Fitting {
    if source.trim.is_some() {
        return Fitting::new("it is trimmed", trial);
    }
    let video = match &source.video_track {
        Some(track) => assess_video(track, index.find_mp4_track(&track.stream), &trial),
        None => Err("there is none".to_owned()),
    };
    let assess = |track: &AudioTrack| assess_audio(track, index.find_mp4_track(&track.stream));
    Fitting { video, audios: source.audio_tracks.iter().map(assess).collect(), veto: None, trial }
}

fn assess_video(track: &VideoTrack, stored: Option<&Track>, trial: &Trial) -> Copyable {
    let stored = stored.ok_or("it is not in an MP4")?;
    let format = H264::parse(&stored.description).ok_or("it is not plain H.264")?;
    let Track { samples, time_base, .. } = stored;

    let has_plain_format = PROFILES.contains(&format.profile())
        && format.level() <= MAX_LEVEL
        && track.size.pixels() <= MAX_PIXELS
        && to_f64(track.timing.rate) <= MAX_RATE;
    let has_plain_colours = has_plain_colours(track) && format.describe(&track.colours).is_some();
    let has_plain_shape =
        !track.has_display_matrix && track.crop.is_none() && track.pixel_aspect == 1.into();
    let reorder_depth = if track.timing.allows_b_frames() { REORDER_DEPTH } else { 0 };
    let max_kbps = choose_max_kbps(track.size, track.timing.rate, Codec::H264);

    require(&[
        (has_plain_format, "not every player takes its profile or level"),
        (has_plain_colours, "not every player shows its colours"),
        (!track.may_be_interlaced, "it is interlaced"),
        (has_plain_shape && format.shows_whole_frames(), "it is rotated, cropped or stretched"),
        (!trial.has_closed_captions, "it has closed captions"),
        (track.timing.frames == samples.len() as u64, "an edit list hides some of its frames"),
        (has_closed_gops(samples), "it has open GOPs"),
        (has_plain_order(samples, reorder_depth), "not every player follows its timestamps"),
        (measure_longest_gop_s(samples, *time_base) <= MAX_CHUNK_S, "it has too few keyframes"),
        (
            measure_peak_kbps(samples, *time_base) <= PEAK_TOLERANCE * f64::from(max_kbps),
            "its bitrate is high",
        ),
    ])?;
    match &trial.obstacle {
        Some(obstacle) => Err(obstacle.clone()),
        None => Ok(measure_average_kbps(samples, *time_base)),
    }
}

fn assess_audio(track: &AudioTrack, stored: Option<&Track>) -> Copyable {
    let Track { description, samples, time_base, .. } = stored.ok_or("it is not in an MP4")?;
    let is_plain = track.mix.is_standard()
        && describe_aac(description, track.channels, track.sample_rate).is_some();

    // The last packet is often shortened, to end with the last real sample.
    let is_continuous = *time_base == TimeBase::per_second(track.sample_rate)
        && samples.len() > 1
        && samples.windows(2).all(|pair| pair[1].pts() - pair[0].pts() == AAC_FRAME);
    require(&[
        (is_plain, "it is not AAC-LC in mono or stereo, at 44.1 or 48 kHz"),
        (is_continuous, "its timestamps are irregular"),
        (track.start_s <= MAX_AUDIO_START_S, "it starts late"),
    ])?;
    Ok(measure_average_kbps(samples, *time_base))
}

/// Returns the obstacle of the first condition that is false.
fn require(conditions: &[(bool, &'static str)]) -> Result<(), &'static str> {
    match conditions.iter().find(|(is_met, _)| !is_met) {
        Some((_, obstacle)) => Err(obstacle),
        None => Ok(()),
    }
}

/// The matrix must be the one that a player assumes if it ignores the tags.
fn has_plain_colours(track: &VideoTrack) -> bool {
    let colours = &track.colours;
    track.pixel_format == "yuv420p"
        && track.refused_matrix.is_none()
        && !colours.is_full_range
        && colours.transfer == Transfer::Sdr
        && colours.matrix == track.size.guess_matrix()
}

/// Returns whether each keyframe is shown after all frames that are decoded before it, and before
/// all others.
fn has_closed_gops(samples: &[Sample]) -> bool {
    let mut latest_pts = i64::MIN;
    for gop in samples.chunk_by(|_, next| !next.is_keyframe) {
        let start = gop[0].pts();
        if !gop[0].is_keyframe || start <= latest_pts || gop.iter().any(|own| own.pts() < start) {
            return false;
        }
        latest_pts = gop.iter().map(Sample::pts).fold(start, i64::max);
    }
    true
}

/// Returns whether no two frames share a time, and none is shown more than `depth` places earlier
/// than it is decoded.
fn has_plain_order(samples: &[Sample], depth: usize) -> bool {
    let mut sorted_pts: Vec<i64> = samples.iter().map(Sample::pts).collect();
    sorted_pts.sort_unstable();

    sorted_pts.is_sorted_by(|pts, next| pts < next)
        && samples.iter().skip(depth).zip(&sorted_pts).all(|(sample, pts)| sample.pts() >= *pts)
}

fn measure_longest_gop_s(samples: &[Sample], time_base: TimeBase) -> f64 {
    let gops = samples.chunk_by(|_, next| !next.is_keyframe);
    gops.map(|gop| measure_duration_s(gop, time_base)).fold(0.0, f64::max)
}

fn measure_peak_kbps(samples: &[Sample], time_base: TimeBase) -> f64 {
    let window_ticks = time_base.ticks(PEAK_WINDOW_S).max(1);
    let mut first = 0;
    let mut bytes = 0;
    let mut peak_bytes = 0;
    for sample in samples {
        bytes += u64::from(sample.size);
        while sample.dts - samples[first].dts >= window_ticks {
            bytes -= u64::from(samples[first].size);
            first += 1;
        }
        peak_bytes = peak_bytes.max(bytes);
    }
    to_kilobits(peak_bytes) / PEAK_WINDOW_S
}

fn measure_average_kbps(samples: &[Sample], time_base: TimeBase) -> u32 {
    (to_kilobits(sum_bytes(samples)) / measure_duration_s(samples, time_base)).round() as u32
}

fn measure_duration_s(samples: &[Sample], time_base: TimeBase) -> f64 {
    time_base.seconds(samples.iter().map(|sample| i64::from(sample.duration)).sum())
}

pub(super) fn sum_bytes<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> u64 {
    samples.into_iter().map(|sample| u64::from(sample.size)).sum()
}

pub(super) fn to_kilobits(bytes: u64) -> f64 {
    bytes as f64 * 8.0 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds frames in decoding order from their presentation times. Those of keyframes are
    /// multiples of 10.
    fn build_frames(times: &[i32]) -> Vec<Sample> {
        let build = |(dts, &pts): (i32, &i32)| Sample {
            dts: dts.into(),
            duration: 1,
            composition_offset: pts - dts,
            is_keyframe: pts % 10 == 0,
            size: 1000,
            position: 0,
        };
        (0..).zip(times).map(build).collect()
    }

    #[test]
    fn a_gop_is_closed_if_no_frame_is_shown_across_a_keyframe() {
        for (times, expected) in [
            (&[0, 3, 1, 2, 10, 12, 11][..], true),
            (&[0, 3, 1, 2, 10, 9, 11], false),
            (&[0, 11, 1, 10], false),
            (&[1, 2, 10], false),
        ] {
            assert_eq!(has_closed_gops(&build_frames(times)), expected, "{times:?}");
        }
    }

    #[test]
    fn frames_may_be_reordered_only_as_far_as_those_of_an_encode() {
        for (times, depth, expected) in [
            (&[0, 4, 2, 1, 3][..], 2, true),
            (&[0, 8, 4, 2, 1, 3], 2, false),
            (&[0, 2, 1], 0, false),
            (&[0, 1, 2], 0, true),
            (&[0, 1, 1], 2, false),
        ] {
            assert_eq!(has_plain_order(&build_frames(times), depth), expected, "{times:?}");
        }
    }

    #[test]
    fn a_burst_decides_the_peak_but_not_the_average() {
        let mut frames = build_frames(&Vec::from_iter(0..40));
        frames[20].size = 41_000;
        let time_base = TimeBase::per_second(1);

        assert_eq!(measure_average_kbps(&frames, time_base), 16);
        assert_eq!(measure_peak_kbps(&frames, time_base), 88.0);
        assert_eq!(measure_longest_gop_s(&frames, time_base), 10.0);
    }
}
