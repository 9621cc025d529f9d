//! Finds out whether a task must encode its video again, with other settings.
//!
//! x264 follows the timestamps, but SVT-AV1 assumes one frame rate, and takes its limit only as a
//! goal. Where frames come faster than the file's average, it exceeds the limit by that factor. So
//! a task measures its segments, and encodes again with a lower cap if one is too large.

use crate::model::recipe::Codec;
use crate::model::renditions::Renditions;
use crate::model::source::Source;
use crate::model::task::RenditionId;
use crate::model::time::to_f64;
use crate::package::report::{EncodedRendition, Report, Segment};

/// The number of re-encodes is bounded, because noise can exceed a limit at any quality.
pub const MAX_CORRECTIONS: usize = 2;
/// A segment may have this multiple of the limit. x264's buffer of 1 s allows the same in 4 s.
const TOLERANCE: f64 = 1.25;
/// A shorter segment is mostly its keyframe, and may be as large as one of this duration.
const MIN_DURATION_S: f64 = 1.0;

/// Returns the renditions for another encode, or `None` if all segments of `report` are within the
/// limits of `planned`. `used` has the caps with which these segments were encoded.
pub fn lower_caps(
    source: &Source,
    planned: &Renditions,
    used: &Renditions,
    report: &Report,
) -> Option<Renditions> {
    let timing = &source.video_track.as_ref()?.timing;
    let measure = |segment: &Segment, assumed_rate: f64| Usage {
        kilobits: (segment.bytes() - segment.header_bytes) as f64 * 8.0 / 1000.0,
        duration_s: timing.clock().seconds(segment.duration()),
        assumed_duration_s: segment.samples().count() as f64 / assumed_rate,
    };

    let mut lowered = used.clone();
    for encoded in &report.encoded {
        let RenditionId::Video(index) = encoded.rendition else { continue };
        let video = &mut lowered.videos[index];
        if video.settings.codec == Codec::Av1
            && let Some(limit_kbps) = planned.videos[index].max_kbps
            && let Some(cap_kbps) = video.max_kbps
        {
            let assumed_rate = to_f64(video.encoder_rate(timing)).max(1.0);
            let usages = encoded.segments.iter().map(|segment| measure(segment, assumed_rate));
            video.max_kbps = usages.map(|usage| usage.correct_cap(cap_kbps, limit_kbps)).min();
        }
    }
    (lowered != *used).then_some(lowered)
}

/// Returns the renditions for another encode, if frames were dropped from a rendition that should
/// have the closed captions. Each of the `decoded_frames` carries a part of these.
pub fn save_closed_captions(
    used: &Renditions,
    report: &Report,
    decoded_frames: u64,
) -> Option<Renditions> {
    let lacks_frames = |encoded: &EncodedRendition| {
        let RenditionId::Video(index) = encoded.rendition else { return false };
        let video = &used.videos[index];
        let frames = encoded.segments.iter().flat_map(Segment::samples).count() as u64;
        (used.drops_repeats || video.frame_step > 1)
            && video.excerpt.is_none()
            && used.keeps_closed_captions(video)
            && frames < decoded_frames
    };
    let needs_encode = report.has_closed_captions
        && !used.saves_closed_captions
        && report.encoded.iter().any(lacks_frames);
    needs_encode.then(|| Renditions {
        drops_repeats: false,
        saves_closed_captions: true,
        ..used.clone()
    })
}

/// What the encoder has spent on one segment.
struct Usage {
    kilobits: f64,
    duration_s: f64,
    /// How long its frames would last at the rate that the encoder assumes.
    assumed_duration_s: f64,
}

impl Usage {
    /// Returns the cap in kbit/s with which this segment should keep the limit.
    fn correct_cap(&self, cap_kbps: u32, limit_kbps: u32) -> u32 {
        let excess = self.kilobits / self.duration_s.max(MIN_DURATION_S) / f64::from(limit_kbps);
        if excess <= TOLERANCE {
            return cap_kbps;
        }

        // By its own clock the encoder may have stayed far below the cap.
        let assumed_kbps = self.kilobits / self.assumed_duration_s;
        let corrected_kbps = assumed_kbps.min(cap_kbps.into()) / excess;
        // A cap of 0 would mean none.
        corrected_kbps.max(1.0) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cap_falls_by_the_excess_of_a_segment() {
        for (case, kilobits, duration_s, assumed_duration_s, cap_kbps) in [
            ("within the tolerance", 2800.0, 8.0, 8.0, 300),
            ("only a keyframe", 200.0, 0.04, 0.04, 300),
            ("the encoder overshoots", 4800.0, 8.0, 8.0, 150),
            ("four times the frame rate", 9600.0, 8.0, 32.0, 75),
            ("the cap was not reached", 4800.0, 8.0, 240.0, 10),
            ("the cap stays on", 4800.0, 8.0, 8000.0, 1),
        ] {
            let usage = Usage { kilobits, duration_s, assumed_duration_s };
            assert_eq!(usage.correct_cap(300, 300), cap_kbps, "{case}");
        }
    }
}
