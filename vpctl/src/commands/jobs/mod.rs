//! `jobs` and `submit` work on the records in S3 alone, so they need no coordinator.

mod download;
mod edits;
pub mod records;
mod render;
pub mod submit;
mod timeline;
mod watch;

use std::path::Path;

use futures::{StreamExt, TryStreamExt};
use indicatif::MultiProgress;
use serde_json::json;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::input::{JobInput, Upload};
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};
use vp_store::Store;
use vp_trace::{TraceStore, otlp};

use self::download::download;
use self::records::{Job, JobState};
use self::render::{advise_retry, describe_deleted_outputs, render_details, render_list};
use self::watch::wait_until_finished;
use crate::arguments::JobsCommand;
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const CONCURRENT_REQUESTS: usize = 8;

pub async fn run(store: &Store, screen: &Screen, command: JobsCommand) -> Exit {
    match command {
        JobsCommand::List { limit } => list(store, screen, limit).await,
        JobsCommand::Show { job } => {
            let (_, job) = records::find_by_prefix(store, &job).await?;
            view::show(screen, &job, &render_details(&job, screen))?;
            Ok(if job.state == JobState::Failed { EXIT_FAILED } else { 0 })
        }
        JobsCommand::Trace { job, otlp } => trace(store, screen, &job, otlp).await,
        JobsCommand::Fetch { job, output } => fetch(store, screen, &job, &output).await,
        JobsCommand::Cancel { job } => cancel(store, screen, &job).await,
        JobsCommand::Delete { job } => delete(store, screen, &job).await,
        JobsCommand::Retry { job, wait } => retry(store, screen, &job, wait).await,
    }
}

async fn trace(store: &Store, screen: &Screen, name: &str, as_otlp: bool) -> Exit {
    let (id, _) = records::find_by_prefix(store, name).await?;
    let traces = TraceStore {
        store: &store.objects,
        results_bucket: &store.results,
        cluster_bucket: store.cluster.as_deref(),
    };
    let trace = traces.read(&id, unix_ms()).await?;
    let trace = trace.ok_or_else(|| Failure::missing("job", name, "vpctl jobs list"))?;

    if as_otlp {
        screen.print_data(&view::to_json_line(&otlp::export(&trace))?);
        return Ok(0);
    }
    view::show(screen, &trace, &timeline::render(&trace, screen))
}

async fn fetch(store: &Store, screen: &Screen, name: &str, directory: &Path) -> Exit {
    let (id, job) = records::find_by_prefix(store, name).await?;
    if job.lacks_only_captions() {
        screen.note("the captions are not done yet; the same command fetches them later");
    } else if job.state != JobState::Done {
        return Err(explain_missing_result(&job));
    }
    if let Some(destination) = &job.destination {
        let problem = format!("job {id} has delivered its outputs to {destination}");
        return Err(Failure::with_advice(problem, "download them from there with any S3 client"));
    }
    if let Some(problem) = describe_deleted_outputs(&job) {
        return Err(Failure::with_advice(format!("job {id}: {problem}"), advise_retry(&job)));
    }

    let paths = download(store, &id, directory).await?;
    view::show(screen, &paths, &view::render_lines("verified  ", &paths))
}

fn explain_missing_result(job: &Job) -> Failure {
    let reason = job.reason.as_deref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let advice = if !job.is_finished() {
        format!("`vpctl jobs show {}` shows how far it is", job.job)
    } else if let Some(batch) = &job.batch {
        format!("start batch {batch} again, which retries what is not done")
    } else {
        format!("`vpctl jobs retry {}` submits it again", job.job)
    };
    Failure::with_advice(format!("job {} is {}{reason}", job.job, job.state), advice)
}

async fn list(store: &Store, screen: &Screen, limit: usize) -> Exit {
    let ids = records::list_newest_and_open(store, limit).await?;
    let reads = futures::stream::iter(ids).map(|id| async move { records::read(store, &id).await });
    let mut jobs: Vec<Job> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    // A late event can write the marker of a deleted job again.
    jobs.retain(|job| job.key.is_some());
    view::show(screen, &jobs, &render_list(&jobs, screen, unix_ms()))
}

async fn cancel(store: &Store, screen: &Screen, name: &str) -> Exit {
    let (id, job) = records::find_by_prefix(store, name).await?;

    let output =
        json!({"job": id.to_string(), "state": job.state, "cancel_requested": !job.is_finished()});
    if job.is_finished() {
        let text = format!("job {id} is {} already: nothing to cancel\n", job.state);
        return view::show(screen, &output, &text);
    }

    request_cancel(&store.objects, &store.results, &id).await?;
    let text = format!(
        "job {id}: cancellation requested; `vpctl jobs show {id}` shows when it takes effect\n"
    );
    view::show(screen, &output, &text)
}

/// Asks the driver to cancel a job, through a record in the bucket `results`.
pub async fn request_cancel(
    objects: &ObjectStore,
    results: &str,
    id: &JobId,
) -> Result<(), Failure> {
    let record = json!({"job": id, "requested_unix_ms": unix_ms()});
    objects.write_once(results, &keys::cancel(id), &record).await?;
    Ok(())
}

