//! Tests the archive of a broadcast: what it keeps, what it lacks, and exports.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use vp_jobs::archive::{ArchivePosition, Retention, Series, format_part};
use vp_jobs::input::{Broadcast, Interval};
use vp_jobs::records::Submitted;
use vp_jobs::segment::Segment;
use vp_jobs::{JobId, Plan, Recipe, keys};
use vp_media::live::{self, Arrival, Protocol};
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::recipe::LiveVideo;
use vp_media::model::warning::WarningCode;
use vp_transcode::archive::Archive;
use vp_transcode::ffprobe::LocalFfprobe;
use vp_transcode::live::Archiving;
use vp_transcode::local::TaskFailure;
use vp_transcode::segments::Segments;

use crate::fixture::{Fixture, Outputs};
use crate::live::{
    ARCHIVING, COUNTER, archive, assemble, ingest_at, read_frame_numbers, record, transcode,
};
use crate::player::{assert_near, decode_samples, find_peak, probe_duration_s};

const START_UNIX_S: f64 = 1000.0;
const CAMERA: Archiving =
    Archiving { retention: Retention { keep_s: Some(3600), keep_rows_s: None }, ..ARCHIVING };

/// Sends numbered frames and a tone in real time, with a keyframe every 2 s.
async fn broadcast(
    fixture: &Fixture,
    live_video: LiveVideo,
    archiving: Archiving,
    start_unix_s: f64,
    duration_s: u32,
) -> (Plan, Vec<Segment>) {
    let inputs = format!("-f lavfi -i {COUNTER},scale=64:36 -f lavfi -i sine");
    let arguments = format!("{inputs} -t {duration_s} X264 -g 50 -sc_threshold 0 -c:a aac");
    let recordings = record(fixture, Protocol::Rtmp, &arguments);

    let recipe = Recipe { live_video, ..live::recipe() };
    let arrival = |index| Arrival {
        connected_unix_s: start_unix_s,
        completed_unix_s: start_unix_s + 2.0 * (index + 1) as f64,
    };
    ingest_at(fixture, recipe, archiving, &[recordings], arrival).await
}

/// The times count from `START_UNIX_S`.
async fn export(fixture: &Fixture, from_s: f64, to_s: f64) -> Result<Outputs, TaskFailure> {
    export_with(fixture, live::recipe(), from_s, to_s).await
}

async fn export_with(
    fixture: &Fixture,
    recipe: Recipe,
    from_s: f64,
    to_s: f64,
) -> Result<Outputs, TaskFailure> {
    let to_unix_ms = |time_s| (1000.0 * (START_UNIX_S + time_s)) as u64;
    let submitted = Submitted::from_broadcast(Broadcast {
        owner: "ada".into(),
        stream: "0".into(),
        title: "export".into(),
        started_unix_ms: to_unix_ms(1000.0 * to_s + from_s),
        export: Some(Interval { from_unix_ms: to_unix_ms(from_s), to_unix_ms: to_unix_ms(to_s) }),
    });
    let transcoder = &fixture.runner.transcoder;
    let submitted = transcoder.register(submitted).await.unwrap();
    let ffprobe = LocalFfprobe(&transcoder.store);
    let plan = Box::pin(transcoder.plan(&submitted, recipe, fixture.settings, &ffprobe)).await;
    assemble(fixture, &plan.unwrap()).await
}

fn find_segment(fixture: &Fixture, plan: &Plan, number: u64) -> PathBuf {
    fixture.runner.store.path(&Segments::as_sent(fixture.store(), plan).key(number))
}

