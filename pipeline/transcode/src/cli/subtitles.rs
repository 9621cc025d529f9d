//! The flags that choose subtitle files. `vp-transcode` and `vpctl` share them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use vp_media::model::subtitle_bundle::{MAX_BYTES, SubtitleBundle, SubtitleFile};
use vp_media::model::subtitle_name::{VideoIndex, is_subtitle_file};
use vp_media::package::subtitle_files::FileTracks;

#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Subtitles")]
pub struct SubtitleArguments {
    /// Subtitle file; can be repeated [default: beside the video]
    #[arg(long, value_name = "[LANGUAGE=]FILE")]
    pub subtitles: Vec<SubtitlePath>,
    /// Ignore the subtitle files beside the video
    #[arg(long, conflicts_with = "subtitles")]
    pub no_subtitles: bool,
}

/// A subtitle file on the command line.
#[derive(Clone, Debug)]
pub struct SubtitlePath {
    pub path: PathBuf,
    pub language: Option<String>,
}

impl From<&str> for SubtitlePath {
    fn from(argument: &str) -> Self {
        match argument.split_once('=') {
            Some((language, path)) if !language.contains('/') && !Path::new(argument).exists() => {
                Self { path: path.into(), language: Some(language.to_owned()) }
            }
            _ => Self { path: argument.into(), language: None },
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {problem}", path.display())]
pub struct SubtitleError {
    path: PathBuf,
    problem: String,
}

/// The subtitle files of one video, each of which has cues.
#[derive(Debug, Default)]
pub struct LoadedSubtitles {
    pub bundle: SubtitleBundle,
    /// A line for each file, with its track or with why it is left out.
    pub notes: Vec<String>,
}

impl LoadedSubtitles {
    /// # Errors
    /// One of the files is too large, cannot be read or has no cues.
    pub fn read(files: &[SubtitlePath], video_name: &str) -> Result<Self, SubtitleError> {
        let mut loaded = Self::default();
        for file in files {
            loaded.add(file, video_name)?;
        }
        Ok(loaded)
    }

    fn add(&mut self, source: &SubtitlePath, video_name: &str) -> Result<(), SubtitleError> {
        let SubtitlePath { path, language } = source;
        let refuse = |problem: String| SubtitleError { path: path.clone(), problem };
        let name = get_file_name(path);

        let metadata = fs::metadata(path).map_err(|error| refuse(error.to_string()))?;
        self.bundle.admit(&name, metadata.len()).map_err(refuse)?;
        let content =
            vp_input::file::read(path, MAX_BYTES).map_err(|error| refuse(error.to_string()))?;
        let file = SubtitleFile::new(name, language.clone(), &content);
        FileTracks::default().add(&file, video_name).map_err(refuse)?;

        let label = file.name_track(video_name).map_err(refuse)?.to_label();
        self.notes.push(format!("{} is the track \"{}\"", path.display(), label.name_subtitles()));
        self.bundle.files.push(file);
        Ok(())
    }
}

impl SubtitleArguments {
    /// Reads the subtitle files of each video.
    ///
    /// # Errors
    /// A file that the user has named cannot be used, or belongs to none of the videos.
    pub fn load(&self, videos: &[PathBuf]) -> Result<Vec<LoadedSubtitles>, SubtitleError> {
        let are_named = !self.subtitles.is_empty();
        let mut files = if are_named {
            self.distribute(videos)?
        } else if self.no_subtitles {
            BTreeMap::new()
        } else {
            find_sidecars(videos)
        };

        let mut all_loaded = Vec::new();
        for video in videos {
            let mut loaded = LoadedSubtitles::default();
            for file in files.entry(to_text(video)).or_default() {
                match loaded.add(file, &get_file_name(video)) {
                    Err(error) if are_named => return Err(error),
                    // A file that merely lies there, like a drone's log, must not stop the video.
                    Err(error) => loaded.notes.push(error.to_string()),
                    Ok(()) => {}
                }
            }
            all_loaded.push(loaded);
        }
        Ok(all_loaded)
    }

    /// A single video gets all files. Among several, the names decide.
    fn distribute(&self, videos: &[PathBuf]) -> Result<FilesByVideo, SubtitleError> {
        if let [video] = videos {
            return Ok(BTreeMap::from([(to_text(video), self.subtitles.clone())]));
        }
        let paths: Vec<String> = videos.iter().map(|video| to_text(video)).collect();
        let names: Vec<String> = videos.iter().map(|video| get_file_name(video)).collect();
        let by_path = VideoIndex::new(paths.iter().map(String::as_str));
        let by_name = VideoIndex::new(names.iter().map(String::as_str));

        let mut files = FilesByVideo::new();
        for file in &self.subtitles {
            let mut matches = by_path.find_videos(&to_text(&file.path));
            if matches.is_empty() {
                let named = by_name.find_videos(&get_file_name(&file.path));
                let pairs = paths.iter().zip(&names);
                let alike = pairs.filter(|(_, name)| named.contains(&name.as_str()));
                matches = alike.map(|(path, _)| path.as_str()).collect();
            }
            if matches.is_empty() {
                let problem = "it matches no video; for talk.mp4, name it talk.de.srt".to_owned();
                return Err(SubtitleError { path: file.path.clone(), problem });
            }
            for video in matches {
                files.entry(video.to_owned()).or_default().push(file.clone());
            }
        }
        Ok(files)
    }
}

type FilesByVideo = BTreeMap<String, Vec<SubtitlePath>>;

fn find_sidecars(videos: &[PathBuf]) -> FilesByVideo {
    let mut paths = BTreeSet::new();
    for directory in videos.iter().filter_map(|video| video.parent()).collect::<BTreeSet<_>>() {
        // A video can be readable although its directory is not.
        for entry in fs::read_dir(Path::new(".").join(directory)).into_iter().flatten().flatten() {
            paths.insert(directory.join(entry.file_name()));
        }
    }

    let video_paths: BTreeSet<String> = videos.iter().map(|video| to_text(video)).collect();
    let index = VideoIndex::new(video_paths.iter().map(String::as_str));
    let mut files = FilesByVideo::new();
    for path in paths.into_iter().filter(|path| is_subtitle_file(&to_text(path))) {
        for video in index.find_videos(&to_text(&path)) {
            let file = SubtitlePath { path: path.clone(), language: None };
            files.entry(video.to_owned()).or_default().push(file);
        }
    }
    files
}

/// Writes a path without doubled slashes, so that equal paths have equal texts.
fn to_text(path: &Path) -> String {
    path.components().collect::<PathBuf>().to_string_lossy().into_owned()
}

fn get_file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_video_gets_the_files_that_are_named_or_else_those_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("subs")).unwrap();
        for name in ["a.de.srt", "a.en.vtt", "b.srt", "c.srt", "subs/b.fr.srt"] {
            fs::write(path(name), "00:01.000 --> 00:02.000\nHello").unwrap();
        }
        fs::File::create(path("b.es.srt")).unwrap().set_len(2_000_000_000).unwrap();

        let load = |videos: &[&str], named: &[&str], no_subtitles| {
            let to_argument = |name: &&str| SubtitlePath::from(&*to_text(&path(name)));
            let subtitles = named.iter().map(to_argument).collect();
            let videos: Vec<_> = videos.iter().map(|name| path(name)).collect();
            let list_names = |loaded: &LoadedSubtitles| {
                loaded.bundle.files.iter().map(|file| &*file.name).collect::<Vec<_>>().join(" ")
            };
            let result = SubtitleArguments { subtitles, no_subtitles }.load(&videos);
            result.map(|all| all.iter().map(list_names).collect::<Vec<_>>())
        };
        let both = ["a.mp4", "b.mp4"];

        assert_eq!(load(&both, &[], false).unwrap(), ["a.de.srt a.en.vtt", "b.srt"]);
        assert_eq!(load(&both, &[], true).unwrap(), ["", ""]);
        assert_eq!(load(&["a.mp4"], &["c.srt"], false).unwrap(), ["c.srt"]);
        assert_eq!(load(&both, &["subs/b.fr.srt"], false).unwrap(), ["", "b.fr.srt"]);
        assert!(load(&both, &["c.srt"], false).unwrap_err().problem.contains("matches no video"));
        assert!(load(&both, &["b.es.srt"], false).unwrap_err().problem.contains("8 MB"));
    }
}
