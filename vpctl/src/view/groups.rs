//! Renders the lines of instance groups in `status`.

use vp_proto::status::{GroupStatus, ResizePhase};

use super::layout::{self, COLUMNS};
use super::table::Cell;
use super::units::format_duration;
use crate::terminal::{Screen, Style};

/// A note below a group takes at most this many lines.
const NOTE_LINES: usize = 2;

/// Returns a line such as `4 ready, 2 booting, 1 leaving  (1..8, c7a.4xlarge)`.
fn summarize(group: &GroupStatus, has_reports: bool) -> String {
    let mut counts = vec![format!("{} ready", group.ready)];
    let changing =
        [(group.unhealthy, "unhealthy"), (group.booting, "booting"), (group.leaving, "leaving")];
    for (count, state) in changing {
        if count > 0 {
            counts.push(format!("{count} {state}"));
        }
    }
    if !has_reports {
        counts = vec![format!("? of {} ready", group.size)];
    }

    let mut settings = if group.min == group.max {
        format!("fixed at {}", group.min)
    } else {
        format!("{}..{}", group.min, group.max)
    };
    if !group.instance_type.is_empty() {
        settings += &format!(", {}", group.instance_type);
    }
    format!("{}  ({settings})", counts.join(", "))
}

fn describe_resize(group: &GroupStatus) -> Option<Cell> {
    let resize = group.resize.as_ref()?;
    let target = resize.describe_target();
    let progress = resize.describe_progress();
    match resize.phase {
        ResizePhase::Running => {
            Some(Cell::new(Style::Plain, format!("resize to {target}: {progress}")))
        }
        ResizePhase::Halted => {
            let reason = resize.halt.as_deref().unwrap_or_default();
            Some(Cell::new(
                Style::Bad,
                format!("resize to {target} has halted, {progress}: {reason}"),
            ))
        }
        ResizePhase::Done | ResizePhase::Unknown => None,
    }
}

fn describe_missing_demand(group: &GroupStatus) -> Option<Cell> {
    if group.name != "workers" || group.demand.is_some() {
        return None;
    }
    let reason = match group.signal_age_ms {
        Some(ms) => format!("the driver's last report is {} old", format_duration(ms)),
        None => "the driver has not reported yet".to_owned(),
    };
    Some(Cell::new(Style::Warn, format!("the waiting work is unknown: {reason}")))
}

/// Renders each group as one line with notes below it. `has_reports` says whether the status came
/// from the leader, which alone knows the nodes' states.
pub fn render(groups: &[GroupStatus], has_reports: bool, screen: &Screen) -> Vec<String> {
    let width = groups.iter().map(|group| group.name.len()).max().unwrap_or(0);
    let indent = " ".repeat(width + 4);
    let render_group = |group: &GroupStatus| {
        let mut text = format!("  {:<width$}  {}\n", group.name, summarize(group, has_reports));
        let demand_note = describe_missing_demand(group).filter(|_| has_reports);
        for note in describe_resize(group).into_iter().chain(demand_note) {
            let lines = layout::wrap(&note.text, COLUMNS - indent.len(), NOTE_LINES);
            text += &super::render_lines(
                &indent,
                lines.iter().map(|line| screen.paint(note.style, line)),
            );
        }
        text
    };
    groups.iter().map(render_group).collect()
}
