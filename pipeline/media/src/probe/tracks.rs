//! Chooses the tracks of a source as a player would, and accounts for all others.

use std::cmp::Reverse;

use super::channels::{AudioChoice, group_streams};
use super::ffprobe::{Header, Packets, StreamHeader};
use crate::error::{BadVideo, bad};
use crate::model::source::AudioPurpose;
use crate::model::tracks::{SourceTrack, TrackUse};
use crate::model::warning::{Warning, WarningCode};

/// ffmpeg's name for closed captions in a track of their own, which MP4 calls `c608`.
pub const CEA_608: &str = "eia_608";
const TEXT_SUBTITLE_CODECS: &[&str] = &[
    "ass",
    "ssa",
    "subrip",
    "srt",
    "webvtt",
    "mov_text",
    "text",
    "microdvd",
    "subviewer",
    CEA_608,
];
/// These occur in the titles of such tracks in English, German and the Romance languages.
const DESCRIPTION_STEMS: &[&str] = &["descri", "deskri"];
const COMMENTARY_STEMS: &[&str] = &["comment", "komment", "coment"];
/// After one of these, a title such as `Film without commentary` says what the track is not.
const NEGATIONS: &[&str] = &["no", "non", "without", "ohne", "sans", "sem", "senza", "sin"];
/// Further audio or subtitle streams are left out, because each one needs an encoder.
const MAX_TRACKS: usize = 64;
/// The list of all tracks is part of the plan and the result, so it must stay small.
const MAX_LISTED_TRACKS: usize = 256;

/// The streams that a job may use.
#[derive(Default)]
pub struct Choice<'a> {
    pub video: Option<&'a StreamHeader>,
    /// The track that players should play comes first.
    pub audios: Vec<AudioChoice<'a>>,
    pub subtitles: Vec<&'a StreamHeader>,
    /// The indexes of the streams of the chosen program, if the file has several programs.
    pub program: Option<Vec<usize>>,
    /// All streams of the file, in their order.
    pub tracks: Vec<SourceTrack>,
    pub warnings: Vec<Warning>,
}

/// Why a stream is not used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Omission {
    OtherProgram,
    OtherVideo,
    StillImage,
    Empty,
    UndecodableAudio,
    BitmapSubtitles,
    AncillaryData,
    TooMany,
    NotMedia,
}

impl Omission {
    fn explain(self) -> &'static str {
        match self {
            Self::OtherProgram => "it belongs to another program",
            Self::OtherVideo => "the outputs have only one video track",
            Self::StillImage => "it is a cover or a thumbnail",
            Self::Empty => "it is empty",
            Self::UndecodableAudio => "it cannot be decoded",
            Self::BitmapSubtitles => "it is not plain text",
            Self::AncillaryData => "vp does not read ancillary data",
            Self::TooMany => "the file has too many tracks",
            Self::NotMedia => "it is neither video, audio nor subtitles",
        }
    }

    /// Returns the warning for an omission that a viewer could notice.
    fn warn(self) -> Option<Warning> {
        let (code, message) = match self {
            Self::OtherProgram => (
                WarningCode::ProgramsLeftOut,
                "The file has several programs, and all but one are left out.",
            ),
            Self::OtherVideo => (
                WarningCode::VideoLeftOut,
                "The file has several video tracks, and all but one are left out.",
            ),
            Self::UndecodableAudio => {
                (WarningCode::AudioLeftOut, "An audio track that cannot be decoded is left out.")
            }
            Self::BitmapSubtitles => {
                (WarningCode::SubtitlesLeftOut, "Subtitles that are not plain text are left out.")
            }
            Self::AncillaryData => (
                WarningCode::SubtitlesLeftOut,
                "A track of ancillary data is left out, with any closed captions in it.",
            ),
            Self::TooMany => {
                (WarningCode::TooManyTracks, "The file has too many tracks, so some are left out.")
            }
            Self::StillImage | Self::Empty | Self::NotMedia => return None,
        };
        Some(Warning::new(code, message))
    }
}

