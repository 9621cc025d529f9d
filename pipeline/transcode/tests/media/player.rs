//! Reads files as a player would.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use vp_jobs::hash;

const SMALL: (usize, usize) = (32, 18);

/// What the program prints. No argument contains a space.
pub fn call(program: &str, directory: &Path, arguments: &str) -> Vec<u8> {
    let mut command = Command::new(program);
    command.args(["-v", "error"]).args(arguments.split_whitespace()).current_dir(directory);
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{program} {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// Runs each command only once for an unchanged file, because checks often repeat a question, and
/// starting ffmpeg or ffprobe costs more than reading a small file.
pub fn read(program: &str, path: &Path, options: &str) -> Vec<u8> {
    thread_local! {
        static OUTPUTS: RefCell<HashMap<String, Vec<u8>>> = RefCell::default();
    }
    let content = hash::of_file(path, None).unwrap();
    let key = format!("{program} {} {content} {options}", path.display());
    let arguments = format!("-i {} {options}", path.file_name().unwrap().display());
    let run = || call(program, path.parent().unwrap(), &arguments);
    OUTPUTS.with_borrow_mut(|outputs| outputs.entry(key).or_insert_with(run).clone())
}

pub fn decode(path: &Path, options: &str) -> Vec<u8> {
    read("ffmpeg", path, &format!("-nostdin {options} -"))
}

fn read_section(path: &Path, section: &str, options: &str) -> Vec<Value> {
    let output = read("ffprobe", path, &format!("{options} -of json=compact=1"));
    let mut json: Value = serde_json::from_slice(&output).unwrap();
    std::mem::take(json[section].as_array_mut().unwrap())
}

/// One section of ffprobe's output, such as `streams`.
pub fn probe(path: &Path, section: &str, options: &str) -> Vec<Value> {
    read_section(path, section, &format!("-show_{section} {options}"))
}

/// With these options, [`video`] and [`packets`] share one run of ffprobe.
const VIDEO_STREAM: &str = "-select_streams v:0 -show_streams \
    -show_entries packet=pts,dts,pts_time,duration_time,flags,pos,size";

pub fn video(path: &Path) -> Value {
    read_section(path, "streams", VIDEO_STREAM).remove(0)
}

pub fn packets(path: &Path) -> Vec<Value> {
    read_section(path, "packets", VIDEO_STREAM)
}

/// ffprobe prints numbers as texts.
pub fn number(value: &Value) -> f64 {
    value.as_str().unwrap().parse().unwrap()
}

/// Every frame after these filters, small and gray.
pub fn frames_after(path: &Path, filters: &str) -> Vec<Vec<u8>> {
    let filters =
        format!("{filters},scale={}:{}:flags=area:out_range=full,format=gray", SMALL.0, SMALL.1);
    let raw = decode(path, &format!("-map 0:v:0 -vf {filters} -fps_mode passthrough -f rawvideo"));
    raw.chunks(SMALL.0 * SMALL.1).map(<[u8]>::to_vec).collect()
}

pub fn frames(path: &Path) -> Vec<Vec<u8>> {
    frames_after(path, "null")
}

/// The mean distance of two pictures, from 0 to 255.
pub fn difference(one: &[u8], other: &[u8]) -> f64 {
    assert_eq!(one.len(), other.len());
    one.iter().zip(other).map(|(a, b)| f64::from(a.abs_diff(*b))).sum::<f64>() / one.len() as f64
}

/// The largest difference of two frames with the same number.
pub fn largest_difference(one: &Path, other: &Path) -> f64 {
    let wanted = frames(one);
    let found = frames(other);
    assert_eq!(wanted.len(), found.len(), "frames of {}", one.display());
    wanted.iter().zip(&found).map(|(a, b)| difference(a, b)).fold(0.0, f64::max)
}

/// When each frame is shown.
pub fn times(path: &Path) -> Vec<f64> {
    let shown =
        packets(path).into_iter().filter(|packet| !packet["flags"].as_str().unwrap().contains('D'));
    let mut times: Vec<f64> = shown.map(|packet| number(&packet["pts_time"])).collect();
    times.sort_by(f64::total_cmp);
    times
}

/// From the first frame to the end of the last one.
pub fn length_s(path: &Path) -> f64 {
    let stream = video(path);
    let times = times(path);
    if stream["duration"].is_string() {
        return number(&stream["duration"]);
    }
    times[times.len() - 1] - times[0] + number(&packets(path).last().unwrap()["duration_time"])
}

/// The largest distance of two frames with the same number, each from the first of its file.
pub fn largest_time_error_s(one: &Path, other: &Path) -> f64 {
    let wanted = times(one);
    let found = times(other);
    assert_eq!(wanted.len(), found.len(), "frames of {}", one.display());
    wanted
        .iter()
        .zip(&found)
        .map(|(a, b)| (a - wanted[0] - (b - found[0])).abs())
        .fold(0.0, f64::max)
}

/// An audio track in mono, from the time 0.
pub fn samples(path: &Path, track: usize, rate: u32) -> Vec<f64> {
    let raw = decode(
        path,
        &format!("-map 0:a:{track} -af aresample={rate}:async=1:first_pts=0 -ac 1 -f s16le"),
    );
    raw.as_chunks().0.iter().map(|sample| f64::from(i16::from_le_bytes(*sample))).collect()
}

pub fn peak(samples: &[f64]) -> f64 {
    samples.iter().fold(0.0, |most, sample| sample.abs().max(most))
}

#[track_caller]
pub fn assert_near(found: f64, wanted: f64, tolerance: f64, what: &str) {
    assert!((found - wanted).abs() <= tolerance, "{what}: {found} instead of {wanted}");
}
