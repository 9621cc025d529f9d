//! Ends jobs, for the Lambdas `ingest` and `publish`. A repeated call changes nothing.

use bytes::Bytes;
use serde::Serialize;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::records::{JobResult, Manifest, Output, State, Submitted};
use vp_jobs::{JobId, keys};

use super::reading::{list_outputs, measure_outputs};
use crate::update::{Stored, update};
use crate::{Error, Verbatim};

/// A [`vp_jobs::records::Closed`] that keeps the fields of a newer driver, because an upgrade
/// replaces the driver before the Lambda `publish`.
#[derive(Serialize)]
struct ClosedCopy {
    #[serde(flatten)]
    result: Verbatim<JobResult>,
    closed_unix_ms: u64,
}

/// Writes the final result of a job that has no plan, unless it has already ended.
pub async fn refuse(
    objects: &ObjectStore,
    bucket: &str,
    result: &JobResult,
) -> Result<(), StoreError> {
    // The write is conditional, because the driver also writes the result of a job that has been
    // without a plan for long, to say what it waits for.
    let replace_unless_final = async |stored: Stored<JobResult>| {
        let is_final = matches!(stored, Ok(Some(old)) if old.state.is_final());
        Ok(((!is_final).then(|| result.clone()), ()))
    };
    update(objects, bucket, &keys::result(&result.job), replace_unless_final).await
}

/// Closes a job if its result is final, and returns whether it is. That includes awaiting
/// `save_trace`. The caller must then call [`delete_work`].
///
/// # Errors
/// The result is damaged ([`StoreError::Malformed`]), an output is wrong or missing, or S3 fails.
pub async fn close_if_final(
    objects: &ObjectStore,
    bucket: &str,
    job: &JobId,
    save_trace: impl Future<Output = Result<(), StoreError>>,
) -> Result<bool, Error> {
    let key = keys::result(job);
    let damaged = |reason| StoreError::Malformed { place: format!("{bucket}/{key}"), reason };
    let Some((json, _)) = objects.find(bucket, &key).await? else { return Ok(false) };
    let stored: Verbatim<JobResult> = match serde_json::from_slice(&json) {
        Ok(stored) => stored,
        Err(error) if error.is_data() => return Err(damaged(error.to_string()).into()),
        // The driver replaces a result that is not even JSON, which causes another event.
        Err(_) => return Ok(false),
    };
    let result = stored.record();
    if result.job != *job {
        return Err(damaged(format!("it has the wrong job id {}", result.job)).into());
    }
    if !result.state.is_final() {
        return Ok(false);
    }

    let files = list_outputs(objects, bucket, job).await?;
    for output @ Output { name, key, bytes, .. } in &result.outputs {
        let is_stored = files.iter().any(|file| file.key == *key && file.size == *bytes);
        if *key != keys::output(job, name)
            || !(is_stored || publish_captioned(objects, bucket, job, output).await?)
        {
            return Err(Error::Invalid(format!("{key} is not the output {name} of {bytes} bytes")));
        }
    }

    // The trace comes first, so that a client that sees the job closed can read it.
    let publish = publish_outputs(objects, bucket, result.clone(), measure_outputs(&files));
    let (publish_result, trace_result) = futures::join!(publish, save_trace);
    publish_result?;
    let closed = ClosedCopy { result: stored, closed_unix_ms: unix_ms() };
    objects.write_once(bucket, &keys::closed(job), &closed).await?;

    // A job that was already closed is cleaned up too, because that invocation may have died.
    // The marker goes first, so that a task that ends later misses it and deletes its files.
    objects.delete(bucket, &keys::open(job)).await?;
    // A missing trace must not keep the job open, but a retry needs its pages in `work/`.
    trace_result?;
    Ok(true)
}

/// Replaces a manifest by its version with captions. Returns false unless that is this output.
async fn publish_captioned(
    objects: &ObjectStore,
    bucket: &str,
    job: &JobId,
    output: &Output,
) -> Result<bool, StoreError> {
    let key = keys::captioned(job, &output.name);
    let listed = objects.list_first(bucket, &key, 1).await?;
    if !listed.iter().any(|file| file.key == key && file.size == output.bytes) {
        return Ok(false);
    }
    objects.copy(bucket, &key, &output.key).await?;
    Ok(true)
}

/// Deletes one page of a closed job's intermediate files, and returns whether that was all.
pub async fn delete_work(objects: &ObjectStore, bucket: &str, job: &JobId) -> Result<bool, Error> {
    Ok(objects.delete_page(bucket, &keys::work(job)).await?)
}

/// Counts the outputs against the owner's quota, and writes their manifest. Both need the job's
/// first record, but damage to that must not keep the job open.
async fn publish_outputs(
    objects: &ObjectStore,
    bucket: &str,
    JobResult { job, state, outputs, .. }: JobResult,
    stored_bytes: u64,
) -> Result<(), StoreError> {
    let submitted = objects.read_intact::<Submitted>(bucket, &keys::submitted(&job)).await?;
    let Some(submitted) = submitted else { return Ok(()) };
    if let Some(marker) = submitted.outputs_marker(stored_bytes) {
        objects.put(bucket, &marker, Bytes::new(), "text/plain").await?;
    }

    if state == State::Done {
        let manifest = Manifest { job, source: submitted.input, recipe: submitted.recipe, outputs };
        objects.write_once(bucket, &keys::manifest(&manifest.job), &manifest).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vp_jobs::records::Closed;

    use super::*;

    #[test]
    fn a_closed_record_keeps_a_field_of_a_newer_release() {
        let result = json!({"job": "0".repeat(20), "state": "done", "generation": 1, "newer": 7});
        let result = serde_json::from_value(result).unwrap();
        let closed = json!(ClosedCopy { result, closed_unix_ms: 5 });

        assert_eq!(closed["newer"], 7);
        assert_eq!(serde_json::from_value::<Closed>(closed).unwrap().closed_unix_ms, 5);
    }
}