/// Reads a job's first record, unless its upload is gone or an S3 client has overwritten it.
async fn find_original(store: &Store, id: &JobId) -> Result<Option<Submitted>, Failure> {
    let record = store.objects.read::<Submitted>(&store.results, &keys::submitted(id)).await?;
    let Some(submitted) = record else { return Ok(None) };
    let Some(upload) = submitted.input.upload() else { return Ok(None) };
    let head = match store.objects.head(&upload.bucket, &upload.key).await {
        Ok(head) => head,
        Err(StoreError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    // The same bytes with another recipe or other edits are another job.
    let has_recipe =
        head.metadata.get(keys::RECIPE_METADATA).is_none_or(|name| *name == submitted.recipe);
    let edits = head.metadata.get(keys::EDITS_METADATA).filter(|json| !json.is_empty());
    let is_same_job = head.etag == upload.etag && has_recipe && edits == submitted.edits.as_ref();
    Ok(is_same_job.then_some(submitted))
}

/// Deletes the uploaded video, the results and the records, like the web app
/// (web/service/actions.ts).
async fn delete(store: &Store, screen: &Screen, name: &str) -> Exit {
    let (id, job) = records::find_by_prefix(store, name).await?;
    job.require_finished(format!("cancel it first: `vpctl jobs cancel {id}`"))?;
    if let Some(Submitted { input: JobInput::Upload(upload), .. }) =
        find_original(store, &id).await?
    {
        store.objects.delete(&upload.bucket, &upload.key).await?;
    }

    let record = store.objects.read::<Submitted>(&store.results, &keys::submitted(&id)).await?;
    let mut job_keys = Vec::new();
    for prefix in [keys::output(&id, ""), keys::work(&id), keys::records(&id)] {
        let objects = store.objects.list(&store.results, &prefix).await?;
        job_keys.extend(objects.into_iter().map(|object| object.key));
    }
    job_keys.extend(record.as_ref().and_then(|record| record.outputs_marker(&job.outputs)));

    // These two go last, so that the job stays listed and closed and an interrupted deletion can be
    // repeated.
    let last_keys = [keys::submitted(&id), keys::closed(&id)];
    job_keys.retain(|key| !last_keys.contains(key));
    let deletions = futures::stream::iter(job_keys)
        .map(|key| async move { store.objects.delete(&store.results, &key).await });
    deletions.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<Vec<()>>().await?;
    for key in record.iter().flat_map(Submitted::markers).chain(last_keys) {
        store.objects.delete(&store.results, &key).await?;
    }

    let output = json!({"job": id.to_string(), "deleted": true});
    let text = if job.batch.is_some() {
        format!("job {id} is deleted; its source and what it has delivered stay\n")
    } else {
        format!("job {id} is deleted, with its video and its results\n")
    };
    view::show(screen, &output, &text)
}

async fn retry(store: &Store, screen: &Screen, name: &str, wait: bool) -> Exit {
    let (id, old_job) = records::find_by_prefix(store, name).await?;
    if old_job.is_broadcast {
        let problem = format!("job {id} is a broadcast, and vp has no original of it");
        let advice = format!("`vpctl jobs fetch {id}`, then `vpctl submit`");
        return Err(Failure::with_advice(problem, advice));
    }
    if let Some(batch) = &old_job.batch {
        let advice = "start that batch again, which retries what is not done";
        return Err(Failure::with_advice(format!("job {id} belongs to batch {batch}"), advice));
    }
    old_job.require_finished(format!("wait for it, or `vpctl jobs cancel {id}` first"))?;
    let Some(Submitted { input: JobInput::Upload(upload), recipe, recipe_version, edits, .. }) =
        find_original(store, &id).await?
    else {
        return Err(Failure::with_advice(
            format!("the video of job {id} was deleted or replaced"),
            "upload it again: `vpctl submit FILE`",
        ));
    };

    let Upload { bucket, key, size, .. } = upload;
    let file = key.rsplit('/').next().unwrap_or(&key);
    let new_key = format!("{}/{}/{file}", keys::owner(&key), uuid::Uuid::new_v4());
    let etag = store.objects.copy(&bucket, &key, &store.uploads, &new_key).await?;
    let copy = Upload { bucket: store.uploads.clone(), key: new_key.clone(), etag, size };
    let submitted = Submitted { recipe_version, ..Submitted::from_upload(copy, &recipe, edits) };
    let new_id = records::register(store, &submitted).await;

    if !wait {
        let output = json!({"job": new_id, "retry_of": id, "key": new_key});
        let text =
            format!("job {new_id} repeats {id}; `vpctl jobs show {new_id}` shows its progress\n");
        return view::show(screen, &output, &text);
    }

    let work = async {
        let job = wait_until_finished(store, &new_id, file, &MultiProgress::new(), screen).await?;
        view::show(screen, &job, &render_details(&job, screen))?;
        Ok(if job.state == JobState::Done { 0 } else { EXIT_FAILED })
    };
    screen.run_interruptibly(work, &format!("the job continues: `vpctl jobs show {new_id}`")).await
}
