//! Tells the user what is unusual about a stream.

use super::cutter::Cutting;
use super::recording::Recording;
use crate::container::mp4::{coded_size, sample_entry, video_configuration};
use crate::model::source::Size;

/// Audio and video never begin or end at the same instant. Audio that sticks out by no more than
/// this is trimmed, and does not extend the video.
pub(super) const AUDIO_OVERHANG_S: f64 = 0.15;
/// The user gets a note if keyframes are further apart than this.
const LONG_GOP_S: f64 = 4.5;
/// The higher profiles of H.264 have more than 8 bits or more chroma than 4:2:0.
const HIGH_PROFILE: u8 = 100;

/// `first_size` is that of the broadcast's first frame.
pub(super) fn write_notes(
    recording: &Recording,
    first_size: Size,
    cutting: Cutting,
) -> Vec<String> {
    let span_s = recording.span_s();
    let mut notes = Vec::new();

    // A very short recording can fall between two audio packets.
    if recording.audio.is_empty() && span_s > AUDIO_OVERHANG_S {
        notes.push("The stream has no audio.".to_owned());
    }
    if span_s > LONG_GOP_S {
        notes.push(format!(
            "Keyframes are {span_s:.0} s apart, which delays the stream. \
             Set the keyframe interval of the publisher to 2 s."
        ));
    }
    if let Some(size) = coded_size(&recording.description)
        && size != first_size
        && cutting == Cutting::ConstantRate
    {
        notes.push(format!(
            "The resolution has changed to {} × {}. It is scaled to its first size, {} × {}.",
            size.width, size.height, first_size.width, first_size.height
        ));
    }
    notes
}

impl Recording {
    /// Says why browsers may not play this video if it is copied, as sentences for the user.
    pub fn explain_unplayable(&self) -> Option<String> {
        let (codec, _) = sample_entry(&self.description)?;
        let profile = video_configuration(&self.description).and_then(|record| record.get(1));

        let reason = if &codec != b"avc1" {
            "it is not H.264"
        } else if profile.is_some_and(|profile| *profile > HIGH_PROFILE) {
            "it has more than 8 bits or 4:2:0 chroma"
        } else if self.frames.iter().any(|frame| frame.is_recovery_point) {
            "it has open GOPs or intra refresh"
        } else {
            return None;
        };
        Some(format!(
            "Browsers may not play this video, because {reason}. It is recorded as it was sent. \
             Change the camera's settings, or choose a recipe that encodes the video."
        ))
    }
}
