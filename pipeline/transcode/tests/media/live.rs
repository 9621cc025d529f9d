//! Tests broadcasts, from the FLV or MPEG-TS that a publisher sends to the job's outputs.

use std::fs;
use std::process::Command;

use vp_jobs::archive::{ArchivePosition, PackRange, Retention, Series};
use vp_jobs::input::Broadcast;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Request, Segment, Task, TaskState};
use vp_jobs::{Plan, Recipe, hash, keys};
use vp_media::live::{
    self, Arrival, AudioMode, ChunkBatch, Cutting, Protocol, Recording, Timeline,
};
use vp_media::model::task::Work;
use vp_transcode::live::{Archiving, build_segments};

use crate::fixture::{Fixture, Outputs};
use crate::player::{
    FRAME_HEIGHT, FRAME_WIDTH, assert_near, decode_frames, decode_samples, find_peak,
    probe_duration_s, probe_frame_times, probe_video,
};
use crate::visible::{CAPTION_WORDS, make_captioned_clip, read_caption_words};

/// All recordings arrive a minute after the publisher has connected.
const ARRIVAL: Arrival = Arrival { connected_unix_s: 1000.0, completed_unix_s: 1060.0 };
/// Parts have two segments, so that most tests cross a boundary.
pub const ARCHIVING: Archiving = Archiving {
    part_s: 3.5,
    max_recording_s: 3600.0,
    retention: Retention { keep_s: None, keep_rows_s: None },
};
const SAMPLE_RATE: u32 = 48_000;
const LEFT_EDGE_PIXEL: usize = FRAME_HEIGHT / 2 * FRAME_WIDTH;
const CENTRE_PIXEL: usize = LEFT_EDGE_PIXEL + FRAME_WIDTH / 2;
/// The brightness of frame N is 20 + 2 × (N mod 101).
pub const COUNTER: &str = "color=s=2x2:r=25,geq=lum=20+2*mod(N\\,101):cb=128:cr=128";

