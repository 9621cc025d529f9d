//! `jobs`: list, show, fetch, cancel, delete, retry. Uses the records on S3, and no coordinator.

use futures::{StreamExt, TryStreamExt};
use indicatif::MultiProgress;
use serde_json::json;
use vp_cloud::s3::StoreError;
use vp_config::clock::{moment, unix_ms};
use vp_jobs::records::{FailedAttempt, Output, Submitted};
use vp_jobs::{JobId, keys};

use super::results::{self, Job};
use super::watch_job::until_over;
use crate::arguments::JobsCommand;
use crate::context::Pipeline;
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view;
use crate::view::table::{Cell, Table};
use crate::view::units::{shortened, size, span};

/// Objects read or deleted concurrently.
const AT_ONCE: usize = 8;
/// Longest file name in a table.
const LONGEST_NAME: usize = 40;

pub async fn jobs(pipeline: &Pipeline, screen: &Screen, command: JobsCommand) -> Exit {
    match command {
        JobsCommand::List { limit } => list(pipeline, screen, limit).await,
        JobsCommand::Show { job } => {
            let (_, job) = results::named(pipeline, &job).await?;
            view::show(screen, &job, &show_text(&job, screen))?;
            Ok(if job.state == "failed" { EXIT_FAILED } else { 0 })
        }
        JobsCommand::Fetch { job, output } => {
            let (job, state) = results::named(pipeline, &job).await?;
            if state.lacks_only_captions() {
                screen.note("the captions are not done yet; the same command fetches them later");
            } else if state.state != "done" {
                return Err(not_done(&state));
            }
            if let Some((what, next)) = deleted(&state) {
                return Err(Failure::not_now(format!("job {job}: {what}"), next));
            }
            let written = results::download(pipeline, &job, &output).await?;
            view::show(screen, &written, &view::lines("verified  ", &written))
        }
        JobsCommand::Cancel { job } => cancel(pipeline, screen, &job).await,
        JobsCommand::Delete { job } => delete(pipeline, screen, &job).await,
        JobsCommand::Retry { job, wait } => retry(pipeline, screen, &job, wait).await,
    }
}

fn not_done(job: &Job) -> Failure {
    let why = job.reason.as_deref().map(|r| format!(": {r}")).unwrap_or_default();
    let next = if job.is_over() {
        format!("`vpctl jobs retry {}` submits it again", job.job)
    } else {
        format!("`vpctl jobs show {}` shows how far it is", job.job)
    };
    Failure::not_now(format!("job {} is {}{why}", job.job, job.state), next)
}

/// Which of a job's results were deleted, and how to create them again.
fn deleted(job: &Job) -> Option<(String, String)> {
    let names = &job.outputs_deleted;
    let what = match names.len() {
        0 => return None,
        n if n == job.outputs.len() => "its result was deleted".to_owned(),
        _ => format!("{} was deleted", names.join(", ")),
    };
    Some((what, format!("`vpctl jobs retry {}` creates it again", job.job)))
}

/// Why a job has no result, or a warning about its result.
fn reason(job: &Job) -> Option<String> {
    deleted(job).map(|(what, next)| format!("{what}: {next}")).or_else(|| job.reason.clone())
}

async fn list(pipeline: &Pipeline, screen: &Screen, limit: usize) -> Exit {
    let ids = results::open_and_newest(pipeline, limit).await?;
    let reads =
        futures::stream::iter(ids).map(|id| async move { results::read(pipeline, &id).await });
    let mut jobs: Vec<Job> = reads.buffered(AT_ONCE).try_collect().await?;
    // A late event can write the marker of a deleted job again.
    jobs.retain(|job| job.key.is_some());
    view::show(screen, &jobs, &list_text(&jobs, screen, unix_ms()))
}

