//! Ingests the references that stand for the items of a batch.

use std::{fs, path::Path, process::Command};

use vp_aws::lambdas::Response;
use vp_ingest::ingest::Outcome;
use vp_jobs::input::{BatchItem, Reference, Upload};
use vp_jobs::records::{JobResult, State, Submitted};
use vp_jobs::{JobId, Plan, keys};
use vp_media::package::subtitle_files::FileTracks;
use vp_store::transcoder::create_transcoder;

use crate::{Uploads, WEB_RECIPE, set_only_recipe};

const BATCH: &str = "0123abcd";

pub async fn check_references(uploads: &Uploads, clip: &Path) {
    let store = &uploads.store;
    let video = fs::read(clip).unwrap();
    let size = video.len() as u64;
    store.create_bucket("archive").await.unwrap();
    let etag = store.put("archive", "a.mp4", video.into(), "video/mp4").await.unwrap();
    let source = Upload { bucket: "archive".into(), key: "a.mp4".into(), etag, size };

    let recipe_version = set_only_recipe(store, WEB_RECIPE).await;
    let build_reference = |number, name: &str| Reference {
        item: BatchItem {
            batch: BATCH.into(),
            number,
            name: name.into(),
            source: source.clone(),
            destination: "s3://site/video".parse().unwrap(),
            subtitles: Vec::new(),
            following: 0,
            is_sample: false,
        },
        recipe: "web".into(),
        recipe_version: recipe_version.clone(),
    };

    check_plan(uploads, build_reference(0, "a.mp4")).await;
    Box::pin(check_subtitles(uploads, build_reference(7, "a.mp4"))).await;
    check_tenants(uploads, build_reference(6, "a.mp4")).await;
    check_uploaded_reference(uploads, build_reference(1, "a.mp4")).await;
    check_refusal(uploads, build_reference(2, "../a.mp4"), "Rename the file").await;
    check_crashing_probe(uploads.clone(), build_reference(4, "a.mp4"), 1).await;
    check_crashing_probe(uploads.clone(), build_reference(5, "a.mp4"), 2).await;

    Box::pin(check_other_files(uploads.clone(), build_reference(100, ""), clip)).await;

    store.put("archive", "a.mp4", "another video".into(), "video/mp4").await.unwrap();
    check_refusal(uploads, build_reference(3, "a.mp4"), "deleted or replaced").await;
}

async fn ingest_reference(uploads: &Uploads, reference: Reference, attempt: u32) -> Outcome {
    let submitted = Submitted::from_reference(reference.clone());
    let key = keys::reference(&submitted.job);
    uploads.store.write_once("results", &key, &reference).await.unwrap();

    let transcoder = create_transcoder(uploads.store.clone(), "results".into());
    transcoder.register(submitted).await.unwrap();
    uploads.attempt_in_bucket(attempt, "results", &key).await.unwrap()
}

/// A file that is too large or has another format is not read, so these need not even exist.
async fn check_subtitles(uploads: &Uploads, mut reference: Reference) {
    let srt = "00:01.000 --> 00:02.000\nHallo";
    let etag = uploads.store.put("archive", "a.de.srt", srt.into(), "text/plain").await.unwrap();
    let files =
        [("a.de.srt", srt.len() as u64), ("a.de.sup", 9), ("a.en.srt", 1 << 31), ("a.fr.sup", 9)];
    for (key, size) in files {
        let file = Upload { bucket: "archive".into(), key: key.into(), etag: etag.clone(), size };
        reference.item.subtitles.push(file);
    }

    let job = JobId::from_batch(BATCH, reference.item.number);
    ingest_reference(uploads, reference.clone(), 1).await;
    assert!(uploads.read::<Plan>(keys::plan(&job)).await.has_subtitle_files);
    let read: FileTracks = uploads.read(keys::artifact(&job, "subtitle-files.json")).await;
    assert_eq!(read.tracks[0].cues[0].text, "Hallo");
    let [too_large, bitmaps] = read.warnings.try_into().unwrap();
    assert!(too_large.message.contains("a.en.srt") && bitmaps.message.contains("a.fr.sup"));

    uploads.store.put("archive", "a.de.srt", "changed".into(), "text/plain").await.unwrap();
    reference.item.number += 1;
    check_refusal(uploads, reference, "a.de.srt was deleted or replaced").await;
}

/// Kafka gets only one empty record, although the source is small enough for it.
async fn check_plan(uploads: &Uploads, reference: Reference) {
    assert!(reference.item.source.size < uploads.settings.planning.kafka_bytes);
    let job = JobId::from_batch(BATCH, reference.item.number);
    let outcome = ingest_reference(uploads, reference, 1).await;
    assert_eq!(outcome, Outcome::Planned { job: job.clone() });

    let plan = uploads.read::<Plan>(keys::plan(&job)).await;
    assert!(plan.upload().unwrap().block_sha256.is_empty());
    assert_eq!(plan.batch.unwrap().id, BATCH);
    assert_eq!(plan.destination.unwrap().to_string(), "s3://site/video/a.mp4/");
    assert_eq!(uploads.read_payloads(&job).await, [b""]);
}

/// A batch is one tenant of `probe`, whatever the directories of its videos.
async fn check_tenants(uploads: &Uploads, reference: Reference) {
    uploads.lambda.probed.take();
    for (batch, number, key) in [("aa", 0, "1/a.mp4"), ("aa", 1, "2/a.mp4"), ("bb", 0, "1/a.mp4")] {
        let etag = uploads.store.copy("archive", "a.mp4", key).await.unwrap();
        let source = Upload { key: key.into(), etag, ..reference.item.source.clone() };
        let item = BatchItem { batch: batch.into(), number, source, ..reference.item.clone() };
        ingest_reference(uploads, Reference { item, ..reference.clone() }, 1).await;
    }

    let tenants: Vec<_> = uploads.lambda.probed.take().into_iter().map(|call| call.0).collect();
    assert!(tenants[0] == tenants[1] && tenants[0] != tenants[2], "{tenants:?}");
}

