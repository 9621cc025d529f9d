//! Tests files that are damaged or exceed a limit, and jobs that end early.

use std::fs;
use std::slice;
use std::time::Duration;

use vp_jobs::keys;
use vp_jobs::tasks::{Request, TaskState};
use vp_media::container::InMemory;
use vp_media::model::limits::Limits;
use vp_media::probe::ContainerIndex;
use vp_testkit::processes::{self, Signal, alive, command_line, signal};
use vp_testkit::wait_until;
use vp_transcode::local::TaskFailure;
use vp_transcode::planning::Job;

use crate::cli::{catch_ffmpeg, wait_for_end};
use crate::fixture::{Fixture, VIDEO};
use crate::player::decode_frames;

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_file_that_is_no_usable_video_is_refused_with_a_reason() {
    let fixture = Fixture::new();
    let write = |name, bytes: &[u8]| fs::write(fixture.path(name), bytes).unwrap();
    write("empty.mp4", b"");
    write("text.mp4", &b"this is not a video at all".repeat(100));
    write("cut-off.mp4", &fs::read(fixture.make("clip.mp4", "SHORT_VIDEO X264")).unwrap()[..5000]);
    fixture.make("image.png", "SHORT_VIDEO -frames:v 1");

    let year =
        "-f lavfi -i color=size=64x36:rate=1:duration=365 -vf settb=1/1000,setpts=N*86400/TB";
    fixture.make("year.mkv", &format!("{year} -fps_mode passthrough -enc_time_base 1:1000"));
    // Without a limit, ffmpeg would fill this gap with hours of silence.
    let gap = "-af asetpts='PTS+gt(T,0.5)*10000/TB' -c:a pcm_s16le -max_interleave_delta 0";
    fixture.make("gap.mkv", &format!("SHORT_VIDEO TONE {gap}"));

    for (name, message) in [
        ("empty.mp4", "The file is empty."),
        ("text.mp4", "not a video that can be read"),
        ("cut-off.mp4", "index is missing"),
        ("image.png", "is a picture"),
        ("year.mkv", "days, and the limit is 48 h"),
        ("gap.mkv", "a gap of 2 h 46 min"),
    ] {
        let TaskFailure { reason, .. } =
            fixture.plan(&fixture.path(name), VIDEO).await.err().unwrap();
        assert!(reason.contains(message), "{name}: {reason}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_each_limit_holds_at_the_plan_and_for_an_upload_that_only_a_worker_probes() {
    let mut fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "SHORT_VIDEO X264");
    let default = Limits::default();

    for (limits, message) in [
        (Limits { duration_s: 1, ..default }, "it lasts 2 s, and the limit is 1 s"),
        (Limits { pixels: 3000, ..default }, "it has 320 × 180 pixels"),
        (Limits { output_bytes: 1000, ..default }, "The result would be too large"),
        (Limits { probe_s: 0, ..default }, "cannot be probed within the limit of 0 s"),
    ] {
        for probes in [true, false] {
            fixture.settings.limits = limits;
            fixture.settings.probes = probes;
            let TaskFailure { task, state, reason, .. } =
                fixture.try_unchunked(&clip, VIDEO).await.err().unwrap();

            assert_eq!(state, TaskState::Failed, "{reason}");
            assert!(reason.contains(message), "{reason}");
            assert_eq!(task == "unchunked", !probes, "{reason}");
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_task_enforces_what_only_transcoding_shows() {
    let mut fixture = Fixture::new();
    let small = fixture.make("a.h264", "-f lavfi -i testsrc2=size=64x36:duration=8 X264");
    let large = fixture.make("b.h264", "-f lavfi -i color=size=1920x1080:duration=0.2 X264");
    let noise = fixture.make("noise.mp4", "SHORT_VIDEO -vf noise=alls=99:allf=t X264");
    let default = Limits::default();

    for (clip, limits, message) in [
        (
            fixture.concatenate("grows.h264", &[&small, &large]),
            Limits { pixels: 64 * 36, ..default },
            "picture is too large",
        ),
        (noise, Limits { output_bytes: 100_000, ..default }, "result is too large"),
    ] {
        fixture.settings.limits = limits;
        let TaskFailure { reason, .. } = fixture.try_unchunked(&clip, VIDEO).await.err().unwrap();
        assert!(reason.contains(message), "{reason}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_readable_part_of_a_truncated_file_is_transcoded_with_a_warning() {
    let fixture = Fixture::new();
    fixture.make(
        "source.mp4",
        "-f lavfi -i testsrc2=size=64x36:rate=5:duration=20 -f lavfi -i sine=d=20:r=8000 X264 -g 5",
    );

    let declared = "it should last 20 s, but only";
    for (name, arguments, message) in [
        ("index-first.mp4", "-c copy -movflags +faststart", declared),
        ("fragments.mp4", "-c copy -movflags +frag_keyframe+empty_moov", "cut off"),
        ("clip.mkv", "-c copy", declared),
        ("clip.avi", "-c:v mpeg4", declared),
        ("clip.flv", "-c copy", declared),
        ("song.flac", "-vn", declared),
    ] {
        let clip = fixture.make(name, &format!("-i source.mp4 {arguments}"));
        assert_eq!(
            fixture.transcode_unchunked(&clip, VIDEO).await.finished.reason(),
            None,
            "{name}"
        );

        let bytes = fs::read(&clip).unwrap();
        let last_fragment = bytes.windows(4).rposition(|window| window == b"moof");
        let inside_index = last_fragment.map(|offset| offset + 40);
        for length in inside_index.into_iter().chain([bytes.len() * 6 / 10]) {
            fs::write(&clip, &bytes[..length]).unwrap();
            let job = fixture.plan(&clip, VIDEO).await.unwrap();
            assert!(job.tasks.chunks.is_empty(), "{name}");

            let result =
                fixture.finish(&job.plan, slice::from_ref(&job.tasks.unchunked)).await.unwrap();
            let warning = result.finished.reason().unwrap_or_default();
            assert!(warning.contains(message), "{name}: {warning:?}");
            if name != "song.flac" {
                assert!((40..100).contains(&decode_frames(&result.video()).len()), "{name}");
            }
        }
    }
}

/// The clip gets a unique `extension`, which identifies its ffmpeg among all processes.
async fn plan_long_job(fixture: &Fixture, extension: &str) -> Job {
    // The file is small, but takes long to transcode.
    fixture.make("part.mp4", "-f lavfi -i color=size=1280x720:duration=2 X264");
    let name = format!("clip.{extension}");
    let clip = fixture.make(&name, "-stream_loop 200 -i part.mp4 -c copy -f mp4");
    fixture.plan(&clip, VIDEO).await.unwrap()
}

/// Cancels a job, and checks that its ffmpeg ends within `limit`.
async fn check_cancellation(extension: &str, limit: Duration) {
    let fixture = Fixture::new();
    let job = plan_long_job(&fixture, extension).await;

    let cancel = async {
        let ffmpeg = catch_ffmpeg(extension).await;
        let store = fixture.store();
        store.put_if_absent(&keys::cancel(&job.plan.job), "{}".into()).await.unwrap();
        wait_until("ffmpeg has ended", limit, async || (!alive(ffmpeg)).then_some(())).await;
    };

    let (outcome, ()) = tokio::join!(fixture.run(&job, &job.tasks.unchunked), cancel);
    assert_eq!(outcome.unwrap_err().state, TaskState::Cancelled);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn ffmpeg_ends_when_its_job_is_cancelled() {
    Box::pin(check_cancellation("ended", Duration::from_secs(60))).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make bench"]
async fn bench_ffmpeg_ends_within_seconds_when_its_job_is_cancelled() {
    Box::pin(check_cancellation("timed", Duration::from_secs(5))).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_hung_ffmpeg_is_killed_and_the_video_is_not_blamed() {
    let fixture = Fixture::new();
    let job = plan_long_job(&fixture, "hung").await;
    let request = Request::new(&job.plan, &job.tasks.unchunked);

    let attempt = Box::pin(fixture.runner.transcoder.run(&request));
    let (outcome, ffmpeg) = tokio::join!(attempt, catch_ffmpeg("hung"));

    assert_eq!(outcome.state, TaskState::Hung);
    assert_eq!(outcome.reason.unwrap(), "ffmpeg made no progress for 30 s.");
    wait_for_end(ffmpeg).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_canary_passes_unless_its_ffmpeg_crashes_or_hangs() {
    let fixture = Fixture::new();
    let cases = [
        (Signal::SIGCONT, TaskState::Done),
        (Signal::SIGSEGV, TaskState::Crashed),
        (Signal::SIGSTOP, TaskState::Hung),
    ];

    for (fault, expected) in cases {
        // The canary runs on this thread, and those of other tests must not be disturbed.
        let disturb = async {
            loop {
                let children = fs::read_to_string("/proc/thread-self/children").unwrap();
                for pid in children.split_whitespace() {
                    signal(pid.parse().unwrap(), fault);
                }
                tokio::task::yield_now().await;
            }
        };
        let outcome = tokio::select! {
            outcome = Box::pin(fixture.runner.transcoder.run_canary()) => outcome,
            never = disturb => never,
        };
        assert_eq!(outcome.state, expected, "{outcome:?}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_task_that_outlives_its_job_leaves_nothing() {
    let fixture = Fixture::new();
    let store = fixture.store();
    let job = fixture.plan(&fixture.make("clip.mp4", "SHORT_VIDEO X264"), VIDEO).await.unwrap();
    fs::remove_file(fixture.runner.store.path(&keys::open(&job.plan.job))).unwrap();

    let failure = fixture.run(&job, &job.tasks.unchunked).await.unwrap_err();

    assert_eq!(failure.state, TaskState::Cancelled);
    assert!(store.list("work/").await.unwrap().is_empty());
    assert!(store.list("results/").await.unwrap().is_empty());
}

/// The index is read outside the sandbox, so its reader must survive extreme values in any byte.
#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_no_damaged_index_makes_its_reader_panic() {
    let fixture = Fixture::new();
    let tiny = "-f lavfi -i color=size=16x16:rate=5:duration=1 \
        -f lavfi -i anullsrc=r=8000:cl=mono:d=0.1 X264";

    for (name, options) in [
        ("a.mp4", ""),
        ("b.mov", "-c:a pcm_u8"),
        ("c.mp4", "-movflags +empty_moov"),
        ("d.mkv", "-c:a aac"),
    ] {
        let intact = fs::read(fixture.make(name, &format!("{tiny} {options}"))).unwrap();
        assert!(ContainerIndex::read(&mut InMemory(&intact), false).is_ok(), "{name}");

        for offset in 0..intact.len() {
            for value in [0, 1, 0x7f, 0xff] {
                let mut damaged = intact.clone();
                damaged[offset] = value;
                let _ = ContainerIndex::read(&mut InMemory(&damaged), false);
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_ffmpeg_does_not_keep_frames_while_it_waits_for_a_still_or_the_end_of_a_chunk() {
    let fixture = Fixture::new();
    let source = "-f lavfi -i color=size=1280x720:rate=30:duration=18";
    let clip = fixture.make("large.mp4", &format!("{source} -c:v libx264 -preset ultrafast -g 30"));
    // No other test uses this CRF, so it identifies this test's processes.
    let outputs = "{name: video.mp4, kind: transcode, height: 90, video: {crf: 37}}, \
                   {name: sheet.jpg, kind: contact_sheet, columns: 1, rows: 1}";
    let job = fixture.plan(&clip, outputs).await.unwrap();

    for task in [&job.tasks.chunks[2], &job.tasks.unchunked] {
        let mut peak_kib = 0;
        let watch = async {
            loop {
                let encoders =
                    processes::all().filter(|pid| command_line(*pid).contains("-crf\u{0}37\u{0}"));
                peak_kib = encoders.filter_map(read_peak_memory_kib).fold(peak_kib, u64::max);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            outcome = fixture.run(&job, task) => drop(outcome.unwrap()),
            () = watch => {}
        }

        // Buffering 8 s of frames would take 330 MB.
        assert!((1..200_000).contains(&peak_kib), "{}: {peak_kib} KiB", task.name);
    }
}

fn read_peak_memory_kib(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn ffprobe_does_not_decode_a_frame_that_is_too_large() {
    let mut fixture = Fixture::new();
    fixture.settings.limits.pixels = 64 * 36;
    let clip = fixture.make("clip.mp4", "-f lavfi -i color=size=1920x1080:duration=0.04 X264");

    // The check after a successful probe would name the size of the frame.
    let TaskFailure { reason, .. } = fixture.plan(&clip, VIDEO).await.err().unwrap();
    assert!(reason.starts_with("The picture is too large: the limit is 2304 pixels"), "{reason}");
}