fn list_text(jobs: &[Job], screen: &Screen, now_unix_ms: u64) -> String {
    if jobs.is_empty() {
        return "no jobs yet: `vpctl submit FILE` creates one\n".to_owned();
    }
    Table::new(jobs)
        .column("JOB", |job| &job.job)
        .column("STATE", state)
        .optional("SEGMENTS", |job| job.segments().filter(|_| !job.is_over()))
        .optional("AGE", |job| job.submitted_unix_ms.map(|at| span(now_unix_ms.saturating_sub(at))))
        .optional("OWNER", |job| job.owner.as_ref())
        .optional("FILE", |job| job.file.as_ref().map(|file| shortened(file, LONGEST_NAME)))
        .optional("SIZE", upload_size)
        .optional("RECIPE", |job| job.recipe.as_ref())
        .optional("REASON", reason)
        .render(screen)
}

fn upload_size(job: &Job) -> Option<String> {
    job.bytes.filter(|_| !job.is_broadcast).map(size)
}

fn state(job: &Job) -> Cell {
    let style = match job.state.as_str() {
        "done" => Style::Good,
        "failed" => Style::Bad,
        "cancelled" => Style::Dim,
        _ => Style::Warn,
    };
    Cell::new(style, job.state.as_str())
}

fn show_text(job: &Job, screen: &Screen) -> String {
    let mut rows = Vec::new();
    let mut row = |name, value: Option<String>| rows.extend(value.map(|value| (name, value)));
    row("job", Some(job.job.clone()));
    let cancelling = if job.cancel_requested { ", cancellation requested" } else { "" };
    row("state", Some(format!("{}{cancelling}", job.state)));
    let label = match job.state.as_str() {
        "done" if job.outputs_deleted.is_empty() => "warning",
        _ if job.lacks_only_captions() => "warning",
        "queued" | "processing" => "waiting",
        _ => "reason",
    };
    row(label, reason(job));
    row("owner", job.owner.clone());
    let source = job.bucket.as_ref().zip(job.key.as_ref()).map(|(b, k)| format!("s3://{b}/{k}"));
    row("source", if job.is_broadcast { job.file.clone() } else { source });
    row("size", upload_size(job));
    row("recipe", job.recipe.clone());
    row("edits", job.edits.as_ref().map(ToString::to_string));
    row("submitted", job.submitted_unix_ms.map(|at| format!("{} UTC", moment(at))));
    row("segments", job.segments());
    let label = if job.lacks_only_captions() { "captions" } else { "progress" };
    row(label, job.progress.map(|progress| format!("{:.0} %", progress * 100.0)));
    row("closed", job.closed_unix_ms.map(|at| format!("{} UTC", moment(at))));
    let period = job.submitted_unix_ms.zip(job.closed_unix_ms);
    row("took", period.map(|(from, to)| span(to.saturating_sub(from))));
    for FailedAttempt { task, attempt, worker, reason } in &job.failed_attempts {
        let worker = worker.as_deref().unwrap_or("an unknown worker");
        let reason = reason.replace(char::is_control, " ");
        row("attempt", Some(format!("{attempt} of {task} failed on {worker}: {reason}")));
    }
    for Output { name, bytes, sha256, part_bytes, .. } in &job.outputs {
        let kind = if part_bytes.is_some() { "sha256 of parts" } else { "sha256" };
        row("output", Some(format!("{name}  {}  {kind} {sha256}", size(*bytes))));
    }
    let table = Table::new(&rows)
        .column("", |(name, _)| Cell::new(Style::Dim, name))
        .column("", |(_, value)| value);
    // Removes the line of the heading, which is empty.
    table.render(screen).trim_start_matches(['\n', ' ']).to_owned()
}

async fn cancel(pipeline: &Pipeline, screen: &Screen, name: &str) -> Exit {
    let (id, job) = results::named(pipeline, name).await?;
    let answer =
        json!({"job": id.to_string(), "state": job.state, "cancel_requested": !job.is_over()});
    if job.is_over() {
        let text = format!("job {id} is {} already: nothing to cancel\n", job.state);
        return view::show(screen, &answer, &text);
    }
    let record = json!({"job": id, "requested_unix_ms": unix_ms()});
    pipeline.store.write_once(&pipeline.results, &keys::cancel(&id), &record).await?;
    let text = format!(
        "job {id}: cancellation requested; `vpctl jobs show {id}` shows when it takes effect\n"
    );
    view::show(screen, &answer, &text)
}

