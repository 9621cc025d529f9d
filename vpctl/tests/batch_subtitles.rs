//! Tests how a batch finds the subtitle files of its videos.

use std::fs;

use futures::{StreamExt, stream};
use serde_json::{Value, json};
use vp_jobs::keys;
use vp_store::batches::{BatchProgress, ItemPage};

use crate::batch::{DESTINATION, Library, SOURCE, Started};
use crate::store::Store;

/// Runs a batch whose items all succeed. Returns its status, and each item with its subtitles.
async fn transcode(library: &Library, recipe: &str) -> (Value, Vec<String>) {
    let start = ["start", SOURCE, "--to", DESTINATION, "--recipe", recipe, "--yes"];
    let status = library.batch(&start, 0, &[]);
    let id = status["batch"].as_str().unwrap().to_owned();

    let mut names = Vec::new();
    let mut descriptions = Vec::new();
    for number in 0.. {
        let key = keys::batch_items(&id, number);
        let page: Option<ItemPage> = library.store.objects.read("results", &key).await.unwrap();
        let Some(page) = page else { break };
        for item in page.items {
            let files = item.subtitles.iter().map(|file| format!(" + {}", file.name));
            descriptions.push(item.name.clone() + &files.collect::<String>());
            names.push(item.name);
        }
    }

    let done = names.len() as u64;
    let progress = BatchProgress { next_item: done, done, ..BatchProgress::default() };
    library.end(&Started { id, names }, progress).await;
    (status, descriptions)
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_video_is_transcoded_again_when_its_subtitles_change() {
    let library = Library::create().await;
    for name in ["b.srt", "b.de.vtt", "c.en.srt", "lost.en.srt"] {
        library.put("archive", &format!("2019/{name}"), "cues").await;
    }
    let (status, items) = transcode(&library, "hls").await;
    assert_eq!(items[1..4], ["b.mp4 + b.de.vtt + b.srt", "c.mp4 + c.en.srt", "d.mp4"]);
    let counts = ["subtitles", "unmatched_subtitles", "ignored"].map(|key| &status[key]);
    assert_eq!(json!(counts), json!([3, 1, 1]));

    let report = library.batch(&["report", status["batch"].as_str().unwrap()], 0, &[]);
    for (name, state, reason) in
        [("b.srt", "done", "subtitles of b.mp4"), ("lost.en.srt", "ignored", "matches no video")]
    {
        let source = format!("{SOURCE}/{name}");
        let line = report.as_array().unwrap().iter().find(|line| line["source"] == source).unwrap();
        assert_eq!(line["state"], state);
        assert!(line["reason"].as_str().unwrap().contains(reason), "{line}");
    }
    assert!(transcode(&library, "hls").await.1.is_empty());

    library.put("archive", "2019/b.srt", "corrected cues").await;
    library.store.objects.delete("archive", "2019/c.en.srt").await.unwrap();
    library.put("archive", "2019/d.fr.srt", "cues").await;
    let expected = ["b.mp4 + b.de.vtt + b.srt", "c.mp4", "d.mp4 + d.fr.srt"];
    assert_eq!(transcode(&library, "hls").await.1, expected);

    assert_eq!(transcode(&library, "audio").await.1[1], "b.mp4");
    library.put("archive", "2019/b.srt", "other cues").await;
    assert!(transcode(&library, "audio").await.1.is_empty());
}

/// Returns the requests for each object, of a first run and of one that finds nothing changed.
async fn count_requests(object_count: usize) -> [f64; 2] {
    let log = tempfile::NamedTempFile::new().unwrap();
    let store = Store::start_with(&["--access-log", log.path().to_str().unwrap()]).await;
    let library = Library::create_in(store).await;
    let names = (0..object_count / 2).flat_map(|n| [format!("{n}.mp4"), format!("{n}.de.srt")]);
    let put = async |name| library.put("archive", &format!("2019/{name}"), "small").await;
    stream::iter(names).for_each_concurrent(8, put).await;

    let count_lines = || fs::read_to_string(log.path()).unwrap().lines().count();
    let mut requests = [0.0; 2];
    for per_object in &mut requests {
        let before = count_lines();
        let (status, _) = transcode(&library, "hls").await;
        assert_eq!(status["subtitles"], object_count / 2);
        // The test itself has written a result for each item.
        let own = status["total"].as_u64().unwrap() as usize;
        *per_object = (count_lines() - before - own) as f64 / object_count as f64;
    }
    requests
}

#[tokio::test]
#[ignore = "needs the S3 server: run make e2e"]
async fn slow_a_large_library_needs_no_more_requests_for_each_object_than_a_small_one() {
    let small = count_requests(300).await;
    let large = count_requests(3000).await;
    println!("requests for each object: {small:?} of 300, and {large:?} of 3000");
    assert!(large[0] <= small[0] && large[1] <= small[1]);
}
