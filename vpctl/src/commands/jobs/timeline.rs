//! Draws a job's trace as a timeline, for `jobs trace`.

use std::collections::BTreeSet;

use vp_common::clock::moment;
use vp_jobs::trace::{Span, SpanKind, SpanStatus, Trace};

use crate::arguments::Format;
use crate::terminal::{Screen, Style};
use crate::view::table::{Cell, Table};
use crate::view::units::{format_duration, shorten};

/// With the totals on the right, a line has at most 100 columns.
const LABEL_COLUMNS: usize = 22;
const BAR_COLUMNS: usize = 64;
/// With more lanes than this in all, each worker gets only one line.
const MAX_LANES: usize = 24;
const MAX_NOTES: usize = 20;
const UNKNOWN_WORKER: &str = "unknown worker";

/// What one column shows. Where spans share a column, the later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Empty,
    Wait,
    Cancelled,
    Work,
    /// The shorter stroke separates a task from the next one.
    WorkEnd,
    Failure,
    Event,
    FailureEvent,
}

impl Mark {
    fn paint(self, columns: usize, screen: &Screen) -> String {
        let (style, symbol) = match self {
            Self::Empty => (Style::Plain, " "),
            Self::Wait => (Style::Warn, "░"),
            Self::Cancelled => (Style::Dim, "-"),
            Self::Work => (Style::Good, "━"),
            Self::WorkEnd => (Style::Good, "╸"),
            Self::Failure => (Style::Bad, "x"),
            Self::Event => (Style::Plain, "^"),
            Self::FailureEvent => (Style::Bad, "!"),
        };
        screen.paint(style, &symbol.repeat(columns))
    }
}

type Bar = [Mark; BAR_COLUMNS];

/// The tasks of one worker, or all other spans with one name.
struct Row<'a> {
    label: &'a str,
    kind: SpanKind,
    spans: Vec<&'a Span>,
}

impl Row<'_> {
    fn list_lanes(&self) -> BTreeSet<Option<usize>> {
        self.spans.iter().map(|span| span.lane).collect()
    }

    fn format_total(&self) -> String {
        match (self.kind, self.spans.len()) {
            (SpanKind::Task, 1) => "1 task".to_owned(),
            (SpanKind::Task, count) => format!("{count} tasks"),
            _ => {
                let durations_ms = self.spans.iter().map(|span| span.duration_ms());
                format_duration(durations_ms.fold(0, u64::saturating_add))
            }
        }
    }
}

/// An event or a failed attempt, in the list below the bars.
struct Note {
    unix_ms: u64,
    is_failure: bool,
    text: String,
}

pub fn render(trace: &Trace, screen: &Screen) -> String {
    let duration = format_offset(trace, trace.end_unix_ms);
    let mut text = format!(
        "job {}: {} after {duration}, began {} UTC\n",
        trace.job,
        name_status(trace.status),
        moment(trace.start_unix_ms)
    );
    if trace.is_partial {
        text += "Some spans are missing, because there were too many or their records are lost.\n";
    }

    let axis = format!("{:LABEL_COLUMNS$} 0{duration:>width$}", "", width = BAR_COLUMNS + 1);
    text += &format!("\n{}\n", screen.paint(Style::Dim, &axis));
    text += &render_rows(trace, screen);
    text += &render_event_marks(trace, screen);
    text += &render_legend(screen);
    text += &render_notes(trace, screen);
    if screen.format == Format::Wide {
        text += &format!("\n{}", render_span_table(trace, screen));
    }
    text
}

/// Groups the spans into rows, in the order in which a job passes through them.
fn group_rows(trace: &Trace) -> Vec<Row<'_>> {
    let mut rows: Vec<Row> = Vec::new();
    for span in &trace.spans {
        let label = match span.kind {
            SpanKind::Task => span.worker.as_deref().unwrap_or(UNKNOWN_WORKER),
            _ => &span.name,
        };
        match rows.iter_mut().find(|row| row.label == label) {
            Some(row) => row.spans.push(span),
            None => rows.push(Row { label, kind: span.kind, spans: vec![span] }),
        }
    }
    rows.sort_by_key(|row| (row.kind == SpanKind::Publish, row.kind == SpanKind::Task));
    rows
}

