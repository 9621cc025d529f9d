//! Closes a job when its result is final.
//!
//! It checks that the outputs exist, and writes `manifest.json`, `trace.json` and `closed.json`
//! with If-None-Match, so that a repeated event changes nothing. Then it deletes `open/JOB` and the
//! intermediate files in `work/JOB/`, because no driver works on a closed job.

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::{Map, Value};
use vp_aws::s3::ObjectStore;
use vp_common::clock::unix_ms;
use vp_jobs::keys;
use vp_jobs::records::{JobResult, Manifest, Output, State, Submitted};
use vp_trace::TraceStore;

/// A record with all its fields, including those that this release does not know.
type Record = Map<String, Value>;

#[derive(Clone, Debug)]
pub struct JobCloser {
    pub store: ObjectStore,
    pub results_bucket: String,
    pub cluster_bucket: String,
}

impl JobCloser {
    /// Closes a job if `key` is its `result.json` and the result is final. Other keys are ignored.
    ///
    /// # Errors
    /// S3 is unavailable, or an output is wrong or missing. A retry can succeed.
    pub async fn close_if_final(&self, key: &str) -> anyhow::Result<()> {
        let store = &self.store;
        let bucket = &self.results_bucket;
        let Some((job, "result.json")) = keys::parse_record(key) else { return Ok(()) };
        let Some(record) = store.read::<Record>(bucket, key).await? else { return Ok(()) };
        let result = JobResult::deserialize(&record)
            .with_context(|| format!("s3 record {key} is damaged"))?;
        ensure!(result.job == job, "s3 record {key} has the wrong job id {}", result.job);
        if !result.state.is_final() {
            return Ok(());
        }

        self.verify_outputs(&result).await?;
        if result.state == State::Done {
            self.publish_outputs(&result).await?;
        }

        // The trace comes first, so that whoever sees the job closed can read it.
        let cluster_bucket = Some(self.cluster_bucket.as_str());
        let traces = TraceStore { store, results_bucket: bucket, cluster_bucket };
        let trace_result = traces.save(&job, unix_ms()).await;
        let closed = build_closed(record, unix_ms());
        let is_newly_closed = store.write_once(bucket, &keys::closed(&job), &closed).await?;

        // A job that was already closed is cleaned up too, because that invocation may have died.
        // The marker goes first, so that a task that ends later misses it and deletes its files.
        store.delete(bucket, &keys::open(&job)).await?;
        // A missing trace must not keep the job open, but a retry needs its pages in `work/`.
        trace_result.context("the job is closed, but its trace is not saved")?;
        store.delete_all(bucket, &keys::work(&job)).await?;
        tracing::info!(key, was_closed = !is_newly_closed, "result is final");
        Ok(())
    }

    async fn verify_outputs(&self, result: &JobResult) -> anyhow::Result<()> {
        for Output { name, key, bytes, .. } in &result.outputs {
            let expected_key = keys::output(&result.job, name);
            ensure!(*key == expected_key, "output {name} has the wrong key {key}");

            let size = self.store.head(&self.results_bucket, key).await?.size;
            ensure!(size == *bytes, "output {key} has {size} bytes, expected {bytes}");
        }
        Ok(())
    }

    /// Counts the outputs against the owner's quota, and writes their manifest.
    async fn publish_outputs(&self, result: &JobResult) -> anyhow::Result<()> {
        let bucket = &self.results_bucket;
        let key = keys::submitted(&result.job);
        let submitted = self.store.read::<Submitted>(bucket, &key).await?;
        let submitted = submitted.with_context(|| format!("s3://{bucket}/{key} does not exist"))?;

        if let Some(marker) = submitted.outputs_marker(&result.outputs) {
            self.store.put(bucket, &marker, Vec::new().into(), "text/plain").await?;
        }

        let manifest = Manifest {
            job: result.job.clone(),
            source: submitted.input,
            recipe: submitted.recipe,
            outputs: result.outputs.clone(),
        };
        self.store.write_once(bucket, &keys::manifest(&result.job), &manifest).await?;
        Ok(())
    }
}

/// Builds a [`vp_jobs::records::Closed`] without that type, which would drop the fields of a newer
/// driver. An upgrade replaces the driver before this Lambda.
fn build_closed(mut result: Record, closed_unix_ms: u64) -> Record {
    result.insert("closed_unix_ms".to_owned(), closed_unix_ms.into());
    result
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vp_jobs::records::Closed;

    use super::*;

    #[test]
    fn a_closed_record_keeps_a_field_of_a_newer_release() {
        let result = json!({"job": "0".repeat(20), "state": "done", "generation": 1, "newer": 7});
        let closed = build_closed(serde_json::from_value(result).unwrap(), 5);

        assert_eq!(closed["newer"], 7);
        assert_eq!(Closed::deserialize(&closed).unwrap().closed_unix_ms, 5);
    }
}
