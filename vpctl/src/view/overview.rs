//! The cluster on one screen. Kubernetes is one service, similar nodes share a row, and only what
//! is not healthy is shown in detail.

use std::collections::BTreeSet;

use vp_config::kubernetes;

use super::groups;
use super::model::{Node, Service, Status};
use super::page::{self, COLUMNS, Entry, Section};
use super::status::{self, Titles};
use super::table::{Cell, Table};
use super::units::span;
use crate::terminal::{Screen, Style};

/// The first reasons are the causes. The tables repeat the others.
const REASONS: usize = 4;
/// This many alarms stay as long as anything else can be omitted.
const ALARMS: usize = 6;
/// The message of a probe is cut to this many characters. `vpctl explain` shows all of it.
const MESSAGE_WIDTH: usize = 44;
/// Up to this many similar nodes have a row each.
const MAX_SIMILAR: usize = 3;
/// One reason, alarm or row has at most this many lines.
const ENTRY_LINES: usize = 3;
/// Slots that are named for one problem of a service.
const NAMES: usize = 3;

pub fn screen(status: &Status, screen: &Screen) -> String {
    // Shorter entries are better than hidden ones.
    let mut layouts =
        (2..=ENTRY_LINES).rev().map(|entry_lines| lay_out(status, entry_lines, screen));
    let complete = layouts.find(|sections| page::fits(sections));
    page::fitted(complete.unwrap_or_else(|| lay_out(status, 1, screen)), screen)
}

/// Makes all sections, with at most `entry_lines` lines for each alarm and row.
fn lay_out(status: &Status, entry_lines: usize, screen: &Screen) -> Vec<Section> {
    let titles = Titles { screen };
    let (reasons, others) = status.reasons.split_at(status.reasons.len().min(REASONS));
    let mut sections = vec![Section {
        head: status::headline(status, screen),
        entries: sentences(reasons, Style::Plain, ENTRY_LINES, screen),
        omitted: others.len(),
        kept: REASONS,
    }];
    if !status.alarms.is_empty() {
        let head = titles.title("ALARMS", &status.alarms.len().to_string());
        let entries = sentences(&status.alarms, Style::Bad, entry_lines, screen);
        sections.push(Section { head, entries, omitted: 0, kept: ALARMS });
    }
    sections.extend([
        coordinators(status, screen),
        groups(status, screen),
        nodes(titles.nodes(&status.nodes), &status.nodes, entry_lines, screen),
        services(status, entry_lines, screen),
    ]);
    sections
}

fn sentences(texts: &[String], style: Style, entry_lines: usize, screen: &Screen) -> Vec<Entry> {
    let entry = |text: &String| {
        let lines = page::wrapped(text, COLUMNS - 4, entry_lines);
        let lines: Vec<_> = lines.iter().map(|line| screen.paint(style, line)).collect();
        Entry { text: format!("  {}\n", lines.join("\n    ")), is_important: true }
    };
    texts.iter().map(entry).collect()
}

/// A section with the rows of a table. `important` has one value for each row.
fn section(title: String, rows: Vec<String>, important: impl Iterator<Item = bool>) -> Section {
    let mut rows = rows.into_iter();
    let head = title + &rows.next().unwrap_or_default();
    let entries = rows.zip(important).map(|(text, is_important)| Entry { text, is_important });
    Section { head, entries: entries.collect(), ..Section::default() }
}

fn coordinators(status: &Status, screen: &Screen) -> Section {
    let missing = status.coordinators.iter().filter(|one| !one.reachable).map(|one| {
        let state = status::coordinator_state(one).1;
        let instance = one.instance.as_ref().map_or(String::new(), |id| format!(", {id}"));
        format!("coordinator {} is {state}: {}, {}{instance}", one.id, one.zone, one.address)
    });
    Section {
        head: Titles { screen }.coordinators(&status.coordinators),
        entries: sentences(&missing.collect::<Vec<_>>(), Style::Warn, ENTRY_LINES, screen),
        ..Section::default()
    }
}

fn groups(status: &Status, screen: &Screen) -> Section {
    let texts = groups::texts(&status.groups, status.has_reports, screen);
    if texts.is_empty() {
        return Section::default();
    }
    let head = format!("\n{}\n", screen.paint(Style::Bold, "GROUPS"));
    let entries: Vec<_> =
        texts.into_iter().map(|text| Entry { text, is_important: true }).collect();
    Section { head, kept: entries.len(), entries, omitted: 0 }
}

