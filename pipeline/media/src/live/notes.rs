//! Tells the user what is unusual about a stream.

use super::recording::Recording;
use crate::container::mp4::{sample_entry, video_configuration};

/// Audio and video never begin or end at the same instant. Audio that sticks out by no more than
/// this is trimmed, and does not extend the video.
pub(super) const AUDIO_OVERHANG_S: f64 = 0.15;
/// The user gets a note if keyframes are further apart than this.
const LONG_GOP_S: f64 = 4.5;
/// The higher profiles of H.264 have more than 8 bits or more chroma than 4:2:0.
const HIGH_PROFILE: u8 = 100;

pub(super) fn write_notes(recording: &Recording) -> Vec<String> {
    let span_s = recording.span_s();
    let mut notes = Vec::new();

    // A very short recording can fall between two audio packets.
    if recording.audio.is_empty() && span_s > AUDIO_OVERHANG_S {
        notes.push("The stream has no audio.".to_owned());
    }
    if recording.has_extra_tracks {
        notes.push("A track is not recorded. Send one video track and one audio track.".to_owned());
    }
    if span_s > LONG_GOP_S {
        notes.push(format!(
            "Keyframes are {span_s:.0} s apart, which delays the stream. \
             Set the keyframe interval of the publisher to 2 s."
        ));
    }
    notes
}

/// Says why browsers may not play this video as it was sent.
pub(super) fn find_obstacle(recording: &Recording) -> Option<&'static str> {
    let description = &recording.description;
    let profile = video_configuration(description).and_then(|record| record.get(1));

    if sample_entry(description).is_none_or(|(codec, _)| &codec != b"avc1") {
        Some("it is not H.264")
    } else if profile.is_some_and(|profile| *profile > HIGH_PROFILE) {
        Some("it has more than 8 bits or 4:2:0 chroma")
    } else if recording.frames.iter().any(|frame| frame.is_recovery_point) {
        Some("it has open GOPs or intra refresh")
    } else {
        None
    }
}
