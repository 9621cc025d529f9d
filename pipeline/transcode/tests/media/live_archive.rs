//! Tests the archive of a broadcast: its repairs, copied video, and exports.

use std::fs;
use std::path::Path;

use vp_jobs::archive::Retention;
use vp_jobs::input::{Broadcast, Interval};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::Segment;
use vp_jobs::{Plan, Recipe, keys};
use vp_media::live::{self, Arrival, Protocol};
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::recipe::LiveVideo;
use vp_media::model::warning::WarningCode;
use vp_transcode::live::Archiving;
use vp_transcode::local::TaskFailure;

use crate::fixture::{Fixture, Outputs};
use crate::live::{ARCHIVING, COUNTER, finish, ingest_at, read_frame_numbers, record, transcode};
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
    let to_unix_ms = |time_s| (1000.0 * (START_UNIX_S + time_s)) as u64;
    let submitted = Submitted::from_broadcast(Broadcast {
        owner: "ada".into(),
        stream: "0".into(),
        title: "export".into(),
        started_unix_ms: to_unix_ms(1000.0 * to_s + from_s),
        export: Some(Interval { from_unix_ms: to_unix_ms(from_s), to_unix_ms: to_unix_ms(to_s) }),
    });
    let plan_path = fixture.runner.store.path(&keys::plan(&submitted.job));
    fixture.runner.transcoder.begin_export(submitted).await.unwrap();

    let plan = serde_json::from_slice(&fs::read(plan_path).unwrap()).unwrap();
    fixture.finish(&plan, &[]).await
}

/// Returns the size and the hash of each video packet.
fn list_packets(fixture: &Fixture, file: &Path) -> Vec<String> {
    let arguments = format!("-i {} -map 0:v -c copy -f framemd5", file.display());
    let text = fs::read_to_string(fixture.make("packets.txt", &arguments)).unwrap();
    let packets = text.lines().filter(|line| !line.starts_with('#'));
    packets.map(|line| line.split(',').skip(4).take(2).collect()).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_damaged_segment_is_encoded_again_and_one_without_input_is_a_reported_gap() {
    let fixture = Fixture::new();
    let (plan, segments) =
        broadcast(&fixture, LiveVideo::Ladder, ARCHIVING, START_UNIX_S, 10).await;
    let mut tasks: Vec<_> = segments.iter().map(|segment| segment.task.clone()).collect();
    // The driver has given this one up.
    tasks[4].blocks.clear();
    fixture.runner.run_stage(&plan, &tasks).await.unwrap();

    let path = |key: String| fixture.runner.store.path(&key);
    fs::remove_file(path(keys::artifact(&plan.job, "live-v0-0.m4s"))).unwrap();
    let flipped_path = path(keys::artifact(&plan.job, "live-v0-1.m4s"));
    let mut flipped = fs::read(&flipped_path).unwrap();
    *flipped.last_mut().unwrap() ^= 1;
    fs::write(flipped_path, &flipped).unwrap();
    fs::write(path(keys::report(&plan.job, "live-2")), "{").unwrap();
    fs::remove_file(path(keys::segment(&plan.job, "3"))).unwrap();
    fs::remove_file(path(keys::artifact(&plan.job, "live-v0-3.m4s"))).unwrap();

    let result = finish(&fixture, &plan, segments.len()).await;
    let repaired = fs::read(path(keys::artifact(&plan.job, "live-v0-1.m4s"))).unwrap();
    assert_ne!(repaired, flipped);
    assert_eq!(result.warning_codes(), [WarningCode::LiveInputLost]);

    // Black reads as a negative number.
    let numbers: Vec<_> =
        read_frame_numbers(&result).iter().map(|number| *number.max(&-1)).collect();
    let expect = |frame: i64| if (150..200).contains(&frame) { -1 } else { frame % 101 };
    assert_eq!(numbers, (0..250).map(expect).collect::<Vec<_>>());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_recording_reports_what_a_full_quota_or_a_takeover_has_kept_out_of_the_archive() {
    let fixture = Fixture::new();
    let (plan, segments) = broadcast(&fixture, LiveVideo::Ladder, ARCHIVING, START_UNIX_S, 8).await;
    let unrecorded = Segment { is_recorded: false, ..segments[2].clone() };
    let path = fixture.runner.store.path(&keys::segment(&plan.job, "2"));
    fs::write(path, serde_json::to_vec(&unrecorded).unwrap()).unwrap();

    let mut dropped = Losses::default();
    dropped.add(Loss::FramesDuringTakeover, 7);
    let json = serde_json::to_vec(&dropped).unwrap();
    fixture.store().put(&keys::dropped(&plan.job, "3-1"), json.into(), "").await.unwrap();

    let result = transcode(&fixture, &plan, &segments).await;
    let expected: Vec<_> = (0..100).chain(150..200).map(|number| number % 101).collect();
    assert_eq!(read_frame_numbers(&result), expected);
    assert_eq!(result.warning_codes(), [WarningCode::LiveInputLost, WarningCode::NotRecorded]);
    assert!(result.finished.reason().unwrap().contains("lacks 7 frames"));
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn copied_video_has_the_packets_that_were_sent_in_a_recording_and_in_an_export() {
    let fixture = Fixture::new();
    let (plan, segments) = broadcast(&fixture, LiveVideo::Copy, ARCHIVING, START_UNIX_S, 14).await;
    let sent = list_packets(&fixture, &fixture.path("sent.flv"));
    assert_eq!(sent.len(), 350);

    let recording = transcode(&fixture, &plan, &segments).await;
    for result in [recording, export(&fixture, 0.0, 20.0).await.unwrap()] {
        let file = result.file("recording.mp4");
        assert_eq!(result.finished.reason(), None);
        assert_eq!(list_packets(&fixture, &file), sent);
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
        let result = transcode(&fixture, &plan, &segments).await;
        assert!(result.names().is_empty(), "a camera makes no recording");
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
    let files = fixture.store().list(&keys::archived_video(&jobs[0], "000000001")).await.unwrap();
    fs::remove_file(path(files.into_iter().find(|key| key.ends_with("v0.m4s")).unwrap())).unwrap();
    let result = export(&fixture, 0.0, 103.5).await.unwrap();
    assert_eq!(read_frame_numbers(&result), (0..100).collect::<Vec<_>>());
    let reason = result.finished.reason().unwrap();
    assert!(reason.contains("lacks 8"), "{reason}");

    let failure = export(&fixture, 20.0, 90.0).await.err().unwrap();
    assert!(failure.reason.contains("no video from this time"), "{failure}");
}
