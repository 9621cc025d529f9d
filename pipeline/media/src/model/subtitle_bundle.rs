//! The subtitle files of one video, as they travel from the uploader to planning.
//!
//! `web/service/model/subtitles.ts` has the same limits and format.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use crate::model::subtitle_name::{EXTENSIONS, TrackName, has_readable_format};

const MAX_FILES: usize = 64;
/// This is for all files together. The subtitles of a feature film have about 100 kB.
pub const MAX_BYTES: usize = 8_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtitleBundle {
    pub files: Vec<SubtitleFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtitleFile {
    /// Its extension tells its format.
    pub name: String,
    /// Tags such as `de` or `pt-BR.forced`, which count instead of those in the name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
    base64: String,
    /// It was added to a finished video, so it is meant to replace an earlier file for its track.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_added: bool,
}

impl SubtitleFile {
    pub fn new(name: String, language: Option<String>, content: &[u8]) -> Self {
        Self { name, language, base64: BASE64_STANDARD.encode(content), is_added: false }
    }

    /// Returns nothing if the record is damaged, which is reported like an empty file.
    pub fn content(&self) -> Vec<u8> {
        BASE64_STANDARD.decode(&self.base64).unwrap_or_default()
    }

    /// # Errors
    /// Its `language` is none that vp knows.
    pub fn name_track(&self, video_name: &str) -> Result<TrackName, String> {
        let Some(tags) = &self.language else {
            return Ok(TrackName::from_file_name(&self.name, video_name));
        };
        let advice = "write a language as de, German or pt-BR.forced";
        TrackName::parse(tags).ok_or_else(|| format!("{tags:?} is no language; {advice}"))
    }
}

impl SubtitleBundle {
    /// Decides whether a further file may be read.
    ///
    /// # Errors
    /// Says why it may not, and what is allowed.
    pub fn admit(&self, name: &str, bytes: u64) -> Result<(), String> {
        if !has_readable_format(name) {
            return Err(format!("vp cannot read its format; allowed: {}", EXTENSIONS.join(", ")));
        }
        if bytes == 0 {
            return Err("it is empty".to_owned());
        }

        let count_bytes = |file: &SubtitleFile| file.base64.trim_end_matches('=').len() * 3 / 4;
        let used_bytes: usize = self.files.iter().map(count_bytes).sum();
        if self.files.len() >= MAX_FILES || bytes > MAX_BYTES.saturating_sub(used_bytes) as u64 {
            let megabytes = MAX_BYTES / 1_000_000;
            return Err(format!(
                "it exceeds the limit for a video's subtitles; allowed: {MAX_FILES} files with \
                 {megabytes} MB together"
            ));
        }
        Ok(())
    }

    /// Adds files for a finished video, and forgets earlier versions of them.
    ///
    /// # Errors
    /// Names the file that exceeds the limit.
    pub fn add(&mut self, added: Self) -> Result<(), String> {
        self.files.retain(|old| {
            !added.files.iter().any(|new| new.name == old.name && new.language == old.language)
        });
        for file in added.files {
            self.admit(&file.name, file.content().len() as u64)
                .map_err(|problem| format!("{}: {problem}", file.name))?;
            self.files.push(SubtitleFile { is_added: true, ..file });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle(names: &[&str], bytes: usize) -> SubtitleBundle {
        let create = |name: &&str| SubtitleFile::new((*name).to_owned(), None, &vec![0; bytes]);
        SubtitleBundle { files: names.iter().map(create).collect() }
    }

    #[test]
    fn the_limits_are_for_all_files_together() {
        let full = bundle(&["a.srt"; MAX_FILES], 1);
        for (earlier, name, bytes, problem) in [
            (&bundle(&[], 0), "b.SRT", 8_000_000, None),
            (&bundle(&["a.srt"], 4), "b.srt", 7_999_996, None),
            (&bundle(&["a.srt"], 4), "b.srt", 7_999_997, Some("64 files with 8 MB together")),
            (&full, "b.srt", 1, Some("64 files with 8 MB together")),
            (&bundle(&[], 0), "b.sup", 1, Some("allowed: srt, vtt, ass, ssa, sbv")),
            (&bundle(&[], 0), "b.srt", 0, Some("empty")),
        ] {
            match (earlier.admit(name, bytes), problem) {
                (Err(text), Some(problem)) => assert!(text.ends_with(problem), "{text}"),
                (result, _) => assert_eq!(result.is_ok(), problem.is_none(), "{name} {bytes}"),
            }
        }
    }

    #[test]
    fn a_new_version_of_a_file_takes_no_further_room() {
        let mut files = bundle(&["de.srt", "en.srt"], 4_000_000);
        files.add(bundle(&["de.srt"], 4_000_000)).unwrap();
        let names: Vec<_> = files.files.iter().map(|file| (&*file.name, file.is_added)).collect();
        assert_eq!(names, [("en.srt", false), ("de.srt", true)]);
        assert!(files.add(bundle(&["fr.srt"], 1)).unwrap_err().starts_with("fr.srt: it exceeds"));
    }
}
