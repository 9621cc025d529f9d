//! Interprets channel layouts, and finds the mono streams that form one mix.

use std::f64::consts::FRAC_1_SQRT_2;

use super::ffprobe::StreamHeader;
use crate::model::source::{Mix, Pan};

/// The speakers that both ffmpeg 5 and 7 can name.
const SPEAKERS: [&str; 30] = [
    "FL", "FR", "FC", "LFE", "BL", "BR", "FLC", "FRC", "BC", "SL", "SR", "TC", "TFL", "TFC", "TFR",
    "TBL", "TBC", "TBR", "DL", "DR", "WL", "WR", "SDL", "SDR", "LFE2", "TSL", "TSR", "BFC", "BFL",
    "BFR",
];
/// Containers without labels for channels, such as Matroska, can name them in the tracks' titles.
const SPEAKER_TITLES: [(&str, &[&str]); 8] = [
    ("FL", &["l", "fl", "left", "front left"]),
    ("FR", &["r", "fr", "right", "front right"]),
    ("FC", &["c", "fc", "center", "centre", "front center", "front centre"]),
    ("LFE", &["lfe"]),
    ("SL", &["ls", "sl", "left surround", "surround left"]),
    ("SR", &["rs", "sr", "right surround", "surround right"]),
    ("DL", &["lt", "left total"]),
    ("DR", &["rt", "right total"]),
];
/// The order of SMPTE ST 2035 and EBU R 123.
const SURROUND: [&str; 6] = ["FL", "FR", "FC", "LFE", "SL", "SR"];
const STEREO: [&str; 2] = ["FL", "FR"];
/// The filter `pan` takes no more.
const MAX_CHANNELS: usize = 64;

/// One audio track of the outputs, with the streams that it is made of.
pub struct AudioChoice<'a> {
    /// There is at least one.
    pub streams: Vec<&'a StreamHeader>,
    pub mix: Mix,
    /// A sentence for the user if the file does not say which speakers the channels are for.
    pub guess: Option<String>,
}

/// Returns the share of a speaker in a stereo mix, as in ITU-R BS.775. That also omits the LFE.
fn pan_speaker(speaker: &str) -> Pan {
    let (left, right) = match speaker {
        "FL" | "DL" | "FLC" => (1.0, 0.0),
        "FR" | "DR" | "FRC" => (0.0, 1.0),
        "LFE" | "LFE2" => (0.0, 0.0),
        _ if speaker.ends_with('L') => (FRAC_1_SQRT_2, 0.0),
        _ if speaker.ends_with('R') => (0.0, FRAC_1_SQRT_2),
        _ => (FRAC_1_SQRT_2, FRAC_1_SQRT_2),
    };
    Pan { left, right }
}

/// Parses a layout that has no name, which ffprobe prints as `3 channels (FL+FR+BL)`.
fn list_speakers(layout: &str) -> Option<Vec<&'static str>> {
    let (_, names) = layout.strip_suffix(')')?.split_once(" channels (")?;
    names.split('+').map(|name| SPEAKERS.into_iter().find(|speaker| *speaker == name)).collect()
}

/// Returns whether a named layout has overhead speakers, which ffmpeg's downmix would drop.
fn has_height(layout: &str) -> bool {
    let has_third_number = layout.matches('.').count() == 2;
    has_third_number || ["22.2", "7.1(top)", "cube", "hexadecagonal"].contains(&layout)
}

fn number_channels(pans: impl IntoIterator<Item = Pan>) -> Mix {
    let pans = pans.into_iter().take(MAX_CHANNELS).enumerate();
    Mix::Channels(pans.map(|(number, pan)| (format!("c{number}"), pan)).collect())
}

/// Points two cardioids to the sides. In the order of AmbiX, channel 0 is W and channel 1 is Y.
fn mix_ambisonics(stream: &StreamHeader) -> Mix {
    let level = FRAC_1_SQRT_2;
    let mut channels = vec![
        ("c0".to_owned(), Pan { left: level, right: level }),
        ("c1".to_owned(), Pan { left: level, right: -level }),
    ];
    // The last two channels can hold narration or music that does not turn with the head.
    if stream.channel_layout.ends_with("+stereo") {
        for (number, speaker) in (stream.channels - 2..stream.channels).zip(STEREO) {
            channels.push((format!("c{number}"), pan_speaker(speaker)));
        }
    }
    Mix::Channels(channels)
}

/// Takes the channels for stereo pairs, so that none is dropped.
fn mix_pairs(channels: u32) -> Mix {
    let level = 1.0 / f64::from(channels.div_ceil(2)).sqrt();
    let pair = [Pan { left: level, right: 0.0 }, Pan { left: 0.0, right: level }];
    number_channels(pair.into_iter().cycle().take(channels as usize))
}