/// What a batch does with a file.
#[derive(Debug, PartialEq)]
enum Verdict {
    Planned,
    Failed,
    Ignored,
}

/// Only what is neither video nor audio, by its name and by its content, is ignored.
async fn check_other_files(mut uploads: Uploads, template: Reference, clip: &Path) {
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let convert = |input: &Path, options: &[&str]| {
        run(Command::new("ffmpeg").args(["-v", "error", "-i"]).arg(input).args(options).arg("-"))
    };
    let directory = tempfile::tempdir().unwrap();
    let cues = directory.path().join("a.srt");
    fs::write(&cues, "1\n00:00:00,000 --> 00:00:01,000\nHello\n").unwrap();

    let video = fs::read(clip).unwrap();
    let photo = convert(clip, &["-frames:v", "1", "-f", "mjpeg"]);
    let stream = convert(clip, &["-t", "2", "-c", "copy", "-f", "mpegts"]);
    fs::write(directory.path().join("a.ts"), &stream).unwrap();
    let archive = run(Command::new("tar").args(["-cf", "-", "a.ts"]).current_dir(&directory));
    let subtitles = convert(&cues, &["-f", "matroska"]);
    let heif = b"\0\0\0\x18ftypheix\0\0\0\0mif1heix".to_vec();
    // Planning would leave a file of this size to a worker.
    let large = vec![0; video.len() + 1];
    uploads.settings.planning.scan_bytes = video.len() as u64;
    let uploads = &uploads;

    let files = [
        ("VID_001.insv", video.clone(), Verdict::Planned, ""),
        ("talk", video.clone(), Verdict::Planned, ""),
        ("talk.rec", stream, Verdict::Planned, ""),
        ("IMG_002.insp", photo.clone(), Verdict::Ignored, "a picture"),
        ("IMG_003.HIF", heif, Verdict::Ignored, "HEIF"),
        ("recording.conf", br#"{"items": []}"#.to_vec(), Verdict::Ignored, "not a video"),
        ("zoomver.tag", b"1\n".to_vec(), Verdict::Ignored, "not a video"),
        ("_SUCCESS", Vec::new(), Verdict::Ignored, "empty"),
        ("exercises.tar", archive, Verdict::Ignored, "TAR"),
        ("talk.mks", subtitles.clone(), Verdict::Ignored, "neither video nor audio"),
        ("disk.img", large, Verdict::Ignored, "not a video"),
        ("photo.mp4", photo, Verdict::Failed, "a picture"),
        ("page.MOV", b"<html>404</html>".to_vec(), Verdict::Failed, "not a video"),
        ("empty.mts", Vec::new(), Verdict::Failed, "empty"),
        ("zeros.mp3", vec![0; 4096], Verdict::Failed, ""),
        ("talk.mp4.part", video[..2000].to_vec(), Verdict::Failed, "index is missing"),
        ("talk.mkv.part", subtitles[..300].to_vec(), Verdict::Failed, ""),
    ];
    for (number, (name, content, expected, cause)) in (template.item.number..).zip(files) {
        let size = content.len() as u64;
        let etag = uploads.store.put("archive", name, content.into(), "text/plain").await.unwrap();
        let source = Upload { bucket: "archive".into(), key: name.into(), etag, size };
        let item = BatchItem { number, name: name.into(), source, ..template.item.clone() };

        let outcome = ingest_reference(uploads, Reference { item, ..template.clone() }, 1).await;
        let mut verdict = Verdict::Planned;
        if let Outcome::Refused { job, reason } = &outcome {
            assert!(reason.contains(cause), "{name}: {reason}");
            let result: JobResult = uploads.read(keys::result(job)).await;
            verdict = if result.is_ignored { Verdict::Ignored } else { Verdict::Failed };
        }
        assert_eq!(verdict, expected, "{name}: {outcome:?}");
    }
}

/// The attempt must not fail, because SQS would hold back the following items.
async fn check_crashing_probe(mut uploads: Uploads, reference: Reference, attempt: u32) {
    let job = JobId::from_batch(BATCH, reference.item.number);
    uploads.lambda.forged = Some(Response::Failed("ffprobe has crashed".into()));
    uploads.lambda.probed.take();

    ingest_reference(&uploads, reference, attempt).await;
    assert_eq!(uploads.read::<Plan>(keys::plan(&job)).await.spec.source, None);
    assert_eq!(uploads.lambda.probed.take().is_empty(), attempt > 1);
}

/// An uploader must not reach a batch's sources, even with the key and content of a reference.
async fn check_uploaded_reference(uploads: &Uploads, reference: Reference) {
    let key = keys::reference(&JobId::from_batch(BATCH, reference.item.number));
    let file = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&file, &reference).unwrap();

    let job = uploads.add(&key, file.path()).await;
    uploads.attempt(1, &key).await.unwrap();
    assert_failed(uploads, &job, "not a video").await;
}

async fn check_refusal(uploads: &Uploads, reference: Reference, expected: &str) {
    let job = JobId::from_batch(BATCH, reference.item.number);
    ingest_reference(uploads, reference, 1).await;
    assert_failed(uploads, &job, expected).await;
}

async fn assert_failed(uploads: &Uploads, job: &JobId, expected: &str) {
    let JobResult { state, reason, .. } = uploads.read(keys::result(job)).await;
    assert_eq!(state, State::Failed);
    assert!(reason.as_ref().unwrap().contains(expected), "{reason:?}");
}
