//! Tests functions on broadcasts: their rows, their frames and their failures.

use std::fs;

use serde_json::Value;
use vp_jobs::segment::Segment;
use vp_jobs::tasks::Request;
use vp_jobs::{Plan, keys};
use vp_media::live::Protocol;
use vp_media::model::warning::WarningCode;

use crate::functions::{CHECKSUMS, Harness, ROWS, read_rows};
use crate::live::{COUNTER, ingest_with, read_frame_numbers, record, transcode};
use crate::player::{decode_samples, find_peak};

const HLS: &str = "{name: hls.m3u8, kind: hls, video: {crf: 8}}";

/// Broadcasts 150 numbered frames with audio, in three segments.
async fn broadcast(harness: &Harness, outputs: &str) -> (Plan, Vec<Segment>) {
    let video = format!("-f lavfi -i {COUNTER},scale=64:36");
    let arguments = format!("{video} -f lavfi -i sine -t 6 X264 -g 50 -sc_threshold 0 -c:a aac");
    let recordings = record(&harness.fixture, Protocol::Rtmp, &arguments);
    ingest_with(&harness.fixture, harness.build_recipe(outputs), &[recordings]).await
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn live_rows_are_those_of_the_same_file_with_neighbours_across_segments() {
    let settings = ["FRAMES_BEFORE = 2\nFRAMES_AFTER = 1", "EVERY_S = 0.7\nFRAMES_AFTER = 3"];
    for (settings, row_count) in settings.into_iter().zip([150, 9]) {
        let harness = Harness::new(&format!("{settings}{CHECKSUMS}")).await;
        let fixture = &harness.fixture;
        let (plan, segments) = broadcast(&harness, ROWS).await;
        assert!(plan.broadcast().unwrap().rows_lookahead_s.unwrap() > 0.0);

        let result = transcode(fixture, &plan, &segments).await;
        assert_eq!(result.warning_codes(), []);
        let mut rows = read_rows(&result);
        for row in &mut rows {
            let unix_ms = row.as_object_mut().unwrap().remove("unix_ms").unwrap();
            assert!((1_058_000..=1_060_000).contains(&unix_ms.as_u64().unwrap()), "{unix_ms}");
        }

        let file = fixture.make("video.mp4", "-i sent.flv -an -c copy");
        let expected = read_rows(&harness.run_unchunked(&file, ROWS).await);
        assert_eq!(rows.len(), row_count, "{settings}");
        assert_eq!(rows, expected, "{settings}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_function_sees_exactly_the_frames_that_were_sent_with_their_own_times() {
    let sparse = "select='not(mod(n,25))'";
    let jittered = "settb=1/1000,setpts='PTS+30*mod(N*7,4)/3'";
    for (filter, mode) in [(sparse, "ladder"), (jittered, "ladder"), (sparse, "none")] {
        let harness =
            Harness::new(&format!("FRAMES_BEFORE = 1\nFRAMES_AFTER = 1{CHECKSUMS}")).await;
        let fixture = &harness.fixture;
        let video = format!("-f lavfi -i {COUNTER},{filter},scale=64:36");
        let timing = "-fps_mode passthrough -enc_time_base 1/1000";
        let keyframes = "-force_key_frames expr:gte(t,n_forced*2)";
        let arguments = format!("{video} -t 6 {timing} X264 {keyframes}");
        let recordings = record(fixture, Protocol::Rtmp, &arguments);

        let mut recipe = harness.build_recipe(ROWS);
        recipe.live_video = serde_json::from_value(mode.into()).unwrap();
        let (plan, segments) = ingest_with(fixture, recipe, &[recordings]).await;
        let result = transcode(fixture, &plan, &segments).await;
        assert_eq!(result.names().contains(&"recording.mp4"), mode != "none");

        let mut rows = read_rows(&result);
        for row in &mut rows {
            row.as_object_mut().unwrap().remove("unix_ms");
        }
        let file = fixture.make("video.mp4", "-i sent.flv -an -c copy");
        let expected = read_rows(&harness.run_unchunked(&file, ROWS).await);
        assert_eq!(rows, expected, "{filter}, {mode}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn the_rows_that_a_follower_may_have_read_stay_and_failures_become_gaps() {
    let code = "
import os, random
def rows(frame):
    if frame.time_s == 1: raise ValueError('no face')
    if frame.time_s == 3: os._exit(1)
    yield {'noise': random.random()}
";
    let harness = Harness::new(code).await;
    let fixture = &harness.fixture;
    let (plan, segments) = broadcast(&harness, ROWS).await;

    let first_task = segments[0].rows.as_ref().unwrap();
    let outcome = fixture.runner.run_task(&plan, first_task).await.unwrap();
    assert!(outcome.reason.unwrap().contains("at 1.000 s: ValueError: no face"));
    assert!(outcome.traceback.unwrap().contains("in rows"));
    let key = keys::live_rows(&plan.job, "rows.jsonl", "0");
    let followed = fs::read_to_string(fixture.runner.store.path(&key)).unwrap();

    let result = transcode(fixture, &plan, &segments).await;
    assert!(result.text("rows.jsonl").starts_with(&followed));
    assert_eq!(read_frame_numbers(&result).len(), 150);
    assert_eq!(result.warning_codes(), [WarningCode::FunctionFailed]);
    assert!(result.finished.reason().unwrap().ends_with("in 2 of 3 segments."));

    let rows = read_rows(&result);
    let describe_gap =
        |row: &Value| Some((row["time_s"].as_f64()?, row["vp_gap"]["end_s"].as_f64()?));
    let gaps: Vec<_> = rows.iter().filter_map(describe_gap).collect();
    assert_eq!((gaps, rows.len()), (vec![(1.0, 1.04), (2.0, 4.0)], 101));
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn the_gap_of_a_task_that_the_driver_has_given_up_does_not_blame_the_video() {
    let harness = Harness::new("def rows(frame): yield {}").await;
    let (plan, segments) = broadcast(&harness, ROWS).await;

    let request =
        Request { is_given_up: true, ..Request::new(&plan, segments[0].rows.as_ref().unwrap()) };
    let outcome = Box::pin(harness.fixture.runner.transcoder.run(&request)).await;
    assert!(outcome.reason.unwrap().contains("failed on every attempt"));
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_process_that_has_failed_does_not_get_the_next_segment() {
    let code = "
EVERY_S = 1
seen = set()
def rows(frame):
    seen.add(frame.time_s)
    assert 1 not in seen
    yield {}
";
    let harness = Harness::new(code).await;
    let fixture = &harness.fixture;
    let (plan, segments) = broadcast(&harness, ROWS).await;

    let mut failures = Vec::new();
    for task in segments.iter().filter_map(|segment| segment.rows.as_ref()) {
        let outcome = fixture.runner.run_task(&plan, task).await.unwrap();
        failures.push(outcome.reason.is_some());
    }
    assert_eq!(failures, [true, false, false]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_live_transform_that_fails_gives_black_frames_and_keeps_the_audio() {
    let code = "
import os
FRAMES_AFTER = 1
def transform(frame):
    if frame.time_s == 1: raise ValueError('no face')
    if frame.time_s == 3: os._exit(1)
    return (frame.after or [frame])[0].pixels
";
    let harness = Harness::new(code).await;
    let (plan, segments) = broadcast(&harness, HLS).await;
    let result = transcode(&harness.fixture, &plan, &segments).await;
    assert_eq!(result.warning_codes(), [WarningCode::FunctionFailed]);

    // Each frame shows its successor. Black reads as a negative number.
    let numbers: Vec<_> =
        read_frame_numbers(&result).iter().map(|number| *number.max(&-1)).collect();
    let expect = |frame: i64| match frame {
        25 | 50..100 => -1,
        _ => (frame + 1).min(149) % 101,
    };
    assert_eq!(numbers, (0..150).map(expect).collect::<Vec<_>>());

    let audio = decode_samples(&result.file("recording.mp4"), 0, 8000);
    assert!(find_peak(&audio[20_000..28_000]) > 3000.0);

    // Viewers get these objects, and the exception has seen the original.
    assert!(result.finished.reason().unwrap().contains("no face"));
    let object =
        fs::read(harness.fixture.runner.store.path(&keys::segment(&plan.job, "000000000")));
    assert!(!String::from_utf8_lossy(&object.unwrap()).contains("no face"));
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn an_original_that_is_gone_leaves_a_reported_gap_in_the_video_and_in_the_rows() {
    let code = "def transform(frame): return frame.pixels\ndef rows(frame): yield {}";
    let harness = Harness::new(code).await;
    let (plan, segments) = broadcast(&harness, &format!("{HLS}, {ROWS}")).await;
    let store = harness.fixture.store();
    assert_eq!(store.list(&keys::archive(&plan.job)).await.unwrap(), [""; 0]);
    store.delete(&[keys::original(&plan.job, "000000001")]).await.unwrap();

    let result = transcode(&harness.fixture, &plan, &segments).await;
    let expected: Vec<_> = (0..50).chain(100..150).map(|number| number % 101).collect();
    assert_eq!(read_frame_numbers(&result), expected);
    assert_eq!(result.warning_codes(), [WarningCode::NotRecorded, WarningCode::FunctionFailed]);

    let rows = read_rows(&result);
    assert_eq!(rows.len(), 101);
    assert_eq!((&rows[50]["time_s"], &rows[50]["vp_gap"]["end_s"]), (&2.0.into(), &4.0.into()));
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_segment_that_the_driver_has_given_up_is_black_and_keeps_its_audio() {
    let harness = Harness::new("def transform(frame): return frame.pixels").await;
    let fixture = &harness.fixture;
    let (plan, segments) = broadcast(&harness, HLS).await;

    let request =
        Request { is_given_up: true, ..Request::new(&plan, segments[1].task.as_ref().unwrap()) };
    Box::pin(fixture.runner.transcoder.run(&request)).await;
    let result = transcode(fixture, &plan, &segments).await;

    assert_eq!(result.warning_codes(), [WarningCode::LiveInputLost]);
    assert!(read_frame_numbers(&result)[50..100].iter().all(|number| *number < 0));
    let audio = decode_samples(&result.file("recording.mp4"), 0, 8000);
    assert!(find_peak(&audio[20_000..28_000]) > 3000.0);
}
