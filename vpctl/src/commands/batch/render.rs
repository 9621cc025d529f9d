//! Renders batches as text.

use vp_common::clock::moment;
use vp_store::batches::{BatchState, ItemFailure, Status, VideoWarning};

use crate::terminal::{Screen, Style};
use crate::view::layout::{COLUMNS, break_lines};
use crate::view::table::{Cell, Table, render_fields};
use crate::view::units::{format_cpu_time, format_duration, format_size};

pub fn render_list(statuses: &[Status], screen: &Screen) -> String {
    if statuses.is_empty() {
        return "no batches yet: `vpctl batch start --help` shows how to start one\n".to_owned();
    }
    Table::new(statuses)
        .column("BATCH", |status| &status.batch)
        .column("STATE", render_state)
        .column("DONE", |status| format!("{} of {}", status.done, status.total))
        .optional("FAILED", |status| (status.failed > 0).then_some(status.failed))
        .optional("WARNED", |status| (status.warned > 0).then_some(status.warned))
        .optional("LEFT", format_time_left)
        .column("RECIPE", |status| &status.recipe)
        .column("SOURCE", |status| &status.source)
        .column("DESTINATION", |status| &status.destination)
        .render(screen)
}

fn render_state(status: &Status) -> Cell {
    let style = match status.state {
        BatchState::Done if status.failed == 0 && status.warned == 0 => Style::Good,
        BatchState::Stopped => Style::Bad,
        BatchState::Cancelled => Style::Dim,
        _ => Style::Warn,
    };
    Cell::new(style, status.state)
}

/// Describes a batch in one line, while somebody waits for it.
pub fn summarize(status: &Status) -> String {
    let summary = format!("{}, {}", status.state, format_counts(status));
    match &status.reason {
        Some(reason) => format!("{summary} ({})", reason.trim_end_matches('.')),
        None => summary,
    }
}

fn format_counts(status: &Status) -> String {
    let mut text = format!("{} of {} done", status.done, status.total);
    for (count, label) in
        [(status.failed, "failed"), (status.cancelled, "cancelled"), (status.open, "open")]
    {
        if count > 0 {
            text += &format!(", {count} {label}");
        }
    }
    text
}

pub fn describe_ignored(count: u64) -> String {
    format!("{count}, which are no videos, hidden or excluded")
}

/// Returns `None` if there are no subtitle files.
pub fn describe_subtitles(used: u64, unmatched: u64) -> Option<String> {
    match (used, unmatched) {
        (0, 0) => None,
        (_, 0) => Some(format!("{used} with their videos")),
        _ => Some(format!("{used} with their videos, {unmatched} without a matching video")),
    }
}

fn format_time_left(status: &Status) -> Option<String> {
    Some(format!("about {}", format_duration(status.left_s?.saturating_mul(1000))))
}

pub fn render_details(status: &Status, screen: &Screen) -> String {
    let mut rows = Vec::new();
    let mut add_row = |name, value: Option<String>| rows.extend(value.map(|value| (name, value)));
    add_row("batch", Some(status.batch.clone()));
    add_row("state", Some(status.state.to_string()));
    add_row("reason", status.reason.clone());
    add_row("source", Some(status.source.clone()));
    add_row("destination", Some(status.destination.clone()));
    add_row("recipe", Some(status.recipe.clone()));

    add_row("videos", Some(format_counts(status)));
    let skipped = format!("{}, done earlier and unchanged", status.skipped);
    add_row("skipped", (status.skipped > 0).then_some(skipped));
    add_row("subtitles", describe_subtitles(status.subtitles, status.unmatched_subtitles));
    add_row("ignored", (status.ignored > 0).then(|| describe_ignored(status.ignored)));
    let warned = format!("for {} of the delivered videos", status.warned);
    add_row("warnings", (status.warned > 0).then_some(warned));
    let size = format!("{} of {} done", format_size(status.done_bytes), format_size(status.bytes));
    add_row("size", (status.total > 0).then_some(size));

    add_row("started", Some(format!("{} UTC", moment(status.started_unix_ms))));
    let has_duration = status.state.has_ended() && status.elapsed_ms > 0;
    add_row("took", has_duration.then(|| format_duration(status.elapsed_ms)));
    add_row("rate", status.videos_per_hour.map(|rate| format!("{rate:.1} videos an hour")));
    add_row("time left", format_time_left(status));
    add_row("CPU time", (status.cpu_s > 0.0).then(|| format_cpu_time(status.cpu_s)));
    let estimate = status.estimated_cpu_s.map(format_cpu_time);
    add_row("estimate", estimate.map(|time| format!("{time} of CPU time in all")));

    let mut text = render_fields(&rows, screen);
    text += &screen.render_section("Failures", &render_failures(status));
    text += &screen.render_section("Warnings", &render_warnings(status));
    if status.failed + status.warned + status.ignored > 0 {
        text += &format!("\n`vpctl batch report {}` lists every file as CSV.\n", status.batch);
    }
    if status.has_ended_incomplete() {
        text += "\nThe command that started this batch also retries what is not done.\n";
    } else if !status.state.has_ended() {
        text += &format!("\n`vpctl batch show {} --wait` follows its progress.\n", status.batch);
    }
    text
}

fn render_failures(status: &Status) -> String {
    let mut text = String::new();
    for ItemFailure { name, job, reason } in &status.failures {
        text += &format!("  {} (job {job})\n", name.replace(char::is_control, " "));
        text += &render_reason(reason);
    }

    let Status { batch, failed, .. } = status;
    if *failed > (status.failures.len() + status.damaged.len()) as u64 {
        text += &format!("  `vpctl batch show {batch} --failures {failed}` lists all of them\n");
    }
    text
}

fn render_warnings(status: &Status) -> String {
    let mut text = String::new();
    let mut listed_count = 0;
    for warnings in status.warnings.chunk_by(|left, right| left.job == right.job) {
        let VideoWarning { name, job, .. } = &warnings[0];
        text += &format!("  {} (job {job})\n", name.replace(char::is_control, " "));
        for VideoWarning { warning, .. } in warnings {
            text += &render_reason(&warning.message);
        }
        listed_count += 1;
    }

    if status.warned > listed_count {
        text += &format!("  and {} more\n", status.warned - listed_count);
    }
    text
}

/// Indents a text below the name of its video.
fn render_reason(reason: &str) -> String {
    const INDENT: &str = "    ";

    let printable = reason.replace(char::is_control, " ");
    let lines = break_lines(&printable, COLUMNS - INDENT.len());
    lines.iter().map(|line| [INDENT, line, "\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_wrapped_and_loses_no_word() {
        let reason = "The file is damaged. ".repeat(12);
        let text = render_reason(&reason);
        assert!(text.lines().all(|line| line.starts_with("    ") && line.len() <= COLUMNS));
        assert!(text.split_whitespace().eq(reason.split_whitespace()), "{text}");
    }

    #[test]
    fn an_address_that_is_wider_than_the_screen_stays_whole() {
        let address = format!("s3://archive/{}talk.mp4", "2019/".repeat(COLUMNS));
        let text = render_reason(&format!("cannot read {address}"));
        assert_eq!(text, format!("    cannot read\n    {address}\n"));
    }
}
