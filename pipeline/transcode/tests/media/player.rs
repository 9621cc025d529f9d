//! Probes and decodes files as a player would, and compares what it gets.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use vp_jobs::hash;

/// Frames are scaled down to this size, so that a comparison ignores the noise of compression.
pub const FRAME_WIDTH: usize = 32;
pub const FRAME_HEIGHT: usize = 18;

/// Runs ffmpeg or ffprobe, which must succeed, and returns its standard output.
pub fn run_tool(tool: &str, directory: &Path, arguments: &[String]) -> Vec<u8> {
    let mut command = Command::new(tool);
    command.args(["-v", "error"]).args(arguments).current_dir(directory);
    let output = command.output().unwrap();

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    output.stdout
}

/// Calls [`run_tool`] with a command line from a test, in which no argument contains a space.
pub fn call(tool: &str, directory: &Path, command_line: &str) -> Vec<u8> {
    let arguments: Vec<_> = command_line.split_whitespace().map(str::to_owned).collect();
    run_tool(tool, directory, &arguments)
}

/// Runs ffmpeg or ffprobe on a file. The output is cached until the file changes, because checks
/// often repeat a question, and starting a process costs more than hashing a small file.
pub fn inspect(tool: &str, path: &Path, options: &str) -> Vec<u8> {
    thread_local! {
        static OUTPUTS: RefCell<HashMap<String, Vec<u8>>> = RefCell::default();
    }

    let sha256 = hash::digest_file(path, None).unwrap();
    let key = format!("{tool} {} {sha256} {options}", path.display());
    let arguments = format!("-i {} {options}", path.file_name().unwrap().display());
    let run = || call(tool, path.parent().unwrap(), &arguments);
    OUTPUTS.with_borrow_mut(|outputs| outputs.entry(key).or_insert_with(run).clone())
}

/// Returns what ffmpeg writes with these output options, which must name a format.
pub fn decode(path: &Path, options: &str) -> Vec<u8> {
    inspect("ffmpeg", path, &format!("-nostdin {options} -"))
}

/// Returns the subtitle track as WebVTT.
pub fn decode_subtitles(path: &Path) -> String {
    String::from_utf8(decode(path, "-map 0:s -f webvtt")).unwrap()
}

fn read_section(path: &Path, section: &str, options: &str) -> Vec<Value> {
    let output = inspect("ffprobe", path, &format!("{options} -of json=compact=1"));
    let mut json: Value = serde_json::from_slice(&output).unwrap();
    std::mem::take(json[section].as_array_mut().unwrap())
}

/// Returns one section of ffprobe's output, such as `streams`.
pub fn probe(path: &Path, section: &str, options: &str) -> Vec<Value> {
    read_section(path, section, &format!("-show_{section} {options}"))
}

/// Returns each chapter's start in seconds and its title, such as `20 "Questions"`.
pub fn probe_chapters(path: &Path) -> Vec<String> {
    probe(path, "chapters", "")
        .iter()
        .map(|chapter| {
            format!("{} {}", parse_number(&chapter["start_time"]), chapter["tags"]["title"])
        })
        .collect()
}

/// With these options, [`probe_video`] and [`probe_packets`] share one run of ffprobe.
const VIDEO_STREAM: &str = "-select_streams v:0 -show_streams \
    -show_entries packet=pts,dts,pts_time,duration_time,flags,pos,size";

/// Returns ffprobe's description of the first video stream.
pub fn probe_video(path: &Path) -> Value {
    read_section(path, "streams", VIDEO_STREAM).remove(0)
}

/// Returns the packets of the first video stream, in decoding order.
pub fn probe_packets(path: &Path) -> Vec<Value> {
    read_section(path, "packets", VIDEO_STREAM)
}

/// Parses a number that ffprobe has printed as a JSON string.
pub fn parse_number(value: &Value) -> f64 {
    value.as_str().unwrap().parse().unwrap()
}