fn render_rows(trace: &Trace, screen: &Screen) -> String {
    let rows = group_rows(trace);
    let lane_count: usize = rows.iter().map(|row| row.list_lanes().len()).sum();
    let merges_lanes = lane_count > MAX_LANES && screen.format != Format::Wide;

    let mut text = String::new();
    for row in rows {
        let draw_lane = |lane| draw_bar(trace, row.spans.iter().filter(|span| span.lane == lane));
        let bars: Vec<Bar> = if merges_lanes {
            vec![draw_bar(trace, row.spans.iter())]
        } else {
            row.list_lanes().into_iter().map(draw_lane).collect()
        };

        text += &render_line(row.label, &bars[0], &row.format_total(), screen);
        for bar in &bars[1..] {
            text += &render_line("", bar, "", screen);
        }
    }
    text
}

/// Every span gets at least one column, so that a short failure stays visible in a long job.
fn draw_bar<'a>(trace: &Trace, spans: impl Iterator<Item = &'a &'a Span>) -> Bar {
    let mut bar = [Mark::Empty; BAR_COLUMNS];
    for span in spans {
        let first = find_column(trace, span.start_unix_ms).min(BAR_COLUMNS - 1);
        let last = find_column(trace, span.end_unix_ms).saturating_sub(1).max(first);
        let mark = match span.status {
            _ if span.kind == SpanKind::Wait => Mark::Wait,
            SpanStatus::Running | SpanStatus::Done => Mark::Work,
            SpanStatus::Cancelled => Mark::Cancelled,
            SpanStatus::Failed | SpanStatus::Lost => Mark::Failure,
        };

        for column in &mut bar[first..=last] {
            *column = mark.max(*column);
        }
        if mark == Mark::Work {
            bar[last] = Mark::WorkEnd.max(bar[last]);
        }
    }
    bar
}

/// Returns a column from 0 up to and including [`BAR_COLUMNS`], which is the end of the trace.
fn find_column(trace: &Trace, unix_ms: u64) -> usize {
    let duration_ms = trace.end_unix_ms.saturating_sub(trace.start_unix_ms).max(1);
    let offset_ms = unix_ms.saturating_sub(trace.start_unix_ms).min(duration_ms);
    (offset_ms.saturating_mul(BAR_COLUMNS as u64) / duration_ms) as usize
}

fn render_line(label: &str, bar: &Bar, total: &str, screen: &Screen) -> String {
    let label = shorten(&Cell::from(label).text, LABEL_COLUMNS);
    let runs = bar.chunk_by(|left, right| left == right);
    let bar: String = runs.map(|run| run[0].paint(run.len(), screen)).collect();
    let edge = screen.paint(Style::Dim, "│");
    format!("{label:LABEL_COLUMNS$} {edge}{bar}{edge}{total:>11}").trim_end().to_owned() + "\n"
}

fn render_event_marks(trace: &Trace, screen: &Screen) -> String {
    if trace.events.is_empty() {
        return String::new();
    }
    let mut bar = [Mark::Empty; BAR_COLUMNS];
    for event in &trace.events {
        let column = find_column(trace, event.unix_ms).min(BAR_COLUMNS - 1);
        let mark = if event.is_failure { Mark::FailureEvent } else { Mark::Event };
        bar[column] = mark.max(bar[column]);
    }
    render_line("cluster", &bar, "", screen)
}

fn render_legend(screen: &Screen) -> String {
    let entries = [
        (Mark::Work, "work"),
        (Mark::Wait, "wait"),
        (Mark::Failure, "failed"),
        (Mark::Cancelled, "cancelled"),
        (Mark::Event, "event"),
        (Mark::FailureEvent, "failure"),
    ];
    let entries = entries.map(|(mark, meaning)| {
        format!("{} {}", mark.paint(1, screen), screen.paint(Style::Dim, meaning))
    });
    format!("{:LABEL_COLUMNS$}  {}\n", "", entries.join("  "))
}