/// Chooses the best video, and the audio and subtitles of its program.
///
/// # Errors
/// Fails if the video cannot be decoded, or if there is neither video nor audio.
pub fn choose_tracks<'a>(header: &'a Header, packets: &Packets) -> Result<Choice<'a>, BadVideo> {
    let video = choose_video(header, packets)?;
    let first_audio = header.streams.iter().find(|stream| stream.is_decodable_audio());
    let Some(main_stream) = video.or(first_audio) else {
        return bad("The file holds neither pictures nor audio that can be decoded.");
    };
    let program = header.find_program(main_stream.index);
    let mut choice = Choice { video, program, ..Choice::default() };

    let mut audio_streams = Vec::new();
    for stream in &header.streams {
        let omission = match stream.codec_type.as_str() {
            _ if stream.index == main_stream.index => None,
            "audio" if audio_streams.len() == MAX_TRACKS => Some(Omission::TooMany),
            "subtitle" if choice.subtitles.len() == MAX_TRACKS => Some(Omission::TooMany),
            _ => find_omission(stream, packets, choice.program.as_deref()),
        };
        match (omission, stream.codec_type.as_str()) {
            (Some(omission), _) => choice.leave_out(stream, omission),
            (None, "audio") => audio_streams.push(stream),
            (None, "subtitle") => choice.subtitles.push(stream),
            (None, _) => {}
        }
    }

    choice.audios = group_streams(&audio_streams, could_be_one_mix);
    choice.audios.sort_by_key(|audio| {
        let first = audio.streams[0];
        let is_empty = packets.get(first.index).is_empty();
        let is_default = audio.streams.iter().any(|stream| stream.has_disposition("default"));
        (is_empty, find_purpose(first).is_some(), !is_default, first.index)
    });

    choice.list_used_tracks();
    choice.tracks.sort_by_key(|track| track.index);
    if choice.tracks.len() > MAX_LISTED_TRACKS {
        choice.tracks.truncate(MAX_LISTED_TRACKS);
        let message = format!("The job lists only the file's first {MAX_LISTED_TRACKS} tracks.");
        choice.warnings.push(Warning::new(WarningCode::LimitReached, message));
    }
    Ok(choice)
}

/// Warns if a transport stream has video or audio with one of these PIDs that ffprobe has not met,
/// because it looks only at the beginning and the end.
pub fn check_late_tracks(header: &Header, media_ids: &[u32]) -> Option<Warning> {
    let is_listed = |id: u32| header.streams.iter().any(|stream| stream.to_stream().id == Some(id));
    let id = media_ids.iter().find(|id| !is_listed(**id))?;
    let message = format!("A video or audio track that begins midway is left out (PID {id}).");
    Some(Warning::new(WarningCode::Incomplete, message))
}

/// Like ffmpeg, this prefers the default track, and then the largest. A still image, such as the
/// cover of a song, counts only if there is no other video.
fn choose_video<'a>(
    header: &'a Header,
    packets: &Packets,
) -> Result<Option<&'a StreamHeader>, BadVideo> {
    let best = header.select_streams("video").min_by_key(|stream| {
        let pixels = u64::from(stream.width) * u64::from(stream.height);
        (
            stream.is_cover_art(),
            !stream.is_decodable_video(),
            packets.get(stream.index).len() <= 1,
            !stream.has_disposition("default"),
            Reverse(pixels),
        )
    });
    let Some(stream) = best else { return Ok(None) };

    if stream.is_decodable_video() {
        Ok(Some(stream))
    } else if stream.is_cover_art() {
        Ok(None)
    } else if matches!(stream.codec_name.as_str(), "" | "unknown") {
        let tag = &stream.codec_tag_string;
        bad(format!("The video's codec is not supported ({tag}): export it as H.264 or H.265."))
    } else {
        bad("The video holds no picture that can be decoded: it is damaged or empty.")
    }
}

/// Returns why a stream other than the chosen video cannot be used, if that is so.
fn find_omission(
    stream: &StreamHeader,
    packets: &Packets,
    program: Option<&[usize]>,
) -> Option<Omission> {
    let packet_count = packets.get(stream.index).len();
    let is_in_program = program.is_none_or(|indexes| indexes.contains(&stream.index));

    match stream.codec_type.as_str() {
        "video" | "audio" | "subtitle" if !is_in_program => Some(Omission::OtherProgram),
        "audio" if stream.is_decodable_audio() => None,
        "subtitle" if TEXT_SUBTITLE_CODECS.contains(&stream.codec_name.as_str()) => None,
        "subtitle" => Some(Omission::BitmapSubtitles),
        "video" if stream.is_cover_art() || packet_count == 1 => Some(Omission::StillImage),
        "video" | "audio" if packet_count == 0 && stream.width == 0 && stream.channels == 0 => {
            Some(Omission::Empty)
        }
        "video" => Some(Omission::OtherVideo),
        "audio" => Some(Omission::UndecodableAudio),
        _ if stream.is_ancillary_data() => Some(Omission::AncillaryData),
        _ => Some(Omission::NotMedia),
    }
}