/// Applies the filters, and returns every frame as a small grayscale image.
pub fn decode_filtered_frames(path: &Path, filters: &str) -> Vec<Vec<u8>> {
    let shrink = format!("scale={FRAME_WIDTH}:{FRAME_HEIGHT}:flags=area:out_range=full");
    let options =
        format!("-map 0:v:0 -vf {filters},{shrink},format=gray -fps_mode passthrough -f rawvideo");
    decode(path, &options).chunks(FRAME_WIDTH * FRAME_HEIGHT).map(<[u8]>::to_vec).collect()
}

/// Returns every frame as a small grayscale image.
pub fn decode_frames(path: &Path) -> Vec<Vec<u8>> {
    decode_filtered_frames(path, "null")
}

/// Returns the mean absolute difference of two images, from 0 to 255.
pub fn measure_difference(left: &[u8], right: &[u8]) -> f64 {
    assert_eq!(left.len(), right.len());
    let total: f64 = left.iter().zip(right).map(|(a, b)| f64::from(a.abs_diff(*b))).sum();
    total / left.len() as f64
}

/// Compares two videos frame by frame, and returns the largest [`measure_difference`].
pub fn compare_frames(reference: &Path, path: &Path) -> f64 {
    let expected = decode_frames(reference);
    let actual = decode_frames(path);
    assert_eq!(expected.len(), actual.len(), "frames of {}", reference.display());

    expected.iter().zip(&actual).map(|(a, b)| measure_difference(a, b)).fold(0.0, f64::max)
}

/// Returns the sorted presentation times, in seconds, of the frames that are not discarded.
pub fn probe_frame_times(path: &Path) -> Vec<f64> {
    let mut times: Vec<f64> = probe_packets(path)
        .iter()
        .filter(|packet| !packet["flags"].as_str().unwrap().contains('D'))
        .map(|packet| parse_number(&packet["pts_time"]))
        .collect();
    times.sort_by(f64::total_cmp);
    times
}

/// Returns the time from the first frame to the end of the last one.
pub fn probe_duration_s(path: &Path) -> f64 {
    let stream = probe_video(path);
    let times = probe_frame_times(path);
    if stream["duration"].is_string() {
        return parse_number(&stream["duration"]);
    }

    let last_duration_s = parse_number(&probe_packets(path).last().unwrap()["duration_time"]);
    times[times.len() - 1] - times[0] + last_duration_s
}

/// Returns the largest difference between the presentation times of corresponding frames. Times
/// count from the first frame of each file.
pub fn compare_frame_times_s(reference: &Path, path: &Path) -> f64 {
    let expected = probe_frame_times(reference);
    let actual = probe_frame_times(path);
    assert_eq!(expected.len(), actual.len(), "frames of {}", reference.display());

    expected
        .iter()
        .zip(&actual)
        .map(|(expected_s, actual_s)| (expected_s - expected[0] - (actual_s - actual[0])).abs())
        .fold(0.0, f64::max)
}

/// Decodes an audio track to 16-bit mono. A track that starts after 0 is padded with silence.
pub fn decode_samples(path: &Path, track: usize, sample_rate: u32) -> Vec<f64> {
    let resample = format!("aresample={sample_rate}:async=1:first_pts=0");
    parse_pcm(&decode(path, &format!("-map 0:a:{track} -af {resample} -ac 1 -f s16le")))
}

/// Parses samples in the format `s16le`.
pub fn parse_pcm(pcm: &[u8]) -> Vec<f64> {
    let (samples, _) = pcm.as_chunks();
    samples.iter().map(|sample| f64::from(i16::from_le_bytes(*sample))).collect()
}

/// Returns the largest absolute value.
pub fn find_peak(samples: &[f64]) -> f64 {
    samples.iter().fold(0.0, |peak, sample| sample.abs().max(peak))
}

/// Returns the index of the first sample that is louder than `threshold`.
pub fn find_onset(samples: &[f64], threshold: f64) -> usize {
    samples.iter().position(|sample| sample.abs() > threshold).unwrap()
}

#[track_caller]
pub fn assert_near(actual: f64, expected: f64, tolerance: f64, context: &str) {
    assert!((actual - expected).abs() <= tolerance, "{context}: {actual} instead of {expected}");
}
