//! Cancels, retries and deletes jobs, as `web/service/jobs/actions.ts` does for users.

use uuid::Uuid;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::input::{Broadcast, Import, JobInput, Upload};
use vp_jobs::records::{CancelRequest, ReasonCode, Submitted};
use vp_jobs::{JobId, keys};

use super::job::{Job, JobState};
use super::reading::{list_outputs, measure_outputs};
use super::submission::{describe_upload, identify, register};
use crate::{Error, Store};

/// Asks the driver to cancel a job.
pub async fn cancel(objects: &ObjectStore, results: &str, id: &JobId) -> Result<(), StoreError> {
    objects.write_once(results, &keys::cancel(id), &CancelRequest { job: id.clone() }).await?;
    Ok(())
}

/// Submits a copy of a finished job's upload, repeats an export or an import, or resumes a
/// broadcast that is held. Returns the id of the job that then runs, and the key of any copy.
pub async fn retry(store: &Store, job: &Job) -> Result<(JobId, Option<String>), Error> {
    let id = &job.job;
    if let Some(broadcast) = job.submitted.as_ref().and_then(|record| record.input.broadcast()) {
        return Ok((retry_broadcast(store, job, broadcast).await?, None));
    }
    if let Some(batch) = &job.batch {
        let advice = "start that batch again, which retries what is not done";
        return Err(Error::refused(format!("job {id} belongs to batch {batch}"), advice));
    }
    require_finished(job)?;
    if let Some(submitted @ Submitted { input: JobInput::Import(import), .. }) = &job.submitted {
        return Ok((retry_import(store, submitted, import).await?, None));
    }
    let Some(Upload { key, .. }) = find_original(store, job).await? else {
        let problem = format!("the video of job {id} was deleted or replaced");
        return Err(Error::refused(problem, "upload it again: `vpctl submit FILE`"));
    };

    let name = key.rsplit('/').next().unwrap_or(key);
    let new_key = format!("{}/{}{}/{name}", keys::owner(key), keys::RETRY_PREFIX, Uuid::new_v4());
    store.objects.copy(&store.uploads, key, &new_key).await?;
    let head = store.objects.head(&store.uploads, &new_key).await?;
    let new_id = register(store, describe_upload(&store.uploads, &new_key, head)).await;
    Ok((new_id, Some(new_key)))
}

async fn retry_import(store: &Store, old: &Submitted, import: &Import) -> Result<JobId, Error> {
    // The operator may have replaced a source that was damaged.
    let head = store.objects.head(&import.source.bucket, &import.source.key).await?;
    let source = Upload { etag: head.etag, size: head.size, ..import.source.clone() };

    let request = Uuid::new_v4().to_string();
    let input = JobInput::Import(Import { request, source, ..import.clone() });
    submit_reference(store, repeat(old, input)).await
}

fn repeat(old: &Submitted, input: JobInput) -> Submitted {
    Submitted {
        recipe_version: old.recipe_version.clone(),
        metadata: old.metadata.clone(),
        ..Submitted::new(input, &old.recipe, old.edits.clone())
    }
}

async fn retry_broadcast(store: &Store, job: &Job, broadcast: &Broadcast) -> Result<JobId, Error> {
    let id = &job.job;
    if let Some(old) = job.submitted.as_ref().filter(|_| broadcast.export.is_some()) {
        require_finished(job)?;
        let export = Broadcast { started_unix_ms: unix_ms(), ..broadcast.clone() };
        return submit_reference(store, repeat(old, JobInput::Broadcast(export))).await;
    }
    if job.reason_code == Some(ReasonCode::Held) {
        store
            .objects
            .put(&store.results, &keys::retry(id), "{}".into(), "application/json")
            .await?;
        return Ok(id.clone());
    }

    let problem = format!("job {id} is a broadcast, and vp has no original of it");
    let advice = format!("`vpctl streams export {}` makes a video of it", broadcast.stream);
    Err(Error::refused(problem, advice))
}

/// Submits a job that has no upload. The event of its reference makes the Lambda `ingest` plan it.
pub(crate) async fn submit_reference(store: &Store, submitted: Submitted) -> Result<JobId, Error> {
    store.objects.write_once(&store.results, &keys::reference(&submitted.job), &submitted).await?;
    Ok(register(store, submitted).await)
}

/// Deletes the upload or archive, the results and the records of a job that is finished or damaged.
pub async fn delete(store: &Store, job: &Job) -> Result<(), Error> {
    let Store { objects, uploads, results, .. } = store;
    let id = &job.job;
    // Damage can keep a job from ending, but a driver that runs it would go on writing.
    if job.damaged.is_empty() || job.state == JobState::Processing {
        require_finished(job)?;
    }

    if let Some(Upload { key, size, .. }) = find_original(store, job).await? {
        if is_retry(key) {
            let bytes = size + measure_outputs(&list_outputs(objects, results, id).await?);
            let marker =
                keys::deleted_retry(keys::owner(key), keys::LAST_UNIX_MS - unix_ms(), id, bytes);
            objects.put(results, &marker, Vec::new().into(), "text/plain").await?;
        }
        objects.delete(uploads, key).await?;
    }

    if job.batch.is_none() {
        objects.delete(results, &keys::reference(id)).await?;
    }

    // These two go last, so that the job stays listed and closed and an interrupted deletion can be
    // repeated.
    let last_keys = [keys::submitted(id), keys::closed(id)];
    let prefixes = [keys::output(id, ""), keys::archive(id), keys::work(id), keys::open(id)];
    let counted = job.submitted.iter().filter(|record| keys::is_owner(record.input.owner()));
    for prefix in prefixes.into_iter().chain(counted.map(Submitted::outputs_prefix)) {
        objects.delete_all(results, &prefix).await?;
    }
    let records = objects.list(results, &keys::records(id)).await?;
    let others =
        records.into_iter().map(|record| record.key).filter(|key| !last_keys.contains(key));
    objects.delete_many(results, &Vec::from_iter(others)).await?;
    for key in job.submitted.iter().flat_map(Submitted::markers).chain(last_keys) {
        objects.delete(results, &key).await?;
    }
    Ok(())
}

pub(super) fn is_retry(upload_key: &str) -> bool {
    let parts: Vec<&str> = upload_key.split('/').collect();
    matches!(parts[..], [_, directory, _] if directory.starts_with(keys::RETRY_PREFIX))
}

fn require_finished(job: &Job) -> Result<(), Error> {
    if job.is_finished() {
        return Ok(());
    }
    let problem = format!("job {} is {}: it is not over yet", job.job, job.state);
    let advice = format!("wait for it, or cancel it first: `vpctl jobs cancel {}`", job.job);
    Err(Error::refused(problem, advice))
}

/// Returns a job's upload, unless it is gone or an S3 client has reused its key for another job.
async fn find_original<'a>(store: &Store, job: &'a Job) -> Result<Option<&'a Upload>, StoreError> {
    let upload = job.submitted.as_ref().and_then(|submitted| submitted.input.upload());
    let Some(upload) = upload else { return Ok(None) };
    let current = identify(&store.objects, &store.uploads, &upload.key).await?;
    Ok(current.is_some_and(|current| current.job == job.job).then_some(upload))
}
