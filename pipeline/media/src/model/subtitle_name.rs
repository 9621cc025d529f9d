//! What the name of a subtitle file says: to which video it belongs, and which track it is.
//!
//! The rules are those of media servers, for which libraries are already named: `talk.de.srt` and
//! `talk.pt-BR.forced.vtt` belong to `talk.mp4`.

use std::collections::BTreeMap;
use std::fmt;

use isolang::Language;
use serde::{Deserialize, Serialize};

use crate::model::language::find_language;
use crate::model::source::Label;

/// The formats that vp reads.
pub const EXTENSIONS: [&str; 5] = ["srt", "vtt", "ass", "ssa", "sbv"];
/// These are recognized too, so that no video goes without them unnoticed.
const OTHER_EXTENSIONS: [&str; 12] =
    ["cap", "dfxp", "idx", "itt", "mcc", "sami", "scc", "smi", "stl", "sub", "sup", "ttml"];
const SEPARATORS: [char; 4] = ['.', '_', '-', ' '];
/// Nearly any three letters are a code of ISO 639-3, such as `old` or `raw`. So a language counts
/// only if it also has a code of two letters, or is one of these.
const THREE_LETTER_LANGUAGES: [&str; 5] = ["ceb", "cmn", "fil", "haw", "yue"];
const SCRIPTS: [&str; 5] = ["Arab", "Cyrl", "Hans", "Hant", "Latn"];
const FORCED: &str = "forced";
const HEARING_IMPAIRED: &str = "SDH";
/// The words become a part of an output's name.
const MAX_TAGS_BYTES: usize = 48;

/// Tells the subtitle files of one video apart. It is written like `pt-BR.forced`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackName {
    /// A code of ISO 639-3.
    language: Option<String>,
    /// The language's region or script.
    subtag: Option<String>,
    /// Such as `forced` or `commentary`.
    qualifiers: Vec<String>,
    is_default: bool,
}

impl TrackName {
    /// Parses tags such as `de`, `German` or `pt-BR.forced`. All but the first may be any words.
    pub fn parse(tags: &str) -> Option<Self> {
        Self::parse_words(tags, true)
    }

    /// Takes the tags that follow the video's name, or else the known ones at the end.
    pub fn from_file_name(file_name: &str, video_name: &str) -> Self {
        let video_names = [video_name, remove_extension(video_name)].map(str::to_lowercase);
        let stem = remove_extension(file_name);
        let after_video = split_tags(stem)
            .filter(|(name, _)| video_names.contains(&name.to_lowercase()))
            .find_map(|(_, tags)| Self::parse(tags));

        // The last words of `Let.It.Be.srt` or `how to do it.srt` are no codes of languages.
        let is_title = |ending: &str| {
            let first_word = ending.split(SEPARATORS).find(|word| !word.is_empty());
            let letters = first_word.unwrap_or_default().as_bytes();
            ending.contains(' ')
                || matches!(letters, [b'A'..=b'Z', b'a'..=b'z'] | [b'A'..=b'Z', b'a'..=b'z', _])
        };
        let endings = split_tags(stem).map(|(name, _)| &stem[name.len()..]).chain([stem]);
        let at_end = endings
            .filter(|ending| !is_title(ending))
            .filter_map(|ending| Self::parse_words(ending, false));
        after_video.or(at_end.last()).unwrap_or_default()
    }

    fn parse_words(tags: &str, allows_any_word: bool) -> Option<Self> {
        if tags.len() > MAX_TAGS_BYTES {
            return None;
        }

        let mut name = Self::default();
        let mut follows_language = false;
        for (index, part) in tags.split('.').enumerate() {
            for word in part.split(SEPARATORS).filter(|word| !word.is_empty()) {
                let word = word.to_lowercase();
                let is_first = index == 0 && name == Self::default();
                if std::mem::take(&mut follows_language)
                    && let Some(subtag) = parse_subtag(&word)
                {
                    name.subtag = Some(subtag);
                } else if name.language.is_none()
                    && let Some(language) = parse_language(&word)
                {
                    name.language = Some(language.to_639_3().to_owned());
                    follows_language = true;
                } else {
                    name.add_qualifier(word, allows_any_word && !is_first)?;
                }
            }
            follows_language = false;
        }
        Some(name)
    }