/// Makes a track of a single stream.
pub fn mix_stream(stream: &StreamHeader) -> AudioChoice<'_> {
    let StreamHeader { index, channels, channel_layout: layout, .. } = stream;
    let is_labelled = !layout.is_empty() && layout != "unknown" && !layout.contains(" channels");

    let mut assumption = None;
    let mix = if *channels == 1 {
        Mix::Standard
    } else if let Some(speakers) = list_speakers(layout) {
        number_channels(speakers.into_iter().map(pan_speaker))
    } else if layout.starts_with("ambisonic") {
        mix_ambisonics(stream)
    } else if has_height(layout) {
        Mix::Channels(SPEAKERS.map(|name| (name.to_owned(), pan_speaker(name))).into())
    } else if is_labelled || *channels == 2 {
        Mix::Standard
    } else if *channels as usize == SURROUND.len() {
        assumption = Some("5.1");
        number_channels(SURROUND.map(pan_speaker))
    } else {
        assumption = Some("stereo pairs");
        mix_pairs(*channels)
    };

    let guess = assumption.map(|layout| {
        format!(
            "The {channels} channels of track {index} have no labels, so vp guessed that they \
             are {layout} and mixed them down."
        )
    });
    AudioChoice { streams: vec![stream], mix, guess }
}

/// Returns the speaker for which a mono stream is labelled, unless its label is merely `mono`.
pub fn find_speaker(stream: &StreamHeader) -> Option<&'static str> {
    if let Some([speaker]) = list_speakers(&stream.channel_layout).as_deref() {
        return Some(speaker);
    }
    let title = stream.title()?.to_lowercase();
    let (speaker, _) = SPEAKER_TITLES.iter().find(|(_, titles)| titles.contains(&&*title))?;
    Some(speaker)
}

/// Makes tracks of mono streams that could form mixes, because they have one language and purpose.
pub fn join_streams<'a>(streams: &[&'a StreamHeader]) -> Vec<AudioChoice<'a>> {
    if streams.iter().any(|stream| find_speaker(stream).is_some()) {
        return join_labelled(streams);
    }

    // Titles such as "Track 1" and "Track 2" say nothing, but "English" and "French" do.
    let strip_numbers =
        |stream: &StreamHeader| stream.title().map(|title| title.replace(char::is_numeric, ""));
    let runs = streams.chunk_by(|left, right| strip_numbers(left) == strip_numbers(right));
    runs.flat_map(join_unlabelled).collect()
}

/// A master often has several mixes in a row. The next one begins where a speaker repeats, or where
/// the downmix Lt/Rt begins or ends.
fn join_labelled<'a>(streams: &[&'a StreamHeader]) -> Vec<AudioChoice<'a>> {
    let is_downmix = |speaker: &str| matches!(speaker, "DL" | "DR");
    let mut mixes: Vec<Vec<(&StreamHeader, &str)>> = Vec::new();
    for &stream in streams {
        // ffprobe prints the centre as `mono`.
        let speaker = find_speaker(stream).unwrap_or("FC");
        let fits = |&(_, other): &(&StreamHeader, &str)| {
            other != speaker && is_downmix(other) == is_downmix(speaker)
        };
        match mixes.last_mut() {
            Some(channels) if channels.iter().all(fits) => channels.push((stream, speaker)),
            _ => mixes.push(vec![(stream, speaker)]),
        }
    }
    mixes.iter().map(|channels| join(channels)).collect()
}

fn join_unlabelled<'a>(streams: &[&'a StreamHeader]) -> Vec<AudioChoice<'a>> {
    // Masters and cameras store channels as PCM. Compressed tracks are more likely to be languages.
    let is_pcm = streams.iter().all(|stream| stream.is_pcm());
    let (speakers, assumption) = match streams.len() {
        _ if !is_pcm => (&["FC"][..], "they are alternatives and kept them apart"),
        6 => (&SURROUND[..], "they are the channels of 5.1 and joined them"),
        _ => (&STEREO[..], "each two are left and right and joined them"),
    };

    let mut choices = Vec::new();
    for group in streams.chunks(speakers.len()) {
        let channels: Vec<_> = group.iter().copied().zip(speakers.iter().copied()).collect();
        choices.push(join(&channels));
    }
    if streams.len() > 1 {
        let count = streams.len();
        choices[0].guess = Some(format!(
            "{count} mono tracks have no channel labels, so vp guessed that {assumption}."
        ));
    }
    choices
}

fn join<'a>(channels: &[(&'a StreamHeader, &str)]) -> AudioChoice<'a> {
    if let [(stream, _)] = channels {
        return mix_stream(stream);
    }
    let pans = channels.iter().map(|(stream, speaker)| (stream.to_stream(), pan_speaker(speaker)));
    AudioChoice {
        streams: channels.iter().map(|(stream, _)| *stream).collect(),
        mix: Mix::Streams(pans.collect()),
        guess: None,
    }
}
