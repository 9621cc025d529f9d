//! `jobs` and `submit` work on the records in S3 alone, so they need no coordinator.

mod download;
mod edits;
mod render;
pub mod rows;
pub mod submit;
mod timeline;
pub mod watch;

use std::path::Path;

use indicatif::MultiProgress;
use serde_json::json;
use vp_common::clock::unix_ms;
use vp_jobs::JobId;
use vp_store::Store;
use vp_store::jobs::{self, Job, JobState};
use vp_trace::{TraceStore, otlp};

use self::download::download;
use self::render::{advise_retry, describe_deleted_outputs, render_details, render_list};
use self::watch::wait_until_finished;
use crate::arguments::JobsCommand;
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(store: &Store, screen: &Screen, command: JobsCommand) -> Exit {
    let find = async |prefix: String| {
        let job = jobs::find_by_prefix(store, &prefix).await;
        job.inspect(|job| screen.report_damaged(&job.damaged))
    };
    match command {
        JobsCommand::List { limit } => list(store, screen, limit).await,
        JobsCommand::Show { job } => {
            let job = find(job).await?;
            view::show(screen, &job, &render_details(&job, screen))?;
            Ok(if job.state == JobState::Failed { EXIT_FAILED } else { 0 })
        }
        JobsCommand::Trace { job, otlp } => trace(store, screen, &find(job).await?, otlp).await,
        JobsCommand::Fetch { job, output } => {
            fetch(store, screen, &find(job).await?, &output).await
        }
        JobsCommand::Rows(arguments) => {
            rows::print(store, screen, &find(arguments.job.clone()).await?, arguments).await
        }
        JobsCommand::Cancel { job } => cancel(store, screen, &find(job).await?).await,
        JobsCommand::Delete { job } => delete(store, screen, &find(job).await?).await,
        JobsCommand::Retry { job, wait } => retry(store, screen, &find(job).await?, wait).await,
    }
}

async fn trace(store: &Store, screen: &Screen, job: &Job, as_otlp: bool) -> Exit {
    let traces = TraceStore {
        store: &store.objects,
        results_bucket: &store.results,
        cluster_bucket: store.cluster.as_deref(),
    };
    let trace = traces.read(&job.job, unix_ms()).await?;
    let trace = trace.ok_or_else(|| Failure::missing("job", &job.job, "vpctl jobs list"))?;

    if as_otlp {
        screen.print_data(&view::to_json_line(&otlp::export(&trace))?);
        return Ok(0);
    }
    view::show(screen, &trace, &timeline::render(&trace, screen))
}

async fn fetch(store: &Store, screen: &Screen, job: &Job, directory: &Path) -> Exit {
    let id = &job.job;
    if job.lacks_only_captions() {
        screen.note("the captions are not done yet; the same command fetches them later");
    } else if job.state != JobState::Done {
        return Err(explain_missing_result(job));
    }
    if let Some(destination) = &job.destination {
        let problem = format!("job {id} has delivered its outputs to {destination}");
        return Err(Failure::with_advice(problem, "download them from there with any S3 client"));
    }
    if let Some(problem) = describe_deleted_outputs(job) {
        return Err(Failure::with_advice(format!("job {id}: {problem}"), advise_retry(job)));
    }

    let paths = download(store, job, directory).await?;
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
    let listing = jobs::list(store, limit).await?;
    screen.report_damaged(&listing.damaged);
    view::show(screen, &listing.records, &render_list(&listing.records, screen, unix_ms()))
}

async fn cancel(store: &Store, screen: &Screen, job: &Job) -> Exit {
    let id = &job.job;

    let output = json!({"job": id, "state": job.state, "cancel_requested": !job.is_finished()});
    if job.is_finished() {
        let text = format!("job {id} is {} already: nothing to cancel\n", job.state);
        return view::show(screen, &output, &text);
    }

    jobs::cancel(&store.objects, &store.results, id).await?;
    let text = format!(
        "job {id}: cancellation requested; `vpctl jobs show {id}` shows when it takes effect\n"
    );
    view::show(screen, &output, &text)
}

async fn delete(store: &Store, screen: &Screen, job: &Job) -> Exit {
    jobs::delete(store, job).await?;

    let id = &job.job;
    let output = json!({"job": id, "deleted": true});
    let text = if job.batch.is_some() {
        format!("job {id} is deleted; its source and what it has delivered stay\n")
    } else {
        format!("job {id} is deleted, with its video and its results\n")
    };
    view::show(screen, &output, &text)
}

async fn retry(store: &Store, screen: &Screen, job: &Job, wait: bool) -> Exit {
    let id = &job.job;
    let (new_id, new_key) = jobs::retry(store, job).await?;

    if !wait {
        let output = json!({"job": new_id, "retry_of": id, "key": new_key});
        let action = if new_id == *id { "is resumed".to_owned() } else { format!("repeats {id}") };
        let text =
            format!("job {new_id} {action}; `vpctl jobs show {new_id}` shows its progress\n");
        return view::show(screen, &output, &text);
    }
    wait_for_job(store, screen, &new_id, job.file.as_deref().unwrap_or_default()).await
}

/// Shows the job's progress under this label, and then its details.
pub async fn wait_for_job(store: &Store, screen: &Screen, id: &JobId, label: &str) -> Exit {
    let label = &label.replace(char::is_control, " ");
    let work = async {
        let job = wait_until_finished(store, id, label, &MultiProgress::new(), screen).await?;
        view::show(screen, &job, &render_details(&job, screen))?;
        Ok(if job.state == JobState::Done { 0 } else { EXIT_FAILED })
    };
    screen.run_interruptibly(work, &format!("the job continues: `vpctl jobs show {id}`")).await
}
