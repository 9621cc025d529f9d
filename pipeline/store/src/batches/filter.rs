//! Decides by its name whether a batch ignores an object. It does no I/O.
//!
//! Only what is known to be no video is ignored. Everything else is tried, so that a video with an
//! unusual extension gets a result, and a damaged one a failure.

use glob::{MatchOptions, Pattern};
use vp_media::model::subtitle_name::is_subtitle_file;

use super::records::Cause;

/// Operating systems and network drives hide these directories, which hold previews and trash.
#[rustfmt::skip]
const SYSTEM_DIRECTORIES: &[&str] = &[
    "#recycle", "#snapshot", "$recycle.bin", "@__thumb", "@eadir", "@recently-snapshot", "@recycle",
    "@sharebin", "@tmp", "@transcode", "__macosx", "lost+found", "network trash folder", "recycler",
    "system volume information",
];

#[rustfmt::skip]
const SIDECAR_NAMES: &[&str] = &[
    ".ds_store", "checksums", "copying", "icon\r", "license", "md5sums", "readme", "sha1sums",
    "sha256sums", "sha512sums",
];

/// GIF is missing because it can be an animation, and audio files because vp transcodes them.
#[rustfmt::skip]
const SIDECAR_EXTENSIONS: &[&str] = &[
    // Timed text that `is_subtitle_file` does not know
    "lrc", "usf",
    // Metadata, and the files of file managers and media servers
    "aae", "bif", "csv", "db", "gpx", "ini", "json", "jsonl", "kml", "lnk", "log", "nfo", "plist",
    "sqlite", "toml", "torrent", "tsv", "url", "vsmeta", "webloc", "xml", "xmp", "yaml", "yml",
    // Documents
    "doc", "docx", "htm", "html", "md", "odp", "ods", "odt", "pdf", "ppt", "pptx", "rtf", "txt",
    "xls", "xlsx",
    // Stills
    "arw", "avif", "bmp", "cr2", "cr3", "dng", "gpr", "heic", "heif", "ico", "jfif", "jp2", "jpeg",
    "jpg", "jxl", "nef", "orf", "png", "psd", "raf", "rw2", "svg", "tbn", "tga", "tif", "tiff",
    "webp",
    // Checksums and signatures
    "asc", "crc", "framemd5", "md5", "mhl", "par2", "sfv", "sha", "sha1", "sha256", "sha512", "sig",
    "xxh",
    // The thumbnails, proxies and indexes of cameras and discs
    "bdm", "bdmv", "bim", "bnp", "bup", "clpi", "cpi", "ctg", "ifo", "inp", "lrf", "lrv", "modd",
    "moff", "moi", "mpl", "mpls", "pgi", "rmd", "tdt", "thm", "tid",
    // Playlists, and the projects and caches of editors
    "aep", "ale", "cdl", "cfa", "cube", "cue", "drp", "edl", "fcpxml", "ffindex", "kdenlive", "m3u",
    "m3u8", "mpd", "otio", "pek", "pls", "prproj", "sfk", "veg", "xspf",
];

/// The patterns of `--include` and `--exclude`.
#[derive(Debug, Default)]
pub struct Filter {
    /// Unless this is empty, an object must match one of these.
    pub includes: Vec<Pattern>,
    pub excludes: Vec<Pattern>,
}

impl Filter {
    /// Returns why the object with this name below the source is ignored, if it is.
    pub(super) fn find_cause(&self, name: &str) -> Option<Cause> {
        let is_match = |pattern: &&Pattern| matches(pattern, name);
        let includes: Vec<_> = self.includes.iter().filter(is_match).map(Pattern::as_str).collect();
        let is_included = self.includes.is_empty() || !includes.is_empty();

        // `*.mp4` must not bring in `._a.mp4`, but `*.lrv` or `.drafts` asks for just such files.
        if !is_included || self.excludes(name) {
            Some(Cause::Excluded)
        } else if is_hidden(name) && !includes.iter().copied().any(is_hidden) {
            Some(Cause::Hidden)
        } else if is_sidecar(name) && !includes.iter().copied().any(is_sidecar) {
            Some(Cause::Sidecar)
        } else {
            None
        }
    }

    pub(super) fn excludes(&self, name: &str) -> bool {
        self.excludes.iter().any(|pattern| matches(pattern, name))
    }
}

