//! Files that are damaged or too much, and jobs that end early.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use vp_jobs::keys;
use vp_jobs::tasks::TaskState;
use vp_media::plan::limits::Limits;
use vp_media::probe::index::{OwnIndex, ReadAt};
use vp_testkit::processes::{Signal, alive, all, command_line, signal};
use vp_testkit::wait_until;

use crate::fixture::{Cluster, FILM};
use crate::player::frames;

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_file_that_is_no_usable_video_is_refused_with_a_reason() {
    let cluster = Cluster::start().await;
    let write = |name, bytes: &[u8]| fs::write(cluster.path(name), bytes).unwrap();
    write("empty.mp4", b"");
    write("text.mp4", &b"this is not a video at all".repeat(100));
    write("cut-off.mp4", &fs::read(cluster.make("clip.mp4", "PICTURES X264")).unwrap()[..5000]);
    cluster.make("picture.png", "PICTURES -frames:v 1");
    let year =
        "-f lavfi -i color=size=64x36:rate=1:duration=365 -vf settb=1/1000,setpts=N*86400/TB";
    cluster.make("year.mkv", &format!("{year} -fps_mode passthrough -enc_time_base 1:1000"));
    // ffmpeg would fill the gap with silence.
    cluster.make(
        "gap.mkv",
        "PICTURES TONE -af asetpts='PTS+gt(T,0.5)*10000/TB' -c:a pcm_s16le -max_interleave_delta 0",
    );
    for (name, sentence) in [
        ("empty.mp4", "The file is empty."),
        ("text.mp4", "not a video that can be read"),
        ("cut-off.mp4", "index is missing"),
        ("picture.png", "is a picture"),
        ("year.mkv", "days, and the limit is 48 h"),
        ("gap.mkv", "a gap of 2 h 46 min"),
    ] {
        let (_, reason) = cluster.plan(&cluster.path(name), FILM).await.err().unwrap();
        assert!(reason.contains(sentence), "{name}: {reason}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn each_limit_holds_at_the_plan_and_for_an_upload_that_only_a_worker_probes() {
    let mut cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "PICTURES X264");
    let default = Limits::default();
    for (limits, sentence) in [
        (Limits { duration_s: 1, ..default }, "it lasts 2 s, and the limit is 1 s"),
        (Limits { pixels: 3000, ..default }, "it has 320 × 180 pixels"),
        (Limits { output_bytes: 1000, ..default }, "The result would be too large"),
        (Limits { probe_s: 0, ..default }, "cannot be probed within the limit of 0 s"),
    ] {
        for probes in [true, false] {
            cluster.settings.limits = limits;
            cluster.settings.probes = probes;
            let (state, reason) = cluster.try_unchunked(&clip, FILM).await.err().unwrap();
            assert!(state == TaskState::Failed && reason.contains(sentence), "{reason}");
            assert_eq!(reason.starts_with("whole: "), !probes, "{reason}");
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_task_enforces_what_only_the_conversion_shows() {
    let mut cluster = Cluster::start().await;
    let small = cluster.make("a.h264", "-f lavfi -i testsrc2=size=64x36:duration=8 X264");
    let large = cluster.make("b.h264", "-f lavfi -i color=size=1920x1080:duration=0.2 X264");
    let noise = cluster.make("noise.mp4", "PICTURES -vf noise=alls=99:allf=t X264");
    let default = Limits::default();
    for (clip, limits, sentence) in [
        (
            cluster.concatenate("grows.h264", &[&small, &large]),
            Limits { pixels: 64 * 36, ..default },
            "picture is too large",
        ),
        (noise, Limits { output_bytes: 100_000, ..default }, "result is too large"),
    ] {
        cluster.settings.limits = limits;
        let (_, reason) = cluster.try_unchunked(&clip, FILM).await.err().unwrap();
        assert!(reason.contains(sentence), "{reason}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn the_readable_part_of_a_truncated_file_is_transcoded_with_a_warning() {
    let cluster = Cluster::start().await;
    cluster.make(
        "source.mp4",
        "-f lavfi -i testsrc2=size=64x36:rate=5:duration=20 -f lavfi -i sine=d=20:r=8000 X264 -g 5",
    );
    let declared = "it should last 20 s, but only";
    for (name, arguments, sentence) in [
        ("index-first.mp4", "-c copy -movflags +faststart", declared),
        ("fragments.mp4", "-c copy -movflags +frag_keyframe+empty_moov", "cut off"),
        ("clip.mkv", "-c copy", declared),
        ("clip.avi", "-c:v mpeg4", declared),
        ("clip.flv", "-c copy", declared),
        ("song.flac", "-vn", declared),
    ] {
        let clip = cluster.make(name, &format!("-i source.mp4 {arguments}"));
        assert_eq!(cluster.whole(&clip, FILM).await.finished.reason, None, "{name}");
        let bytes = fs::read(&clip).unwrap();
        let inside_index = bytes.windows(4).rposition(|kind| kind == b"moof").map(|at| at + 40);
        for length in inside_index.into_iter().chain([bytes.len() * 6 / 10]) {
            fs::write(&clip, &bytes[..length]).unwrap();
            let job = cluster.plan(&clip, FILM).await.unwrap();
            assert!(job.tasks.ranges.is_empty(), "{name}");
            let made = cluster.finish(&job, std::slice::from_ref(&job.tasks.whole)).await.unwrap();
            assert!(
                made.finished.reason.as_ref().is_some_and(|text| text.contains(sentence)),
                "{name}: {:?}",
                made.finished.reason
            );
            assert!(
                name == "song.flac" || (40..100).contains(&frames(&made.film()).len()),
                "{name}"
            );
        }
    }
}

/// The file name `extension` identifies the test's ffmpeg among all processes.
async fn check_cancellation(extension: &str, limit: Duration) {
    let cluster = Cluster::start().await;
    // The file is small, but takes long to transcode.
    cluster.make("part.mp4", "-f lavfi -i color=size=1280x720:duration=2 X264");
    let name = format!("clip.{extension}");
    let clip = cluster.make(&name, "-stream_loop 200 -i part.mp4 -c copy -f mp4");
    let job = cluster.plan(&clip, FILM).await.unwrap();
    let arguments = format!("source.{extension}\0-filter");
    let find = async || all().find(|pid| command_line(*pid).contains(&arguments));
    let cancel = async {
        let ffmpeg = wait_until("ffmpeg runs", Duration::from_secs(60), find).await;
        // A stopped ffmpeg cannot end by finishing its work.
        signal(ffmpeg, Signal::SIGSTOP);
        let store = &cluster.transcoder.store;
        store.write_once("results", &keys::cancel(&job.plan.job), &()).await.unwrap();
        wait_until("ffmpeg has ended", limit, async || (!alive(ffmpeg)).then_some(())).await;
    };
    let (ended, ()) = tokio::join!(cluster.run(&job, &job.tasks.whole), cancel);
    assert_eq!(ended.unwrap_err().0, TaskState::Cancelled);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn ffmpeg_ends_when_its_job_is_cancelled() {
    Box::pin(check_cancellation("ended", Duration::from_secs(60))).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make bench"]
async fn bench_ffmpeg_ends_within_seconds_when_its_job_is_cancelled() {
    Box::pin(check_cancellation("timed", Duration::from_secs(5))).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_task_that_outlives_its_job_leaves_nothing() {
    let cluster = Cluster::start().await;
    let store = &cluster.transcoder.store;
    let job = cluster.plan(&cluster.make("clip.mp4", "PICTURES X264"), FILM).await.unwrap();
    store.delete("results", &keys::open(&job.plan.job)).await.unwrap();
    assert_eq!(cluster.run(&job, &job.tasks.whole).await.unwrap_err().0, TaskState::Cancelled);
    assert_eq!(store.list("results", "work/").await.unwrap(), []);
}

struct Bytes(Vec<u8>);

impl ReadAt for Bytes {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&mut self, range: Range<u64>) -> std::io::Result<Vec<u8>> {
        Ok(self.0[range.start as usize..range.end as usize].to_vec())
    }
}

/// The index is read outside the sandbox. Each byte of it gets each of the extreme values.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn no_damaged_index_makes_its_reader_panic() {
    let cluster = Cluster::start().await;
    let tiny = "-f lavfi -i color=size=16x16:rate=5:duration=1 \
        -f lavfi -i anullsrc=r=8000:cl=mono:d=0.1 X264";
    for (name, options) in [
        ("a.mp4", ""),
        ("b.mov", "-c:a pcm_u8"),
        ("c.mp4", "-movflags +empty_moov"),
        ("d.mkv", "-c:a aac"),
    ] {
        let good = fs::read(cluster.make(name, &format!("{tiny} {options}"))).unwrap();
        assert!(OwnIndex::read(&mut Bytes(good.clone()), false).is_ok(), "{name}");
        for (at, value) in (0..good.len()).flat_map(|at| [(at, 0), (at, 1), (at, 0x7f), (at, 0xff)])
        {
            let mut damaged = good.clone();
            damaged[at] = value;
            let _ = OwnIndex::read(&mut Bytes(damaged), false);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn ffmpeg_does_not_keep_frames_while_it_waits_for_a_still_or_the_end_of_a_range() {
    let cluster = Cluster::start().await;
    let source = "-f lavfi -i color=size=1280x720:rate=30:duration=18";
    let clip = cluster.make("large.mp4", &format!("{source} -c:v libx264 -preset ultrafast -g 30"));
    // No other test has this quality, so it identifies the processes.
    let outputs = "{name: film.mp4, kind: transcode, height: 90, video: {crf: 37}}, \
                   {name: sheet.jpg, kind: contact_sheet, columns: 1, rows: 1}";
    let job = cluster.plan(&clip, outputs).await.unwrap();
    for task in [&job.tasks.ranges[4], &job.tasks.whole] {
        let mut peak_kib = 0;
        let watch = async {
            loop {
                let own = all().filter(|pid| command_line(*pid).contains("-crf\u{0}37\u{0}"));
                peak_kib = own.filter_map(peak_memory_kib).fold(peak_kib, u64::max);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            outcome = cluster.run(&job, task) => drop(outcome.unwrap()),
            () = watch => {}
        }
        // The frames of 8 s have 330 MB.
        assert!((1..200_000).contains(&peak_kib), "{}: {peak_kib} KiB", task.name);
    }
}

fn peak_memory_kib(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn ffprobe_does_not_decode_a_frame_that_is_too_large() {
    let mut cluster = Cluster::start().await;
    cluster.settings.limits.pixels = 64 * 36;
    let clip = cluster.make("clip.mp4", "-f lavfi -i color=size=1920x1080:duration=0.04 X264");

    // The check after a successful probe would name the size of the frame.
    let (_, reason) = cluster.plan(&clip, FILM).await.err().unwrap();
    assert!(reason.starts_with("The picture is too large: the limit is 2304 pixels"), "{reason}");
}
