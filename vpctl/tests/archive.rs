//! Tests `vpctl streams rows` and the retention of archives with a real S3 server.

use std::ops::Range;

use serde_json::{Value, json};
use vp_jobs::archive::{ArchiveEnds, ArchivePart, ArchivePosition, Retention, Series, format_part};
use vp_jobs::input::Broadcast;
use vp_jobs::plan::{PlannedBroadcast, PlannedInput};
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, Plan, Recipe, keys};
use vp_media::model::{limits::Limits, task::JobSpec};
use vp_store::archive::{Cursor, Keeper};

use crate::{run, store::Store};

const STREAM: &str = "0123456789ab";
const MINUTE_MS: u64 = 60_000;
const VIDEO_BYTES: u64 = 1000;
const RECIPE: &str = "{summary: Own, outputs: [{name: a.jsonl, kind: rows, function: own}]}";

async fn put(store: &Store, key: &str, content: &str) {
    store.objects.put("results", key, content.to_owned().into(), "text/plain").await.unwrap();
}

fn format_row(minute: u64) -> String {
    format!("{{\"time_s\": 0, \"unix_ms\": {}}}\n", minute * MINUTE_MS)
}

/// Writes a finished broadcast that has a part and a row for each of these minutes since 1970.
async fn archive(store: &Store, minutes: Range<u64>, retention: Retention) -> JobId {
    let planned = PlannedBroadcast { stream: STREAM.into(), retention, ..Default::default() };
    archive_with(store, minutes, planned, "done").await
}

/// Without a `target_s`, it is of format version 0.
async fn archive_with(
    store: &Store,
    minutes: Range<u64>,
    planned: PlannedBroadcast,
    state: &str,
) -> JobId {
    let mut submitted = Submitted::from_broadcast(Broadcast {
        owner: "ada".into(),
        stream: STREAM.into(),
        title: "door".into(),
        started_unix_ms: minutes.start * MINUTE_MS,
        export: None,
    });
    submitted.submitted_unix_ms = minutes.start * MINUTE_MS;
    let job = submitted.job.clone();
    put(store, &keys::submitted(&job), &json!(submitted).to_string()).await;
    for marker in submitted.markers().iter().filter(|marker| **marker != keys::open(&job)) {
        put(store, marker, "").await;
    }

    let recipe = Recipe::parse("own", "own.yaml", RECIPE).unwrap();
    let has_segments = planned.target_s > 0;
    let plan = Plan {
        job: job.clone(),
        owner: "ada".into(),
        input: PlannedInput::Broadcast(planned),
        batch: None,
        is_import: false,
        destination: None,
        sample_factor: None,
        outputs: recipe.outputs.iter().map(Into::into).collect(),
        duration_s: None,
        planning: None,
        joined: None,
        has_subtitle_files: false,
        media_of: None,
        spec: JobSpec { recipe, limits: Limits::default(), source: None },
    };
    put(store, &keys::plan(&job), &json!(plan).to_string()).await;

    let mut ends = ArchiveEnds::default();
    for minute in minutes {
        if has_segments {
            put(store, &keys::segment(&job, &format_part(ends.video.segment)), "").await;
        }
        ends.video = write_part(store, &job, Series::Video, ends.video, minute).await;
        ends.rows = write_part(store, &job, Series::Rows, ends.rows, minute).await;
    }
    let result =
        json!({"job": job, "state": state, "generation": 1, "archive": ends, "closed_unix_ms": 1});
    let state_key = if state == "processing" { keys::open(&job) } else { keys::closed(&job) };
    for key in [keys::result(&job), state_key] {
        put(store, &key, &result.to_string()).await;
    }
    job
}

async fn write_part(
    store: &Store,
    job: &JobId,
    series: Series,
    start: ArchivePosition,
    minute: u64,
) -> ArchivePosition {
    let number = format_part(start.part);
    let stem = format!("{number}-0");
    let (key, content) = match series {
        Series::Video => {
            (keys::archived_video(job, &format!("{stem}.v0.m4s")), "v".repeat(VIDEO_BYTES as usize))
        }
        Series::Rows => (keys::archived_rows(job, &format!("{stem}.a.jsonl")), format_row(minute)),
    };
    put(store, &key, &content).await;

    let end = ArchivePosition {
        part: start.part + 1,
        segment: start.segment + 30,
        time_s: start.time_s + 60.0,
        unix_ms: (minute + 1) * MINUTE_MS,
        bytes: vec![start.count_bytes(0) + content.len() as u64],
    };
    let start_unix_ms = minute * MINUTE_MS;
    let part = ArchivePart { start, end, start_unix_ms, stem, format: 0, video: None, audio: None };
    put(store, &keys::archive_part(job, series.name(), &number), &json!(part).to_string()).await;
    part.end
}