fn list_notes(trace: &Trace) -> Vec<Note> {
    let mut notes = Vec::new();
    for event in &trace.events {
        let text = format!("{} {}", event.subject, event.text);
        notes.push(Note { unix_ms: event.unix_ms, is_failure: event.is_failure, text });
    }
    for span in &trace.spans {
        let outcome = match span.status {
            SpanStatus::Failed => format!("failed: {}", span.reason.as_deref().unwrap_or_default()),
            SpanStatus::Lost => "lost its driver".to_owned(),
            _ => continue,
        };
        let text = format!("attempt {} of {} {outcome}", span.attempt.unwrap_or(1), span.name);
        notes.push(Note { unix_ms: span.end_unix_ms, is_failure: true, text });
    }
    notes
}

fn render_notes(trace: &Trace, screen: &Screen) -> String {
    let mut notes = list_notes(trace);
    let total = notes.len();
    if total == 0 {
        return String::new();
    }
    if screen.format != Format::Wide {
        // Many workers can join during a job, and they must not push a failure off the list.
        notes.sort_by_key(|note| !note.is_failure);
        notes.truncate(MAX_NOTES);
    }
    notes.sort_by_key(|note| note.unix_ms);

    let table = Table::new(&notes)
        .column("AFTER", |note| format_offset(trace, note.unix_ms))
        .column("EVENT", |note| {
            Cell::new(if note.is_failure { Style::Bad } else { Style::Plain }, &note.text)
        });
    let mut text = format!("\n{}", table.wrap(screen, 2).concat());
    if total > notes.len() {
        text += &format!("and {} more; -o wide shows all\n", total - notes.len());
    }
    text
}

fn render_span_table(trace: &Trace, screen: &Screen) -> String {
    Table::new(&trace.spans)
        .column("AFTER", |span| format_offset(trace, span.start_unix_ms))
        .column("SPAN", |span| &span.name)
        .column("STATUS", |span| name_status(span.status))
        .column("TOOK", |span| format_duration(span.duration_ms()))
        .optional("WORKED", |span| span.spent_ms.map(format_duration))
        .optional("ATTEMPT", |span| span.attempt)
        .optional("WORKER", |span| span.worker.as_ref())
        .optional("REASON", |span| span.reason.as_ref())
        .render(screen)
}

fn format_offset(trace: &Trace, unix_ms: u64) -> String {
    format_duration(unix_ms.saturating_sub(trace.start_unix_ms))
}

fn name_status(status: SpanStatus) -> &'static str {
    match status {
        SpanStatus::Running => "running",
        SpanStatus::Done => "done",
        SpanStatus::Failed => "failed",
        SpanStatus::Cancelled => "cancelled",
        SpanStatus::Lost => "lost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_task(worker: u64, lane: usize, start_unix_ms: u64, end_unix_ms: u64) -> Span {
        let worker = Some(format!("i-{worker}"));
        let name = "video".to_owned();
        Span { name, worker, lane: Some(lane), start_unix_ms, end_unix_ms, ..Span::default() }
    }

    /// One column is one second.
    fn render_spans(spans: Vec<Span>) -> String {
        let trace = Trace {
            job: "0".repeat(20).parse().unwrap(),
            status: SpanStatus::Done,
            start_unix_ms: 0,
            end_unix_ms: 64_000,
            is_partial: false,
            spans,
            events: Vec::new(),
        };
        render(&trace, &Screen::plain())
    }

    #[test]
    fn each_lane_is_a_line_with_its_tasks_at_their_times() {
        let text = render_spans(vec![
            build_task(1, 0, 1000, 4000),
            Span { status: SpanStatus::Lost, ..build_task(1, 1, 2000, 5000) },
            build_task(1, 0, 4000, 6000),
            build_task(1, 0, 64_000, u64::MAX),
        ]);
        for part in ["│ ━━╸━╸ ", " ╸│    4 tasks\n", "│  xxx ", "1 of video lost its driver"]
        {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn two_thousand_tasks_fit_on_a_screen_and_hide_no_failure() {
        let build = |number: u64| {
            let lane = (number / 16 % 8) as usize;
            build_task(number % 16, lane, number * 30, number * 30 + 500)
        };
        let mut spans: Vec<Span> = (0..2000).map(build).collect();
        spans[1000].status = SpanStatus::Failed;
        spans[1000].reason = Some("word ".repeat(60));

        let text = render_spans(spans);
        assert!(text.lines().count() < 40, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
        assert!(text.contains("╸x╸"), "{text}");
    }
}
