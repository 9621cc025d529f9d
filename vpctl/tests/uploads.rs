//! `vpctl submit` with a real S3 server: an interrupted upload is removed.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use vp_testkit::{
    processes::{Signal, signal},
    wait_until,
};

use crate::store::Store;

/// More than arrives before the test has sent its signal.
const BYTES: u64 = 8 << 30;

/// Bytes of the files in a folder.
fn size(folder: &Path) -> u64 {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let bytes = |path: PathBuf| match path.metadata() {
        Ok(found) if found.is_dir() => size(&path),
        found => found.map_or(0, |file| file.len()),
    };
    paths.map(bytes).sum()
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_interrupted_upload_leaves_nothing_in_s3() {
    let store = Store::start().await;
    // Parts that were uploaded, wherever the server keeps them.
    let stored = || size(&store.folder.path().join("s3"));
    let video = store.folder.path().join("long.mp4");
    fs::File::create(&video).unwrap().set_len(BYTES).unwrap();

    for (options, interrupted, code) in
        [(&["submit"][..], true, 130), (&["submit", "--wait", "--timeout", "1"], false, 1)]
    {
        let before = stored();
        let mut command = store.vpctl();
        command.args(options).arg(&video).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = command.spawn().unwrap();
        let has_part = async || (stored() > before + (8 << 20)).then_some(());
        wait_until("a part has arrived", Duration::from_secs(30), has_part).await;
        if interrupted {
            signal(child.id().cast_signed(), Signal::SIGINT);
        }
        let ended = child.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), Some(code), "{ended:?}");
        assert!(String::from_utf8_lossy(&ended.stderr).contains("submit it again"), "{ended:?}");
        assert_eq!(store.objects.list("uploads", "").await.unwrap(), []);
        let left = store.objects.abort_uploads("uploads", "", u64::MAX).await.unwrap();
        assert_eq!(left, [""; 0], "left by {options:?}");
    }
}
