//! Cancels and deletes jobs, as `web/service/jobs/actions.ts` does for users.

use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::input::Upload;
use vp_jobs::records::{CancelRequest, Submitted};
use vp_jobs::{JobId, keys};

use super::job::{Job, JobState};
use super::reading::{list_outputs, measure_outputs};
use super::submission::identify;
use crate::{Error, Store};

/// Asks the driver to cancel a job.
pub async fn cancel(objects: &ObjectStore, results: &str, id: &JobId) -> Result<(), StoreError> {
    objects.write_once(results, &keys::cancel(id), &CancelRequest { job: id.clone() }).await?;
    Ok(())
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

pub(super) fn require_finished(job: &Job) -> Result<(), Error> {
    if job.is_finished() {
        return Ok(());
    }
    let problem = format!("job {} is {}: it is not over yet", job.job, job.state);
    let advice = format!("wait for it, or cancel it first: `vpctl jobs cancel {}`", job.job);
    Err(Error::refused(problem, advice))
}

/// Returns a job's upload, unless it is gone or an S3 client has reused its key for another job.
pub(super) async fn find_original<'a>(
    store: &Store,
    job: &'a Job,
) -> Result<Option<&'a Upload>, StoreError> {
    let upload = job.submitted.as_ref().and_then(|submitted| submitted.input.upload());
    let Some(upload) = upload else { return Ok(None) };
    let current = identify(&store.objects, &store.uploads, &upload.key).await?;
    Ok(current.is_some_and(|current| current.job == job.job).then_some(upload))
}