/// `kafka` of `kafka-2`. The name of a pod may have no number.
fn role_of(name: &str) -> &str {
    super::model::order(name).0
}

/// What runs on a node, each by the name that `named` gives it. Kubernetes comes once, and last.
fn running<'a>(node: &'a Node, named: fn(&'a str) -> &'a str) -> Vec<&'a str> {
    let all = node.slots.iter().chain(&node.pods).map(String::as_str);
    let (parts, others): (Vec<_>, Vec<_>) =
        all.partition(|name| kubernetes::PARTS.contains(&role_of(name)));
    let mut names: Vec<&str> = others.into_iter().map(named).collect();
    names.dedup();
    names.extend(parts.first().map(|_| kubernetes::NAME));
    names
}

/// The most important fact about a node, as one word.
fn state(node: &Node) -> (Style, &str) {
    match node.lifecycle.as_str() {
        // The termination of an empty node that leaves is no failure.
        _ if node.leaving.is_some() && (!is_gone(node) || node.slots.is_empty()) => {
            (Style::Plain, "leaving")
        }
        "ready" if status::silent_ms(node).is_some() => (Style::Warn, "silent"),
        "ready" if node.unhealthy => (Style::Warn, "unhealthy"),
        "ready" if node.cordoned => (Style::Warn, "cordoned"),
        "ready" => (Style::Good, "ready"),
        gone if is_gone(node) => (Style::Bad, gone),
        other => (Style::Warn, other),
    }
}

fn is_gone(node: &Node) -> bool {
    matches!(node.lifecycle.as_str(), "lost" | "fenced")
}

/// What runs on a node, after the facts that [`state`] leaves out.
fn details(node: &Node) -> String {
    let silent = status::silent_ms(node).map(|ms| format!("(no heartbeat for {})", span(ms)));
    let cordoned =
        (node.cordoned && matches!(state(node).1, "silent" | "unhealthy")).then_some("(cordoned)");
    let leaving = status::why_it_leaves(node).map(|why| format!("({why})"));
    let notes = leaving.as_deref().into_iter().chain(silent.as_deref()).chain(cordoned);
    notes.chain(running(node, |name| name)).collect::<Vec<_>>().join(" ")
}

