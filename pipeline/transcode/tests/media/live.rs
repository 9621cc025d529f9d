//! Tests broadcasts, from the FLV or MPEG-TS that a publisher sends to the job's outputs.

use std::fs;
use std::path::Path;
use std::process::Command;

use vp_jobs::archive::{ArchivePosition, PackRange, Retention, Series};
use vp_jobs::input::Broadcast;
use vp_jobs::records::Submitted;
use vp_jobs::segment::Segment;
use vp_jobs::tasks::{Finished, Request, Sequel, Task, TaskState, Tasks};
use vp_jobs::{Plan, Recipe, keys};
use vp_media::live::{self, Arrival, AudioMode, Protocol};
use vp_media::model::recipe::LiveVideo;
use vp_transcode::live::{Archiving, RecordingReader, build_segment};
use vp_transcode::local::TaskFailure;
use vp_transcode::planning::Job;
use vp_transcode::segments::Segments;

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

    let is_aac = !arguments.contains("mp2") && !arguments.contains("mp3");
    let audio_mode = if is_aac { AudioMode::Copy } else { AudioMode::Encode };

    let directory = tempfile::tempdir().unwrap();
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg
        .args(live::build_recorder_arguments(protocol, audio_mode, 0))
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

/// Does the work of live ingest but for its parts, given the recordings of each connection.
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

    let mut timeline = transcoder.resume_broadcast(&plan).await.unwrap().timeline.unwrap();
    let mut reader = RecordingReader::default();
    let mut chunks = Vec::new();
    for recordings in connections {
        for (index, file) in recordings.iter().enumerate() {
            for recording in Box::pin(reader.read(file, index == 0)).await.unwrap() {
                chunks.extend(timeline.append(recording, arrival(index)));
            }
        }
        chunks.extend(timeline.disconnect());
    }
    chunks.extend(timeline.end());

    let stored = Segments::as_sent(&*transcoder.store, &plan);
    let mut segments = Vec::new();
    for chunk in chunks {
        let segment = build_segment(&plan, chunk).unwrap();
        assert!(stored.add(&segment).await.unwrap());
        segments.push(stored.read(segment.record.number).await.unwrap().unwrap());
    }
    assert!(transcoder.resume_broadcast(&plan).await.unwrap().timeline.is_none(), "it has ended");
    (plan, segments)
}

/// Archives all segments, with the tasks that `pack` asks for, and makes the recording.
pub async fn transcode(fixture: &Fixture, plan: &Plan, segments: &[Segment]) -> Outputs {
    archive(fixture, plan, segments).await;
    assemble(fixture, plan).await.unwrap()
}

pub async fn archive(fixture: &Fixture, plan: &Plan, segments: &[Segment]) {
    let planned = plan.broadcast().unwrap();
    if planned.renditions > 0 {
        pack(fixture, plan, Series::Video, segments).await;
    }
    if planned.rows_lookahead_s.is_some() {
        pack(fixture, plan, Series::Rows, segments).await;
    }
}

async fn pack(fixture: &Fixture, plan: &Plan, series: Series, segments: &[Segment]) {
    let last = segments.last().unwrap();
    let end_segment = last.number + 1;
    let end_s = last.start_s + last.duration_s;
    let mut start = ArchivePosition::default();
    let mut repairs = 0;
    while start.segment < end_segment {
        let pack = Some(PackRange { series, start: start.clone(), end_segment, end_s });
        let request = Request { pack, ..Request::new(plan, &Task::pack()) };
        let outcome = Box::pin(fixture.runner.transcoder.run(&request)).await;
        assert_eq!(outcome.state, TaskState::Done, "{outcome:?}");

        for tasks in &outcome.stages {
            repairs += tasks.len();
            assert!(repairs <= segments.len(), "{tasks:?} repair nothing");
            fixture.runner.run_stage(plan, tasks).await.unwrap();
        }
        start = outcome.archive.unwrap_or(start);
    }
}

