//! Live streams while parts of the cluster fail (docs/internals/live.md).

use std::{fs, time::Instant};

use anyhow::{Context, ensure};
use vp_jobs::JobId;
use vp_system_tests::broadcasts::{
    Stream, ffmpeg, find_job, make_clip, read_recording, read_segment, wait_encoded, wait_segments,
};
use vp_system_tests::{Region, api, machine::Paused, wait_until};
use vp_testkit::processes::Signal;

use crate::{JOB_LIMIT, WORKERS, run_scenario, seconds};

/// Browsers play this as it is sent, and it is too small for a further rendition.
pub const WITH_AUDIO: &str = "-f lavfi -i sine -t 300 -s 160x90 -g 50";
/// Workers encode a smaller rendition of this.
const WITH_RENDITIONS: &str = "-f lavfi -i sine -t 300 -s 854x480 -aspect 16:9 -g 50";
const FRAMES_PER_SEGMENT: usize = 50;
const CAMERA_RECIPE: &str = "
summary: Video as it was sent
live_video: copy
outputs:
  - {name: hls.m3u8, kind: hls}
";

/// Waits for the recording. Returns the lengths of its runs of consecutive frames.
fn runs_of_frames(region: &Region, job: &JobId) -> anyhow::Result<Vec<usize>> {
    Ok(read_recording(region, job)?.iter().map(Vec::len).collect())
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn a_stream_plays_while_a_worker_is_terminated() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clip = make_clip(region, "480p.mp4", WITH_RENDITIONS)?;
        region.run_browser_test("tests/live.test.ts", &[("VP_CLIP", &clip.to_string_lossy())])?;
        let runs = runs_of_frames(region, &find_job(region, "Concert")?)?;
        // The publisher is disconnected in the middle of a group of reordered frames.
        ensure!(
            runs[0] > 30 * 25 && runs[1..].iter().sum::<usize>() <= 4,
            "frames are missing: {runs:?}"
        );
        region.wait_size("workers", WORKERS, seconds(60))
    })
}

pub fn kill(region: &Region, slot: &str) -> anyhow::Result<()> {
    let processes = region.slot_processes(&region.holder(slot)?, slot);
    ensure!(!processes.is_empty(), "{slot} has no process");
    processes.iter().for_each(|process| drop(process.signal(Signal::SIGKILL)));
    Ok(())
}

/// A broker and the driver are killed while SRT arrives. Then live ingest is killed, and another
/// publisher continues with RTMP and another size until the stream is deleted, which keeps its
/// recording.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_stream_outlasts_a_broker_the_driver_and_its_server() -> anyhow::Result<()> {
    run_scenario(|region| {
        let stream = Stream::create(region, "Lecture")?;
        let publisher = stream.send(&make_clip(region, "480p.mp4", WITH_RENDITIONS)?, "srt")?;
        let job = find_job(region, stream.name)?;
        wait_encoded(region, &job, 1)?;
        kill(region, "kafka-1")?;
        kill(region, "driver-1")?;
        let killed_at = wait_segments(region, &job, 0)?;
        wait_encoded(region, &job, killed_at + 10)?;
        let shown = wait_segments(region, &job, 0)? as usize;

        kill(region, "live-1")?;
        drop(publisher);
        let odd = make_clip(region, "odd.mp4", "-t 120 -s 120x120 -g 150")?;
        let mut publisher = stream.send(&odd, "rtmp")?;
        let resumed_at = wait_until("the publisher is connected again", seconds(60), || {
            if !publisher.runs() {
                publisher = stream.send(&odd, "rtmp")?;
            }
            let count = wait_segments(region, &job, 1)?;
            let video = read_segment(region, &job, count - 1)?.video;
            Ok(video.is_some_and(|video| video.width == Some(120)).then_some(count))
        })?;
        wait_segments(region, &job, resumed_at + 3)?;
        region.must_succeed(&["streams", "delete", stream.name])?;

        let runs = runs_of_frames(region, &job)?;
        let is_complete =
            runs[0] >= shown * FRAMES_PER_SEGMENT && runs[1..].iter().any(|run| *run >= 150);
        ensure!(is_complete && !publisher.runs(), "{shown} segments became {runs:?}");
        ensure!(find_job(region, stream.name)? == job, "the broadcast did not continue");
        Ok(())
    })
}

