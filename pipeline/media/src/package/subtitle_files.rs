//! Turns the subtitle files of a video into tracks, and says what is lost on the way.

use serde::{Deserialize, Serialize};

use crate::model::cue::Cue;
use crate::model::subtitle_bundle::{SubtitleBundle, SubtitleFile};
use crate::model::subtitle_name::{TrackName, find_extension};
use crate::model::time::format_duration;
use crate::model::tracks::{SourceTrack, TrackUse};
use crate::model::warning::{Warning, WarningCode};
use crate::package::ass::parse_ass;
use crate::package::charset::decode_parts;
use crate::package::file::File;
use crate::package::subrip::parse_subrip;
use crate::package::telemetry::is_position_log;
use crate::package::text::{merge_cues, to_ms, write_webvtt};
use crate::package::warnings::check_cue_limits;

/// The subtitle files of a job, once planning has read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTracks {
    pub tracks: Vec<FileTrack>,
    pub warnings: Vec<Warning>,
    /// Whether each track of an MP4 is also written as WebVTT, since most browsers show no other.
    pub has_copies: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTrack {
    pub file_name: String,
    pub name: TrackName,
    pub cues: Vec<Cue>,
}

/// The part of the original that the outputs show.
#[derive(Clone, Copy, Debug)]
pub struct Shown {
    pub skipped_s: f64,
    pub duration_s: f64,
    pub is_trimmed: bool,
    /// Whether the tracks go into an MP4, which limits how many cues show at once.
    pub has_mp4: bool,
}

impl FileTracks {
    /// Reads all files. One that cannot be used becomes a warning.
    pub fn read(bundle: &SubtitleBundle, video_name: &str) -> Self {
        let mut tracks = Self::default();
        for file in &bundle.files {
            if let Err(problem) = tracks.add(file, video_name) {
                tracks.leave_out(&file.name, &problem);
            }
        }
        tracks
    }

    /// Reads one file, which takes the place of an earlier one for the same track.
    ///
    /// # Errors
    /// Says why nothing of the file can be used.
    pub fn add(&mut self, file: &SubtitleFile, video_name: &str) -> Result<(), String> {
        let name = file.name_track(video_name)?;
        let entries = parse_file(file);
        let total = entries.len();
        let cues: Vec<Cue> =
            entries.into_iter().flatten().filter(|cue| cue.start_ms < cue.end_ms).collect();
        if cues.iter().all(|cue| cue.text.is_empty()) {
            return Err("it has no cue that can be read".to_owned());
        }
        if is_position_log(&cues) {
            return Err("it tells where the video was recorded".to_owned());
        }
        if cues.len() < total {
            let damaged = total - cues.len();
            self.warn(&file.name, &format!("loses {damaged} of {total} cues to damaged times"));
        }

        let track = FileTrack { file_name: file.name.clone(), name, cues };
        let Some(earlier) = self.tracks.iter_mut().find(|old| old.name.is_same_track(&track.name))
        else {
            self.tracks.push(track);
            return Ok(());
        };
        // Libraries often have the same subtitles in two formats.
        let is_loss = !file.is_added && earlier.cues != track.cues;
        let replaced = std::mem::replace(earlier, track);
        if is_loss {
            self.leave_out(&replaced.file_name, &format!("{} has the same language", file.name));
        }
        Ok(())
    }

    pub fn leave_out(&mut self, file_name: &str, problem: &str) {
        self.warn(file_name, &format!("is left out, because {problem}"));
    }

    fn warn(&mut self, file_name: &str, predicate: &str) {
        let message = format!("The subtitle file {file_name} {predicate}.");
        self.warnings.push(Warning::new(WarningCode::SubtitleFileLost, message));
    }

