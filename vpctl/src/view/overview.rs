//! Renders the cluster on one screen. Kubernetes counts as one service, similar nodes share a row,
//! and only what is not healthy is shown in detail.

use std::collections::BTreeSet;

use vp_common::kubernetes;
use vp_proto::status::{ClusterStatus, Lifecycle, NodeStatus, Phase, ServiceStatus, SlotStatus};

use super::groups;
use super::layout::{self, COLUMNS, Entry, Section};
use super::status::{self, Titles};
use super::table::{Cell, Table};
use super::units::format_duration;
use crate::arguments::Format;
use crate::terminal::{Screen, Style};

/// Only the first reasons are shown, because they are the causes and the tables repeat the others.
const MAX_REASONS: usize = 4;
/// This many alarms stay as long as anything else can be omitted.
const MIN_ALARMS: usize = 6;
/// The message of a probe is cut to this many characters. `vpctl explain` shows all of it.
const MESSAGE_WIDTH: usize = 44;
/// Up to this many similar nodes have a row each.
const MAX_SIMILAR: usize = 3;
/// One reason, alarm or row has at most this many lines.
const ENTRY_LINES: usize = 3;
/// A problem of a service names at most this many slots.
const MAX_NAMES: usize = 3;

/// Renders the status on one screen or, in the wide format, completely.
pub fn render(status: &ClusterStatus, screen: &Screen) -> String {
    if screen.format == Format::Wide {
        return status::render_wide(status, screen);
    }

    // Shorter entries are better than hidden ones.
    let mut layouts =
        (2..=ENTRY_LINES).rev().map(|entry_lines| lay_out(status, entry_lines, screen));
    let complete = layouts.find(|sections| layout::fits(sections));
    layout::render_to_fit(complete.unwrap_or_else(|| lay_out(status, 1, screen)), screen)
}

/// Makes all sections, with at most `entry_lines` lines for each alarm and row.
fn lay_out(status: &ClusterStatus, entry_lines: usize, screen: &Screen) -> Vec<Section> {
    let titles = Titles { screen };
    let (reasons, others) = status.reasons.split_at(status.reasons.len().min(MAX_REASONS));
    let mut sections = vec![Section {
        head: status::render_headline(status, screen),
        entries: wrap_sentences(reasons, Style::Plain, ENTRY_LINES, screen),
        omitted: others.len(),
        kept: MAX_REASONS,
    }];
    if !status.alarms.is_empty() {
        let head = titles.render("ALARMS", &status.alarms.len().to_string());
        let entries = wrap_sentences(&status.alarms, Style::Bad, entry_lines, screen);
        sections.push(Section { head, entries, omitted: 0, kept: MIN_ALARMS });
    }
    sections.extend([
        lay_out_coordinators(status, screen),
        lay_out_groups(status, screen),
        lay_out_nodes(titles.render_nodes(&status.nodes), &status.nodes, entry_lines, screen),
        lay_out_services(status, entry_lines, screen),
    ]);
    sections
}

fn wrap_sentences(
    texts: &[String],
    style: Style,
    entry_lines: usize,
    screen: &Screen,
) -> Vec<Entry> {
    let entry = |text: &String| {
        let lines = layout::wrap(text, COLUMNS - 4, entry_lines);
        let lines: Vec<_> = lines.iter().map(|line| screen.paint(style, line)).collect();
        Entry { text: format!("  {}\n", lines.join("\n    ")), is_important: true }
    };
    texts.iter().map(entry).collect()
}

/// Builds a section from a table's heading and rows. `important` has one value for each row.
fn lay_out_table(
    title: String,
    rows: Vec<String>,
    important: impl Iterator<Item = bool>,
) -> Section {
    let mut rows = rows.into_iter();
    let head = title + &rows.next().unwrap_or_default();
    let entries = rows.zip(important).map(|(text, is_important)| Entry { text, is_important });
    Section { head, entries: entries.collect(), ..Section::default() }
}