#[track_caller]
fn read_rows(store: &Store, options: &[&str], code: i32, errors: &[&str]) -> Vec<Value> {
    let mut command = store.vpctl();
    command.args(["streams", "--owner", "ada", "rows", STREAM]).args(options);
    run(&mut command, code, errors).lines().map(|line| line.parse().unwrap()).collect()
}

fn list_minutes(rows: &[Value]) -> Vec<u64> {
    rows.iter().map(|row| row["unix_ms"].as_u64().unwrap() / MINUTE_MS).collect()
}

fn create_keeper(store: &Store) -> Keeper {
    let pipeline = vp_store::Store {
        objects: store.objects.clone(),
        uploads: "uploads".into(),
        results: "results".into(),
        cluster: Some("cluster".into()),
    };
    Keeper::new(pipeline, store.cluster())
}

async fn put_record(store: &Store, key: &str, record: Value) {
    store.objects.put("cluster", key, record.to_string().into(), "text/plain").await.unwrap();
}

fn plan_camera(keep_s: u64) -> PlannedBroadcast {
    let retention = Retention { keep_s: Some(keep_s), keep_rows_s: None };
    PlannedBroadcast { stream: STREAM.into(), retention, target_s: 8, ..Default::default() }
}

async fn count_objects(store: &Store, prefix: &str) -> usize {
    store.objects.list("results", prefix).await.unwrap().len()
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_time_or_a_cursor_leads_through_all_later_broadcasts() {
    let store = Store::start().await;
    archive(&store, 10..13, Retention::default()).await;
    archive(&store, 20..22, Retention::default()).await;

    let rows = read_rows(&store, &[], 0, &[]);
    assert_eq!(list_minutes(&rows), [10, 11, 12, 20, 21]);
    for (index, row) in rows.iter().enumerate() {
        let cursor = row["vp_cursor"].as_str().unwrap();
        assert_eq!(read_rows(&store, &["--after", cursor], 0, &[]), rows[index + 1..]);
    }

    let read_since = |time| read_rows(&store, &["--since", time], 0, &[]);
    assert_eq!(list_minutes(&read_since("1970-01-01 00:11:30")), [12, 20, 21]);
    assert_eq!(list_minutes(&read_since("1970-01-01 00:15:00")), [20, 21]);

    let period = ["--since", "1970-01-01T01:11+01:00", "--until", "1970-01-01 0:21"];
    assert_eq!(list_minutes(&read_rows(&store, &period, 0, &[])), [11, 12, 20]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn video_expires_before_its_rows_and_an_archive_without_a_retention_stays() {
    let store = Store::start().await;
    let retention = Retention { keep_s: Some(600), keep_rows_s: Some(3600) };
    let job = archive(&store, 10..14, retention).await;
    let kept_job = archive(&store, 20..21, Retention::default()).await;
    let first_row = read_rows(&store, &[], 0, &[]).remove(0);

    let mut keeper = create_keeper(&store);
    let due_unix_ms = Box::pin(keeper.run_round(22 * MINUTE_MS)).await.unwrap();
    assert_eq!(due_unix_ms, 23 * MINUTE_MS);
    assert_eq!(count_objects(&store, &keys::archived_video(&job, "")).await, 2);
    assert_eq!(list_minutes(&read_rows(&store, &[], 0, &[])), [10, 11, 12, 13, 20]);

    let usage = store.objects.get("cluster", "web/usage/archives/ada.json").await.unwrap().0;
    let rows_bytes: usize =
        [10, 11, 12, 13, 20].map(|minute| format_row(minute).len()).iter().sum();
    assert_eq!(usage, json!({"bytes": 3 * VIDEO_BYTES + rows_bytes as u64}).to_string());

    Box::pin(keeper.run_round(72 * MINUTE_MS)).await.unwrap();
    assert_eq!(list_minutes(&read_rows(&store, &[], 0, &[])), [12, 13, 20]);
    read_rows(&store, &["--after", first_row["vp_cursor"].as_str().unwrap()], 1, &["expired"]);

    Box::pin(keeper.run_round(1_000_000 * MINUTE_MS)).await.unwrap();
    assert_eq!(count_objects(&store, &keys::archive(&job)).await, 0);
    assert_eq!(count_objects(&store, &keys::records(&job)).await, 0);
    read_rows(&store, &["--after", &format!("{job}-0")], 1, &["expired"]);
    assert_eq!(count_objects(&store, &keys::archive(&kept_job)).await, 4);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn the_oldest_video_makes_room_unless_it_is_from_before_the_upgrade_or_being_exported() {
    let store = Store::start().await;
    let old_job = archive(&store, 0..2, plan_camera(86_400).retention).await;
    let job = archive_with(&store, 10..20, plan_camera(86_400), "processing").await;
    run(store.vpctl().args(["user", "add", "ada"]), 0, &[]);
    let user = store.objects.read::<Value>("cluster", "web/users/ada.json").await;
    let mut user = user.unwrap().unwrap();
    user["quota_bytes"] = json!(7500);
    put_record(&store, "web/users/ada.json", user.clone()).await;

    let export = JobId::from_broadcast("ada", STREAM, 1);
    put(&store, &keys::export("ada", STREAM, 12 * MINUTE_MS, &export), "").await;
    let mut keeper = create_keeper(&store);
    Box::pin(keeper.run_round(20 * MINUTE_MS)).await.unwrap();
    assert_eq!(count_objects(&store, &keys::segment(&job, "")).await, 8);

    put(&store, &keys::closed(&export), "{}").await;
    Box::pin(keeper.run_round(20 * MINUTE_MS)).await.unwrap();
    let segments = store.objects.list("results", &keys::segment(&job, "")).await.unwrap();
    assert_eq!(segments[0].key, keys::segment(&job, &format_part(6 * 30)));
    assert_eq!(count_objects(&store, &keys::archived_video(&old_job, "")).await, 2);
    assert_eq!(count_objects(&store, keys::EXPORTS).await, 0);

    let usage = store.objects.read::<Value>("cluster", "web/usage/archives/ada.json").await;
    let usage = usage.unwrap().unwrap();
    assert!(usage["bytes"].as_u64().unwrap() <= 6750, "{usage}");
    assert_eq!(usage["dropped_unix_ms"], 20 * MINUTE_MS);

    // What may not be deleted now exceeds the quota, of which 5% stay for cameras.
    archive(&store, 100..160, Retention::default()).await;
    user["quota_bytes"] = json!(61_000);
    put_record(&store, "web/users/ada.json", user).await;
    Box::pin(keeper.run_round(20 * MINUTE_MS)).await.unwrap();
    assert_eq!(count_objects(&store, &keys::segment(&job, "")).await, 3);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_changed_retention_applies_to_all_but_the_newest_part_and_the_input_of_a_recording() {
    let store = Store::start().await;
    let ended_job = archive_with(&store, 0..4, plan_camera(600), "done").await;
    let job = archive_with(&store, 10..14, plan_camera(600), "processing").await;
    let planned = PlannedBroadcast {
        max_recording_s: 3600.0,
        retention: Retention::default(),
        ..plan_camera(0)
    };
    let recorded_job = archive_with(&store, 20..24, planned, "processing").await;
    let cancelled_job = archive_with(&store, 30..34, plan_camera(600), "cancelled").await;
    put(&store, &keys::segment(&cancelled_job, &format_part(4 * 30)), "in no part").await;
    let key = format!("web/retentions/ada/{STREAM}");
    let mut keeper = create_keeper(&store);

    for (keep_s, counts) in [(86_400, [4, 4, 4, 5]), (60, [0, 1, 4, 0])] {
        put_record(&store, &key, json!({"keep_s": keep_s})).await;
        Box::pin(keeper.run_round(100 * MINUTE_MS)).await.unwrap();
        for (job, count) in
            [&ended_job, &job, &recorded_job, &cancelled_job].into_iter().zip(counts)
        {
            assert_eq!(count_objects(&store, &keys::segment(job, "")).await, count);
        }
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn originals_go_once_the_functions_have_passed_them_and_after_an_hour() {
    let store = Store::start().await;
    let planned = PlannedBroadcast { hides_original: true, renditions: 1, ..plan_camera(u64::MAX) };
    let job = archive_with(&store, 10..14, planned, "processing").await;
    let deleted_job = JobId::from_broadcast("ada", STREAM, 1);
    for (job, number) in [(&job, 29), (&job, 30), (&job, 500), (&deleted_job, 0)] {
        put(&store, &keys::original(job, &format_part(number)), "secret").await;
    }

    let mut keeper = create_keeper(&store);
    let now_unix_ms = vp_common::clock::unix_ms();
    for (age_minutes, count) in [(0, 2), (59, 2), (61, 0)] {
        Box::pin(keeper.run_round(now_unix_ms + age_minutes * MINUTE_MS)).await.unwrap();
        assert_eq!(count_objects(&store, keys::ORIGINALS).await, count);
    }
}

#[test]
fn cursors_follow_the_shared_cases() {
    let cases: Value =
        serde_json::from_str(include_str!("../../tests/cases/archive.json")).unwrap();
    for case in cases["cursors"].as_array().unwrap() {
        let text = &case["text"];
        let parsed = match text.as_str().unwrap().parse() {
            Ok(Cursor { job, position, since_unix_ms }) => json!({
                "text": text,
                "job": job,
                "position": position,
                "since_unix_ms": since_unix_ms,
            }),
            Err(_) => json!({"text": text, "is_refused": true}),
        };
        assert_eq!(parsed, *case);
    }
}
