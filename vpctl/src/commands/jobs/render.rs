//! Renders jobs as text, for `jobs list` and `jobs show`.

use vp_common::clock::moment;
use vp_jobs::records::{FailedAttempt, Output};
use vp_store::jobs::{Job, JobState};

use crate::commands::recipes;
use crate::terminal::{Screen, Style};
use crate::view::table::{Cell, Table, render_fields};
use crate::view::units::{format_cpu_time, format_duration, format_size, shorten};

/// A list shortens file names to this many columns.
const MAX_NAME_COLUMNS: usize = 40;

/// Says which of a job's outputs were deleted, if any were.
pub fn describe_deleted_outputs(job: &Job) -> Option<String> {
    match job.outputs_deleted.len() {
        0 => None,
        count if count == job.outputs.len() => Some("its result was deleted".to_owned()),
        _ => Some(format!("{} was deleted", job.outputs_deleted.join(", "))),
    }
}

pub fn advise_retry(job: &Job) -> String {
    format!("`vpctl jobs retry {}` creates it again", job.job)
}

/// Says why a job has no result, or warns about its result.
fn describe_reason(job: &Job) -> Option<String> {
    match describe_deleted_outputs(job) {
        Some(problem) => Some(format!("{problem}: {}", advise_retry(job))),
        None => job.reason.clone(),
    }
}

pub fn render_list(jobs: &[Job], screen: &Screen, now_unix_ms: u64) -> String {
    if jobs.is_empty() {
        return "no jobs yet: `vpctl submit FILE` creates one\n".to_owned();
    }
    Table::new(jobs)
        .column("JOB", |job| &job.job)
        .column("STATE", render_state)
        .optional("CHUNKS", |job| job.format_chunks().filter(|_| !job.is_finished()))
        .optional("AGE", |job| {
            job.submitted_unix_ms
                .map(|unix_ms| format_duration(now_unix_ms.saturating_sub(unix_ms)))
        })
        .optional("OWNER", |job| job.owner.as_ref())
        .optional("FILE", |job| job.file.as_ref().map(|file| shorten(file, MAX_NAME_COLUMNS)))
        .optional("SIZE", format_upload_size)
        .optional("RECIPE", |job| job.recipe.as_ref())
        .optional("REASON", describe_reason)
        .render(screen)
}

fn format_upload_size(job: &Job) -> Option<String> {
    job.bytes.map(format_size)
}

fn render_state(job: &Job) -> Cell {
    let style = match job.state {
        JobState::Done => Style::Good,
        JobState::Failed => Style::Bad,
        JobState::Cancelled => Style::Dim,
        _ => Style::Warn,
    };
    Cell::new(style, job.state)
}

pub fn render_details(job: &Job, screen: &Screen) -> String {
    let mut rows = Vec::new();
    let mut add_row = |name, value: Option<String>| rows.extend(value.map(|value| (name, value)));
    add_row("job", Some(job.job.to_string()));
    let cancelling = if job.cancel_requested { ", cancellation requested" } else { "" };
    add_row("state", Some(format!("{}{cancelling}", job.state)));
    let label = match job.state {
        JobState::Done if job.outputs_deleted.is_empty() => "warning",
        _ if job.lacks_only_captions() => "warning",
        JobState::Queued | JobState::Processing => "waiting",
        _ => "reason",
    };
    add_row(label, describe_reason(job));
    add_row("code", describe_failure_code(job));

    add_row("owner", job.owner.clone());
    add_row("batch", job.batch.clone());
    add_row("file", job.file.clone().filter(|_| !job.is_broadcast));
    let source = job
        .bucket
        .as_ref()
        .zip(job.key.as_ref())
        .map(|(bucket, key)| format!("s3://{bucket}/{key}"));
    add_row("source", if job.is_broadcast { job.file.clone() } else { source });
    add_row("destination", job.destination.clone());
    add_row("size", format_upload_size(job));
    add_row("recipe", describe_recipe(job));
    add_row("edits", job.edits.as_ref().map(ToString::to_string));
    for (key, value) in &job.metadata {
        add_row("metadata", Some(format!("{key}={value}").replace(char::is_control, " ")));
    }

    add_row("submitted", job.submitted_unix_ms.map(|unix_ms| format!("{} UTC", moment(unix_ms))));
    add_row("chunks", job.format_chunks());
    let unchunked_reason = job.unchunked_reason.as_ref().map(|reason| format!("because {reason}"));
    add_row("unchunked", unchunked_reason.map(|text| text.replace(char::is_control, " ")));
    let label = if job.lacks_only_captions() { "captions" } else { "progress" };
    add_row(label, job.progress.map(|progress| format!("{:.0} %", progress * 100.0)));
    add_row("rows", job.rows_lag_s.map(|lag_s| format!("{lag_s:.0} s behind the broadcast")));
    add_row("closed", job.closed_unix_ms.map(|unix_ms| format!("{} UTC", moment(unix_ms))));
    let period = job.submitted_unix_ms.zip(job.closed_unix_ms);
    add_row("took", period.map(|(from, to)| format_duration(to.saturating_sub(from))));
    add_row("CPU time", job.cpu_s.map(format_cpu_time));

    for track in &job.tracks {
        add_row("track", Some(track.to_string()));
        for sentence in &track.decisions {
            add_row("", Some(sentence.clone()));
        }
    }
    for FailedAttempt { task, attempt, worker, reason } in &job.failed_attempts {
        let worker = worker.as_deref().unwrap_or("an unknown worker");
        let reason = reason.replace(char::is_control, " ");
        add_row("attempt", Some(format!("{attempt} of {task} failed on {worker}: {reason}")));
    }
    for Output { name, bytes, sha256, part_bytes, .. } in &job.outputs {
        let kind = if part_bytes.is_some() { "sha256 of parts" } else { "sha256" };
        add_row("output", Some(format!("{name}  {}  {kind} {sha256}", format_size(*bytes))));
    }

    render_fields(&rows, screen)
}