    /// Returns `None` if the word is not allowed.
    fn add_qualifier(&mut self, word: String, allows_any_word: bool) -> Option<()> {
        let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        match word.as_str() {
            "und" => {}
            "default" => self.is_default = true,
            "forced" | "foreign" => self.qualifiers.push(FORCED.to_owned()),
            "sdh" | "cc" | "hi" => self.qualifiers.push(HEARING_IMPAIRED.to_owned()),
            _ if allows_any_word && is_plain => self.qualifiers.push(word),
            _ => return None,
        }
        Some(())
    }

    /// Whether one file takes the place of the other.
    pub fn is_same_track(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }

    pub fn to_label(&self) -> Label {
        let mut label = Label {
            language: self.language.clone(),
            subtag: self.subtag.clone(),
            is_default: self.is_default,
            is_forced: self.qualifiers.iter().any(|word| word == FORCED),
            ..Label::default()
        };

        // An MP4 has no other place for these.
        let details: Vec<_> = self.subtag.iter().chain(&self.qualifiers).cloned().collect();
        if !details.is_empty() {
            label.title = Some(format!("{} ({})", label.name_subtitles(), details.join(", ")));
        }
        label
    }
}

impl fmt::Display for TrackName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.to_label().language_tag().as_deref().unwrap_or("und"))?;
        self.qualifiers.iter().try_for_each(|word| write!(formatter, ".{}", word.to_lowercase()))
    }
}

/// Looks up a code or an English name in lower case.
fn parse_language(word: &str) -> Option<Language> {
    let (initial, rest) = word.split_at_checked(1)?;
    let language = match word {
        // Its name in ISO 639-3 is Modern Greek.
        "greek" => Some(Language::Ell),
        _ if word.len() == 2 => Language::from_639_1(word),
        _ if word.len() == 3 => find_language(word),
        _ => Language::from_name(&(initial.to_uppercase() + rest)),
    };
    language.filter(|language| {
        language.to_639_1().is_some() || THREE_LETTER_LANGUAGES.contains(&language.to_639_3())
    })
}

/// Recognizes a region or a script, and writes it as RFC 5646 does.
fn parse_subtag(word: &str) -> Option<String> {
    let is_region = match word.as_bytes() {
        b"cc" | b"hi" => false,
        [b'a'..=b'z', b'a'..=b'z'] | [b'0'..=b'9', b'0'..=b'9', b'0'..=b'9'] => true,
        _ => false,
    };
    if is_region {
        return Some(word.to_uppercase());
    }
    SCRIPTS.into_iter().find(|script| script.eq_ignore_ascii_case(word)).map(str::to_owned)
}

/// Returns a file's extension in lower case.
pub(crate) fn find_extension(name: &str) -> String {
    name[remove_extension(name).len()..].trim_start_matches('.').to_lowercase()
}

fn remove_extension(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((stem, extension)) if !extension.contains('/') => stem,
        _ => name,
    }
}

/// Whether the name is that of a subtitle file in any format.
pub fn is_subtitle_file(name: &str) -> bool {
    has_readable_format(name) || OTHER_EXTENSIONS.contains(&find_extension(name).as_str())
}

pub fn has_readable_format(name: &str) -> bool {
    EXTENSIONS.contains(&find_extension(name).as_str())
}

/// Iterates over the ways to split a stem into a video's name and tags, the longest name first.
fn split_tags(stem: &str) -> impl Iterator<Item = (&str, &str)> {
    let splits = stem.rmatch_indices(SEPARATORS).map(|(at, _)| (&stem[..at], &stem[at + 1..]));
    [(stem, "")].into_iter().chain(splits).take_while(|(_, tags)| tags.len() <= MAX_TAGS_BYTES)
}

/// Finds the videos to which a subtitle file belongs, in a time that hardly grows with their
/// number. Names may begin with directories, which must then be the same.
pub struct VideoIndex<'a> {
    /// Each video is listed in lower case, both with and without its extension.
    by_name: BTreeMap<String, Vec<&'a str>>,
}

