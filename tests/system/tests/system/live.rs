//! Live streams while parts of the cluster fail (docs/internals/live.md).

use anyhow::{Context, ensure};
use vp_jobs::{JobId, keys, records::JobResult};
use vp_system_tests::broadcasts::{
    Stream, count, ffmpeg, find_job, make_clip, read_recording, wait_live,
};
use vp_system_tests::{Region, wait_until};
use vp_testkit::processes::Signal;

use crate::{WORKERS, run_scenario, seconds};

pub const WITH_AUDIO: &str = "-f lavfi -i sine -t 300 -s 160x90 -g 50";
const FRAMES_PER_SEGMENT: usize = 50;

/// Waits for the recording. Returns the lengths of its runs of consecutive frames.
fn runs_of_frames(region: &Region, job: &JobId) -> anyhow::Result<Vec<usize>> {
    Ok(read_recording(region, job)?.iter().map(Vec::len).collect())
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn a_stream_plays_while_a_worker_is_terminated() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clip = make_clip(region, "counter.mp4", WITH_AUDIO)?;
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
/// publisher continues with RTMP until the stream is deleted, which keeps its recording.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_stream_outlasts_a_broker_the_driver_and_its_server() -> anyhow::Result<()> {
    run_scenario(|region| {
        let stream = Stream::create(region, "Lecture")?;
        let publisher = stream.send(&make_clip(region, "counter.mp4", WITH_AUDIO)?, "srt")?;
        let job = find_job(region, stream.name)?;
        wait_live(region, &job, |live| count(live) >= 2)?;
        kill(region, "kafka-1")?;
        kill(region, "driver-1")?;
        let killed_at = count(&wait_live(region, &job, |_| true)?);
        let shown = count(&wait_live(region, &job, |live| count(live) >= killed_at + 10)?);

        kill(region, "live-1")?;
        drop(publisher);
        let odd = make_clip(region, "odd.mp4", "-t 120 -s 120x120 -g 150")?;
        let mut publisher = stream.send(&odd, "rtmp")?;
        wait_until("the publisher is connected again", seconds(60), || {
            if !publisher.runs() {
                publisher = stream.send(&odd, "rtmp")?;
            }
            let store = region.store();
            let bucket = region.bucket("results");
            let result: Option<JobResult> =
                region.block_on(store.read(&bucket, &keys::result(&job)))?;
            let notes = result.and_then(|result| result.live).map(|live| live.notes);
            Ok(notes.filter(|notes| notes.len() == 3))
        })?;
        let resumed_at = count(&wait_live(region, &job, |_| true)?);
        wait_live(region, &job, |live| count(live) >= resumed_at + 3)?;
        region.must_succeed(&["streams", "delete", stream.name])?;

        let runs = runs_of_frames(region, &job)?;
        let is_complete =
            runs[0] >= shown * FRAMES_PER_SEGMENT && runs[1..].iter().any(|run| *run >= 150);
        ensure!(is_complete && !publisher.runs(), "{shown} segments became {runs:?}");
        ensure!(find_job(region, stream.name)? == job, "the broadcast did not continue");
        Ok(())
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
