//! Interprets channel layouts, and finds the mono streams that form one mix.

use std::f64::consts::FRAC_1_SQRT_2;

use super::ffprobe::StreamHeader;
use crate::model::source::{Mix, Pan};

/// The speakers that both ffmpeg 5 and 7 can name. `LFE2` is missing, because the filter `pan`
/// takes it for `LFE`.
const SPEAKERS: [&str; 29] = [
    "FL", "FR", "FC", "LFE", "BL", "BR", "FLC", "FRC", "BC", "SL", "SR", "TC", "TFL", "TFC", "TFR",
    "TBL", "TBC", "TBR", "DL", "DR", "WL", "WR", "SDL", "SDR", "TSL", "TSR", "BFC", "BFL", "BFR",
];
/// Containers without labels for channels, such as Matroska, can name them in the tracks' titles.
const SPEAKER_WORDS: [(&str, &[&str]); 10] = [
    ("FL", &["l", "fl", "lf", "left"]),
    ("FR", &["r", "fr", "rf", "right"]),
    ("FC", &["c", "fc", "center", "centre", "dialog", "dialogue"]),
    ("LFE", &["lfe", "sub", "subwoofer", "frequency"]),
    ("SL", &["ls", "sl", "lss"]),
    ("SR", &["rs", "sr", "rss"]),
    ("BL", &["lb", "lrs", "lsr"]),
    ("BR", &["rb", "rrs", "rsr"]),
    ("DL", &["lt"]),
    ("DR", &["rt"]),
];
const BACK_WORDS: [&str; 2] = ["back", "rear"];
const SIDE_WORDS: [&str; 2] = ["side", "surround"];
/// These words of a title do not say to which mix a channel belongs.
const NEUTRAL_WORDS: [&str; 7] = ["a", "audio", "ch", "channel", "front", "mono", "track"];
/// The order of SMPTE ST 2035 and EBU R 123.
const SURROUND: [&str; 6] = ["FL", "FR", "FC", "LFE", "SL", "SR"];
const STEREO: [&str; 2] = ["FL", "FR"];
/// The usual layouts for some numbers of channels. Four are more often two pairs than 4.0.
const USUAL_LAYOUTS: [(&str, &[&str]); 5] = [
    ("3.0", &["FL", "FR", "FC"]),
    ("5.0", &["FL", "FR", "FC", "SL", "SR"]),
    ("5.1", &SURROUND),
    ("6.1", &["FL", "FR", "FC", "LFE", "BC", "SL", "SR"]),
    ("7.1", &["FL", "FR", "FC", "LFE", "BL", "BR", "SL", "SR"]),
];
/// The filter `pan` takes no more.
pub const MAX_CHANNELS: usize = 64;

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
        "LFE" => (0.0, 0.0),
        _ if speaker.ends_with('L') => (FRAC_1_SQRT_2, 0.0),
        _ if speaker.ends_with('R') => (0.0, FRAC_1_SQRT_2),
        _ => (FRAC_1_SQRT_2, FRAC_1_SQRT_2),
    };
    Pan { left, right }
}

/// Parses a layout that has no name, which ffprobe prints as `3 channels (FL+FR+BL)`.
fn list_speakers(layout: &str) -> Option<Vec<&'static str>> {
    let (_, names) = layout.strip_suffix(')')?.split_once(" channels (")?;
    let names = names.split('+').map(|name| if name == "LFE2" { "LFE" } else { name });
    names.map(|name| SPEAKERS.into_iter().find(|speaker| *speaker == name)).collect()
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

    let usual = USUAL_LAYOUTS.iter().find(|(_, speakers)| speakers.len() == *channels as usize);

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
    } else if let Some((name, speakers)) = usual {
        assumption = Some(*name);
        number_channels(speakers.iter().copied().map(pan_speaker))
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
    let words = stream.list_title_words();
    let has_any = |wanted: &[&str]| words.iter().any(|word| wanted.contains(&word.as_str()));
    match words.iter().find_map(|word| parse_speaker_word(word))? {
        "FL" if has_any(&BACK_WORDS) => Some("BL"),
        "FR" if has_any(&BACK_WORDS) => Some("BR"),
        "FL" if has_any(&SIDE_WORDS) => Some("SL"),
        "FR" if has_any(&SIDE_WORDS) => Some("SR"),
        speaker => Some(speaker),
    }
}

fn parse_speaker_word(word: &str) -> Option<&'static str> {
    let (speaker, _) = SPEAKER_WORDS.iter().find(|(_, words)| words.contains(&word))?;
    Some(speaker)
}

/// Returns the words of the title that could name a mix or a language, as in `French Left`.
fn name_mix(stream: &StreamHeader) -> Vec<String> {
    let mut words = stream.list_title_words();
    words.retain(|word| {
        let word = word.as_str();
        parse_speaker_word(word).is_none()
            && !BACK_WORDS.contains(&word)
            && !SIDE_WORDS.contains(&word)
            && !NEUTRAL_WORDS.contains(&word)
    });
    words
}