/// Returns the recordings of a connection that sends what ffmpeg makes with these arguments.
pub fn record(fixture: &Fixture, protocol: Protocol, arguments: &str) -> Vec<Vec<u8>> {
    let name = if protocol == Protocol::Rtmp { "sent.flv" } else { "sent.ts" };
    let sent = fs::File::open(fixture.make(name, arguments)).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg
        .args(live::build_recorder_arguments(protocol, AudioMode::Copy, 0))
        .current_dir(&directory)
        .stdin(sent);
    let output = ffmpeg.output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let entries = fs::read_dir(&directory).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

async fn ingest(fixture: &Fixture, connections: &[Vec<Vec<u8>>]) -> (Plan, Vec<Segment>) {
    ingest_with(fixture, live::recipe(), connections).await
}

/// Does the work of live ingest and of Kafka, given the recordings of each connection.
pub async fn ingest_with(
    fixture: &Fixture,
    recipe: Recipe,
    connections: &[Vec<Vec<u8>>],
) -> (Plan, Vec<Segment>) {
    ingest_at(fixture, recipe, ARCHIVING, connections, |_| ARRIVAL).await
}

/// `arrival` gets the index of a recording in its connection.
pub async fn ingest_at(
    fixture: &Fixture,
    recipe: Recipe,
    archiving: Archiving,
    connections: &[Vec<Vec<u8>>],
    arrival: impl Fn(usize) -> Arrival,
) -> (Plan, Vec<Segment>) {
    let transcoder = &fixture.runner.transcoder;
    let store = fixture.store();
    let started_unix_ms = (1000.0 * arrival(0).connected_unix_s) as u64;
    let mut submitted = Submitted::from_broadcast(Broadcast {
        owner: "ada".into(),
        stream: "0".into(),
        title: "talk".into(),
        started_unix_ms,
        export: None,
    });
    submitted.submitted_unix_ms = started_unix_ms;
    let beginning = transcoder.begin_broadcast(submitted, recipe, archiving, &connections[0][0]);
    let plan = Box::pin(beginning).await.unwrap();

    let mut timeline = transcoder.read_timeline(&plan).await.unwrap().unwrap();
    let mut batches = Vec::new();
    for recordings in connections {
        for (index, recording) in recordings.iter().enumerate() {
            batches.extend(timeline.append(Recording::parse(recording).unwrap(), arrival(index)));
        }
        batches.extend(timeline.disconnect());
    }
    batches.extend(timeline.end());

    let mut segments = Vec::new();
    for (block, batch) in (0_u64..).zip(batches) {
        segments.extend(build_segments(&plan, &batch, &[block]).unwrap());
        let key = keys::block(&plan.job, &block.to_string());
        store.put(&key, batch.input.into(), "video/mp4").await.unwrap();
    }

    for segment in &segments {
        assert!(transcoder.add_segment(&plan.job, segment).await.unwrap());
    }
    assert!(transcoder.read_timeline(&plan).await.unwrap().is_none(), "it has ended");
    (plan, segments)
}

pub async fn transcode(fixture: &Fixture, plan: &Plan, segments: &[Segment]) -> Outputs {
    let tasks: Vec<_> = segments.iter().map(|segment| segment.task.clone()).collect();
    if plan.broadcast().unwrap().renditions > 0 {
        fixture.runner.run_stage(plan, &tasks).await.unwrap();
    }
    finish(fixture, plan, segments.len()).await
}

/// Archives all segments, with the repairs that `pack` asks for, and assembles the recording.
pub async fn finish(fixture: &Fixture, plan: &Plan, segment_count: usize) -> Outputs {
    pack(fixture, plan, Series::Video, segment_count).await;
    if plan.broadcast().unwrap().rows_lookahead_s.is_some() {
        pack(fixture, plan, Series::Rows, segment_count).await;
    }
    fixture.finish(plan, &[]).await.unwrap()
}

async fn pack(fixture: &Fixture, plan: &Plan, series: Series, segment_count: usize) {
    let end_segment = segment_count as u64;
    let mut start = ArchivePosition::default();
    let mut repairs = 0;
    let mut repairs_empty = true;
    while start.segment < end_segment {
        let pack = Some(PackRange {
            series,
            start: start.clone(),
            end_segment,
            is_last: true,
            repairs_empty,
        });
        let request = Request { pack, ..Request::new(plan, &Task::pack()) };
        let outcome = Box::pin(fixture.runner.transcoder.run(&request)).await;
        assert_eq!(outcome.state, TaskState::Done, "{outcome:?}");

        for tasks in &outcome.stages {
            repairs += tasks.len();
            assert!(repairs <= 2 * segment_count, "{tasks:?} repair nothing");
            fixture.runner.run_stage(plan, tasks).await.unwrap();
        }
        repairs_empty = outcome.archive.is_some();
        start = outcome.archive.unwrap_or(start);
    }
}

/// Returns the number of each frame of a [`COUNTER`] video, modulo 101.
pub fn read_frame_numbers(result: &Outputs) -> Vec<i64> {
    let read_number = |frame: &Vec<u8>| {
        // The frames are decoded to full range, but the counter is in limited range.
        let luma = 16.0 + f64::from(frame[CENTRE_PIXEL]) * 219.0 / 255.0;
        ((luma - 20.0) / 2.0).round() as i64
    };
    decode_frames(&result.file("recording.mp4")).iter().map(read_number).collect()
}

/// Broadcasts 4 s of the frames that `select` keeps. Checks the audio, and that no loss is
/// reported.
async fn check_complete(protocol: Protocol, select: &str, codecs: &str) -> Outputs {
    let fixture = Fixture::new();
    let video = format!("-f lavfi -i {COUNTER},select='{select}',scale=320:180");
    let arguments = format!("{video} -f lavfi -i sine=333:r=44100 -t 4 -fps_mode vfr {codecs}");
    let (plan, segments) = ingest(&fixture, &[record(&fixture, protocol, &arguments)]).await;
    assert!(segments.iter().all(|segment| segment.notes.is_empty()), "{segments:?}");

    let result = transcode(&fixture, &plan, &segments).await;
    assert_eq!(result.finished.reason(), None);
    assert!(result.text("hls.m3u8").contains("RESOLUTION=320x180"));

    // Each sample of a sine follows from the two before it, unless a chunk boundary clicks.
    let audio = decode_samples(&result.file("recording.mp4"), 0, SAMPLE_RATE);
    let audio = &audio[SAMPLE_RATE as usize / 4..15 * SAMPLE_RATE as usize / 4];
    let factor = 2.0 * (std::f64::consts::TAU * 333.0 / f64::from(SAMPLE_RATE)).cos();
    let errors: Vec<f64> =
        audio.windows(3).map(|window| window[2] - factor * window[1] + window[0]).collect();
    assert!(find_peak(&errors) < 0.01 * find_peak(audio), "a click of {}", find_peak(&errors));

    let (blocks, _) = audio.as_chunks::<200>();
    let quietest = blocks.iter().map(|block| find_peak(block)).fold(f64::MAX, f64::min);
    assert!(quietest > 0.7 * 4096.0, "the audio has a gap: {quietest}");
    result
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_recording_has_every_frame_once_also_with_open_gops() {
    let h264 = "X264 -g 50 -sc_threshold 0 -x264-params open-gop=1:bframes=3:b-adapt=0";
    let hevc = "-c:v libx265 -preset ultrafast -x265-params keyint=50:lossless=1 -c:a mp2";

    for (protocol, codecs) in
        [(Protocol::Rtmp, &*format!("{h264} -c:a aac")), (Protocol::Srt, hevc)]
    {
        let result = check_complete(protocol, "1", codecs).await;
        assert_eq!(read_frame_numbers(&result), (0..100).collect::<Vec<_>>(), "{codecs}");
        assert_near(
            probe_frame_times(&result.file("recording.mp4"))[99],
            99.0 / 25.0,
            1e-3,
            "the last frame",
        );
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_rising_frame_rate_loses_no_frame_and_leaves_mp3_without_clicks() {
    let codecs = "X264 -g 25 -sc_threshold 0 -c:a libmp3lame -b:a 192k";
    let result = check_complete(Protocol::Rtmp, "gte(n,50)+not(mod(n,2))", codecs).await;

    let mut numbers = read_frame_numbers(&result);
    numbers.dedup();
    assert_eq!(numbers, (0..50).step_by(2).chain(50..100).collect::<Vec<_>>());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_missing_audio_packet_each_second_adds_no_frame() {
    let fixture = Fixture::new();
    let video = format!("-f lavfi -i {COUNTER},scale=64:36");
    fixture
        .make("whole.flv", &format!("{video} -f lavfi -i sine=r=48000 -t 16 X264 -g 50 -c:a aac"));
    let with_gaps = "-i whole.flv -c copy -bsf:a noise=amount=0:drop=eq(mod(n\\,47)\\,24)";

    let (plan, segments) = ingest(&fixture, &[record(&fixture, Protocol::Rtmp, with_gaps)]).await;
    let numbers = read_frame_numbers(&transcode(&fixture, &plan, &segments).await);
    assert_eq!(numbers, (0..400).map(|number| number % 101).collect::<Vec<_>>());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_frames_that_cannot_be_decoded_are_counted() {
    let fixture = Fixture::new();
    fixture.make("good.mp4", &format!("-f lavfi -i {COUNTER},scale=64:36 -t 1 X264 -bf 0"));
    let damaged = "-i good.mp4 -c copy -bsf:v noise=amount=gte(n\\,22)";

    let (plan, segments) = ingest(&fixture, &[record(&fixture, Protocol::Rtmp, damaged)]).await;
    let reason = transcode(&fixture, &plan, &segments).await.finished.reason().unwrap();
    assert!(reason.starts_with("3 frames could not be decoded."), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_publisher_returns_with_another_resolution_rare_keyframes_and_no_audio() {
    let fixture = Fixture::new();
    let connections = [
        format!("-f lavfi -i {COUNTER},scale=320:180,setsar=1 -f lavfi -i sine -t 4 X264"),
        format!("-f lavfi -i {COUNTER},scale=240:240,setsar=1 -t 7 X264 -sc_threshold 0"),
    ];
    let connections = connections.map(|arguments| record(&fixture, Protocol::Rtmp, &arguments));

    let (plan, segments) = ingest(&fixture, &connections).await;
    let notes = segments[segments.len() - 2].notes.join(" ");
    for expected in ["no audio", "Keyframes are 7 s apart", "changed to 240 × 240"] {
        assert!(notes.contains(expected), "{notes}");
    }
    assert!(segments.iter().all(|segment| segment.durations.video_s <= 3.0), "{segments:?}");

    let result = transcode(&fixture, &plan, &segments).await;
    let file = result.file("recording.mp4");
    let numbers = read_frame_numbers(&result);
    let reconnect = 1 + numbers[1..].iter().position(|number| *number == 0).unwrap();
    assert_eq!(reconnect, 100, "{numbers:?}");
    let expected: Vec<_> = (0..170).map(|number| number % 101).collect();
    assert_eq!(numbers[reconnect..][..170], expected);

    // The square video must be pillarboxed. If it were stretched, this pixel would be 98.
    assert_eq!(probe_video(&file)["width"], 320);
    let brightness = f64::from(decode_frames(&file)[140][LEFT_EDGE_PIXEL]);
    assert_near(brightness, 0.0, 3.0, "the brightness of a bar");

    let audio = decode_samples(&file, 0, SAMPLE_RATE);
    let audio_s = audio.len() as f64 / f64::from(SAMPLE_RATE);
    assert_near(audio_s, probe_duration_s(&file), 0.05, "the duration of the audio");
    assert!(find_peak(&audio[..SAMPLE_RATE as usize]) > 3000.0);
    assert!(find_peak(&audio[5 * SAMPLE_RATE as usize..]) < 10.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_dropped_renditions_are_encoded_later_and_a_lost_segment_is_black() {
    let fixture = Fixture::new();
    let arguments = format!("-f lavfi -i {COUNTER},scale=854:480 -t 5 X264 -g 50 -sc_threshold 0");
    let (plan, segments) = ingest(&fixture, &[record(&fixture, Protocol::Rtmp, &arguments)]).await;
    let store = fixture.store();
    let id = &plan.job;
    assert_eq!(plan.broadcast().unwrap().renditions, 2);

    // A second live ingest cannot replace a segment that is already recorded.
    let rival = build_segments(&plan, &build_empty_batch(&plan), &[9]).unwrap().remove(0);
    assert!(!fixture.runner.transcoder.add_segment(id, &rival).await.unwrap());

    store.put(&keys::block(id, "1"), "wrong".into(), "video/mp4").await.unwrap();
    let request = Request { dropped_renditions: 1, ..Request::new(&plan, &segments[0].task) };
    assert_eq!(fixture.runner.transcoder.run(&request).await.state, TaskState::Done);
    let artifacts = store.list(&keys::artifact(id, "")).await.unwrap();
    let names: Vec<_> = artifacts.iter().filter_map(|key| key.rsplit('/').next()).collect();
    assert_eq!(names, ["a0.mp4", "live-a0-0.m4s", "live-v1-0.m4s", "live.m3u8", "v1.mp4"]);

    // No other task needs to run first, because `pack` asks for the segments that are missing.
    let result = finish(&fixture, &plan, segments.len()).await;
    assert!(result.finished.reason().unwrap().contains("left empty"));
    assert_eq!(result.text("hls.m3u8").matches("RESOLUTION").count(), 2);

    let numbers = read_frame_numbers(&result);
    assert_eq!(numbers[49], 49);
    // Black is darker than frame 0, so it reads as a negative number.
    assert!(numbers[50..100].iter().all(|number| *number < 0), "{numbers:?}");
    assert_eq!(numbers[100], 100);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_unreadable_audio_is_left_out_only_if_the_driver_allows_it() {
    let fixture = Fixture::new();
    let arguments = format!("-f lavfi -i {COUNTER},scale=64:36 -f lavfi -i sine -t 1 X264");
    let (plan, segments) = ingest(&fixture, &[record(&fixture, Protocol::Rtmp, &arguments)]).await;

    let mut task = segments[0].task.clone();
    let Work::Live { chunk, sha256 } = &mut task.work else { panic!("it is no live task") };
    let key = keys::block(&plan.job, "0");
    let mut block = fixture.store().get(&key).await.unwrap().unwrap().to_vec();
    block[chunk.video_bytes as usize..].fill(0);
    *sha256 = hash::digest(&block);
    fixture.store().put(&key, block.into(), "video/mp4").await.unwrap();

    let first = Request { needs_all_tracks: true, ..Request::new(&plan, &task) };
    assert_eq!(fixture.runner.transcoder.run(&first).await.state, TaskState::Failed);

    let retry = Request { needs_all_tracks: false, ..first };
    let outcome = fixture.runner.transcoder.run(&retry).await;
    assert!(outcome.state == TaskState::Done && outcome.is_degraded, "{outcome:?}");
}

/// Returns a batch whose segment 0 has no frames, and so differs from the real one.
fn build_empty_batch(plan: &Plan) -> ChunkBatch {
    let source = plan.spec.source.as_ref().unwrap();
    Timeline::new(source.video_track.as_ref().unwrap(), Cutting::ConstantRate, None).end().remove(0)
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_broadcast_keeps_its_closed_captions() {
    let fixture = Fixture::new();
    make_captioned_clip(&fixture);
    let recordings = record(&fixture, Protocol::Rtmp, "-i captioned.mp4 -c copy");
    let (plan, segments) = ingest(&fixture, &[recordings]).await;

    let result = transcode(&fixture, &plan, &segments).await;
    assert_eq!(read_caption_words(&result.file("recording.mp4")), CAPTION_WORDS);
    assert!(result.text("hls.m3u8").contains("TYPE=CLOSED-CAPTIONS"));
    assert!(result.text("hls.mpd").contains("cea-608"));
    let live_master = fixture.runner.store.path(&keys::artifact(&plan.job, "live.m3u8"));
    assert!(fs::read_to_string(live_master).unwrap().contains("TYPE=CLOSED-CAPTIONS"));
}
