//! Plans a *trial*, which encodes a few short excerpts, and estimates bitrates from its result.
//! These decide whether the video is copied, and which renditions of a ladder are left out.

use std::ops::Range;

use crate::container::Slice;
use crate::container::mp4::Sample;
use crate::model::fitting::{Bitrate, Trial};
use crate::model::recipe::Recipe;
use crate::model::renditions::Renditions;
use crate::model::source::{Source, VideoTrack};
use crate::model::task::VideoChunk;
use crate::model::time::to_f64;
use crate::plan::boundaries::FULL_CHUNK_S;
use crate::plan::chunks::plan_excerpt;
use crate::plan::copying::{sum_bytes, to_kilobits};
use crate::plan::cost::Cost;
use crate::plan::job::Probe;
use crate::probe::index::Index;

/// For a shorter video, a trial would cost more than it can save.
const MIN_VIDEO_S: f64 = 4.0;
/// The excerpts are at most this share of the video, unless one would be too short.
const MAX_SHARE: f64 = 0.04;
/// A shorter excerpt is dominated by the frames that still refine its keyframe.
const EXCERPT_S: Range<f64> = 0.5..1.0;
/// More excerpts would delay the first playback.
const MAX_EXCERPTS: f64 = 4.0;
/// A video gets an excerpt for each period of this length.
const PERIOD_S: f64 = 120.0;
/// So many keyframes around the middle of a period are tried as the start of its excerpt.
const MAX_CANDIDATES: usize = 50;
/// The picture jumps at each keyframe of the source, through a cut or through fresh detail. That
/// costs an encode about this share of a keyframe of its own.
const JUMP_SHARE: f64 = 0.6;
/// On real clips, frames cost this multiple of those in the first second after a keyframe.
const STEADY_FACTOR: f64 = 1.1;
/// A player's buffer bridges a chunk with this multiple of the bitrate.
const BRIDGED_BURST: f64 = 2.0;
/// The source's own bitrate corrects an estimate by at most this factor.
const MAX_CORRECTION: f64 = 4.0;

/// What one ffmpeg encodes for a trial.
pub struct Excerpt {
    pub chunk: VideoChunk,
    pub slice: Slice,
    /// Its period should need this multiple of its bitrate, apart from keyframes.
    correction: f64,
    /// The busiest part of its period should need this multiple of the period's bitrate.
    burst: f64,
    /// How many keyframes a second the source has in the period, unless the excerpt meets one.
    missed_keyframe_rate: f64,
}

/// What the encoding of an [`Excerpt`] has shown.
#[derive(Default)]
pub struct Observation {
    /// The frames of each rendition, of which the first is the keyframe.
    pub frames: Vec<Vec<Sample>>,
    pub has_closed_captions: bool,
    /// See [`Trial::obstacle`].
    pub obstacle: Option<String>,
}

pub struct TrialPlan {
    /// The source after the trim.
    pub source: Source,
    /// The video renditions whose bitrates are needed.
    pub renditions: Renditions,
    pub excerpts: Vec<Excerpt>,
}

impl TrialPlan {
    /// Returns `None` if no decision depends on a trial, or if there can be none.
    pub fn new(recipe: &Recipe, probe: Probe) -> Option<Self> {
        // A recipe that does not fit the source is refused when the job itself is planned.
        let (source, index) = probe.trim_and_assess(recipe).ok()?;
        let index = index.ok()?;
        let planned = Renditions::new(recipe, &source).ok()?;
        let track = source.video_track.as_ref()?;

        // The frames of a function may be nothing like those of the source.
        let videos = planned.decisions.unmeasured;
        if videos.is_empty() || recipe.transform.is_some() || track.timing.duration_s < MIN_VIDEO_S
        {
            return None;
        }

        let excerpts =
            list_periods(track).filter_map(|period| choose_excerpt(track, &index, &period));
        let excerpts: Vec<_> = excerpts.collect();
        if excerpts.is_empty() {
            return None;
        }
        Some(Self {
            renditions: Renditions {
                videos,
                drops_repeats: planned.drops_repeats,
                ..Renditions::default()
            },
            excerpts,
            source,
        })
    }

    pub fn estimate_cost_s(&self) -> f64 {
        let trial_s: f64 = self.excerpts.iter().map(Excerpt::duration_s).sum();
        Cost::estimate(&self.source, &self.renditions).video_s * trial_s / self.source.duration_s
    }

    /// Combines the observations, which are in the order of the excerpts.
    pub fn evaluate(&self, observations: &[Observation]) -> Trial {
        let mut trial = Trial {
            has_closed_captions: observations.iter().any(|seen| seen.has_closed_captions),
            obstacle: observations.iter().find_map(|seen| seen.obstacle.clone()),
            ..Trial::default()
        };
        for (index, video) in self.renditions.videos.iter().enumerate() {
            let estimate = |(excerpt, seen): (&Excerpt, &Observation)| {
                self.estimate_kbps(excerpt, seen.frames.get(index)?)
            };
            let periods_kbps: Option<Vec<f64>> =
                self.excerpts.iter().zip(observations).map(estimate).collect();
            let Some(periods_kbps) = periods_kbps else { continue };

            let average_kbps = periods_kbps.iter().sum::<f64>() / periods_kbps.len() as f64;
            let peaks_kbps =
                self.excerpts.iter().zip(periods_kbps).map(|(excerpt, kbps)| excerpt.burst * kbps);
            let bitrate = Bitrate {
                average_kbps: average_kbps.ceil() as u32,
                highest_kbps: peaks_kbps.fold(0.0, f64::max).ceil() as u32,
            };
            trial.bitrates.insert(video.trial_key(), bitrate);
        }
        trial
    }

