//! Tells a file that is neither video nor audio from one that is damaged.
//!
//! The content decides, but a damaged video can look like anything. So a file whose name promises
//! video or audio is never classified here.

use infer::MatcherType;

use super::ffprobe::Header;

/// Among these are formats that ffmpeg cannot read, such as those of cinema cameras.
#[rustfmt::skip]
const MEDIA_EXTENSIONS: &[&str] = &[
    // Video
    "3g2", "3gp", "3gp2", "3gpp", "amv", "asf", "avi", "bik", "divx", "dv", "dvr-ms", "evo", "f4v",
    "flv", "gif", "gxf", "ismv", "ivf", "lxf", "m1v", "m2p", "m2t", "m2ts", "m2v", "m4s", "m4v",
    "mj2", "mjpeg", "mjpg", "mk3d", "mkv", "mov", "movie", "mp2v", "mp4", "mp4v", "mpe", "mpeg",
    "mpg", "mpv", "mts", "mxf", "nsv", "nut", "nuv", "ogm", "ogv", "qt", "rm", "rmvb", "swf", "tp",
    "trp", "ts", "vob", "vro", "webm", "wm", "wmv", "wtv", "xvid", "y4m",
    // Streams without a container
    "264", "265", "266", "av1", "avc", "h261", "h263", "h264", "h265", "h266", "hevc", "obu", "vc1",
    "vvc", "yuv",
    // Cameras and recorders
    "360", "arf", "ari", "arx", "braw", "cine", "crm", "dav", "g64", "insv", "mcraw", "mlv", "mod",
    "nev", "osv", "r3d", "tod", "trec", "wrf", "zoom", "zraw",
    // Audio
    "aac", "ac3", "aif", "aifc", "aiff", "amr", "ape", "au", "bwf", "caf", "dff", "dsf", "dts",
    "eac3", "ec3", "flac", "m4a", "m4b", "m4p", "mka", "mp2", "mp3", "mpa", "mpc", "oga", "ogg",
    "opus", "ra", "spx", "thd", "tta", "w64", "wav", "weba", "wma", "wv",
];

/// Whether a file's name says that it is video or audio.
pub fn has_media_extension(name: &str) -> bool {
    let Some((_, extension)) = name.rsplit_once('.') else { return false };
    MEDIA_EXTENSIONS.iter().any(|known| known.eq_ignore_ascii_case(extension))
}

/// What the first bytes of a file say about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signature {
    /// It begins like video or audio.
    Media,
    /// It is something else, as this sentence says.
    Other(String),
    Unknown,
}

impl Signature {
    /// This must come before ffprobe, which takes an archive for a video that is stored in it, and
    /// the tiles of a HEIF photo for video tracks.
    pub fn read(beginning: &[u8]) -> Self {
        let Some(kind) = infer::get(beginning) else { return Self::Unknown };

        match (kind.matcher_type(), kind.extension()) {
            (MatcherType::Video | MatcherType::Audio, _) | (_, "swf") => Self::Media,
            // Other images can be animations.
            (MatcherType::Image, extension) if extension != "heif" => Self::Unknown,
            (_, extension) => Self::Other(format!(
                "The file is neither video nor audio: its format is {}.",
                extension.to_uppercase()
            )),
        }
    }

    /// Returns why the file is neither video nor audio, if it is not. `json` is the header that
    /// ffprobe has printed for its beginning.
    pub fn explain_other(&self, json: &str) -> Option<String> {
        match Header::parse(json, "", false) {
            Ok(header) => {
                let is_text = |codec_type: &str| matches!(codec_type, "subtitle" | "attachment");
                let has_only_text = header.streams.iter().all(|stream| is_text(&stream.codec_type));
                has_only_text.then(|| "The file holds neither video nor audio.".to_owned())
            }
            // It is damaged, or ffprobe needs more than its beginning.
            Err(_) if *self == Self::Media => None,
            Err(reason) => Some(reason.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_extension_of_the_file_counts() {
        for name in ["a.mp4", "DCIM/A.MTS", "a.zip.mov", "a.insv", "a.braw", "a.mp3"] {
            assert!(has_media_extension(name), "{name}");
        }
        for name in ["mp4", "a.mp4/notes", "a.mp4.zip", "a.insp", "a."] {
            assert!(!has_media_extension(name), "{name}");
        }
    }
}
