//! Tests that a new delivery disturbs no viewer of the old one, and how the old files go.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use vp_aws::s3::replace::Replacement;
use vp_jobs::Recipe;
use vp_media::package::references::strip_hash;
use vp_store::Store;
use vp_store::batches::prune;

use super::{Library, NAME, run_job};

const RECIPE: &str = "summary: s\noutputs: [{name: hls.m3u8, kind: hls}, \
    {name: seek.vtt, kind: thumbnails}, {name: video.mp4, kind: transcode}]";
const MANIFESTS: [&str; 3] = ["hls.m3u8", "hls.mpd", "seek.vtt"];

fn to_key(name: &str) -> String {
    format!("video/{NAME}/{name}")
}

impl Library {
    /// Delivers a video whose audio is the same for all colours.
    async fn deliver_colour(&self, batch: &str, colour: &str) {
        let graph = format!("color={colour}:s=160x90:d=1[out0];sine=d=1[out1]");
        let recipe = Recipe::parse("all", "all.yaml", RECIPE).unwrap();
        let plan = self.plan_graph(batch, &graph, recipe).await;
        let (_, outcome) = run_job(&self.transcoder, &plan).await;
        assert_eq!(outcome.finished.unwrap().warnings, []);
    }

    async fn read(&self, name: &str) -> Vec<u8> {
        self.client.get("site", &to_key(name)).await.unwrap().0.into()
    }

    async fn read_manifests(&self) -> Vec<Vec<u8>> {
        futures::future::join_all(MANIFESTS.map(|name| self.read(name))).await
    }

    /// Checks what a viewer sees who has loaded these manifests, in the order of [`MANIFESTS`].
    async fn assert_shows(&self, manifests: &[Vec<u8>], colour: &str) {
        let directory = tempfile::tempdir().unwrap();
        for name in self.list_delivered().await.keys() {
            fs::write(directory.path().join(name), self.read(name).await).unwrap();
        }
        for (name, content) in MANIFESTS.iter().zip(manifests) {
            fs::write(directory.path().join(name), content).unwrap();
        }

        let thumbnails = String::from_utf8_lossy(&manifests[2]);
        let (sheet, _) = thumbnails.lines().find_map(|line| line.split_once('#')).unwrap();
        // ffmpeg does not follow the byte ranges of a local DASH manifest, so it gets the media.
        let dash = String::from_utf8_lossy(&manifests[1]);
        let media = dash.split(['<', '>']).skip_while(|part| *part != "BaseURL").nth(1).unwrap();
        for name in ["hls.m3u8", media, sheet] {
            let mut ffmpeg = Command::new("ffmpeg");
            ffmpeg.arg("-i").arg(directory.path().join(name));
            ffmpeg.args([
                "-vf",
                "format=rgb24,crop=1:1:8:8",
                "-frames:v",
                "1",
                "-f",
                "rawvideo",
                "-",
            ]);
            let output = ffmpeg.output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let is_red = output.stdout[0] > output.stdout[2];
            assert_eq!(if is_red { "red" } else { "blue" }, colour, "{name}");
        }
    }

    /// Returns the names of the pruned files, without their hashes.
    async fn prune(&self, cutoff_unix_ms: u64, is_dry_run: bool) -> Vec<String> {
        let store = Store {
            objects: self.client.clone(),
            uploads: "uploads".into(),
            results: "results".into(),
            cluster: None,
        };
        let destination = "s3://site/video".parse().unwrap();
        let pruned = prune(&store, &destination, cutoff_unix_ms, is_dry_run).await.unwrap();
        let names = pruned.keys.iter().map(|key| key.rsplit('/').next().unwrap());
        names.map(|name| strip_hash(name).unwrap_or_else(|| name.to_owned())).collect()
    }

    /// Writes a file with the metadata of a delivery.
    async fn put_delivered(&self, name: &str, content: &str) {
        let target = Replacement {
            bucket: "site",
            key: &to_key(name),
            old_etag: None,
            content_type: "text/plain",
            cache_control: "no-cache",
            metadata: [("vp-sha256".to_owned(), "f".repeat(64))].into(),
        };
        self.client.replace(&target, content.to_owned().into()).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_replaced_video_plays_on_until_it_is_pruned() {
    let library = Library::start().await;
    library.deliver_colour("first", "red").await;
    let red = library.read_manifests().await;
    library.deliver_colour("second", "blue").await;
    let blue = library.read_manifests().await;

    let superseded = ["hls-90p.m3u8", "hls-90p.m4s", "seek-1.jpg"];
    assert!(library.prune(0, false).await.is_empty(), "the replacement is too recent");
    let listed = BTreeSet::from_iter(library.prune(u64::MAX, true).await);
    assert!(listed.iter().eq(superseded), "{listed:?}");
    library.assert_shows(&red, "red").await;
    library.assert_shows(&blue, "blue").await;

    // The older files are current again, so their age must not decide.
    library.deliver_colour("third", "red").await;
    assert_eq!(library.read_manifests().await, red);
    assert_eq!(BTreeSet::from_iter(library.prune(u64::MAX, false).await), listed);
    assert_eq!(library.list_delivered().await.len(), 9);
    library.assert_shows(&red, "red").await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn media_from_before_names_had_hashes_stays_until_it_is_pruned() {
    let library = Library::start().await;
    library.put_delivered("hls.m3u8", "#EXTM3U\nhls-90p.m3u8\n").await;
    library.put_delivered("hls-90p.m3u8", "#EXTM3U\nhls-90p.m4s\n").await;
    library.put_delivered("hls-90p.m4s", "old").await;
    assert!(library.prune(u64::MAX, false).await.is_empty());

    library.deliver_colour("first", "red").await;
    assert_eq!(library.read("hls-90p.m4s").await, b"old");
    assert_eq!(library.prune(u64::MAX, false).await, ["hls-90p.m3u8", "hls-90p.m4s"]);
    library.assert_shows(&library.read_manifests().await, "red").await;
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn pruning_spares_foreign_files_and_what_they_refer_to() {
    let library = Library::start().await;
    let hash = "f".repeat(16);
    for name in ["linked", "listed", "unused"] {
        library.put_delivered(&format!("{name}.{hash}.m4s"), "media").await;
    }
    // A recipe has chosen this name, which only looks as if it had a hash.
    library.put_delivered("a.0123456789abcdef.m3u8", &format!("\nlisted.{hash}.m4s\n")).await;
    for (name, content) in [
        ("own.m3u8".to_owned(), format!("#EXTM3U\nlinked.{hash}.m4s\n")),
        (format!("own.{hash}.js"), String::new()),
    ] {
        library.client.put("site", &to_key(&name), content.into(), "text/plain").await.unwrap();
    }

    assert_eq!(library.prune(u64::MAX, false).await, ["unused.m4s"]);
}
