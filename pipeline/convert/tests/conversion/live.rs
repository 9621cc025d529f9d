//! Broadcasts, from the recordings of a real MediaMTX with the settings of its role.

use std::fs;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use vp_jobs::keys;
use vp_jobs::live::Segment;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Request, TaskState};
use vp_testkit::program::Program;

use crate::fixture::{Cluster, Job, Made};
use crate::player::{assert_near, call, frames, length_s, peak, samples, times, video};

const RATE: u32 = 48_000;
/// The brightness of frame N is 20 + 2 × (N mod 101).
const COUNTER: &str = "color=s=2x2:r=25,geq=lum=20+2*mod(N\\,101):cb=128:cr=128";

fn is_recording(server: &Program) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().flatten();
    let mut files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    files.any(|file| file.iter().any(|name| name == "recordings"))
}

/// Sends these files one after another in real time, and returns the recordings.
async fn record(cluster: &Cluster, protocol: &str, files: &[&str]) -> Vec<Vec<u8>> {
    let address = vp_testkit::address(vp_testkit::next_subnet(), 3);
    let template = include_str!("../../../../roles/live/mediamtx.yml.j2");
    let is_kept = |line: &&str| !line.starts_with("auth") && !line.starts_with("api");
    let settings = Vec::from_iter(template.lines().filter(is_kept)).join("\n");
    let settings = settings
        .replace("{{ node.address }}", &address.to_string())
        .replace("{{ ports.rtmp }}", "1935")
        .replace("{{ ports.srt }}", "8890")
        .replace("{{ data_dir }}", &cluster.path("").to_string_lossy());
    fs::write(cluster.path("mediamtx.yml"), settings).unwrap();
    let mut command = Command::new(vp_testkit::components().join("mediamtx/bin/mediamtx"));
    command.arg(cluster.path("mediamtx.yml"));
    let mut server = Program::start(command, &cluster.path("mediamtx.log")).unwrap();
    let limit = Duration::from_secs(60);
    vp_testkit::wait_until("it listens", limit, async || TcpStream::connect((address, 1935)).ok())
        .await;
    for (number, file) in files.iter().enumerate() {
        let target = match protocol {
            "rtmp" => format!("flv rtmp://{address}/ada/{number}"),
            _ => format!("mpegts srt://{address}:8890?pkt_size=1316&streamid=publish:ada/{number}"),
        };
        call("ffmpeg", &cluster.path(""), &format!("-nostdin -re -i {file} -c copy -f {target}"));
    }
    // On a busy machine the server may still be reading what the publisher has sent.
    let has_finished = async || (!is_recording(&server)).then_some(());
    vp_testkit::wait_until("it has closed its files", limit, has_finished).await;
    server.signal(vp_testkit::processes::Signal::SIGINT);
    vp_testkit::wait_until("it has ended", limit, async || server.ended()).await;
    let folders = (0..files.len()).map(|number| cluster.path(&format!("recordings/ada/{number}")));
    let mut paths: Vec<_> = folders
        .flat_map(|folder| fs::read_dir(folder).unwrap())
        .map(|it| it.unwrap().path())
        .collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Does the work of the entrance and of Kafka.
async fn take_in(cluster: &Cluster, recordings: &[Vec<u8>]) -> (Job, Vec<Segment>) {
    let (converter, store) = (&cluster.converter, &cluster.converter.store);
    let submitted = Submitted::now("uploads", "ada/0/talk", "0", 0, vp_jobs::live::RECIPE);
    let plan = Box::pin(converter.begin_broadcast(submitted, &recordings[0])).await.unwrap();
    let mut timeline = converter.read_timeline(&plan).await.unwrap().unwrap();
    let mut all: Vec<_> = recordings.iter().map(|one| timeline.append(one).unwrap()).collect();
    all.push(timeline.end());
    let mut segments = Vec::new();
    for (block, appended) in (0_u64..).zip(all) {
        segments.extend(vp_convert::live::segments(&plan, &appended, &[block]).unwrap());
        let key = keys::block(&plan.job, &block.to_string());
        store.put("results", &key, appended.input.into(), "video/mp4").await.unwrap();
    }
    for segment in &segments {
        assert!(converter.add_segment(&plan.job, segment).await.unwrap());
    }
    assert!(converter.read_timeline(&plan).await.unwrap().is_none(), "it has ended");
    let tasks = store.read("results", &keys::tasks(&plan.job)).await.unwrap().unwrap();
    (Job { plan, tasks }, segments)
}

async fn convert(cluster: &Cluster, job: &Job, segments: &[Segment]) -> Made {
    let tasks: Vec<_> = segments.iter().map(|segment| segment.task.clone()).collect();
    cluster.finish(job, &tasks).await.unwrap()
}

/// The number of each frame, modulo 101.
fn counted(made: &Made) -> Vec<i64> {
    let number = |frame: &Vec<u8>| (f64::from(frame[9 * 32 + 16]) * 219.0 / 255.0 - 4.0) / 2.0;
    frames(&made.file("recording.mp4")).iter().map(|frame| number(frame).round() as i64).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_a_recording_has_every_frame_once_and_sound_without_seams() {
    for protocol in ["rtmp", "srt"] {
        let cluster = Cluster::start().await;
        let source = format!("-f lavfi -i {COUNTER},scale=320:180 -f lavfi -i sine=333:r=44100");
        cluster.make("sent.mp4", &format!("{source} -t 7 X264 -g 50 -sc_threshold 0"));
        let (job, segments) =
            take_in(&cluster, &record(&cluster, protocol, &["sent.mp4"]).await).await;
        assert!(segments.iter().all(|segment| segment.notes.is_empty()), "{segments:?}");
        let made = convert(&cluster, &job, &segments).await;
        let (found, file) = (counted(&made), made.file("recording.mp4"));
        // MediaMTX does not write the last frames of a connection.
        assert!(found.len() >= 160, "{protocol}: {} frames", found.len());
        assert_eq!(found[..160], Vec::from_iter((0..160).map(|number| number % 101)), "{protocol}");
        assert_near(times(&file)[159], 159.0 / 25.0, 1e-3, "the time of a frame");
        assert_eq!(made.finished.reason, None);
        assert!(made.text("hls.m3u8").contains("RESOLUTION=320x180"));

        // Each sample of a tone follows from the two before it. A seam would not.
        let sound = &samples(&file, 0, RATE)[RATE as usize / 4..6 * RATE as usize];
        let factor = 2.0 * (std::f64::consts::TAU * 333.0 / f64::from(RATE)).cos();
        let errors: Vec<f64> = sound.windows(3).map(|it| it[2] - factor * it[1] + it[0]).collect();
        assert!(peak(&errors) < 0.01 * peak(sound), "{protocol}: {}", peak(&errors));
        let quietest = sound.chunks_exact(200).map(peak).fold(f64::MAX, f64::min);
        assert!(quietest > 0.7 * 4096.0, "{protocol}: the sound has a gap: {quietest}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_a_sender_returns_with_another_size_rare_key_frames_and_no_sound() {
    let cluster = Cluster::start().await;
    cluster.make(
        "first.mp4",
        &format!("-f lavfi -i {COUNTER},scale=320:180,setsar=1 -f lavfi -i sine -t 4 X264"),
    );
    cluster.make(
        "second.mp4",
        &format!("-f lavfi -i {COUNTER},scale=240:240,setsar=1 -t 7 X264 -sc_threshold 0"),
    );
    let recordings = record(&cluster, "rtmp", &["first.mp4", "second.mp4"]).await;
    let (job, segments) = take_in(&cluster, &recordings).await;
    let notes = segments[segments.len() - 2].notes.join(" ");
    for wanted in ["no sound", "Key frames are 7 s apart", "changed to 240 × 240"] {
        assert!(notes.contains(wanted), "{notes}");
    }
    assert!(segments.iter().all(|segment| segment.durations.video_s <= 3.0), "{segments:?}");
    let made = convert(&cluster, &job, &segments).await;
    let (file, found) = (made.file("recording.mp4"), counted(&made));
    let second = 1 + found[1..].iter().position(|number| *number == 0).unwrap();
    assert!((98..=100).contains(&second), "{found:?}");
    assert_eq!(found[second..][..170], Vec::from_iter((0..170).map(|number| number % 101)));
    assert_eq!(video(&file)["width"], 320);
    // The encoder is lossy. A stretched picture would have 98 there.
    assert_near(f64::from(frames(&file)[140][9 * 32]), 0.0, 3.0, "the brightness of a bar");
    let sound = samples(&file, 0, RATE);
    assert_near(sound.len() as f64 / f64::from(RATE), length_s(&file), 0.05, "length of the sound");
    assert!(peak(&sound[..RATE as usize]) > 3000.0 && peak(&sound[5 * RATE as usize..]) < 10.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_dropped_sizes_are_made_at_the_end_and_a_lost_segment_is_black() {
    let cluster = Cluster::start().await;
    cluster.make(
        "sent.mp4",
        &format!("-f lavfi -i {COUNTER},scale=854:480 -t 5 X264 -g 50 -sc_threshold 0"),
    );
    let (job, segments) = take_in(&cluster, &record(&cluster, "rtmp", &["sent.mp4"]).await).await;
    let (store, id) = (&cluster.converter.store, &job.plan.job);
    assert_eq!(job.plan.live_sizes, Some(2));
    // The record of another entrance stays.
    let mut other = vp_convert::live::segments(&job.plan, &empty_first(&job), &[9]).unwrap();
    assert!(!cluster.converter.add_segment(id, &other.remove(0)).await.unwrap());

    store.put("results", &keys::block(id, "1"), "wrong".into(), "video/mp4").await.unwrap();
    let task = segments[0].task.clone();
    let reduced =
        cluster.converter.run(&Request { plan: job.plan.clone(), task, nice: 0, dropped: 1 }).await;
    assert_eq!(reduced.state, TaskState::Done);
    let pieces = store.list("results", &keys::piece(id, "")).await.unwrap();
    let names = Vec::from_iter(pieces.iter().filter_map(|piece| piece.key.rsplit('/').next()));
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
    let source = job.plan.conversion.source.as_ref().unwrap();
    vp_media::live::Timeline::new(source.picture.as_ref().unwrap(), None).end()
}
