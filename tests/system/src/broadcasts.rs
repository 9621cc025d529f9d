//! Live streams whose frames are numbered, so that a recording shows which of them are missing.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_jobs::{JobId, keys, live::Live, records::JobResult};
use vp_testkit::program::Program;

use crate::{Region, jobs::JOB_LIMIT, wait_until};

/// The brightness of frame N is 20 + 2 × (N mod 101).
const COUNTER: &str = "-f lavfi -i color=s=2x2:r=25,geq=lum=20+2*mod(N\\,101):cb=128:cr=128";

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

/// Waits until a condition holds for the broadcast's window of playable segments.
pub fn wait_live(
    region: &Region,
    job: &JobId,
    holds: impl Fn(&Live) -> bool,
) -> anyhow::Result<Live> {
    let store = region.store();
    let bucket = region.bucket("results");
    wait_until("the broadcast goes on", Duration::from_secs(150), || {
        let result: Option<JobResult> = region.block_on(store.read(&bucket, &keys::result(job)))?;
        ensure!(result.as_ref().and_then(|it| it.live.as_ref()).is_some_and(&holds), "{result:?}");
        Ok(result.and_then(|result| result.live))
    })
}

/// Returns the number of segments up to the end of the window.
pub fn count(live: &Live) -> usize {
    live.first as usize + live.segments.len()
}

/// Waits for the recording. Returns its runs of consecutive frame numbers.
pub fn read_recording(region: &Region, job: &JobId) -> anyhow::Result<Vec<Vec<i32>>> {
    region.wait_job(job.as_str(), JOB_LIMIT)?;
    let store = region.store();
    let key = keys::output(job, "recording.mp4");
    let path = region.scratch().join("recording.mp4");
    fs::write(&path, region.block_on(store.get(&region.bucket("results"), &key))?.0)?;
    let centre = "-an -vf crop=2:2 -fps_mode passthrough -f rawvideo -";
    let raw = ffmpeg("-i", &path, centre).output()?.stdout;
    let numbers = Vec::from_iter(raw.chunks(6).map(|frame| (i32::from(frame[0]) - 19) / 2));
    Ok(numbers.chunk_by(|one, next| (one + 1) % 101 == *next).map(<[_]>::to_vec).collect())
}