impl<'a> VideoIndex<'a> {
    pub fn new(videos: impl IntoIterator<Item = &'a str>) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for video in videos {
            let stem = remove_extension(video);
            by_name.entry(stem.to_lowercase()).or_default().push(video);
            if stem != video {
                by_name.entry(video.to_lowercase()).or_default().push(video);
            }
        }
        Self { by_name }
    }

    /// There are several if their names differ only in the extension. The first tag must be a
    /// known one, because `lesson.2.srt` is for a missing `lesson.2.mp4` and not for `lesson.mp4`.
    pub fn find_videos(&self, subtitle_file: &str) -> Vec<&'a str> {
        for (name, tags) in split_tags(remove_extension(subtitle_file)) {
            let Some(videos) = self.by_name.get(&name.to_lowercase()) else { continue };
            if TrackName::parse(tags).is_none() {
                continue;
            }
            let has_same_case = videos.iter().any(|video| video.starts_with(name));
            let is_match = |video: &&str| !has_same_case || video.starts_with(name);
            return videos.iter().copied().filter(is_match).collect();
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_names_its_track() {
        for (file, video, track, menu_name) in [
            ("talk.srt", "talk.mp4", "und", "Subtitles"),
            ("talk.de.vtt", "talk.mp4", "de", "German"),
            ("Talk.GER.SRT", "talk.mp4", "de", "German"),
            ("talk.mp4.German.srt", "talk.mp4", "de", "German"),
            ("talk_en.srt", "talk.mp4", "en", "English"),
            ("talk.pt_br.forced.srt", "talk.mp4", "pt-BR.forced", "Portuguese (BR, forced)"),
            ("talk.zh-hant.ass", "talk.mp4", "zh-Hant", "Chinese (Hant)"),
            ("talk.hi.srt", "talk.mp4", "hi", "Hindi"),
            ("talk.en.hi.srt", "talk.mp4", "en.sdh", "English (SDH)"),
            ("talk.sdh.default.srt", "talk.mp4", "und.sdh", "Subtitles (SDH)"),
            ("talk.en.Director.srt", "talk.mp4", "en.director", "English (director)"),
            ("let.it.be.srt", "let.it.be.mp4", "und", "Subtitles"),
            ("Let.It.Be.srt", "talk.mp4", "und", "Subtitles"),
            ("how to do it.srt", "talk.mp4", "und", "Subtitles"),
            ("fr.srt", "talk.mp4", "fr", "French"),
            ("final.old.srt", "talk.mp4", "und", "Subtitles"),
            ("final 2.es-419.srt", "talk.mp4", "es-419", "Spanish (419)"),
            ("übung.ü.srt", "talk.mp4", "und", "Subtitles"),
        ] {
            let name = TrackName::from_file_name(file, video);
            assert_eq!([&*name.to_string(), name.to_label().name_subtitles()], [track, menu_name]);
            assert!(TrackName::parse(track).unwrap().is_same_track(&name), "{file}");
        }
    }

    #[test]
    fn a_file_belongs_to_the_videos_with_the_longest_name_that_it_begins_with() {
        let videos =
            ["a/talk.mp4", "a/talk.mov", "a/talk.de.mp4", "a/Demo.mp4", "a/demo.mkv", "b.c/raw"];
        let index = VideoIndex::new(videos);
        for (file, expected) in [
            ("a/talk.srt", "a/talk.mp4 a/talk.mov"),
            ("a/TALK.pt-BR.srt", "a/talk.mp4 a/talk.mov"),
            ("a/talk.mov.en.srt", "a/talk.mov"),
            ("a/talk.de.srt", "a/talk.de.mp4"),
            ("a/demo-fr.vtt", "a/demo.mkv"),
            ("b.c/raw.en.srt", "b.c/raw"),
            ("a/talk.2.en.srt", ""),
            ("a/talk 2.srt", ""),
            ("a/talks.srt", ""),
            ("b/talk.srt", ""),
        ] {
            assert_eq!(index.find_videos(file).join(" "), expected, "{file}");
        }
    }
}
