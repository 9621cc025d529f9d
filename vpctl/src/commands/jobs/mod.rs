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
use vp_store::jobs::{self, Changes, Job, JobState};
use vp_store::search::{Filter, SearchState, search};
use vp_store::{ClusterStore, Store, batches};
use vp_trace::{TraceStore, otlp};
use vp_transcode::cli::{LoadedSubtitles, SubtitlePath};

use self::download::download;
use self::edits::CheckedEdits;
use self::render::{advise_retry, describe_deleted_outputs, render_details, render_list};
use self::watch::wait_until_finished;
use super::user::warn_of_unknown_owner;
use crate::arguments::{JobsCommand, JobsListArguments, RetryArguments};
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::{Screen, confirm_deletion};
use crate::view;

pub async fn run(store: &Store, screen: &Screen, command: JobsCommand) -> Exit {
    let find = async |prefix: String| {
        let job = jobs::find_by_prefix(store, &prefix).await;
        job.inspect(|job| screen.report_damaged(&job.damaged))
    };
    match command {
        JobsCommand::List(arguments) => list(store, screen, arguments).await,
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
        JobsCommand::Delete { jobs: prefixes, yes } => {
            // All are found first, so that a mistyped id deletes nothing.
            let mut jobs = Vec::new();
            for prefix in prefixes {
                jobs.push(find(prefix).await?);
            }
            delete(store, screen, &jobs, yes).await
        }
        JobsCommand::Retry(arguments) => {
            retry(store, screen, &find(arguments.job.clone()).await?, arguments).await
        }
        JobsCommand::Subtitles { job, files, wait } => {
            add_subtitles(store, screen, &find(job).await?, &files, wait).await
        }
    }
}

/// Shows a job for `vpctl explain`, with the commands that say more.
pub fn explain(screen: &Screen, job: &Job) -> Exit {
    screen.report_damaged(&job.damaged);
    let id = &job.job;
    let text = format!(
        "{}\n`vpctl jobs trace {id}` shows where its time went, \
         and `vpctl logs --job {id}` its logs\n",
        render_details(job, screen)
    );
    view::show(screen, job, &text)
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
    if job.is_broadcast && job.outputs.is_empty() {
        screen.note("this broadcast has no recording; `vpctl streams export` makes a video of it");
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

async fn list(store: &Store, screen: &Screen, arguments: JobsListArguments) -> Exit {
    let JobsListArguments { limit, mut filter, since, until } = arguments;
    filter.from_unix_ms = since;
    filter.to_unix_ms = until;
    if let Ok(web) = ClusterStore::open(store) {
        warn_of_unknown_owner(&web, screen, filter.owner.as_deref()).await;
    }

    let listing = search(store, &filter, limit).await?;
    screen.report_damaged(&listing.damaged);
    if filter.state == Some(SearchState::Failed) && filter.batch.is_none() {
        mention_failures_of_batches(store, screen).await;
    }
    if listing.records.is_empty() && filter != Filter::default() {
        return view::show(screen, &listing.records, "no job matches\n");
    }
    view::show(screen, &listing.records, &render_list(&listing.records, screen, unix_ms()))
}

/// Errors are ignored, because the list is complete without this.
async fn mention_failures_of_batches(store: &Store, screen: &Screen) {
    let statuses = batches::list(store).await.unwrap_or_default().records;
    if let Some(batches::Status { batch, .. }) = statuses.iter().find(|status| status.failed > 0) {
        screen.note(&format!(
            "batches have failures too: `vpctl jobs list --state failed --batch {batch}`"
        ));
    }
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

/// A job that cannot be deleted does not keep the others from it.
async fn delete(store: &Store, screen: &Screen, selected: &[Job], yes: bool) -> Exit {
    let table = render_list(selected, screen, unix_ms());
    let question = format!("{table}This deletes these jobs, with their uploads and results.");
    confirm_deletion(screen, &question, yes).await?;

    let mut outputs = Vec::new();
    let mut text = String::new();
    for job in selected {
        if let Err(error) = jobs::delete(store, job).await {
            screen.print_error(&error.into());
            continue;
        }

        let id = &job.job;
        outputs.push(json!({"job": id, "deleted": true}));
        text += &if job.destination.is_some() || job.batch.is_some() {
            format!("job {id} is deleted; its source and what it has delivered stay\n")
        } else {
            format!("job {id} is deleted, with its video and its results\n")
        };
    }

    if selected.len() > 1 {
        view::show(screen, &outputs, &text)?;
    } else if let Some(output) = outputs.first() {
        view::show(screen, output, &text)?;
    }
    Ok(if outputs.len() == selected.len() { 0 } else { EXIT_FAILED })
}

async fn retry(store: &Store, screen: &Screen, job: &Job, arguments: RetryArguments) -> Exit {
    let RetryArguments { recipe, clear_edits, wait, edits, .. } = arguments;
    let recipe_version = match &recipe {
        Some(name) => submit::pin_recipe(store, name).await?,
        None => None,
    };
    let owner = job.owner.as_deref().unwrap_or_default();
    let edits = CheckedEdits::new(&edits, &[])?.store(store, owner).await?;
    let changes =
        Changes { recipe, recipe_version, edits, clears_edits: clear_edits, ..Changes::default() };
    resubmit(store, screen, job, &changes, wait).await
}

async fn add_subtitles(
    store: &Store,
    screen: &Screen,
    job: &Job,
    files: &[SubtitlePath],
    wait: bool,
) -> Exit {
    if let Some(batch) = &job.batch {
        let problem = format!("job {} belongs to batch {batch}", job.job);
        let advice = "put the file beside its video, and start that batch again";
        return Err(Failure::with_advice(problem, advice));
    }
    let loaded = LoadedSubtitles::read(files, job.file.as_deref().unwrap_or_default())
        .map_err(|error| Failure::Usage(error.to_string()))?;
    loaded.notes.iter().for_each(|note| screen.note(note));
    resubmit(store, screen, job, &Changes { subtitles: loaded.bundle, ..Changes::default() }, wait)
        .await
}

async fn resubmit(
    store: &Store,
    screen: &Screen,
    job: &Job,
    changes: &Changes,
    wait: bool,
) -> Exit {
    let id = &job.job;
    let (new_id, new_key) = jobs::retry(store, job, changes).await?;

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