/// Does the driver's work for a recording or an export.
pub async fn assemble(fixture: &Fixture, plan: &Plan) -> Result<Outputs, TaskFailure> {
    let outcome = fixture.runner.run_task(plan, &Task::assemble()).await?;
    let Some(Sequel { joined, spec }) = outcome.sequel else {
        return Ok(fixture.copy_outputs(outcome.finished.unwrap()));
    };
    let copies: Finished = joined.finished.clone();
    let plan = Plan { joined: Some(joined), spec, ..plan.clone() };

    let read = |key: String| fs::read(fixture.runner.store.path(&key)).unwrap();
    let tasks: Tasks = serde_json::from_slice(&read(keys::tasks(&plan.job))).unwrap();
    fixture.runner.run_stage(&plan, &tasks.indexing[0]).await?;
    let job = Job {
        plan: serde_json::from_slice(&read(keys::report(&plan.job, "plan"))).unwrap(),
        tasks: serde_json::from_slice(&read(keys::tasks(&plan.job))).unwrap(),
    };
    Ok(fixture.copy_outputs(copies.merge(fixture.runner.run(&job).await?)))
}

/// Returns the number of each frame of a [`COUNTER`] video, modulo 101.
pub fn read_frame_numbers(result: &Outputs) -> Vec<i64> {
    read_numbers_in(&result.file("recording.mp4"))
}

