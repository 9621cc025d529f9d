//! Jobs, through `vpctl`.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, ensure};

use crate::{Region, region::sample, wait_until};

/// Output name to SHA-256.
pub type Hashes = BTreeMap<String, String>;

impl Region {
    /// Uploads a sample, to be converted with a recipe. Returns the job's id.
    pub fn submit(&self, clip: &str, recipe: &str) -> anyhow::Result<String> {
        let submitted =
            self.json(&["submit", &sample(clip).to_string_lossy(), "--recipe", recipe])?;
        submitted[0]["job"].as_str().map(str::to_owned).context("nothing was submitted")
    }

    /// Waits until `percent` of the job's segments are converted. Returns the percentage.
    pub fn wait_progress(
        &self,
        job: &str,
        percent: u64,
        deadline: Duration,
    ) -> anyhow::Result<u64> {
        wait_until(&format!("job {job} is at {percent} %"), deadline, || {
            let now = self.json(&["jobs", "show", job])?;
            let [done, total] =
                ["segments_done", "segments_total"].map(|key| now[key].as_u64().unwrap_or(0));
            Ok((100 * done).checked_div(total).filter(|progress| *progress >= percent))
        })
    }

    /// Waits until the job is done.
    pub fn wait_job(&self, job: &str, deadline: Duration) -> anyhow::Result<Hashes> {
        let job = wait_until(&format!("job {job} has ended"), deadline, || {
            let now = self.json(&["jobs", "show", job])?;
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