/// Stops the JVMs and the Python of the driver and of all brokers.
fn pause_driver_and_kafka(region: &Region, paused: &mut Paused) -> anyhow::Result<()> {
    let mut slots = region.slots()?;
    slots.retain(|slot| ["driver", "kafka"].contains(&slot.role.as_str()));
    for slot in slots {
        for process in region.slot_processes(&region.holder(&slot.name)?, &slot.name) {
            let name = fs::read_to_string(format!("/proc/{}/comm", process.pid));
            if name.is_ok_and(|name| name.starts_with("java") || name.starts_with("python")) {
                paused.stop(process);
            }
        }
    }
    Ok(())
}

/// Returns the number of the newest segment that viewers get.
fn read_live_edge(region: &Region, job: &JobId) -> anyhow::Result<u64> {
    let playlist = api::get(region, &format!("jobs/{job}/live/live-v0.m3u8"))?;
    let mut numbers =
        playlist.lines().filter_map(|line| line.strip_prefix("live-")?.strip_suffix(".m4s"));
    Ok(numbers.next_back().with_context(|| format!("no segment is in {playlist}"))?.parse()?)
}

/// The broadcast also begins during the outage.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_camera_is_recorded_and_plays_without_the_driver_kafka_and_workers() -> anyhow::Result<()> {
    run_scenario(|region| {
        let recipe = region.scratch().join("camera.yaml");
        fs::write(&recipe, CAMERA_RECIPE)?;
        region.must_succeed(&["recipes", "add", &recipe.to_string_lossy()])?;
        let stream = Stream::create_with(region, "Yard", &["--recipe", "camera", "--keep", "1h"])?;
        let clip = make_clip(region, "counter.mp4", WITH_AUDIO)?;

        let mut paused = Paused::default();
        pause_driver_and_kafka(region, &mut paused)?;
        let begun = Instant::now();
        let _publisher = stream.send(&clip, "rtmp")?;
        let job = find_job(region, stream.name)?;
        let mut first_edge = None;
        let last_edge = wait_until("the playlist advances", seconds(90), || {
            // The agents replace processes that do not respond.
            pause_driver_and_kafka(region, &mut paused)?;
            let edge = read_live_edge(region, &job)?;
            Ok((edge > *first_edge.get_or_insert(edge)).then_some(edge))
        })?;
        drop(paused);

        let mut played_frames = 0;
        for number in 0..=last_edge {
            let segment = read_segment(region, &job, number)?;
            ensure!(segment.task.is_none() && segment.rows.is_none(), "{number} needs a worker");
            played_frames += segment.frames as usize;
        }

        region.must_succeed(&["streams", "delete", stream.name])?;
        region.wait_job(job.as_str(), JOB_LIMIT)?;
        let runs = runs_of_frames(region, &stream.export(begun)?)?;
        ensure!(runs[0] >= played_frames, "{played_frames} frames became {runs:?}");
        region.must_succeed(&["recipes", "remove", "camera"])
    })
}

/// The cases that take long: no keyframes, a publisher that stays away, and a cancelled job.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_stream_ends_without_a_good_publisher() -> anyhow::Result<()> {
    run_scenario(|region| {
        let slides = Stream::create(region, "Slides")?;
        let cancelled = Stream::create(region, "Rehearsal")?;
        let radio = Stream::create(region, "Radio")?;
        let clip = make_clip(region, "counter.mp4", WITH_AUDIO)?;
        let url = radio.addresses["rtmp"].as_str().context("no address")?;
        ffmpeg("-i", &clip, &format!("-t 1 -c:v flv -f flv {url}")).output()?;
        radio.wait_notice("video codec is not supported", seconds(30))?;

        let mut publishers = [
            slides.send(&make_clip(region, "slides.mp4", "-t 200 -s 160x90 -g 9999")?, "rtmp")?,
            cancelled.send(&clip, "rtmp")?,
            radio.send(&make_clip(region, "radio.mp4", "-f lavfi -i sine -t 300 -vn")?, "rtmp")?,
        ];
        region.must_succeed(&["jobs", "cancel", find_job(region, cancelled.name)?.as_str()])?;
        cancelled.wait_notice("was cancelled", seconds(30))?;
        // Live ingest waits 65 s for video, because a camera's first keyframe can be that late.
        radio.wait_notice("disconnected. The stream has no video", seconds(105))?;
        slides.wait_notice("no keyframe for 2 min", seconds(150))?;
        slides.wait_notice("has ended", seconds(75))?;
        ensure!(
            publishers.iter_mut().all(|publisher| !publisher.runs()),
            "a publisher is still connected"
        );
        let runs = runs_of_frames(region, &find_job(region, slides.name)?)?;
        ensure!(runs[0] >= 120 * 25, "{runs:?}");

        for stream in [slides, cancelled, radio] {
            region.must_succeed(&["streams", "delete", stream.name])?;
        }
        Ok(())
    })
}