fn could_be_one_mix(left: &StreamHeader, right: &StreamHeader) -> bool {
    left.language() == right.language()
        && find_purpose(left) == find_purpose(right)
        && left.sample_rate == right.sample_rate
        && left.codec_name == right.codec_name
}

/// Returns the words of the title, apart from the one that each negation denies.
fn list_affirmed_words(stream: &StreamHeader) -> Vec<String> {
    let mut affirmed = Vec::new();
    for phrase in stream.list_title_phrases() {
        // In `without audio description`, the denied word is `description`.
        let mut words = phrase.into_iter().filter(|word| word != "audio");
        while let Some(word) = words.next() {
            if NEGATIONS.contains(&word.as_str()) {
                words.next();
            } else {
                affirmed.push(word);
            }
        }
    }
    affirmed
}

/// Returns `None` for the main audio of the program.
pub fn find_purpose(stream: &StreamHeader) -> Option<AudioPurpose> {
    let words = list_affirmed_words(stream);
    let has_stem =
        |stems: &[&str]| words.iter().any(|word| stems.iter().any(|stem| word.contains(stem)));
    let has_abbreviation = words.iter().any(|word| matches!(word.as_str(), "ad" | "dvs"));
    // Broadcasters in Europe mark an audio description with these language codes.
    let has_description_code = matches!(stream.language().as_deref(), Some("qad" | "nar"));

    if stream.has_disposition("visual_impaired")
        || stream.has_disposition("descriptions")
        || has_description_code
        || has_abbreviation
        || has_stem(DESCRIPTION_STEMS)
    {
        Some(AudioPurpose::Description)
    } else if stream.has_disposition("comment") || has_stem(COMMENTARY_STEMS) {
        Some(AudioPurpose::Commentary)
    } else if stream.has_disposition("hearing_impaired") {
        Some(AudioPurpose::ClearDialogue)
    } else {
        None
    }
}

impl Choice<'_> {
    fn leave_out(&mut self, stream: &StreamHeader, omission: Omission) {
        self.tracks.push(describe_stream(stream, TrackUse::LeftOut, omission.explain().to_owned()));
        if let Some(warning) = omission.warn()
            && !self.warnings.contains(&warning)
        {
            self.warnings.push(warning);
        }
    }

    fn list_used_tracks(&mut self) {
        if let Some(stream) = self.video {
            self.tracks.push(describe_stream(stream, TrackUse::Kept, "the video".to_owned()));
        }

        for (position, audio) in self.audios.iter().enumerate() {
            let usage = if audio.streams.len() > 1 { TrackUse::Joined } else { TrackUse::Kept };
            let place = match position {
                0 => "the default audio".to_owned(),
                _ => format!("audio track {}", position + 1),
            };
            for stream in &audio.streams {
                self.tracks.push(describe_stream(stream, usage, place.clone()));
            }
            if let Some(guess) = &audio.guess {
                self.warnings.push(Warning::new(WarningCode::ChannelsGuessed, guess));
            }
        }

        for stream in &self.subtitles {
            self.tracks.push(describe_stream(stream, TrackUse::Kept, "subtitles".to_owned()));
        }
    }
}

fn describe_stream(stream: &StreamHeader, usage: TrackUse, explanation: String) -> SourceTrack {
    let mut facts = vec![stream.codec_type.clone(), stream.codec_name.clone()];
    if stream.width > 0 {
        facts.push(format!("{}x{}", stream.width, stream.height));
    }
    match stream.channels {
        0 => {}
        1 => facts.push("mono".to_owned()),
        count => facts.push(format!("{count} channels")),
    }
    facts.extend(stream.language());
    if stream.codec_type == "audio" {
        facts.extend(find_purpose(stream).map(|purpose| purpose.title().to_lowercase()));
    }
    facts.retain(|fact| !fact.is_empty());

    let description = facts.join(", ");
    SourceTrack { index: stream.index, description, usage, explanation, decisions: Vec::new() }
}