    /// Moves the cues to the timeline of the outputs, and drops the tracks that then have none.
    /// `shown` is `None` if no output can have subtitles.
    #[must_use]
    pub fn place(&self, shown: Option<Shown>) -> Self {
        let mut placed = Self { tracks: Vec::new(), warnings: self.warnings.clone(), ..*self };
        for mut track in self.tracks.clone() {
            let Some(Shown { skipped_s, duration_s, is_trimmed, has_mp4 }) = shown else {
                placed.leave_out(&track.file_name, "the recipe has no output with subtitles");
                continue;
            };
            for cue in &mut track.cues {
                cue.start_ms -= to_ms(skipped_s);
                cue.end_ms -= to_ms(skipped_s);
            }

            let end_ms = to_ms(duration_s);
            let late = track.cues.iter().filter(|cue| cue.start_ms >= end_ms).count();
            if late > 0 && !is_trimmed {
                let total = track.cues.len();
                let end = format_duration(duration_s);
                let loss = format!("loses {late} of {total} cues, as the video ends after {end}");
                placed.warn(&track.file_name, &loss);
            }

            track.cues = merge_cues(track.cues, end_ms);
            placed.warnings.extend(check_cue_limits(&track.cues, has_mp4));
            if !track.cues.is_empty() {
                placed.tracks.push(track);
            } else if is_trimmed {
                placed.leave_out(&track.file_name, "all its cues are outside the trim");
            }
        }
        placed
    }

    /// Appends the files to the tracks of the source, unless they are listed already.
    pub fn list_in(&self, listed: &mut Vec<SourceTrack>) {
        for FileTrack { file_name, name, .. } in &self.tracks {
            let description = format!("subtitle file, {name}");
            let explanation = format!("subtitles, from {file_name}");
            match listed.iter_mut().find(|track| track.description == description) {
                Some(track) => track.explanation = explanation,
                None => listed.push(SourceTrack {
                    index: listed.last().map_or(0, |track| track.index + 1),
                    description,
                    usage: TrackUse::Kept,
                    explanation,
                    decisions: Vec::new(),
                }),
            }
        }
    }

    /// Writes `video.de.vtt` and so on for `video.mp4`.
    pub(super) fn write_copies(&self, mp4_name: &str) -> Vec<File> {
        let stem = mp4_name.rsplit_once('.').map_or(mp4_name, |(stem, _)| stem);
        let write = |FileTrack { name, cues, .. }: &FileTrack| {
            File::from_bytes(format!("{stem}.{name}.vtt"), write_webvtt("", cues).into_bytes())
        };
        self.tracks.iter().filter(|_| self.has_copies).map(write).collect()
    }
}

/// Returns an entry for each cue, which is `None` if it is damaged.
fn parse_file(file: &SubtitleFile) -> Vec<Option<Cue>> {
    let text = decode_parts(&[&file.content()]).concat();
    if !matches!(find_extension(&file.name).as_str(), "ass" | "ssa") {
        return parse_subrip(&text);
    }

    let mut entries: Vec<_> = parse_ass(&text, 0).into_iter().map(Some).collect();
    entries.resize(text.lines().filter(|line| line.starts_with("Dialogue:")).count(), None);
    entries
}

#[cfg(test)]
mod tests {
    use encoding_rs::{GBK, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252, WINDOWS_1253};

    use super::*;

    fn write_srt(text: &str) -> String {
        format!("1\r\n00:00:01,000 --> 00:00:02,000\r\n{text}\r\n")
    }

    fn read(files: &[(&str, &[u8])]) -> FileTracks {
        let create = |(name, bytes): &(&str, &[u8])| SubtitleFile::new((*name).into(), None, bytes);
        FileTracks::read(&SubtitleBundle { files: files.iter().map(create).collect() }, "a.mp4")
    }

    fn list_messages(tracks: &FileTracks) -> Vec<&str> {
        let messages = tracks.warnings.iter().map(|warning| warning.message.as_str());
        messages.map(|message| message.trim_start_matches("The subtitle file ")).collect()
    }