pub fn read_numbers_in(file: &Path) -> Vec<i64> {
    let read_number = |frame: &Vec<u8>| {
        // The frames are decoded to full range, but the counter is in limited range.
        let luma = 16.0 + f64::from(frame[CENTRE_PIXEL]) * 219.0 / 255.0;
        ((luma - 20.0) / 2.0).round() as i64
    };
    decode_frames(file).iter().map(read_number).collect()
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
    assert!(result.names().contains(&"poster.jpg"));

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

    let numbers = read_frame_numbers(&result);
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
    let result = transcode(&fixture, &plan, &segments).await;
    assert_eq!(read_frame_numbers(&result), (0..400).map(|n| n % 101).collect::<Vec<_>>());
    let audio = decode_samples(&result.file("recording.mp4"), 0, SAMPLE_RATE);
    assert_near(audio.len() as f64 / f64::from(SAMPLE_RATE), 16.0, 0.05, "the audio's duration");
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
        format!("-f lavfi -i {COUNTER},scale=320:180,setsar=1 -f lavfi -i sine -t 4 X264 -c:a aac"),
        format!("-f lavfi -i {COUNTER},scale=240:240,setsar=1 -t 7 X264 -sc_threshold 0"),
    ];
    let connections = connections.map(|arguments| record(&fixture, Protocol::Rtmp, &arguments));

    let (plan, segments) = ingest(&fixture, &connections).await;
    let notes = segments[segments.len() - 2].notes.join(" ");
    assert!(notes.contains("no audio") && notes.contains("Keyframes are 7 s apart"), "{notes}");
    assert!(segments.iter().all(|segment| segment.duration_s.round() <= 3.0), "{segments:?}");

    let result = transcode(&fixture, &plan, &segments).await;
    assert_eq!(read_frame_numbers(&result), (0..100).collect::<Vec<_>>());
    let second = result.file("recording-2.mp4");
    assert_eq!(read_numbers_in(&second), (0..175).map(|n| n % 101).collect::<Vec<_>>());
    assert_eq!(probe_video(&second)["width"], 240);

    let audio = decode_samples(&second, 0, SAMPLE_RATE);
    assert_near(audio.len() as f64 / f64::from(SAMPLE_RATE), 7.0, 0.05, "the audio's duration");
    assert!(find_peak(&audio[SAMPLE_RATE as usize..]) < 10.0);

    // The ladder has both, and the square video is pillarboxed. Stretched, this pixel would be 98.
    let ladder = result.file("hls.m3u8");
    assert_near(probe_duration_s(&ladder), 11.0, 0.2, "the ladder's duration");
    let last_frame = decode_frames(&ladder).pop().unwrap();
    assert_near(f64::from(last_frame[LEFT_EDGE_PIXEL]), 0.0, 3.0, "the brightness of a bar");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn only_what_browsers_cannot_play_or_is_smaller_is_encoded_for_viewers() {
    let open_gops = "X264 -x264-params open-gop=1:bframes=3:b-adapt=0:keyint=50:scenecut=0";
    // Each case has the codec and the size, and the rendition that its second segment needs.
    for (codec, size, rendition) in [
        ("X264 -g 50 -sc_threshold 0", "640:360", None),
        ("X264 -g 150 -sc_threshold 0", "854:480", Some(2)),
        (open_gops, "320:180", Some(1)),
    ] {
        let fixture = Fixture::new();
        let arguments = format!("-f lavfi -i {COUNTER},scale={size},setsar=1 -t 6 {codec}");
        let recordings = record(&fixture, Protocol::Rtmp, &arguments);
        let (plan, segments) = ingest(&fixture, &[recordings]).await;
        let segment = &segments[1];
        assert_eq!(segment.is_playable, codec != open_gops);
        assert_eq!(segment.task.as_ref().map(|_| segment.first_rendition), rendition);
        let Some((task, index)) = segment.task.as_ref().zip(rendition) else { continue };

        let request = Request { first_rendition: rendition, ..Request::new(&plan, task) };
        assert_eq!(Box::pin(fixture.runner.transcoder.run(&request)).await.state, TaskState::Done);
        let [init, media] = [format!("v{index}.mp4"), format!("live-v{index}-1.m4s")]
            .map(|name| fixture.runner.store.path(&keys::artifact(&plan.job, &name)));
        let numbers = read_numbers_in(&fixture.concatenate("segment.mp4", &[&init, &media]));

        let first = segments[0].frames.cast_signed();
        let expected = (first..first + segment.frames.cast_signed()).map(|number| number % 101);
        assert!(numbers.len() as u64 == segment.frames, "{codec}: {numbers:?}");
        assert!(numbers.iter().zip(expected).all(|(n, due)| (n - due).abs() <= 1), "{numbers:?}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn only_a_real_change_within_a_connection_begins_another_file() {
    let hevc = "-c:v libx265 -preset ultrafast -x265-params keyint=25:open-gop=0:log-level=error";
    for (codec, tag) in [("X264 -g 25", "avc1"), (hevc, "hvc1")] {
        let fixture = Fixture::new();
        // Only the parameter sets of the second clip differ, and only the third one's pixel shape.
        let clips = ["setsar=1 -crf 20", "setsar=1 -crf 12", "setsar=2", "scale=96:64,setsar=1"];
        let mut list = String::new();
        for (number, options) in clips.iter().enumerate() {
            let input = format!("-f lavfi -i {COUNTER},scale=64:64 -t 2 {codec} -vf {options}");
            fixture.make(&format!("{number}.ts"), &input);
            list += &format!("file {number}.ts\nduration 2\n");
        }
        fs::write(fixture.path("list.txt"), list).unwrap();
        let recordings = record(&fixture, Protocol::Srt, "-f concat -i list.txt -c copy");
        let recipe = Recipe { live_video: LiveVideo::Copy, ..live::recipe() };
        let (plan, segments) = ingest_with(&fixture, recipe, &[recordings]).await;
        let result = transcode(&fixture, &plan, &segments).await;

        for (name, frames, width, shape) in [
            ("recording.mp4", 100, 64, "1:1"),
            ("recording-2.mp4", 50, 64, "2:1"),
            ("recording-3.mp4", 50, 96, "3:2"),
        ] {
            let video = probe_video(&result.file(name));
            assert_eq!(video["codec_tag_string"], tag);
            assert_eq!(
                (&video["width"], &video["display_aspect_ratio"]),
                (&width.into(), &shape.into())
            );
            let numbers = read_numbers_in(&result.file(name));
            assert!(numbers.iter().zip(0..).all(|(n, index)| (n - index % 50).abs() <= 1));
            assert_eq!(numbers.len(), frames, "{name} of {tag}");

            // Both encoders write their settings into an SEI message.
            let bytes = fs::read(result.file(name)).unwrap();
            assert!(!bytes.windows(8).any(|text| text == b"options:"), "{name} of {tag}");
        }
    }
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
    assert!(segments[0].has_closed_captions);
}