/// Returns the size and the hash of each packet of audio, and of the slices of each frame.
fn list_packets(fixture: &Fixture, file: &Path) -> [Vec<String>; 2] {
    ["v -bsf filter_units=pass_types=1-5", "a"].map(|track| {
        let arguments = format!("-i {} -map 0:{track} -c copy -f framemd5", file.display());
        let text = fs::read_to_string(fixture.make("packets.txt", &arguments)).unwrap();
        let packets = text.lines().filter(|line| !line.starts_with('#'));
        packets.map(|line| line.split(',').skip(4).take(2).collect()).collect()
    })
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_segment_that_is_lost_before_or_after_it_is_packed_is_a_reported_gap() {
    let fixture = Fixture::new();
    let (plan, segments) =
        broadcast(&fixture, LiveVideo::Ladder, ARCHIVING, START_UNIX_S, 10).await;
    fs::remove_file(find_segment(&fixture, &plan, 1)).unwrap();
    archive(&fixture, &plan, &segments).await;
    fs::write(find_segment(&fixture, &plan, 3), "{").unwrap();

    let result = assemble(&fixture, &plan).await.unwrap();
    let expected = (0..250).filter(|frame| frame / 50 % 2 == 0).map(|frame| frame % 101);
    assert_eq!(read_frame_numbers(&result), expected.collect::<Vec<_>>());
    let reason = result.finished.reason().unwrap();
    assert!(reason.contains("lacks 4") && reason.contains("damaged"), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn an_export_reads_what_is_in_no_part_yet_and_with_a_recipe_has_only_its_outputs() {
    let fixture = Fixture::new();
    broadcast(&fixture, LiveVideo::Ladder, CAMERA, START_UNIX_S, 10).await;

    let yaml =
        "{summary: s, outputs: [{name: video.mp4, kind: transcode}, {name: a.jpg, kind: poster}]}";
    let recipe = Recipe::parse("own", "own.yaml", yaml).unwrap();
    let result = export_with(&fixture, recipe, 2.5, 5.5).await.unwrap();
    assert_eq!(result.names(), ["a.jpg", "video.mp4"]);
    assert_eq!(result.finished.reason(), None);
    assert_near(probe_duration_s(&result.video()), 4.0, 0.1, "the duration");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_recording_reports_what_a_full_quota_or_a_takeover_has_kept_out_of_the_archive() {
    let fixture = Fixture::new();
    let (plan, segments) = broadcast(&fixture, LiveVideo::Ladder, ARCHIVING, START_UNIX_S, 8).await;
    let path = find_segment(&fixture, &plan, 2);
    let mut object = fs::read(&path).unwrap();
    let field = br#""is_recorded":true"#;
    let start = object.windows(field.len()).position(|text| text == field).unwrap();
    object.splice(start..start + field.len(), *br#""is_recorded":false"#);
    fs::write(path, object).unwrap();

    let mut dropped = Losses::default();
    dropped.add(Loss::FramesDuringTakeover, 7);
    let json = serde_json::to_vec(&dropped).unwrap();
    fixture.store().put(&keys::dropped(&plan.job, "3-1"), json.into(), "").await.unwrap();

    let result = transcode(&fixture, &plan, &segments).await;
    let expected: Vec<_> = (0..100).chain(150..200).map(|number| number % 101).collect();
    assert_eq!(read_frame_numbers(&result), expected);
    assert_eq!(result.warning_codes(), [WarningCode::LiveInputLost, WarningCode::NotRecorded]);
    let reason = result.finished.reason().unwrap();
    assert!(reason.contains("lacks 7 frames") && reason.contains("the quota was full"), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn copied_video_has_the_packets_that_were_sent_in_a_recording_and_in_an_export() {
    let fixture = Fixture::new();
    let (plan, segments) = broadcast(&fixture, LiveVideo::Copy, ARCHIVING, START_UNIX_S, 14).await;
    let [sent_video, sent_audio] = list_packets(&fixture, &fixture.path("sent.flv"));
    assert_eq!(sent_video.len(), 350);

    let recording = transcode(&fixture, &plan, &segments).await;
    for result in [recording, export(&fixture, 0.0, 20.0).await.unwrap()] {
        let file = result.file("recording.mp4");
        assert_eq!(result.finished.reason(), None);
        let [video, audio] = list_packets(&fixture, &file);
        assert_eq!(video, sent_video);
        // The packets that stick out at either end are left out.
        assert!(audio.len() + 2 >= sent_audio.len(), "{} of {}", audio.len(), sent_audio.len());
        assert!(sent_audio.windows(audio.len()).any(|packets| packets == audio));
        assert_eq!(read_frame_numbers(&result), (0..350).map(|n| n % 101).collect::<Vec<_>>());
        assert_near(probe_duration_s(&file), 14.0, 0.1, "the duration");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn an_export_crosses_parts_and_broadcasts_with_the_audio_of_its_frames() {
    let fixture = Fixture::new();
    let mut jobs = Vec::new();
    for start_s in [0.0, 100.0] {
        let start_unix_s = START_UNIX_S + start_s;
        let (plan, segments) =
            broadcast(&fixture, LiveVideo::Ladder, CAMERA, start_unix_s, 8).await;
        archive(&fixture, &plan, &segments).await;
        jobs.push(plan.job);
    }

    let result = export(&fixture, 2.5, 103.5).await.unwrap();
    let expected: Vec<_> = (50..200).chain(0..100).map(|number| number % 101).collect();
    assert_eq!(read_frame_numbers(&result), expected);
    assert_eq!(result.warning_codes(), [WarningCode::LiveInputLost]);

    let audio = decode_samples(&result.file("recording.mp4"), 0, 8000);
    assert_near(audio.len() as f64 / 8000.0, 10.0, 0.05, "the duration of the audio");
    let (blocks, _) = audio[..5 * 8000].as_chunks::<80>();
    let quietest = blocks.iter().map(|block| find_peak(block)).fold(f64::MAX, f64::min);
    assert!(quietest > 2500.0, "the audio has a gap: {quietest}");

    // The first part has expired, and the video of the second is lost.
    let path = |key: String| fixture.runner.store.path(&key);
    fs::remove_file(path(keys::archive_part(&jobs[0], "video", "000000000"))).unwrap();
    for number in ["000000002", "000000003"] {
        fs::remove_file(path(keys::segment(&jobs[0], number))).unwrap();
    }
    let result = export(&fixture, 0.0, 103.5).await.unwrap();
    assert_eq!(read_frame_numbers(&result), (0..100).collect::<Vec<_>>());
    let reason = result.finished.reason().unwrap();
    assert!(reason.contains("has expired") && reason.contains("is damaged"), "{reason}");
    assert_eq!(reason.matches("lacks 4").count(), 2, "{reason}");

    let reason = export(&fixture, 20.0, 103.5).await.unwrap().finished.reason().unwrap();
    assert!(reason.starts_with("It begins 80 s late"), "{reason}");

    let failure = export(&fixture, 20.0, 90.0).await.err().unwrap();
    assert!(failure.reason.contains("no video from this time"), "{failure}");
}

#[tokio::test]
async fn parts_are_found_as_in_the_shared_cases() {
    let cases: Value =
        serde_json::from_str(include_str!("../../../../tests/cases/archive.json")).unwrap();
    for case in cases["parts"].as_array().unwrap() {
        let fixture = Fixture::new();
        let job = JobId::from_broadcast("ada", "0", 0);
        let archive =
            Archive { store: &*fixture.runner.transcoder.store, job: &job, series: Series::Video };
        let locate = |part: u64| ArchivePosition { part, ..ArchivePosition::default() };
        for number in case["stored"].as_array().unwrap().iter().filter_map(Value::as_u64) {
            let start = locate(number);
            let end = locate(number + 1);
            let part = json!({"start": start, "end": end, "start_unix_ms": 0, "stem": ""});
            let key = archive.index_key(&format_part(number));
            archive.store.put(&key, part.to_string().into(), "").await.unwrap();
        }

        let first_wanted = case["first_wanted"].as_u64().unwrap();
        let found = match archive.find_part(|part| part.end.part <= first_wanted).await.unwrap() {
            Some(number) => archive.read_next(number).await.unwrap(),
            None => None,
        };
        assert_eq!(found.map(|part| part.start.part), case["found"].as_u64(), "{case}");
    }
}
