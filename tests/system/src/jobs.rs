//! Jobs, through `vpctl`.

use std::{collections::BTreeMap, sync::PoisonError, time::Duration};

use anyhow::{Context, ensure};

use crate::{Region, progress::wait_while_progressing, region::sample};

/// Failures interrupt a job of this sample, which is the shortest that is split into chunks.
pub const CLIP: &str = "clip-30s.mp4";
/// This recipe transcodes video and audio with little work.
pub const RECIPE: &str = "360p";
/// Even on a busy host, any job advances within this time.
pub const JOB_LIMIT: Duration = Duration::from_secs(300);

/// Output name to SHA-256.
pub type Hashes = BTreeMap<String, String>;

impl Region {
    /// Uploads a sample, to be transcoded with a recipe. Returns the job's id.
    pub fn submit(&self, clip: &str, recipe: &str) -> anyhow::Result<String> {
        let submitted =
            self.json(&["submit", &sample(clip).to_string_lossy(), "--recipe", recipe])?;
        submitted[0]["job"].as_str().map(str::to_owned).context("nothing was submitted")
    }

    /// Like [`Region::submit`], but all tests on this region get the same job. The caller must not
    /// disturb it, because others compare their results with it.
    pub fn submit_once(&self, clip: &str, recipe: &str) -> anyhow::Result<String> {
        let mut jobs = self.reference_jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (clip.to_owned(), recipe.to_owned());
        if let Some(job) = jobs.get(&key) {
            return Ok(job.clone());
        }

        let job = self.submit(clip, recipe)?;
        jobs.insert(key, job.clone());
        Ok(job)
    }

    /// Returns the result of an undisturbed job. Only the first call has to wait for it.
    pub fn transcode_once(&self, clip: &str, recipe: &str) -> anyhow::Result<Hashes> {
        self.wait_job(&self.submit_once(clip, recipe)?, JOB_LIMIT)
    }

    /// Waits until the job is done. The deadline applies to each percent of its progress.
    pub fn wait_job(&self, job: &str, deadline: Duration) -> anyhow::Result<Hashes> {
        let what = format!("job {job} has ended");
        let job = wait_while_progressing(&what, deadline, |milestones| {
            let now = self.json(&["jobs", "show", job])?;
            milestones.extend(read_percent_done(&now));

            let state = now["state"].as_str().unwrap_or_default();
            ensure!(["done", "failed", "cancelled"].contains(&state), "{now}");
            Ok(Some(now))
        })?;
        ensure!(job["state"] == "done", "{job}");
        let outputs = job["outputs"].as_array().context("no list of outputs")?;
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        Ok(outputs.iter().map(|one| (text(&one["name"]), text(&one["sha256"]))).collect())
    }
}

fn read_percent_done(job: &serde_json::Value) -> Option<usize> {
    let fraction = match job["progress"].as_f64() {
        Some(fraction) => fraction,
        None => job["chunks_done"].as_f64()? / job["chunks_total"].as_f64()?.max(1.0),
    };
    Some((100.0 * fraction) as usize)
}
