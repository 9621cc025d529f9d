//! Publish closes a job when its result is final.
//!
//! It runs on events of `jobs/JOB/result.json`. It checks that the outputs exist, and writes
//! `manifest.json` and `closed.json` with If-None-Match, so a second event changes nothing. Then it
//! deletes `open/JOB` and the intermediate files in `work/JOB/`: no driver works on a closed job.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use vp_cloud::s3::ObjectStore;
use vp_jobs::{
    keys,
    records::{Closed, JobResult, Manifest, Output, Source, State, Submitted},
};

#[derive(Clone, Debug)]
pub struct Publish {
    pub store: ObjectStore,
    pub results_bucket: String,
}

impl Publish {
    /// Handles one event of an object in the results bucket.
    ///
    /// # Errors
    /// S3 is unavailable, or an output is wrong or missing. A retry can succeed.
    pub async fn object(&self, key: &str) -> anyhow::Result<()> {
        let Some((job, "result.json")) = keys::parse_record(key) else { return Ok(()) };
        let store = &self.store;
        let bucket = &self.results_bucket;
        let Some(result) = store.read::<JobResult>(bucket, key).await? else { return Ok(()) };
        ensure!(result.job == job, "s3 record {key} has the wrong job id {}", result.job);
        if !result.state.is_final() {
            return Ok(());
        }
        for Output { name, key, bytes, .. } in &result.outputs {
            ensure!(*key == keys::output(&job, name), "output {name} has the wrong key {key}");
            let found = store.head(bucket, key).await?.size;
            ensure!(found == *bytes, "output {key} has {found} bytes, expected {bytes}");
        }
        if result.state == State::Done {
            let record = keys::submitted(&job);
            let upload = store.read::<Submitted>(bucket, &record).await?;
            let upload =
                upload.with_context(|| format!("s3://{bucket}/{record} does not exist"))?;
            if let Some(marker) = upload.outputs_marker(&result.outputs) {
                store.put(bucket, &marker, Vec::new().into(), "text/plain").await?;
            }
            let manifest = Manifest {
                job: job.clone(),
                source: Source { bucket: upload.bucket, key: upload.key, etag: upload.etag },
                recipe: upload.recipe,
                outputs: result.outputs.clone(),
            };
            store.write_once(bucket, &keys::manifest(&job), &manifest).await?;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let closed =
            Closed { result, closed_unix_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX) };
        let written = store.write_once(bucket, &keys::closed(&job), &closed).await?;
        // Also if the job was closed before: that invocation may have died before this line.
        // The marker is first: a task that ends later sees that it is gone, and deletes its files.
        store.delete(bucket, &keys::open(&job)).await?;
        store.delete_all(bucket, &keys::work(&job)).await?;
        tracing::info!(key, was_closed = !written, "result is final");
        Ok(())
    }
}