fn lay_out_coordinators(status: &ClusterStatus, screen: &Screen) -> Section {
    let unreachable = status.coordinators.iter().filter(|coordinator| !coordinator.reachable).map(
        |coordinator| {
            let state = status::describe_coordinator(coordinator).text;
            let instance =
                coordinator.instance.as_ref().map_or(String::new(), |id| format!(", {id}"));
            format!(
                "coordinator {} is {state}: {}, {}{instance}",
                coordinator.id, coordinator.zone, coordinator.address
            )
        },
    );
    Section {
        head: Titles { screen }.render_coordinators(&status.coordinators),
        entries: wrap_sentences(&unreachable.collect::<Vec<_>>(), Style::Warn, ENTRY_LINES, screen),
        ..Section::default()
    }
}

fn lay_out_groups(status: &ClusterStatus, screen: &Screen) -> Section {
    let texts = groups::render(&status.groups, status.has_reports(), screen);
    if texts.is_empty() {
        return Section::default();
    }
    let head = format!("\n{}\n", screen.paint(Style::Bold, "GROUPS"));
    let entries: Vec<_> =
        texts.into_iter().map(|text| Entry { text, is_important: true }).collect();
    Section { head, kept: entries.len(), entries, omitted: 0 }
}

/// Turns `kafka-2` into `kafka`. A name without an index, as a pod may have, stays as it is.
pub fn strip_index(name: &str) -> &str {
    match name.rsplit_once('-') {
        Some((role, index)) if index.parse::<u32>().is_ok() => role,
        _ => name,
    }
}

/// Lists what runs on a node, each under the name that `label` gives it. Kubernetes comes once, and
/// last.
fn list_workloads<'a>(node: &'a NodeStatus, label: fn(&'a str) -> &'a str) -> Vec<&'a str> {
    let workloads = node.slots.iter().chain(&node.pods).map(String::as_str);
    let (parts, others): (Vec<_>, Vec<_>) =
        workloads.partition(|name| kubernetes::PARTS.contains(&strip_index(name)));

    let mut names: Vec<&str> = others.into_iter().map(label).collect();
    names.dedup();
    if !parts.is_empty() {
        names.push(kubernetes::NAME);
    }
    names
}

/// The most important fact about a node, as one word.
struct NodeState<'a> {
    word: &'a str,
    style: Style,
}

fn classify(node: &NodeStatus) -> NodeState<'_> {
    // The termination of an empty node that is leaving is not a failure.
    if node.leaving.is_some() && (!is_gone(node) || node.slots.is_empty()) {
        return NodeState { word: "leaving", style: Style::Plain };
    }

    let word = match node.lifecycle.as_str() {
        "ready" if status::find_unusual_silence_ms(node).is_some() => "silent",
        "ready" if node.unhealthy => "unhealthy",
        "ready" if node.cordoned => "cordoned",
        "ready" if node.kept => "kept",
        lifecycle => lifecycle,
    };
    let style = match word {
        "ready" => Style::Good,
        _ if is_gone(node) => Style::Bad,
        _ => Style::Warn,
    };
    NodeState { word, style }
}

fn is_gone(node: &NodeStatus) -> bool {
    matches!(node.lifecycle, Lifecycle::Lost | Lifecycle::Fenced)
}

/// Lists what runs on a node, after the facts that its [`NodeState`] leaves out.
fn describe_node(node: &NodeStatus) -> String {
    let mut parts = Vec::new();
    if let Some(reason) = status::format_leave_reason(node) {
        parts.push(format!("({reason})"));
    }
    if let Some(silent_ms) = status::find_unusual_silence_ms(node) {
        parts.push(format!("(no heartbeat for {})", format_duration(silent_ms)));
    }
    if node.cordoned && matches!(classify(node).word, "silent" | "unhealthy") {
        parts.push("(cordoned)".to_owned());
    }
    parts.extend(list_workloads(node, |name| name).into_iter().map(str::to_owned));
    parts.join(" ")
}

