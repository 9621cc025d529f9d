//! Broadcasts, from the FLV or MPEG-TS of a publisher to the result.

use std::fs;
use std::process::Command;

use vp_jobs::keys;
use vp_jobs::live::Segment;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Request, TaskState};
use vp_media::live::{self, Protocol, Recording};

use crate::fixture::{Cluster, Job, Made};
use crate::player::{assert_near, frames, length_s, peak, samples, times, video};

const RATE: u32 = 48_000;
/// The brightness of frame N is 20 + 2 × (N mod 101).
const COUNTER: &str = "color=s=2x2:r=25,geq=lum=20+2*mod(N\\,101):cb=128:cr=128";

/// The recordings of a connection that sends what ffmpeg makes with these arguments.
fn record(cluster: &Cluster, protocol: Protocol, arguments: &str) -> Vec<Vec<u8>> {
    let name = if protocol == Protocol::Rtmp { "sent.flv" } else { "sent.ts" };
    let sent = fs::File::open(cluster.make(name, arguments)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(live::record(protocol, 0)).current_dir(&directory).stdin(sent);
    let output = ffmpeg.output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let mut paths = Vec::from_iter(fs::read_dir(&directory).unwrap().map(|it| it.unwrap().path()));
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Does the work of the entrance and of Kafka.
async fn take_in(cluster: &Cluster, connections: &[Vec<Vec<u8>>]) -> (Job, Vec<Segment>) {
    let transcoder = &cluster.transcoder;
    let store = &cluster.transcoder.store;
    let submitted = Submitted::now("uploads", "ada/0/talk", "0", 0, vp_jobs::live::RECIPE);
    let plan = Box::pin(transcoder.begin_broadcast(submitted, &connections[0][0])).await.unwrap();
    let mut timeline = transcoder.read_timeline(&plan).await.unwrap().unwrap();
    let mut all = Vec::new();
    for recordings in connections {
        for recording in recordings {
            all.extend(timeline.append(Recording::parse(recording).unwrap(), 60.0));
        }
        all.extend(timeline.disconnect());
    }
    all.extend(timeline.end());
    let mut segments = Vec::new();
    for (block, appended) in (0_u64..).zip(all) {
        segments.extend(vp_transcode::live::segments(&plan, &appended, &[block]).unwrap());
        let key = keys::block(&plan.job, &block.to_string());
        store.put("results", &key, appended.input.into(), "video/mp4").await.unwrap();
    }
    for segment in &segments {
        assert!(transcoder.add_segment(&plan.job, segment).await.unwrap());
    }
    assert!(transcoder.read_timeline(&plan).await.unwrap().is_none(), "it has ended");
    let tasks = store.read("results", &keys::tasks(&plan.job)).await.unwrap().unwrap();
    (Job { plan, tasks }, segments)
}

async fn transcode(cluster: &Cluster, job: &Job, segments: &[Segment]) -> Made {
    let tasks: Vec<_> = segments.iter().map(|segment| segment.task.clone()).collect();
    cluster.finish(job, &tasks).await.unwrap()
}

/// The number of each frame, modulo 101.
fn counted(made: &Made) -> Vec<i64> {
    let number = |frame: &Vec<u8>| (f64::from(frame[9 * 32 + 16]) * 219.0 / 255.0 - 4.0) / 2.0;
    frames(&made.file("recording.mp4")).iter().map(|frame| number(frame).round() as i64).collect()
}

/// Broadcasts 4 s of the frames that `select` keeps. Checks the audio, and that no loss is
/// reported.
async fn check_complete(protocol: Protocol, select: &str, codecs: &str) -> Made {
    let cluster = Cluster::start().await;
    let video = format!("-f lavfi -i {COUNTER},select='{select}',scale=320:180");
    let arguments = format!("{video} -f lavfi -i sine=333:r=44100 -t 4 -fps_mode vfr {codecs}");
    let (job, segments) = take_in(&cluster, &[record(&cluster, protocol, &arguments)]).await;
    assert!(segments.iter().all(|segment| segment.notes.is_empty()), "{segments:?}");
    let made = transcode(&cluster, &job, &segments).await;
    assert_eq!(made.finished.reason, None);
    assert!(made.text("hls.m3u8").contains("RESOLUTION=320x180"));

    // Each sample of a tone follows from the two before it. A seam would not.
    let audio = samples(&made.file("recording.mp4"), 0, RATE);
    let audio = &audio[RATE as usize / 4..15 * RATE as usize / 4];
    let factor = 2.0 * (std::f64::consts::TAU * 333.0 / f64::from(RATE)).cos();
    let errors: Vec<f64> = audio.windows(3).map(|it| it[2] - factor * it[1] + it[0]).collect();
    assert!(peak(&errors) < 0.01 * peak(audio), "a seam of {}", peak(&errors));
    let quietest = audio.chunks_exact(200).map(peak).fold(f64::MAX, f64::min);
    assert!(quietest > 0.7 * 4096.0, "the audio has a gap: {quietest}");
    made
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_recording_has_every_frame_once_also_with_open_gops() {
    let h264 = "X264 -g 50 -sc_threshold 0 -x264-params open-gop=1:bframes=3:b-adapt=0";
    let hevc = "-c:v libx265 -preset ultrafast -x265-params keyint=50:lossless=1 -c:a mp2";
    for (protocol, codecs) in
        [(Protocol::Rtmp, &*format!("{h264} -c:a aac")), (Protocol::Srt, hevc)]
    {
        let made = check_complete(protocol, "1", codecs).await;
        assert_eq!(counted(&made), Vec::from_iter(0..100), "{codecs}");
        assert_near(times(&made.file("recording.mp4"))[99], 99.0 / 25.0, 1e-3, "the last frame");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_rising_frame_rate_loses_no_frame_and_leaves_mp3_without_seams() {
    let codecs = "X264 -g 25 -sc_threshold 0 -c:a libmp3lame -b:a 192k";
    let made = check_complete(Protocol::Rtmp, "gte(n,50)+not(mod(n,2))", codecs).await;
    let mut found = counted(&made);
    found.dedup();
    assert_eq!(found, Vec::from_iter((0..50).step_by(2).chain(50..100)));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn frames_that_cannot_be_decoded_are_counted() {
    let cluster = Cluster::start().await;
    cluster.make("good.mp4", &format!("-f lavfi -i {COUNTER},scale=64:36 -t 1 X264 -bf 0"));
    let damaged = "-i good.mp4 -c copy -bsf:v noise=amount=gte(n\\,22)";
    let (job, segments) = take_in(&cluster, &[record(&cluster, Protocol::Rtmp, damaged)]).await;
    let reason = transcode(&cluster, &job, &segments).await.finished.reason.unwrap();
    assert!(reason.starts_with("3 frames could not be decoded."), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_publisher_returns_with_another_size_rare_keyframes_and_no_audio() {
    let cluster = Cluster::start().await;
    let connections = [
        format!("-f lavfi -i {COUNTER},scale=320:180,setsar=1 -f lavfi -i sine -t 4 X264"),
        format!("-f lavfi -i {COUNTER},scale=240:240,setsar=1 -t 7 X264 -sc_threshold 0"),
    ];
    let connections = connections.map(|arguments| record(&cluster, Protocol::Rtmp, &arguments));
    let (job, segments) = take_in(&cluster, &connections).await;
    let notes = segments[segments.len() - 2].notes.join(" ");
    for wanted in ["no audio", "Keyframes are 7 s apart", "changed to 240 × 240"] {
        assert!(notes.contains(wanted), "{notes}");
    }
    assert!(segments.iter().all(|segment| segment.durations.video_s <= 3.0), "{segments:?}");
    let made = transcode(&cluster, &job, &segments).await;
    let file = made.file("recording.mp4");
    let found = counted(&made);
    let second = 1 + found[1..].iter().position(|number| *number == 0).unwrap();
    assert_eq!(second, 100, "{found:?}");
    assert_eq!(found[second..][..170], Vec::from_iter((0..170).map(|number| number % 101)));
    assert_eq!(video(&file)["width"], 320);
    // The encoder is lossy. A stretched picture would have 98 there.
    assert_near(f64::from(frames(&file)[140][9 * 32]), 0.0, 3.0, "the brightness of a bar");
    let audio = samples(&file, 0, RATE);
    assert_near(audio.len() as f64 / f64::from(RATE), length_s(&file), 0.05, "length of the audio");
    assert!(peak(&audio[..RATE as usize]) > 3000.0 && peak(&audio[5 * RATE as usize..]) < 10.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn dropped_sizes_are_made_at_the_end_and_a_lost_segment_is_black() {
    let cluster = Cluster::start().await;
    let arguments = format!("-f lavfi -i {COUNTER},scale=854:480 -t 5 X264 -g 50 -sc_threshold 0");
    let (job, segments) = take_in(&cluster, &[record(&cluster, Protocol::Rtmp, &arguments)]).await;
    let store = &cluster.transcoder.store;
    let id = &job.plan.job;
    assert_eq!(job.plan.live_sizes, Some(2));
    // The record of another entrance stays.
    let mut other = vp_transcode::live::segments(&job.plan, &empty_first(&job), &[9]).unwrap();
    assert!(!cluster.transcoder.add_segment(id, &other.remove(0)).await.unwrap());

    store.put("results", &keys::block(id, "1"), "wrong".into(), "video/mp4").await.unwrap();
    let task = segments[0].task.clone();
    let reduced = cluster
        .transcoder
        .run(&Request { plan: job.plan.clone(), task, nice: 0, dropped: 1 })
        .await;
    assert_eq!(reduced.state, TaskState::Done);
    let artifacts = store.list("results", &keys::artifact(id, "")).await.unwrap();
    let names =
        Vec::from_iter(artifacts.iter().filter_map(|artifact| artifact.key.rsplit('/').next()));
    assert_eq!(names, ["a0.mp4", "live-a0-0.m4s", "live-v1-0.m4s", "live.m3u8", "v1.mp4"]);

    // `assemble` asks for all segments.
    let made = cluster.finish(&job, &[]).await.unwrap();
    assert!(made.finished.reason.as_ref().unwrap().contains("left empty"));
    assert_eq!(made.text("hls.m3u8").matches("RESOLUTION").count(), 2);
    let found = counted(&made);
    // Black is darker than the frame 0.
    assert!(found[49] == 49 && found[50..100].iter().all(|it| *it < 0) && found[100] == 100);
}

/// A segment 0 that differs from any with pictures.
fn empty_first(job: &Job) -> vp_media::live::Appended {
    let source = job.plan.spec.source.as_ref().unwrap();
    vp_media::live::Timeline::new(source.video_track.as_ref().unwrap(), None).end().remove(0)
}