/// Makes a track of each stream, except that mono streams that are alike may be joined.
pub fn group_streams<'a>(
    streams: &[&'a StreamHeader],
    is_alike: impl Fn(&StreamHeader, &StreamHeader) -> bool,
) -> Vec<AudioChoice<'a>> {
    // AMR is decoded from a file of its own, and no master uses it.
    let (mono_streams, others): (Vec<_>, Vec<_>) = streams
        .iter()
        .copied()
        .partition(|stream| stream.channels == 1 && !stream.codec_name.starts_with("amr"));

    let mut choices: Vec<_> = others.into_iter().map(mix_stream).collect();
    if streams.len() > 1
        && let Some(choice) = choices.iter_mut().find(|choice| has_only_centre(choice.streams[0]))
    {
        let index = choice.streams[0].index;
        choice.guess = Some(format!(
            "Track {index} has a centre but no left and right. vp joins only mono tracks, so the \
             other tracks may lack the dialogue."
        ));
    }

    for group in gather(&mono_streams, is_alike) {
        choices.extend(join_streams(&group));
    }
    choices
}

/// Returns whether a stream has the centre of a mix whose front pair must be elsewhere.
fn has_only_centre(stream: &StreamHeader) -> bool {
    let speakers = list_speakers(&stream.channel_layout).unwrap_or_default();
    speakers.contains(&"FC") && !speakers.contains(&"FL")
}

/// Divides streams into groups of those that are alike, and keeps their order.
fn gather<'a>(
    streams: &[&'a StreamHeader],
    is_alike: impl Fn(&StreamHeader, &StreamHeader) -> bool,
) -> Vec<Vec<&'a StreamHeader>> {
    let mut groups: Vec<Vec<&StreamHeader>> = Vec::new();
    for &stream in streams {
        match groups.iter_mut().find(|group| is_alike(group[0], stream)) {
            Some(group) => group.push(stream),
            None => groups.push(vec![stream]),
        }
    }
    groups
}

/// Groups streams by the mix that their titles name. A surround mix that lacks a speaker also gets
/// a single stream for it, whose title may say more, as in `Center (Voice)`.
fn gather_by_title<'a>(streams: &[&'a StreamHeader]) -> Vec<Vec<&'a StreamHeader>> {
    let groups = gather(streams, |left, right| name_mix(left) == name_mix(right));
    let (singles, mut groups): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| group.len() == 1);

    for single in singles {
        let speaker = find_speaker(single[0]);
        let lacks_speaker = |group: &&mut Vec<&StreamHeader>| {
            let speakers: Vec<_> = group.iter().map(|stream| find_speaker(stream)).collect();
            let is_surround = speakers.contains(&Some("SL")) || speakers.contains(&Some("BL"));
            is_surround && speaker.is_some() && !speakers.contains(&speaker)
        };
        match groups.iter_mut().find(lacks_speaker) {
            Some(group) => {
                group.extend(single);
                group.sort_by_key(|stream| stream.index);
            }
            None => groups.push(single),
        }
    }
    groups
}

/// Makes tracks of mono streams that could form mixes, because they have one language and purpose.
fn join_streams<'a>(streams: &[&'a StreamHeader]) -> Vec<AudioChoice<'a>> {
    let mut choices = Vec::new();
    for group in gather_by_title(streams) {
        // Masters and cameras store channels as PCM. Compressed tracks are more often languages.
        if group.iter().any(|stream| find_speaker(stream).is_some()) {
            choices.extend(join_labelled(&group));
        } else if group.len() > 1 && group[0].is_pcm() {
            choices.extend(join_unlabelled(&group));
        } else {
            choices.extend(group.into_iter().map(mix_stream));
        }
    }

    let mut singles = choices.iter_mut().filter(|choice| choice.streams.len() == 1);
    if let Some(first) = singles.next()
        && singles.next().is_some()
    {
        let guess = "Several mono tracks have no labels that make them one mix, so vp guessed that \
            they are alternatives and kept them apart.";
        first.guess = Some(guess.to_owned());
    }
    choices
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

    // A title such as `FR` or `LT` can also be a language, so a mix must have both sides.
    let mut choices = Vec::new();
    for channels in &mixes {
        let has = |wanted: &str| channels.iter().any(|(_, speaker)| *speaker == wanted);
        if (has("FL") && has("FR")) || (has("DL") && has("DR")) {
            choices.push(join(channels));
        } else {
            choices.extend(channels.iter().map(|(stream, _)| mix_stream(stream)));
        }
    }
    choices
}

/// Takes six or eight streams for 5.1 and perhaps a stereo mix, and any other number for pairs.
fn join_unlabelled<'a>(streams: &[&'a StreamHeader]) -> Vec<AudioChoice<'a>> {
    let count = streams.len();
    let has_surround = count == 6 || count == 8;
    let (surround, pairs) = streams.split_at(if has_surround { SURROUND.len() } else { 0 });

    let mut choices = Vec::new();
    if has_surround {
        choices.push(join(&Vec::from_iter(surround.iter().copied().zip(SURROUND))));
    }
    for pair in pairs.chunks(STEREO.len()) {
        choices.push(join(&Vec::from_iter(pair.iter().copied().zip(STEREO))));
    }

    let assumption =
        if has_surround { "the first six are 5.1" } else { "each two are left and right" };
    choices[0].guess = Some(format!(
        "{count} mono tracks have no channel labels, so vp guessed that {assumption} and joined \
         them."
    ));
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