/// Renders every node with its address, for `vpctl nodes`. Groups are headings, because there is no
/// room for another column.
pub fn render_all_nodes(nodes: &[NodeStatus], screen: &Screen) -> String {
    if screen.format == Format::Wide {
        return status::render_nodes(nodes, screen);
    }

    let rows: Vec<Vec<&NodeStatus>> = nodes.iter().map(|node| vec![node]).collect();
    let mut rows = build_node_table(&rows, true).wrap(screen, usize::MAX).into_iter();
    let mut text = rows.next().unwrap_or_default();
    let mut group_above = "";
    for (node, row) in nodes.iter().zip(rows) {
        if node.group != group_above {
            group_above = &node.group;
            text += &format!("{}\n", screen.paint(Style::Bold, group_above));
        }
        text += &row;
    }
    text
}

fn lay_out_nodes(
    title: String,
    nodes: &[NodeStatus],
    entry_lines: usize,
    screen: &Screen,
) -> Section {
    let kinds: Vec<_> =
        nodes.iter().map(|node| (classify(node).word, list_workloads(node, strip_index))).collect();
    let mut rows = Vec::new();
    let mut shared = Vec::new();
    for (index, (node, kind)) in nodes.iter().zip(&kinds).enumerate() {
        let similar = nodes.iter().zip(&kinds).filter(|(_, other)| *other == kind);
        let similar: Vec<&NodeStatus> = similar.map(|(node, _)| node).collect();
        if similar.len() <= MAX_SIMILAR {
            rows.push(vec![node]);
        } else if !kinds[..index].contains(kind) {
            shared.push(similar);
        }
    }
    rows.extend(shared);

    let important = rows.iter().map(|row| row.len() > 1 || classify(row[0]).style != Style::Good);
    lay_out_table(title, build_node_table(&rows, false).wrap(screen, entry_lines), important)
}

/// Each row has one node, or several similar ones.
fn build_node_table<'a>(
    rows: &'a [Vec<&'a NodeStatus>],
    with_address: bool,
) -> Table<'a, Vec<&'a NodeStatus>> {
    Table::indented(rows)
        .column("ZONE", |row| {
            let zones: BTreeSet<_> = row.iter().map(|node| &node.zone).collect();
            if zones.len() == 1 { row[0].zone.clone() } else { format!("{} zones", zones.len()) }
        })
        .column("INSTANCE", |row| match row[..] {
            [node] => node.instance.clone(),
            _ => format!("{} nodes", row.len()),
        })
        .optional("ADDRESS", |row| with_address.then_some(&row[0].address))
        .column("STATE", |row| Cell::new(classify(row[0]).style, classify(row[0]).word))
        .optional("CPU", |row| format_mean_percent(row, cpu_percent))
        .optional("MEMORY", |row| format_mean_percent(row, memory_percent))
        .column("RUNS", |row| match row[..] {
            [node] => describe_node(node),
            _ => list_workloads(row[0], strip_index).join(" "),
        })
}

fn cpu_percent(node: &NodeStatus) -> Option<u128> {
    Some(node.cpu_used_permille?.div_ceil(10).into())
}

fn memory_percent(node: &NodeStatus) -> Option<u128> {
    let total = node.memory_total_bytes.filter(|total| *total > 0)?;
    Some((u128::from(node.memory_used_bytes?) * 100).div_ceil(total.into()))
}

fn format_mean_percent(
    nodes: &[&NodeStatus],
    percent: fn(&NodeStatus) -> Option<u128>,
) -> Option<String> {
    let alive = nodes.iter().filter(|node| !is_gone(node));
    let known: Vec<u128> = alive.filter_map(|node| percent(node)).collect();
    Some(format!("{} %", known.iter().sum::<u128>().checked_div(known.len() as u128)?))
}

fn lay_out_services(status: &ClusterStatus, entry_lines: usize, screen: &Screen) -> Section {
    let (parts, mut services): (Vec<_>, Vec<_>) = status
        .services
        .iter()
        .cloned()
        .partition(|service| kubernetes::PARTS.contains(&&*service.role));
    services.extend(merge_kubernetes(&parts));

    let table = status::build_service_table(&services).column("DETAILS", |service| {
        Cell::new(Style::Warn, describe_problems(status, &service.role))
    });

    let important = services.iter().map(|service| {
        service.healthy.is_some_and(|healthy| healthy < service.wanted)
            || !describe_problems(status, &service.role).is_empty()
    });
    let kept = important.clone().filter(|is_important| *is_important).count();
    let title = Titles { screen }.render_services(&services);
    Section { kept, ..lay_out_table(title, table.wrap(screen, entry_lines), important) }
}

