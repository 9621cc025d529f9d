//! The command `subtitles`, which changes the outputs of `run` in place.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::NamedTempFile;
use vp_media::container::Slice;
use vp_media::container::mp4::FinishedMp4;
use vp_media::package::file::File;
use vp_media::package::repackage::{FinishedHls, put_into_mp4};
use vp_media::package::subtitle_files::{FileTracks, Shown};
use vp_transcode::cli::{LoadedSubtitles, SubtitlesArguments};

use crate::error::Error;
use crate::print;

/// The manifests of a day of video have a few megabytes.
const MAX_MANIFEST_BYTES: usize = 64_000_000;

/// Returns the text for the standard output.
pub fn run(arguments: &SubtitlesArguments, as_json: bool) -> Result<String, Error> {
    let loaded = LoadedSubtitles::read(&arguments.files, "").map_err(Error::usage)?;
    loaded.notes.iter().for_each(|note| print::write_stderr(note));
    let tracks = FileTracks { has_copies: true, ..FileTracks::read(&loaded.bundle, "") };

    let outputs = find_outputs(&arguments.output)?;
    let has_mp4 = outputs.iter().any(|output| !has_extension(output, "m3u8"));

    let mut written = Vec::new();
    let mut warnings = Vec::new();
    let mut place = |duration_s| {
        let skipped_s = arguments.start.unwrap_or(0.0);
        let shown = Shown { skipped_s, duration_s, is_trimmed: skipped_s > 0.0, has_mp4 };
        let placed = tracks.place(Some(shown));
        warnings.clone_from(&placed.warnings);
        placed
    };
    for output in outputs {
        written.extend(if has_extension(&output, "m3u8") {
            rewrite_hls(&output, &mut place)?
        } else {
            rewrite_mp4(&output, &mut place)?
        });
    }

    let paths = written.iter().map(|path| path.display().to_string());
    if as_json {
        let paths: Vec<_> = paths.collect();
        return Ok(format!("{:#}", json!({"written": paths, "warnings": warnings})));
    }
    let messages = warnings.iter().map(|warning| format!("Warning: {}", warning.message));
    Ok(paths.map(|path| format!("Wrote {path}")).chain(messages).collect::<Vec<_>>().join("\n"))
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
}

/// Lists the MP4 and the master playlists in a directory. A file stands for itself.
fn find_outputs(path: &Path) -> Result<Vec<PathBuf>, Error> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).map_err(|error| refuse(path, error))?;
    let mut outputs: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    outputs.retain(|file| {
        has_extension(file, "mp4")
            || (has_extension(file, "m3u8") && file.with_extension("mpd").exists())
    });
    outputs.sort();

    if outputs.is_empty() {
        return Err(refuse(path, "it has neither an MP4 nor a master playlist"));
    }
    // One of them may be an excerpt, which has other times.
    if outputs.iter().filter(|file| has_extension(file, "mp4")).count() > 1 {
        return Err(refuse(path, "it has several MP4s; name one file at a time"));
    }
    Ok(outputs)
}

fn refuse(path: &Path, problem: impl std::fmt::Display) -> Error {
    Error::Usage(format!("cannot add subtitles to {}: {problem}", path.display()))
}

fn rewrite_mp4(path: &Path, place: impl FnOnce(f64) -> FileTracks) -> Result<Vec<PathBuf>, Error> {
    let mut old = fs::File::open(path).map_err(|error| refuse(path, error))?;
    let mp4 = FinishedMp4::read(&mut old).map_err(|error| refuse(path, error))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (Slice { header, ranges }, copies) = put_into_mp4(&name, &mp4, &place(mp4.duration_s()));

    replace(path, path, |new| {
        new.write_all(&header)?;
        for range in ranges {
            old.seek(SeekFrom::Start(range.start))?;
            io::copy(&mut (&old).take(range.end - range.start), new)?;
        }
        Ok(())
    })?;
    Ok([vec![path.to_owned()], write_beside(path, &copies)?].concat())
}

fn rewrite_hls(path: &Path, place: impl FnOnce(f64) -> FileTracks) -> Result<Vec<PathBuf>, Error> {
    let read = |file: &Path| {
        let content = vp_input::file::read(file, MAX_MANIFEST_BYTES);
        content.map_err(|error| refuse(path, format!("{}: {error}", file.display())))
    };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let hls = FinishedHls::parse(&name, &read(path)?, &read(&path.with_extension("mpd"))?)
        .map_err(|error| refuse(path, error))?;

    let tracks = place(hls.duration_s);
    write_beside(path, &hls.put_subtitles(&tracks))
}

fn write_beside(output: &Path, files: &[File]) -> Result<Vec<PathBuf>, Error> {
    let mut paths = Vec::new();
    for file in files {
        let path = output.with_file_name(&file.name);
        replace(&path, output, |new| new.write_all(&file.header))?;
        paths.push(path);
    }
    Ok(paths)
}

/// Writes a file with the permissions of `output`. The old one stays until the new one is complete.
fn replace(
    path: &Path,
    output: &Path,
    write: impl FnOnce(&mut fs::File) -> io::Result<()>,
) -> Result<(), Error> {
    let write_and_rename = || -> io::Result<()> {
        let directory = Path::new(".").join(path.parent().unwrap_or(path));
        let mut new = NamedTempFile::with_prefix_in(".vp-transcode-", directory)?;
        write(new.as_file_mut())?;
        new.as_file().set_permissions(output.metadata()?.permissions())?;
        new.as_file().sync_all()?;
        new.persist(path)?;
        Ok(())
    };
    write_and_rename().map_err(|error| Error::unwritable(path, &error))
}
