//! Finds jobs and reads their records. A damaged record is noted in its job, and is no error.

use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use vp_aws::s3::{Listed, ObjectStore, StoreError};
use vp_jobs::input::Upload;
use vp_jobs::records::{Closed, JobResult, ReasonCode, Submitted};
use vp_jobs::{JobId, PlanOutline, keys};

use super::job::{Job, JobState, Records};
use super::submission::identify;
use crate::{Damaged, Error, Listing, Store, status};

pub(crate) const CONCURRENT_REQUESTS: usize = 16;

/// The part of a batch's progress in which the driver says once what all of its jobs wait for.
#[derive(Deserialize)]
struct BatchStall {
    stall: Option<String>,
}

/// Reads all records of a job.
pub async fn read(store: &Store, id: &JobId) -> Result<Job, StoreError> {
    let mut job = read_without_status(store, id).await?;
    if job.state == JobState::Processing
        && job.reason.is_none()
        && let Some(batch) = &job.batch
    {
        let key = keys::batch_progress(batch);
        let progress = store.objects.read_intact::<BatchStall>(&store.results, &key).await?;
        job.reason = progress.and_then(|progress| progress.stall);
    }
    explain_waiting(store, std::slice::from_mut(&mut job)).await;
    Ok(job)
}

pub(crate) async fn read_without_status(store: &Store, id: &JobId) -> Result<Job, StoreError> {
    let mut job = Job::from_records(id, Box::pin(read_records(store, id)).await?);

    if job.is_finished() && !job.outputs.is_empty() {
        let stored = list_outputs(&store.objects, &store.results, id).await?;
        for output in &job.outputs {
            if stored.iter().all(|object| object.key != output.key) {
                job.outputs_deleted.push(output.name.clone());
            }
        }
    }
    Ok(job)
}

/// Tells the jobs that wait for the driver if the cluster cannot run any.
pub(crate) async fn explain_waiting(store: &Store, jobs: &mut [Job]) {
    let is_waiting = |job: &Job| {
        matches!(job.state, JobState::Queued | JobState::Processing) && !job.lacks_only_captions()
    };
    if jobs.iter().any(is_waiting)
        && let Some(status) = status::read_if_possible(store).await
        && let Some(reason) = status.jobs_blocked
    {
        for job in jobs.iter_mut().filter(|job| is_waiting(job)) {
            job.reason = Some(reason.clone());
        }
    }
}

async fn read_records(store: &Store, id: &JobId) -> Result<Records, StoreError> {
    let prefix = keys::records(id);
    let is_final = |closed: &Closed| closed.result.job == *id && closed.result.state.is_final();
    let (listed, submitted, plan, result, mut closed) = tokio::try_join!(
        store.objects.list(&store.results, &prefix),
        read_submission(store, id),
        read_record(store, keys::plan(id), |plan: &PlanOutline| plan.job == *id),
        read_record(store, keys::result(id), |result: &JobResult| result.job == *id),
        read_record(store, keys::closed(id), is_final),
    )?;
    let find = |key: String| listed.iter().find(|object| object.key == key);

    // Nothing writes this record again, so the job is over, and a retry is the way to a result.
    if closed.damage.is_some()
        && let Some(object) = find(keys::closed(id))
    {
        let reason = format!("The record {} is damaged.", object.key);
        let result = JobResult::from_refusal(id.clone(), ReasonCode::Bug, reason);
        closed.record = Some(Closed { result, closed_unix_ms: object.modified_unix_ms });
    }

    let damaged = [submitted.damage, plan.damage, result.damage, closed.damage];
    Ok(Records {
        submitted: submitted.record,
        is_planned: plan.record.is_some(),
        result: result.record,
        closed: closed.record,
        cancel_requested: find(keys::cancel(id)).is_some(),
        damaged: damaged.into_iter().flatten().collect(),
    })
}

/// What was found under one key. It has both parts if a damaged record was reconstructed.
pub(super) struct Checked<T> {
    pub record: Option<T>,
    pub damage: Option<Damaged>,
}

pub(super) async fn read_record<T: DeserializeOwned>(
    store: &Store,
    key: String,
    is_valid: impl Fn(&T) -> bool,
) -> Result<Checked<T>, StoreError> {
    let reason = match store.objects.read(&store.results, &key).await {
        Ok(Some(record)) if !is_valid(&record) => "it does not match its key".to_owned(),
        Err(StoreError::Malformed { reason, .. }) => reason,
        record => return Ok(Checked { record: record?, damage: None }),
    };
    let place = format!("{}/{key}", store.results);
    Ok(Checked { record: None, damage: Some(Damaged { place, reason }) })
}