/// Merges the parts of Kubernetes into one service, which is as good as the worst part it needs.
fn merge_kubernetes(parts: &[ServiceStatus]) -> Option<ServiceStatus> {
    let needed = || parts.iter().filter(|part| part.wanted > 0 && part.role != kubernetes::ADDONS);
    Some(ServiceStatus {
        role: kubernetes::NAME.to_owned(),
        wanted: parts.iter().map(|part| part.wanted).sum(),
        placed: parts.iter().map(|part| part.placed).sum(),
        healthy: parts.iter().map(|part| part.healthy).sum(),
        tolerates: needed().map(|part| part.tolerates).min()?,
        serving: needed().map(|part| part.serving).min()?,
        ..ServiceStatus::default()
    })
}

/// Describes the slots and pods of a service that are moving or unhealthy, grouped by state.
fn describe_problems(status: &ClusterStatus, service: &str) -> String {
    let belongs = |role: &str| {
        if kubernetes::PARTS.contains(&role) {
            service == kubernetes::NAME
        } else {
            service == role
        }
    };
    let has_quorum = |role: &str| {
        status.services.iter().any(|service| service.role == role && service.fencing == "quorum")
    };

    // etcd comes first, because the other parts of Kubernetes fail with it.
    let mut slots: Vec<_> = status.slots.iter().filter(|slot| belongs(&slot.role)).collect();
    slots.sort_by_key(|slot| !has_quorum(&slot.role));
    let slots = slots.into_iter().filter_map(|slot| find_slot_problem(status, slot));
    let pods = status.pods.iter().filter(|pod| belongs(&pod.service) && !pod.healthy);
    let pods = pods.map(|pod| Problem {
        names: vec![&pod.app],
        state: "not ready",
        message: &pod.message,
    });

    let mut merged: Vec<Problem<'_>> = Vec::new();
    for problem in slots.chain(pods) {
        match merged.iter_mut().find(|known| known.state == problem.state) {
            Some(known) => known.merge(problem),
            None => merged.push(problem),
        }
    }
    merged.iter().map(Problem::describe).collect::<Vec<_>>().join("; ")
}

fn find_slot_problem<'a>(status: &ClusterStatus, slot: &'a SlotStatus) -> Option<Problem<'a>> {
    let node = status.nodes.iter().find(|node| slot.instance.as_ref() == Some(&node.instance));

    let mut message = "";
    let state = match node {
        _ if slot.instance.is_none() => "waiting for a node",
        Some(node) if is_gone(node) => "on a lost node",
        Some(node) if slot.releasing && node.leaving.is_some() => "on a leaving node",
        _ if slot.releasing => "moving",
        // A follower knows no phases.
        _ if slot.phase == Phase::Healthy || !status.has_reports() => return None,
        _ => {
            message = &slot.message;
            slot.phase.as_str()
        }
    };
    Some(Problem { names: vec![&slot.slot], state, message })
}

/// Slots or pods that are in the same state.
struct Problem<'a> {
    names: Vec<&'a str>,
    state: &'a str,
    /// It is empty unless all of them report the same.
    message: &'a str,
}

impl Problem<'_> {
    fn merge(&mut self, other: Self) {
        self.names.extend(other.names);
        if self.message != other.message {
            self.message = "";
        }
    }

    fn describe(&self) -> String {
        let mut state = self.state.to_owned();
        if let Some(message) = layout::wrap(self.message, MESSAGE_WIDTH, 1).first() {
            state += &format!(" ({message})");
        }
        if let [name] = self.names[..] {
            return format!("{name}: {state}");
        }

        // Several names come last, so that the state remains if the row is cut.
        let (named, others) = self.names.split_at(self.names.len().min(MAX_NAMES));
        let mut text = format!("{} {state}: {}", self.names.len(), named.join(" "));
        if !others.is_empty() {
            text += &format!(" and {} more", others.len());
        }
        text
    }
}

#[cfg(test)]
#[path = "overview_tests.rs"]
mod tests;
