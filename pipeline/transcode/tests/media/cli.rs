//! The binary `vp-transcode`, as a person or a script uses it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use vp_jobs::hash;
use vp_testkit::processes::{self, Signal, alive, command_line, signal};
use vp_testkit::wait_until;

use crate::fixture::{Fixture, patch_box};
use crate::functions::write_function;
use crate::player::probe_packets;

const CHUNKED: &str = "LONG_VIDEO LONG_AUDIO X264 -g 50";

/// The command works in the fixture's directory, and keeps its temporary files in `tmp` there.
pub fn build_command(fixture: &Fixture, arguments: &[&str]) -> Command {
    fs::create_dir_all(fixture.path("tmp")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_vp-transcode"));
    command.args(arguments).current_dir(fixture.path("")).env("TMPDIR", fixture.path("tmp"));
    command
}

fn run(fixture: &Fixture, arguments: &[&str]) -> Output {
    build_command(fixture, arguments).output().unwrap()
}

pub fn run_for_json(fixture: &Fixture, arguments: &[&str]) -> Value {
    let output = build_command(fixture, arguments).arg("--json").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
pub fn assert_exit(output: &Output, code: i32, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(message), "{stderr}");
}

fn list_files(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
#[ignore = "needs ffmpeg: run make e2e"]
fn slow_edits_give_the_same_bytes_on_any_number_of_cores_and_leave_only_the_outputs() {
    let fixture = Fixture::new();
    fs::rename(fixture.make("clip.mp4", CHUNKED), fixture.path("my talk.mp4")).unwrap();
    fixture.make("logo.png", "SHORT_VIDEO -frames:v 1");
    let edits = ["--start=2", "--end=0:12", "--loudness=-16", "--watermark=logo.png"];
    let transcode =
        |cores| run_for_json(&fixture, &[&["run", "my talk.mp4", cores], &edits[..]].concat());

    let first = transcode("--cores=1");
    assert_eq!(first["video"]["frames"], 250);
    assert_eq!(first["outputs"][2]["path"], "my talk-web/video.mp4");

    transcode("--cores=3");
    let second = fixture.path("my talk-web-2");
    assert_eq!(list_files(&second), ["contact-sheet.jpg", "poster.jpg", "video.mp4"]);
    for output in first["outputs"].as_array().unwrap() {
        let file = second.join(output["name"].as_str().unwrap());
        assert_eq!(output["sha256"], hash::digest_file(&file, None).unwrap());
    }
    assert!(list_files(&fixture.path("tmp")).is_empty());
}

#[test]
#[ignore = "needs ffmpeg: run make e2e"]
fn slow_a_private_file_whose_chunks_do_not_fit_together_is_transcoded_unchunked() {
    let fixture = Fixture::new();
    let h263 = "-s 128x96 -c:v h263 -g 100 -sc_threshold 1000000000 -movflags +faststart";
    let clip = fixture.make("clip.mov", &format!("LONG_VIDEO {h263}"));
    // The index now lists a keyframe that is none.
    patch_box(&clip, b"stss", 12, &[51]);
    fs::set_permissions(&clip, PermissionsExt::from_mode(0o600)).unwrap();

    let output = run(&fixture, &["run", "clip.mov", "--recipe=360p", "--output=out"]);

    assert_exit(&output, 0, "starting over without chunks");
    assert_eq!(probe_packets(&fixture.path("out/360p.mp4")).len(), 650);
}

#[test]
#[ignore = "needs ffmpeg: run make e2e"]
fn slow_a_dry_run_writes_nothing_and_prints_commands_that_a_shell_can_run() {
    let fixture = Fixture::new();
    fixture.make("long.mp4", CHUNKED);
    let plan = run_for_json(&fixture, &["run", "long.mp4", "--dry-run", "--output=out"]);
    assert_eq!(plan["tasks"][0]["name"], "video-00000");
    assert_eq!(plan["tasks"][0]["commands"][0][0], "ffmpeg");
    assert_eq!(list_files(&fixture.path("")), ["long.mp4", "store", "tmp"]);

    // The unchunked task knows its input by this name.
    fixture.make("source.mp4", "SHORT_VIDEO TONE X264");
    let recipe = "summary: Mine\noutputs: [{name: a.mp4, kind: transcode, video: {crf: 31}}]";
    fs::write(fixture.path("mine.yaml"), recipe).unwrap();
    let output = run(&fixture, &["run", "source.mp4", "--recipe=mine.yaml", "--dry-run"]);
    let text = String::from_utf8(output.stdout).unwrap();
    let ffmpeg = text.lines().find(|line| line.starts_with("ffmpeg ")).unwrap();
    assert!(ffmpeg.contains("-crf 31"), "{text}");
    assert!(text.contains("Track    1 (audio, aac, mono): kept as the default audio"), "{text}");

    let shell = Command::new("sh").args(["-c", ffmpeg]).current_dir(fixture.path("")).output();
    assert_exit(&shell.unwrap(), 0, "");
    assert_eq!(probe_packets(&fixture.path("video-0.mp4")).len(), 50);
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn a_mistake_is_explained_and_changes_no_file() {
    let fixture = Fixture::new();
    fs::write(fixture.path("video.mp4"), "no video").unwrap();
    let recipe = "summary: s\noutputs:\n  - {name: a.mp4, kind: wrong}";
    fs::write(fixture.path("bad.yaml"), recipe).unwrap();

    for (flag, code, message) in [
        ("--output=new/deep", 1, "not a video that can be read"),
        ("--output=.", 64, "is not empty"),
        ("--recipe=bad.yaml", 64, "bad.yaml:3"),
        ("--recipe=hsl", 64, "hls, hls-av1"),
        ("--loudness=3", 64, "allowed: -40 to -10"),
        ("--watermark=logo.png", 64, "logo.png"),
        ("--cores=0", 64, "--cores"),
    ] {
        assert_exit(&run(&fixture, &["run", "video.mp4", flag]), code, message);
    }
    assert_exit(&run(&fixture, &["run", "gone.mp4"]), 64, "cannot read gone.mp4");
    let without_ffmpeg = build_command(&fixture, &["run", "video.mp4"]).env("PATH", "").output();
    assert_exit(&without_ffmpeg.unwrap(), 1, "apt-get install ffmpeg");

    assert_eq!(list_files(&fixture.path("")), ["bad.yaml", "store", "tmp", "video.mp4"]);
    assert_eq!(fs::read(fixture.path("video.mp4")).unwrap(), b"no video");
}

/// Waits for an ffmpeg that encodes a file with this extension, and stops it so that it cannot end.
pub async fn catch_ffmpeg(extension: &str) -> i32 {
    let arguments = format!("source.{extension}\0-filter");
    let find = async || processes::all().find(|pid| command_line(*pid).contains(&arguments));
    let pid = wait_until("ffmpeg runs", Duration::from_secs(60), find).await;
    signal(pid, Signal::SIGSTOP);
    pid
}

pub async fn wait_for_end(pid: i32) {
    let has_ended = async || (!alive(pid)).then_some(());
    wait_until("ffmpeg has ended", Duration::from_secs(60), has_ended).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_killed_ffmpeg_is_retried_and_ctrl_c_leaves_nothing() {
    let fixture = Fixture::new();
    // Raw H.264 is not split into chunks. The file is small, but takes long to transcode.
    let part = fixture.make("part.h264", "-f lavfi -i color=size=1280x720:duration=2 X264");
    fixture.concatenate("clip.ctrlc", &[&*part; 200]);
    let mut command = build_command(&fixture, &["run", "clip.ctrlc", "--output=out"]);
    let child = command.stderr(Stdio::piped()).spawn().unwrap();

    let first = catch_ffmpeg("ctrlc").await;
    signal(first, Signal::SIGKILL);
    wait_for_end(first).await;

    let second = catch_ffmpeg("ctrlc").await;
    signal(child.id().cast_signed(), Signal::SIGINT);
    assert_exit(&child.wait_with_output().unwrap(), 130, "retrying unchunked");
    wait_for_end(second).await;

    assert!(!fixture.path("out").exists());
    assert!(list_files(&fixture.path("tmp")).is_empty());
}

#[test]
fn a_closed_standard_error_does_not_change_the_exit_code() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);

    let fixture = Fixture::new();
    let status = build_command(&fixture, &["run", "gone.mp4"]).stderr(writer).status().unwrap();
    assert_eq!(status.code(), Some(64));
}

#[test]
#[ignore = "needs ffmpeg: run make e2e"]
fn slow_a_function_needs_no_recipe_and_its_author_sees_prints_and_the_traceback() {
    let fixture = Fixture::new();
    fixture.make("clip.mp4", "SHORT_VIDEO X264");
    let arguments = ["run", "clip.mp4", "--function", "own/"];

    write_function(&fixture, "def rows(frame): print('hello')");
    assert_exit(&run(&fixture, &arguments), 0, "own: hello");
    assert_eq!(list_files(&fixture.path("clip-own")), ["own.jsonl"]);
    assert_eq!(fs::read(fixture.path("clip-own/own.jsonl")).unwrap(), b"");

    write_function(&fixture, "def transform(frame): 1 / 0");
    let traceback = "(most recent call last):\n  File \"function.py\", line 1, in transform";
    assert_exit(&run(&fixture, &arguments), 1, traceback);
    assert!(!fixture.path("clip-own-2").exists());

    fs::write(fixture.path("own/model.py"), "import cv2").unwrap();
    write_function(&fixture, "import model\ndef rows(frame): pass");
    assert_exit(&run(&fixture, &arguments), 1, "model.py:1: the workers would not find cv2");
    fs::write(fixture.path("own/model.py"), "__import__('cv2')").unwrap();
    let cause = "while it was loaded: ModuleNotFoundError: No module named 'cv2'; pin";
    assert_exit(&run(&fixture, &arguments), 1, cause);

    for (code, message) in [
        ("\ndef rows(frame)", "own/function.py:2: expected ':'"),
        ("def process(frame): pass", "it needs `def rows(frame):`"),
        ("HEIGHT = 2 * 45\ndef rows(frame): pass", ":1: HEIGHT is 2 * 45; allowed: a plain"),
        ("FRAMES_AFTER: int = 11\ndef rows(frame): pass", "from 0 to 10"),
        ("FRAMES_AFTER = 2\nEVERY_S = 31\ndef rows(frame): pass", "span more than 60 s"),
        ("from model import transform\ndef rows(frame): pass", "would not call this transform"),
        ("if True: HEIGHT = 90\ndef rows(frame): pass", "at the top level"),
        ("EVERY_S = 1\ndef transform(frame): pass", "EVERY_S is only for rows()"),
    ] {
        write_function(&fixture, code);
        assert_exit(&run(&fixture, &arguments), 64, message);
    }

    let recipe = "{summary: s, transform: blur, outputs: [{name: a.jpg, kind: poster}]}";
    fs::write(fixture.path("a.yaml"), recipe).unwrap();
    let output = run(&fixture, &["run", "clip.mp4", "--recipe=a.yaml"]);
    assert_exit(&output, 64, "needs the function blur; add --function");
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn without_landlock_a_file_needs_the_opt_in_and_gets_a_notice() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "SHORT_VIDEO X264");
    let mut command = vp_testkit::deny_landlock(env!("CARGO_BIN_EXE_vp-transcode"));
    command.arg("run").arg(clip).arg("--output").arg(fixture.path("out"));

    assert_exit(&command.output().unwrap(), 1, "export VP_ALLOW_NO_LANDLOCK=1");
    assert!(!fixture.path("out").exists());

    command.env("VP_ALLOW_NO_LANDLOCK", "1");
    assert_exit(&command.output().unwrap(), 0, "note: without Landlock");
    assert!(fixture.path("out/video.mp4").exists());
}
