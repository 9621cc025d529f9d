//! The names of the files that ffmpeg reads and writes in its working directory.

use std::fmt::Display;

/// The main input of a task, such as the slice of a chunk.
pub const INPUT: &str = "input";
/// The image that is overlaid on videos and stills.
pub const WATERMARK: &str = "watermark.png";
/// The audio for speech-to-text: mono, 16 bits, at [`PCM_RATE`].
pub const PCM: &str = "audio.pcm";
/// The sample rate of [`PCM`], in Hz.
pub const PCM_RATE: u64 = 16_000;
/// The list of the frames that are not transparent throughout.
pub const VISIBLE_FRAMES: &str = "visible.txt";
/// The checksum of the first frame of a chunk, in the `framecrc` format.
pub const FIRST_FRAME: &str = "first.txt";
/// The checksum of the first frame after a chunk, in the `framecrc` format.
pub const NEXT_FRAME: &str = "next.txt";

/// Names the video of a live chunk that a task decodes only for a function's neighbours.
pub fn neighbour_file(number: u64) -> String {
    format!("neighbour-{number}")
}

pub fn video_file(rendition: usize) -> String {
    format!("video-{rendition}.mp4")
}

pub fn audio_file(rendition: usize) -> String {
    format!("audio-{rendition}.mp4")
}

pub fn subtitles_file(track: usize, is_ass: bool) -> String {
    let extension = if is_ass { "ass" } else { "vtt" };
    format!("subtitles-{track}.{extension}")
}

/// Names the packets of a subtitle track as they are in the source, in a format of ffmpeg.
pub fn subtitle_packets_file(track: usize, format: &str) -> String {
    format!("subtitles-{track}.{format}")
}

pub fn rows_file(function: usize) -> String {
    format!("rows-{function}.jsonl")
}

/// Names one raw image of a series of stills. `number` can also be ffmpeg's pattern `%d`.
pub fn still_file(series: usize, number: impl Display) -> String {
    format!("still-{series}-{number}.raw")
}

/// Names all raw images of a series, from which its JPEGs are made.
pub fn stills_file(series: usize) -> String {
    format!("stills-{series}.raw")
}

/// Names one JPEG of tiled stills. `number` can also be ffmpeg's pattern `%d`.
pub fn sheet_file(series: usize, number: impl Display) -> String {
    format!("sheet-{series}-{number}.jpg")
}

/// Names the list of the packets that a task has read from an audio track.
pub fn packets_file(track: usize) -> String {
    format!("packets-{track}.txt")
}

/// Names the momentary loudness values of an audio track at one trial gain.
pub fn loudness_file(track: usize, trial: usize) -> String {
    format!("loudness-{track}-{trial}.txt")
}

/// Names the measurement of an encoded audio rendition. `quantity` is `loudness` or `peak`.
pub fn meter_file(rendition: usize, quantity: &str) -> String {
    format!("audio-{rendition}-{quantity}.txt")
}

pub(crate) fn amr_file(track: usize) -> String {
    format!("audio-{track}.amr")
}
