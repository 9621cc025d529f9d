//! Tests `vpctl submit` with a real S3 server: a refused or interrupted upload leaves nothing.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

use vp_testkit::{
    processes::{Signal, signal},
    wait_until,
};

use crate::{run, store::Store};

/// The file is so large that its upload cannot finish before the test interrupts it.
const VIDEO_BYTES: u64 = 8 << 30;

/// Adds up the sizes of all files below a directory.
fn count_bytes(directory: &Path) -> u64 {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let bytes = |path: PathBuf| match path.metadata() {
        Ok(metadata) if metadata.is_dir() => count_bytes(&path),
        metadata => metadata.map_or(0, |file| file.len()),
    };
    paths.map(bytes).sum()
}

/// Starts an upload, and waits until S3 has stored a part. Returns `None` if vpctl exits first.
async fn begin_upload(store: &Store, options: &[&str]) -> Option<Child> {
    // This counts the uploaded parts, wherever the server keeps them.
    let stored_bytes = || count_bytes(&store.directory.path().join("s3"));
    let before = stored_bytes();

    let video = store.directory.path().join("long.mp4");
    fs::File::create(&video).unwrap().set_len(VIDEO_BYTES).unwrap();
    let mut command = store.vpctl();
    command.arg("submit").args(options).arg(&video).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();

    let outcome = async || {
        let has_part = stored_bytes() > before + (8 << 20);
        (has_part || child.try_wait().unwrap().is_some()).then_some(has_part)
    };
    let has_part = wait_until("a part has arrived", Duration::from_secs(120), outcome).await;
    has_part.then_some(child)
}

async fn check_that_nothing_is_left(store: &Store, vpctl: Child, code: i32) {
    let output = vpctl.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("submit it again"), "{output:?}");
    assert_eq!(store.objects.list("uploads", "").await.unwrap(), []);
    assert_eq!(store.objects.abort_uploads("uploads", "", u64::MAX).await.unwrap(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_interrupted_upload_leaves_nothing_in_s3() {
    let store = Store::start().await;
    let vpctl = begin_upload(&store, &[]).await.unwrap();
    signal(vpctl.id().cast_signed(), Signal::SIGINT);
    check_that_nothing_is_left(&store, vpctl, 130).await;
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_upload_that_times_out_leaves_nothing_in_s3() {
    // A timeout before the first part would prove nothing, so a busy machine gets a longer one.
    for timeout_s in ["1", "3", "10", "60"] {
        let store = Store::start().await;
        if let Some(vpctl) = begin_upload(&store, &["--wait", "--timeout", timeout_s]).await {
            return check_that_nothing_is_left(&store, vpctl, 1).await;
        }
    }
    panic!("vpctl always ended before its first part");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_wrong_edit_is_refused_before_the_upload() {
    let store = Store::start().await;
    for (edits, error) in [
        ("--start soon", "write a time as 90"),
        ("--start 5 --end 0:04", "the end must be at least"),
        ("--start 1:00", "the video lasts only 10.00 s"),
        ("--loudness 16", "allowed: -40 to -10 LUFS"),
        ("--watermark bikes.mp4", "not a complete PNG"),
        ("--watermark-position center", "--watermark <FILE>"),
        ("--watermark logo.png --watermark-position middle", "allowed: top-left"),
    ] {
        let mut command = store.vpctl();
        command.current_dir(vp_testkit::components().join("samples"));
        run(command.args(["submit", "bikes.mp4"]).args(edits.split(' ')), 64, &[error]);
    }
    assert!(store.objects.list("uploads", "").await.unwrap().is_empty());
}