fn describe_failure_code(job: &Job) -> Option<String> {
    let advice = if job.is_retryable? { "a retry can help" } else { "a retry cannot help" };
    let code = serde_json::json!(job.reason_code?);
    Some(format!("{}; {advice}", code.as_str()?))
}

fn describe_recipe(job: &Job) -> Option<String> {
    let name = job.recipe.clone()?;
    match &job.recipe_version {
        Some(version) => Some(format!("{name}, version {}", recipes::abbreviate(version))),
        None => Some(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: JobState) -> Job {
        Job {
            job: "0123456789abcdef0123".parse().unwrap(),
            state,
            owner: Some("ada".to_owned()),
            file: Some("clip.mp4".to_owned()),
            bucket: Some("dev-uploads".to_owned()),
            key: Some("ada/u/clip.mp4".to_owned()),
            bytes: Some(4 << 20),
            recipe: Some("default".to_owned()),
            submitted_unix_ms: Some(1_795_464_904_123),
            chunks_done: 3,
            chunks_total: Some(12),
            ..Job::default()
        }
    }

    #[test]
    fn a_list_shows_the_progress_of_running_jobs() {
        let mut failed = job(JobState::Failed);
        failed.reason = Some("it is not a video".to_owned());
        let text =
            render_list(&[job(JobState::Processing), failed], &Screen::plain(), 1_795_464_909_123);
        let expected = "\
JOB                   STATE       CHUNKS   AGE    OWNER  FILE      SIZE     RECIPE   REASON
0123456789abcdef0123  processing  3 of 12  5.0 s  ada    clip.mp4  4.19 MB  default
0123456789abcdef0123  failed               5.0 s  ada    clip.mp4  4.19 MB  default  \
it is not a video
";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_reason_is_shown_as_what_it_means_in_the_state_of_the_job() {
        for (state, label) in [
            (JobState::Done, "warning"),
            (JobState::Processing, "waiting"),
            (JobState::Failed, "reason"),
        ] {
            let job = Job { reason: Some("Why.".to_owned()), ..job(state) };
            let text = render_details(&job, &Screen::plain());
            assert!(text.contains(&format!("\n{label:9}  Why.\n")), "{text}");
        }
    }

    #[test]
    fn a_failure_has_its_code_and_says_whether_a_retry_can_help() {
        let job = Job {
            reason_code: Some(vp_jobs::records::ReasonCode::BadInput),
            is_retryable: Some(false),
            metadata: [("lesson".to_owned(), "7".to_owned())].into(),
            ..job(JobState::Failed)
        };
        let text = render_details(&job, &Screen::plain());
        assert!(text.contains("code       bad_input; a retry cannot help\n"), "{text}");
        assert!(text.contains("metadata   lesson=7\n"), "{text}");
    }

    #[test]
    fn a_job_says_which_attempt_failed_where_and_how_much_cpu_time_it_took() {
        let failure = FailedAttempt {
            task: "video-3".to_owned(),
            attempt: 2,
            worker: Some("i-7".to_owned()),
            reason: "no\nspace".to_owned(),
        };
        let job = Job { failed_attempts: vec![failure], cpu_s: Some(75.0), ..job(JobState::Done) };
        let text = render_details(&job, &Screen::plain());
        assert!(text.contains("attempt    2 of video-3 failed on i-7: no space\n"), "{text}");
        assert!(text.contains("CPU time   1 min 15 s\n"), "{text}");
    }

    #[test]
    fn a_job_says_why_it_is_unchunked() {
        let unchunked_reason = Some("its timestamps\njump".to_owned());
        let job = Job { unchunked_reason, ..job(JobState::Done) };
        let text = render_details(&job, &Screen::plain());
        assert!(text.contains("unchunked  because its timestamps jump\n"), "{text}");
    }

    #[test]
    fn no_name_of_a_recipe_makes_an_upload_a_broadcast() {
        for recipe in ["live", vp_jobs::live::RECIPE] {
            let job = Job { recipe: Some(recipe.to_owned()), ..job(JobState::Failed) };
            let text = render_details(&job, &Screen::plain());
            assert!(text.contains("s3://dev-uploads/") && text.contains("4.19 MB"), "{text}");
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
        let mut done = job(JobState::Done);
        done.outputs = vec![output("360p.mp4"), output("contact-sheet.jpg")];
        assert!(!render_list(std::slice::from_ref(&done), &Screen::plain(), 0).contains("deleted"));
        for (deleted, problem) in [
            (&["360p.mp4"][..], "360p.mp4 was deleted"),
            (&["360p.mp4", "contact-sheet.jpg"], "its result was deleted"),
        ] {
            done.outputs_deleted = deleted.iter().map(|name| (*name).to_owned()).collect();
            let expected =
                format!("{problem}: `vpctl jobs retry 0123456789abcdef0123` creates it again");
            assert!(
                render_list(std::slice::from_ref(&done), &Screen::plain(), 0).contains(&expected)
            );
            assert!(render_details(&done, &Screen::plain()).contains(&expected));
        }
    }
}