    /// Estimates the bitrate of a period from the frames that were encoded for its excerpt.
    fn estimate_kbps(&self, excerpt: &Excerpt, frames: &[Sample]) -> Option<f64> {
        let (keyframe, others) = frames.split_first()?;
        let duration_s = self.source.video_track.as_ref()?.timing.duration_s;
        // The short first chunk adds a keyframe.
        let own_keyframe_rate = (duration_s / FULL_CHUNK_S + 1.0) / duration_s;
        let keyframe_rate = own_keyframe_rate + JUMP_SHARE * excerpt.missed_keyframe_rate;

        let others_kbps = STEADY_FACTOR * to_kilobits(sum_bytes(others)) / excerpt.duration_s();
        Some(to_kilobits(keyframe.size.into()) * keyframe_rate + excerpt.correction * others_kbps)
    }
}

impl Excerpt {
    fn duration_s(&self) -> f64 {
        self.chunk.end.seconds() - self.chunk.start.seconds()
    }
}

/// Divides the video into equal periods, in ticks.
fn list_periods(track: &VideoTrack) -> impl Iterator<Item = Range<i64>> {
    let timing = &track.timing;
    let count = (timing.duration_s / PERIOD_S).ceil().min(MAX_EXCERPTS);
    let find_start = move |number: u32| {
        track.stream.time_base.ticks(timing.start_s + timing.duration_s * f64::from(number) / count)
    };
    (0..count as u32).map(move |number| find_start(number)..find_start(number + 1))
}

/// An encode varies much as its source does, so the excerpt is the one whose frames have the most
/// typical size. It starts at a keyframe, so that nothing else must be decoded for it, and there is
/// none if the period has no keyframe.
fn choose_excerpt(track: &VideoTrack, index: &Index, period: &Range<i64>) -> Option<Excerpt> {
    let time_base = track.stream.time_base;
    let excerpt_s = (MAX_SHARE * track.timing.duration_s).clamp(EXCERPT_S.start, EXCERPT_S.end);
    let excerpt_ticks = time_base.ticks(excerpt_s).max(1);
    let table = index.packet_table(&track.stream);
    let keyframes = table.keyframes.iter().map(|keyframe| keyframe.time);
    let keyframes: Vec<i64> = keyframes.filter(|time| period.contains(time)).collect();

    let typical_bytes = measure_frame_bytes(track, index, period);
    // x264 spends little on its last frames, so a jump among them would not be measured.
    let find_end = |start: i64| {
        let ends = start + time_base.ticks(EXCERPT_S.start)..start + excerpt_ticks;
        keyframes.iter().copied().find(|time| ends.contains(time)).unwrap_or(ends.end)
    };
    let find_correction =
        |start| typical_bytes / measure_frame_bytes(track, index, &(start..find_end(start)));
    let mut starts = keyframes.clone();
    starts.retain(|start| start + excerpt_ticks <= period.end);
    starts.sort_by_key(|start| start.abs_diff(period.start.midpoint(period.end)));
    starts.truncate(MAX_CANDIDATES);
    let candidates = starts.into_iter().map(|start| (start, find_correction(start)));
    let (start, correction) =
        candidates.min_by(|(_, left), (_, right)| left.ln().abs().total_cmp(&right.ln().abs()))?;

    let chunk_ticks = time_base.ticks(FULL_CHUNK_S).max(1);
    let busiest_bytes = (period.start..period.end - chunk_ticks / 2)
        .step_by(chunk_ticks as usize)
        .map(|start| measure_frame_bytes(track, index, &(start..start + chunk_ticks)))
        .fold(0.0, f64::max);

    let ticks = start..find_end(start);
    let meets_keyframe = keyframes.iter().any(|time| (start + 1..ticks.end).contains(time));
    let keyframe_rate = keyframes.len() as f64 / time_base.seconds(period.end - period.start);
    let (chunk, slice) = plan_excerpt(track, index, ticks);
    Some(Excerpt {
        chunk,
        slice,
        burst: (busiest_bytes / typical_bytes / BRIDGED_BURST).max(1.0),
        correction: correction.clamp(MAX_CORRECTION.recip(), MAX_CORRECTION),
        missed_keyframe_rate: if meets_keyframe { 0.0 } else { keyframe_rate },
    })
}

/// Returns the mean size of the source's frames, and at least 1. Keyframes are left out if all
/// sizes are known. Otherwise it follows from the GOPs around them, which include any audio.
fn measure_frame_bytes(track: &VideoTrack, index: &Index, ticks: &Range<i64>) -> f64 {
    let table = index.packet_table(&track.stream);
    let packets = table.count_until(ticks.start - 1)..table.count_until(ticks.end - 1);
    let Some(stored) = index.find_mp4_track(&track.stream) else {
        let frame_ticks = 1.0 / to_f64(track.timing.rate) / track.stream.time_base.seconds(1);
        return (table.measure_bytes_per_tick(ticks) * frame_ticks).max(1.0);
    };

    let samples = stored.samples.get(packets).unwrap_or_default();
    let predicted = samples.iter().filter(|sample| !sample.is_keyframe);
    (sum_bytes(predicted.clone()) as f64 / predicted.count().max(1) as f64).max(1.0)
}