pub(super) async fn read_submission(
    store: &Store,
    id: &JobId,
) -> Result<Checked<Submitted>, StoreError> {
    // Otherwise deleting this job could delete the upload or the markers of another.
    let is_own = |Submitted { job, input, recipe, edits, .. }: &Submitted| {
        job == id && input.derive_job_id(recipe, edits.as_deref()) == *id
    };
    let mut submitted = read_record(store, keys::submitted(id), is_own).await?;
    if submitted.damage.is_some() {
        submitted.record = Box::pin(reconstruct_submission(store, id)).await?;
    }
    Ok(submitted)
}

/// Takes the owner and the time from the job's marker, and the rest from its upload, if it has one.
/// That lists the markers of all jobs, which is acceptable because damage is rare.
async fn reconstruct_submission(
    store: &Store,
    id: &JobId,
) -> Result<Option<Submitted>, StoreError> {
    let Store { objects, uploads, results, .. } = store;
    let markers = objects.list(results, keys::OWNERS).await?;
    let marker = markers.iter().find_map(|marker| {
        let (owner, name) = marker.key.strip_prefix(keys::OWNERS)?.split_once('/')?;
        let (rank, size) = name.split_once(&format!("-{id}-"))?;
        Some((
            owner,
            keys::LAST_UNIX_MS.checked_sub(rank.parse().ok()?)?,
            size.parse::<u64>().ok()?,
        ))
    });
    let Some((owner, submitted_unix_ms, size)) = marker else { return Ok(None) };

    let prefix = if owner == keys::SHARED { "" } else { owner };
    for object in objects.list(uploads, prefix).await? {
        if object.size == size
            && let Some(submitted) = identify(objects, uploads, &object.key).await?
            && submitted.job == *id
        {
            return Ok(Some(Submitted { submitted_unix_ms, ..submitted }));
        }
    }

    let key = format!("{owner}/{id}");
    let missing_upload = Upload { bucket: uploads.clone(), key, etag: String::new(), size };
    let placeholder = Submitted::from_upload(missing_upload, "", None);
    Ok(Some(Submitted { job: id.clone(), submitted_unix_ms, ..placeholder }))
}

/// Reads the job whose id begins with `name`.
pub async fn find_by_prefix(store: &Store, name: &str) -> Result<Job, Error> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let problem = format!("{name:?} is not a job id: 20 hex digits, or a prefix of them");
        return Err(Error::Invalid(problem));
    }

    let prefix = format!("{}{}", keys::JOBS, name.to_lowercase());
    let objects = store.objects.list(&store.results, &prefix).await?;
    let mut ids: Vec<JobId> =
        objects.iter().filter_map(|object| Some(keys::parse_record(&object.key)?.0)).collect();
    ids.dedup();
    match ids.len() {
        0 => Err(Error::missing("job", name, "vpctl jobs list")),
        1 => Ok(read(store, &ids[0]).await?),
        count => {
            Err(Error::Invalid(format!("{count} jobs begin with {name}: use a longer prefix")))
        }
    }
}

/// Lists up to `limit` of the newest jobs, newest first, and then up to `limit` older open ones.
pub async fn list(store: &Store, limit: usize) -> Result<Listing<Job>, StoreError> {
    let list = |prefix| list_markers(&store.objects, &store.results, prefix, limit);
    let (newest, mut open) = tokio::try_join!(list(keys::NEWEST), list(keys::OPEN))?;
    open.retain(|id| !newest.contains(id));

    let reads = stream::iter(newest.iter().chain(&open)).map(|id| read_without_status(store, id));
    let mut jobs: Vec<Job> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    // A late event can write the marker of a deleted job again.
    jobs.retain(|job| job.submitted.is_some() || !job.damaged.is_empty());
    explain_waiting(store, &mut jobs).await;

    let damaged = jobs.iter().flat_map(|job| job.damaged.clone()).collect();
    Ok(Listing { records: jobs, damaged })
}

/// Lists the stored outputs, including those that a failed or cancelled job has left behind.
pub(super) async fn list_outputs(
    objects: &ObjectStore,
    results: &str,
    id: &JobId,
) -> Result<Vec<Listed>, StoreError> {
    let mut files = objects.list(results, &keys::output(id, "")).await?;
    files.retain(|file| file.key != keys::manifest(id));
    Ok(files)
}

pub(super) fn measure_outputs(files: &[Listed]) -> u64 {
    files.iter().map(|file| file.size).sum()
}

/// Lists the jobs that `publish` has yet to close.
pub async fn list_open(objects: &ObjectStore, results: &str) -> Result<Vec<JobId>, StoreError> {
    list_markers(objects, results, keys::OPEN, usize::MAX).await
}

async fn list_markers(
    objects: &ObjectStore,
    results: &str,
    prefix: &str,
    limit: usize,
) -> Result<Vec<JobId>, StoreError> {
    let markers = objects.list_first(results, prefix, limit).await?;
    Ok(markers.iter().filter_map(|marker| keys::parse_marker(&marker.key)).collect())
}