/// As in `.gitignore`, a pattern may match the file or one of its directories. It does so at any
/// depth, unless it has a slash before its end.
fn matches(pattern: &Pattern, name: &str) -> bool {
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    let is_anchored = pattern.as_str().trim_end_matches('/').contains('/');
    let is_match = |path: &str| {
        pattern.matches_with(path, options)
            || pattern.as_str().starts_with('/')
                && pattern.matches_with(&format!("/{path}"), options)
    };

    let mut end = 0;
    name.split_inclusive('/').any(|part| {
        end += part.len();
        let path = if is_anchored { &name[..end] } else { part };
        is_match(path) || is_match(path.trim_end_matches('/'))
    })
}

fn is_hidden(name: &str) -> bool {
    name.split('/').any(|part| {
        // Titles can begin with an ellipsis, and a key with the part `.` must fail with its advice.
        let is_dot_file = part.starts_with('.') && part != "." && !part.starts_with("..");
        is_dot_file || SYSTEM_DIRECTORIES.contains(&part.to_lowercase().as_str())
    })
}

fn is_sidecar(name: &str) -> bool {
    let file_name = name.rsplit('/').next().unwrap_or(name).to_lowercase();
    let extension = file_name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_apple_double = file_name.starts_with("._");
    // Hadoop and some S3 clients store a directory as such an object.
    let is_directory_marker = file_name.ends_with("_$folder$");

    is_apple_double
        || is_directory_marker
        || is_subtitle_file(name)
        || SIDECAR_NAMES.contains(&file_name.as_str())
        || SIDECAR_EXTENSIONS.contains(&extension)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_known_to_be_no_video_is_ignored() {
        let hidden = [
            "._talk.mp4",
            "may/.DS_Store",
            ".Trashes/501/talk.mp4",
            "may/@eaDir/talk.mp4/SYNOPHOTO_FILM_M.mp4",
            "$RECYCLE.BIN/talk.mp4",
            "__MACOSX/talk.mp4",
        ];
        let sidecars = [
            "Thumbs.db",
            "talk.en.srt",
            "talk.mp4.xmp",
            "talk.mp4.md5",
            "may/SHA256SUMS",
            "DCIM/GX010001.THM",
            "DCIM/GL010001.LRV",
            "poster.JPG",
            "may_$folder$",
        ];
        let tried = [
            "talk.mp4",
            "talk",
            "json",
            "talk.unknown",
            "talk.mp4.part",
            "talk.srt.mkv",
            "talk.gif",
            "talk.wav",
            "AVSEQ01.DAT",
            "stills.jpg/talk.mov",
            "readme/talk.mov",
            "...and then.mp4",
            "a/./talk.mp4",
            "a/../talk.mp4",
        ];
        for (names, expected) in [
            (&hidden[..], Some(Cause::Hidden)),
            (&sidecars[..], Some(Cause::Sidecar)),
            (&tried[..], None),
        ] {
            for name in names {
                assert_eq!(Filter::default().find_cause(name), expected, "{name}");
            }
        }
    }

    #[test]
    fn patterns_match_files_and_directories() {
        let parse =
            |list: &str| list.split_whitespace().map(|text| text.parse().unwrap()).collect();
        for (includes, excludes, name, expected) in [
            ("*.mp4", "", "may/ä.mp4", None),
            ("*.mp4", "", "a.mov", Some(Cause::Excluded)),
            ("*.mp4 *.mov", "", "a.mov", None),
            ("*.mp4", "", "a.MP4", Some(Cause::Excluded)),
            ("*.mp4", "raw", "raw/a.mp4", Some(Cause::Excluded)),
            ("", "raw", "may/raw/1/a.mp4", Some(Cause::Excluded)),
            ("", "raw", "drawn/a.mp4", None),
            ("", "raw/", "may/raw/a.mp4", Some(Cause::Excluded)),
            ("", "raw/", "may/raw", None),
            ("", "raw/*", "raw/1/a.mp4", Some(Cause::Excluded)),
            ("", "raw/*", "may/raw/a.mp4", None),
            ("", "/raw", "raw/a.mp4", Some(Cause::Excluded)),
            ("", "/raw", "may/raw/a.mp4", None),
            ("may/*.mp4", "", "may/1/a.mp4", Some(Cause::Excluded)),
            ("may/**/*.mp4", "", "may/1/a.mp4", None),
            ("*.mp4", "", "._a.mp4", Some(Cause::Hidden)),
            ("may/**", "", "may/a.srt", Some(Cause::Sidecar)),
            ("*.lrv", "", "a.lrv", None),
            (".drafts", "", ".drafts/a.mp4", None),
            (".drafts", "", ".drafts/._a.mp4", Some(Cause::Sidecar)),
        ] {
            let filter = Filter { includes: parse(includes), excludes: parse(excludes) };
            assert_eq!(filter.find_cause(name), expected, "{filter:?} {name}");
        }
    }
}