/// `vpctl nodes`: every node, with its address. Groups are headings, because no column is free.
pub fn all_nodes(nodes: &[Node], screen: &Screen) -> String {
    let rows: Vec<Vec<&Node>> = nodes.iter().map(|node| vec![node]).collect();
    let mut rows = node_table(&rows, true).wrapped(screen, usize::MAX).into_iter();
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

fn nodes(title: String, nodes: &[Node], entry_lines: usize, screen: &Screen) -> Section {
    let kinds: Vec<_> = nodes.iter().map(|node| (state(node).1, running(node, role_of))).collect();
    let mut rows = Vec::new();
    let mut shared = Vec::new();
    for (at, (node, kind)) in nodes.iter().zip(&kinds).enumerate() {
        let similar = nodes.iter().zip(&kinds).filter(|(_, other)| *other == kind);
        let similar: Vec<&Node> = similar.map(|(node, _)| node).collect();
        if similar.len() <= MAX_SIMILAR {
            rows.push(vec![node]);
        } else if !kinds[..at].contains(kind) {
            shared.push(similar);
        }
    }
    rows.extend(shared);
    let important = rows.iter().map(|row| row.len() > 1 || state(row[0]).0 != Style::Good);
    section(title, node_table(&rows, false).wrapped(screen, entry_lines), important)
}

/// Each row has one node, or several similar ones.
fn node_table<'a>(rows: &'a [Vec<&'a Node>], with_address: bool) -> Table<'a, Vec<&'a Node>> {
    Table::indented(rows)
        .column("ZONE", |row| match BTreeSet::from_iter(row.iter().map(|node| &node.zone)).len() {
            1 => row[0].zone.clone(),
            zones => format!("{zones} zones"),
        })
        .column("INSTANCE", |row| match row[..] {
            [node] => node.instance.clone(),
            _ => format!("{} nodes", row.len()),
        })
        .optional("ADDRESS", |row| with_address.then_some(&row[0].address))
        .column("STATE", |row| Cell::new(state(row[0]).0, state(row[0]).1))
        .optional("CPU", |row| mean_percent(row, cpu_percent))
        .optional("MEMORY", |row| mean_percent(row, memory_percent))
        .column("RUNS", |row| match row[..] {
            [node] => details(node),
            _ => running(row[0], role_of).join(" "),
        })
}

fn cpu_percent(node: &Node) -> Option<u128> {
    Some(node.cpu_used_permille?.div_ceil(10).into())
}

fn memory_percent(node: &Node) -> Option<u128> {
    let total = node.memory_total_bytes.filter(|total| *total > 0)?;
    Some((u128::from(node.memory_used_bytes?) * 100).div_ceil(total.into()))
}

fn mean_percent(nodes: &[&Node], percent: fn(&Node) -> Option<u128>) -> Option<String> {
    let alive = nodes.iter().filter(|node| !is_gone(node));
    let known: Vec<u128> = alive.filter_map(|node| percent(node)).collect();
    Some(format!("{} %", known.iter().sum::<u128>().checked_div(known.len() as u128)?))
}

fn services(status: &Status, entry_lines: usize, screen: &Screen) -> Section {
    let (parts, mut services): (Vec<_>, Vec<_>) =
        status.services.iter().cloned().partition(|one| kubernetes::PARTS.contains(&&*one.role));
    services.extend(as_one(&parts));
    let table = status::service_table(&services)
        .column("DETAILS", |service| Cell::new(Style::Warn, problems(status, &service.role)));
    let important = services.iter().map(|one| {
        one.healthy.is_some_and(|healthy| healthy < one.wanted)
            || !problems(status, &one.role).is_empty()
    });
    let kept = important.clone().filter(|is_important| *is_important).count();
    let title = Titles { screen }.services(&services);
    Section { kept, ..section(title, table.wrapped(screen, entry_lines), important) }
}

/// Kubernetes is as good as the worst part that it needs.
fn as_one(parts: &[Service]) -> Option<Service> {
    let needed = || parts.iter().filter(|part| part.wanted > 0 && part.role != kubernetes::ADDONS);
    Some(Service {
        role: kubernetes::NAME.to_owned(),
        wanted: parts.iter().map(|part| part.wanted).sum(),
        placed: parts.iter().map(|part| part.placed).sum(),
        healthy: parts.iter().map(|part| part.healthy).sum(),
        tolerates: needed().map(|part| part.tolerates).min()?,
        serving: needed().map(|part| part.serving).min()?,
        fencing: String::new(),
    })
}

/// The slots and pods of a service that move or are not healthy. Those in one state are listed
/// together.
fn problems(status: &Status, service: &str) -> String {
    let belongs = |role: &str| match kubernetes::PARTS.contains(&role) {
        true => service == kubernetes::NAME,
        false => service == role,
    };
    let is_lost = |instance: &String| {
        status.nodes.iter().any(|node| node.instance == *instance && is_gone(node))
    };
    let leaves = |instance: &String| {
        status.nodes.iter().any(|node| node.instance == *instance && node.leaving.is_some())
    };
    let has_quorum =
        |role: &str| status.services.iter().any(|one| one.role == role && one.fencing == "quorum");

    // etcd comes first, because the other parts of Kubernetes fail with it.
    let mut slots: Vec<_> = status.slots.iter().filter(|slot| belongs(&slot.role)).collect();
    slots.sort_by_key(|slot| !has_quorum(&slot.role));
    let slots = slots.into_iter().filter_map(|slot| {
        let prefix = format!("{} ", slot.slot);
        let moves = status.moves.iter().any(|text| text.starts_with(&prefix));
        let (state, message) = match &slot.instance {
            None => ("waiting for a node", ""),
            Some(instance) if is_lost(instance) => ("on a lost node", ""),
            Some(instance) if moves && leaves(instance) => ("on a leaving node", ""),
            Some(_) if moves => ("moving", ""),
            // A follower knows no phases.
            Some(_) if slot.phase == "healthy" || !status.has_reports => return None,
            Some(_) => (slot.phase.as_str(), slot.message.as_str()),
        };
        Some(Problem { names: vec![&slot.slot], state, message })
    });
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
        if let Some(message) = page::wrapped(self.message, MESSAGE_WIDTH, 1).first() {
            state += &format!(" ({message})");
        }
        if let [name] = self.names[..] {
            return format!("{name}: {state}");
        }

        // Several names come last, so that the state remains if the row is cut.
        let (named, others) = self.names.split_at(self.names.len().min(NAMES));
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
