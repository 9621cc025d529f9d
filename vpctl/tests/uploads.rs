//! `vpctl submit` with a real S3 server: a refused or interrupted upload leaves nothing.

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

use crate::store::Store;

/// More than arrives before the test has sent its signal.
const BYTES: u64 = 8 << 30;

/// Bytes of the files in a directory.
fn size(directory: &Path) -> u64 {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let bytes = |path: PathBuf| match path.metadata() {
        Ok(found) if found.is_dir() => size(&path),
        found => found.map_or(0, |file| file.len()),
    };
    paths.map(bytes).sum()
}

/// Starts an upload, and returns when S3 has stored a part of it. `None` if vpctl ends before that.
async fn begin_upload(store: &Store, options: &[&str]) -> Option<Child> {
    // This counts the uploaded parts, wherever the server keeps them.
    let stored = || size(&store.directory.path().join("s3"));
    let before = stored();
    let video = store.directory.path().join("long.mp4");
    fs::File::create(&video).unwrap().set_len(BYTES).unwrap();
    let mut command = store.vpctl();
    command.arg("submit").args(options).arg(&video).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let outcome = async || {
        let has_part = stored() > before + (8 << 20);
        (has_part || child.try_wait().unwrap().is_some()).then_some(has_part)
    };
    let has_part = wait_until("a part has arrived", Duration::from_secs(120), outcome).await;
    has_part.then_some(child)
}

async fn check_that_nothing_is_left(store: &Store, vpctl: Child, code: i32) {
    let ended = vpctl.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(code), "{ended:?}");
    assert!(String::from_utf8_lossy(&ended.stderr).contains("submit it again"), "{ended:?}");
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
async fn an_unknown_recipe_is_refused_before_the_upload() {
    let store = Store::start().await;
    store.objects.write_once("cluster", vp_config::keys::RECIPES, &["own", "web"]).await.unwrap();
    let video = store.directory.path().join("clip.mp4");
    fs::write(&video, "video").unwrap();
    let submit = |recipe| store.vpctl().args(["submit", "--recipe", recipe]).arg(&video).output();

    let refused = submit("wbe").unwrap();
    assert_eq!(refused.status.code(), Some(64), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("own, web"), "{refused:?}");
    assert_eq!(store.objects.list("uploads", "").await.unwrap(), []);

    let accepted = submit("own").unwrap();
    assert!(accepted.status.success(), "{accepted:?}");
}
