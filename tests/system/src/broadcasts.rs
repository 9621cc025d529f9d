//! Live streams whose frames are numbered, so that a recording shows which of them are missing.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_jobs::archive::{format_part, parse_part};
use vp_jobs::live::Live;
use vp_jobs::segment::{MAX_SEGMENT_RECORD_BYTES, Segment};
use vp_jobs::{JobId, keys};
use vp_testkit::program::Program;

use crate::{Region, jobs::JOB_LIMIT, wait_until};

/// The brightness of frame N is 20 + 2 × (N mod 101).
const COUNTER: &str = "-f lavfi -i color=s=2x2:r=25,geq=lum=20+2*mod(N\\,101):cb=128:cr=128";
/// Even while the cluster recovers from a failure, a broadcast goes on within this time.
const PROGRESS_LIMIT: Duration = Duration::from_secs(150);

/// Builds a command with options before and after a path.
pub fn ffmpeg(before: &str, path: &Path, after: &str) -> Command {
    let mut command = Command::new("ffmpeg");
    command.args(["-v", "error", "-nostdin", "-y"]).args(before.split_whitespace());
    command.arg(path).args(after.split_whitespace());
    command
}

/// Makes a clip with numbered frames in the region's scratch directory, unless it exists.
pub fn make_clip(region: &Region, name: &str, options: &str) -> anyhow::Result<PathBuf> {
    let path = region.scratch().join(name);
    let encoders = "-c:v libx264 -preset veryfast -sc_threshold 0 -c:a aac -aac_coder fast";
    let is_made = path.exists()
        || ffmpeg(&format!("{COUNTER} {options} {encoders}"), &path, "").status()?.success();
    ensure!(is_made, "{name} was not made");
    Ok(path)
}

/// A stream that `vpctl` has created.
pub struct Stream<'a> {
    region: &'a Region,
    pub name: &'a str,
    pub addresses: Value,
}

impl<'a> Stream<'a> {
    pub fn create(region: &'a Region, name: &'a str) -> anyhow::Result<Self> {
        Self::create_with(region, name, &[])
    }

    /// Passes these options to `vpctl streams create`.
    pub fn create_with(
        region: &'a Region,
        name: &'a str,
        options: &[&str],
    ) -> anyhow::Result<Self> {
        let addresses = region.json(&[&["streams", "create", name], options].concat())?;
        Ok(Self { region, name, addresses })
    }

    /// `protocol`: `rtmp` or `srt`.
    pub fn send(&self, clip: &Path, protocol: &str) -> anyhow::Result<Program> {
        let url = self.addresses[protocol].as_str().context("no address")?;
        let format = if protocol == "srt" { "mpegts" } else { "flv" };
        let command = ffmpeg("-re -i", clip, &format!("-c copy -f {format} {url}"));
        Program::start(command, &self.region.scratch().join("publishers.log"))
    }

    /// Submits an export of all that was sent since `begun`.
    pub fn export(&self, begun: Instant) -> anyhow::Result<JobId> {
        let id = self.addresses["id"].as_str().context("no id")?;
        let age = format!("{}s", begun.elapsed().as_secs() + 1);
        let mut export = self.region.json(&["streams", "export", id, "--from", &age])?;
        Ok(serde_json::from_value(export["job"].take())?)
    }

    pub fn wait_notice(&self, words: &str, limit: Duration) -> anyhow::Result<()> {
        wait_until(&format!("the stream says {words:?}"), limit, || {
            let all: Vec<Value> = serde_json::from_value(self.region.json(&["streams", "list"])?)?;
            let own =
                all.iter().find(|stream| stream["name"] == self.name).context("not listed")?;
            ensure!(own["notice"]["text"].to_string().contains(words), "{own}");
            Ok(Some(()))
        })
    }
}

/// The only job of the stream with this name.
pub fn find_job(region: &Region, name: &str) -> anyhow::Result<JobId> {
    wait_until("the broadcast is a job", Duration::from_secs(60), || {
        let mut jobs: Vec<Value> = serde_json::from_value(region.json(&["jobs", "list"])?)?;
        jobs.retain(|job| job["file"].as_str().is_some_and(|file| file.starts_with(name)));
        ensure!(jobs.len() == 1, "{jobs:?}");
        Ok(Some(serde_json::from_value(jobs[0]["job"].take())?))
    })
}

/// Waits until the archive has at least so many segments, and returns how many it has.
pub fn wait_segments(region: &Region, job: &JobId, wanted: u64) -> anyhow::Result<u64> {
    let store = region.store();
    let bucket = region.bucket("results");
    wait_until("the broadcast goes on", PROGRESS_LIMIT, || {
        let segments = region.block_on(store.list(&bucket, &keys::segment(job, "")))?;
        let newest = segments.last().and_then(|segment| parse_part(&segment.key));
        let count = newest.map_or(0, |number| number + 1);
        ensure!(count >= wanted, "it has {count} of {wanted} segments");
        Ok(Some(count))
    })
}

pub fn read_segment(region: &Region, job: &JobId, number: u64) -> anyhow::Result<Segment> {
    let store = region.store();
    let bucket = region.bucket("results");
    let key = keys::segment(job, &format_part(number));
    let beginning = region.block_on(store.find_prefix(&bucket, &key, MAX_SEGMENT_RECORD_BYTES))?;
    let beginning = beginning.with_context(|| format!("{key} does not exist"))?;
    let record = beginning.split(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok(serde_json::from_slice(record)?)
}

/// Waits until the workers have encoded the segment with this number, or a later one.
pub fn wait_encoded(region: &Region, job: &JobId, number: u64) -> anyhow::Result<()> {
    let store = region.store();
    let bucket = region.bucket("results");
    wait_until("the broadcast is encoded", PROGRESS_LIMIT, || {
        let window: Option<Live> = region.block_on(store.read(&bucket, &keys::window(job)))?;
        let window = window.context("it has no window")?;
        let earlier = number.saturating_sub(window.first) as usize;
        let mut later = window.segments.iter().skip(earlier);
        ensure!(later.any(|segment| segment.first_rendition.is_some()), "{window:?}");
        Ok(Some(()))
    })
}

/// Waits for a recording or an export. Returns the runs of consecutive frame numbers in its files.
pub fn read_recording(region: &Region, job: &JobId) -> anyhow::Result<Vec<Vec<i32>>> {
    let outputs = region.wait_job(job.as_str(), JOB_LIMIT)?;
    let further_names = (2..).map(|number| format!("recording-{number}.mp4"));

    let mut runs = read_runs(region, &keys::output(job, "recording.mp4"))?;
    for name in further_names.take_while(|name| outputs.contains_key(name)) {
        runs.extend(read_runs(region, &keys::output(job, &name))?);
    }
    Ok(runs)
}

fn read_runs(region: &Region, key: &str) -> anyhow::Result<Vec<Vec<i32>>> {
    let store = region.store();
    let path = region.scratch().join("recording.mp4");
    fs::write(&path, region.block_on(store.get(&region.bucket("results"), key))?.0)?;
    let centre = "-an -vf crop=2:2 -fps_mode passthrough -f rawvideo -";
    let raw = ffmpeg("-i", &path, centre).output()?.stdout;
    let numbers = Vec::from_iter(raw.chunks(6).map(|frame| (i32::from(frame[0]) - 19) / 2));
    Ok(numbers.chunk_by(|one, next| (one + 1) % 101 == *next).map(<[_]>::to_vec).collect())
}