    #[test]
    fn a_file_comes_out_right_in_any_encoding() {
        for (text, code_page) in [
            ("Café crème, schöne Grüße", WINDOWS_1252),
            ("Příliš žluťoučký kůň úpěl ďábelské ódy", WINDOWS_1250),
            ("Доброе утро, спасибо за внимание", WINDOWS_1251),
            ("Καλημέρα σας, ευχαριστώ πολύ", WINDOWS_1253),
            ("おはようございます、表示します", SHIFT_JIS),
            ("早上好，谢谢大家的收看", GBK),
        ] {
            let plain = write_srt(text);
            let marked = format!("\u{feff}{plain}");
            let little_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            let legacy = code_page.encode(&plain).0;
            for bytes in [plain.as_bytes(), marked.as_bytes(), &little_endian, &big_endian, &legacy]
            {
                assert_eq!(read(&[("a.srt", bytes)]).tracks[0].cues[0].text, text);
            }
        }
    }

    #[test]
    fn whatever_is_lost_is_a_warning() {
        let hello = write_srt("Hello");
        let damaged = format!("{hello}\n2\n00:00:09,000 --> 00:00:03,000\nBackwards\n");
        let flight = write_srt("ISO 100, GPS (8.5417, 47.3769, 19)");
        let ass = "Dialogue: 0,0:00:01.00,0:00:02.00,,,0,0,0,,Hola\nDialogue: 0,soon";
        let tracks = read(&[
            ("a.en.srt", hello.as_bytes()),
            ("a.en.vtt", b"WEBVTT\n\n00:01.000 --> 00:02.000\nHello"),
            ("a.de.srt", damaged.as_bytes()),
            ("a.ger.srt", write_srt("Hallo").as_bytes()),
            ("a.es.ass", ass.as_bytes()),
            ("a.fr.srt", b"<html>Not found</html>"),
            ("a.srt", flight.as_bytes()),
        ]);

        let names: Vec<_> = tracks.tracks.iter().map(|track| track.file_name.as_str()).collect();
        assert_eq!(names, ["a.en.vtt", "a.ger.srt", "a.es.ass"]);
        let expected = [
            "a.de.srt loses 1 of 2 cues to damaged times.",
            "a.de.srt is left out, because a.ger.srt has the same language.",
            "a.es.ass loses 1 of 2 cues to damaged times.",
            "a.fr.srt is left out, because it has no cue that can be read.",
            "a.srt is left out, because it tells where the video was recorded.",
        ];
        assert_eq!(list_messages(&tracks), expected);
    }

    #[test]
    fn cues_follow_a_trim_and_are_missed_after_the_end() {
        let file = "00:01.000 --> 00:02.000\na\n\n00:08.000 --> 00:09.000\nb";
        let tracks = read(&[("a.srt", file.as_bytes())]);
        let place = |skipped_s, is_trimmed| {
            tracks.place(Some(Shown { skipped_s, duration_s: 5.0, is_trimmed, has_mp4: true }))
        };

        let trimmed = place(1.5, true);
        assert_eq!(trimmed.tracks[0].cues, [Cue { start_ms: 0, end_ms: 500, text: "a".into() }]);
        assert_eq!(trimmed.warnings, []);
        assert!(list_messages(&place(0.0, false))[0].starts_with("a.srt loses 1 of 2 cues, as"));
        assert!(list_messages(&place(20.0, true))[0].ends_with("outside the trim."));
        assert!(list_messages(&tracks.place(None))[0].ends_with("no output with subtitles."));
    }

    #[test]
    fn a_cue_that_is_cut_off_is_a_warning() {
        let tracks = read(&[("a.srt", write_srt(&"a".repeat(5000)).as_bytes())]);
        let shown = Shown { skipped_s: 0.0, duration_s: 5.0, is_trimmed: false, has_mp4: false };
        assert_eq!(tracks.place(Some(shown)).warnings[0].code, WarningCode::LimitReached);
    }
}