/// The job's upload, unless it is gone or an S3 client has used its key for another job.
async fn original(pipeline: &Pipeline, id: &JobId) -> Result<Option<Submitted>, Failure> {
    let record = pipeline.store.read::<Submitted>(&pipeline.results, &keys::submitted(id)).await?;
    let Some(upload) = record else { return Ok(None) };
    let head = match pipeline.store.head(&upload.bucket, &upload.key).await {
        Ok(head) => head,
        Err(StoreError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // The same bytes with another recipe or other edits are another job.
    let has_recipe = head.metadata.get("vp-recipe").is_none_or(|name| *name == upload.recipe);
    let edits = head.metadata.get(keys::EDITS_METADATA).filter(|json| !json.is_empty());
    Ok((head.etag == upload.etag && has_recipe && edits == upload.edits.as_ref()).then_some(upload))
}

/// Deletes the uploaded video, the results and the records, like the web page
/// (web/service/actions.ts).
async fn delete(pipeline: &Pipeline, screen: &Screen, name: &str) -> Exit {
    let (id, job) = results::named(pipeline, name).await?;
    job.require_over(format!("cancel it first: `vpctl jobs cancel {id}`"))?;
    if let Some(Submitted { bucket, key, .. }) = original(pipeline, &id).await? {
        pipeline.store.delete(&bucket, &key).await?;
    }
    let record = pipeline.store.read::<Submitted>(&pipeline.results, &keys::submitted(&id)).await?;
    let mut found = Vec::new();
    for prefix in [keys::output(&id, ""), keys::work(&id), keys::records(&id)] {
        let listed = pipeline.store.list(&pipeline.results, &prefix).await?;
        found.extend(listed.into_iter().map(|one| one.key));
    }
    found.extend(record.as_ref().and_then(|record| record.outputs_marker(&job.outputs)));
    // Until the end the job is listed and closed, so an interrupted deletion can be repeated.
    let last = [keys::submitted(&id), keys::closed(&id)];
    found.retain(|key| !last.contains(key));
    let deletions = futures::stream::iter(found)
        .map(|key| async move { pipeline.store.delete(&pipeline.results, &key).await });
    deletions.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    for key in record.iter().flat_map(Submitted::markers).chain(last) {
        pipeline.store.delete(&pipeline.results, &key).await?;
    }
    let answer = json!({"job": id.to_string(), "deleted": true});
    let text = format!("job {id} is deleted, with its video and its results\n");
    view::show(screen, &answer, &text)
}

async fn retry(pipeline: &Pipeline, screen: &Screen, name: &str, wait: bool) -> Exit {
    let (id, old) = results::named(pipeline, name).await?;
    if old.is_broadcast {
        let problem = format!("job {id} is a broadcast, and vp has no original of it");
        return Err(Failure::not_now(
            problem,
            format!("`vpctl jobs fetch {id}`, then `vpctl submit`"),
        ));
    }
    old.require_over(format!("wait for it, or `vpctl jobs cancel {id}` first"))?;
    let Some(Submitted { bucket, key, size, recipe, edits, .. }) = original(pipeline, &id).await?
    else {
        return Err(Failure::not_now(
            format!("the video of job {id} was deleted or replaced"),
            "upload it again: `vpctl submit FILE`",
        ));
    };
    let file = key.rsplit('/').next().unwrap_or(&key);
    let fresh = format!("{}/{}/{file}", keys::owner(&key), uuid::Uuid::new_v4());
    let etag = pipeline.store.copy(&bucket, &key, &pipeline.uploads, &fresh).await?;
    let submitted =
        Submitted::now(&pipeline.uploads, &fresh, &etag, size, &recipe).with_edits(edits);
    let new = results::register(pipeline, &submitted).await;
    if !wait {
        let answer = json!({"job": new, "retry_of": id, "key": fresh});
        let text = format!("job {new} repeats {id}; `vpctl jobs show {new}` shows its progress\n");
        return view::show(screen, &answer, &text);
    }
    let work = async {
        let job = until_over(pipeline, &new, file, &MultiProgress::new(), screen).await?;
        view::show(screen, &job, &show_text(&job, screen))?;
        Ok(if job.state == "done" { 0 } else { EXIT_FAILED })
    };
    screen.interruptible(work, &format!("the job continues: `vpctl jobs show {new}`")).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: &str) -> Job {
        Job {
            job: "0123456789abcdef0123".to_owned(),
            state: state.to_owned(),
            owner: Some("ada".to_owned()),
            file: Some("clip.mp4".to_owned()),
            bucket: Some("dev-uploads".to_owned()),
            key: Some("ada/u/clip.mp4".to_owned()),
            bytes: Some(4 << 20),
            recipe: Some("default".to_owned()),
            submitted_unix_ms: Some(1_795_464_904_123),
            segments_done: 3,
            segments_total: Some(12),
            ..Job::default()
        }
    }

    #[test]
    fn a_list_shows_the_progress_of_running_jobs() {
        let mut failed = job("failed");
        failed.reason = Some("it is not a video".to_owned());
        let text = list_text(&[job("processing"), failed], &Screen::plain(), 1_795_464_909_123);
        let golden = "\
JOB                   STATE       SEGMENTS  AGE    OWNER  FILE      SIZE     RECIPE   REASON
0123456789abcdef0123  processing  3 of 12   5.0 s  ada    clip.mp4  4.0 MiB  default
0123456789abcdef0123  failed                5.0 s  ada    clip.mp4  4.0 MiB  default  \
it is not a video
";
        assert_eq!(text, golden);
    }

    #[test]
    fn a_reason_is_shown_as_what_it_means_in_the_state_of_the_job() {
        for (state, label) in [("done", "warning"), ("processing", "waiting"), ("failed", "reason")]
        {
            let job = Job { reason: Some("Why.".to_owned()), ..job(state) };
            let text = show_text(&job, &Screen::plain());
            assert!(text.contains(&format!("\n{label:9}  Why.\n")), "{text}");
        }
    }

    #[test]
    fn a_job_says_which_attempt_failed_where() {
        let failure = FailedAttempt {
            task: "video-3".to_owned(),
            attempt: 2,
            worker: Some("i-7".to_owned()),
            reason: "no\nspace".to_owned(),
        };
        let job = Job { failed_attempts: vec![failure], ..job("done") };
        let text = show_text(&job, &Screen::plain());
        assert!(text.contains("attempt    2 of video-3 failed on i-7: no space\n"), "{text}");
    }

    #[test]
    fn no_name_of_a_recipe_makes_an_upload_a_broadcast() {
        for recipe in ["live", vp_jobs::live::RECIPE] {
            let job = Job { recipe: Some(recipe.to_owned()), ..job("failed") };
            let text = show_text(&job, &Screen::plain());
            assert!(text.contains("s3://dev-uploads/") && text.contains("4.0 MiB"), "{text}");
        }
    }

    #[test]
    fn a_deleted_result_is_reported_with_the_command_that_creates_it_again() {
        let output = |name: &str| Output {
            name: name.into(),
            key: name.into(),
            bytes: 1,
            sha256: String::new(),
            part_bytes: None,
            content_type: String::new(),
            language: None,
        };
        let mut done = job("done");
        done.outputs = vec![output("360p.mp4"), output("contact-sheet.jpg")];
        assert!(!list_text(std::slice::from_ref(&done), &Screen::plain(), 0).contains("deleted"));
        for (gone, said) in [
            (&["360p.mp4"][..], "360p.mp4 was deleted"),
            (&["360p.mp4", "contact-sheet.jpg"], "its result was deleted"),
        ] {
            done.outputs_deleted = gone.iter().map(|name| (*name).to_owned()).collect();
            let wanted =
                format!("{said}: `vpctl jobs retry 0123456789abcdef0123` creates it again");
            assert!(list_text(std::slice::from_ref(&done), &Screen::plain(), 0).contains(&wanted));
            assert!(show_text(&done, &Screen::plain()).contains(&wanted));
        }
    }
}
