//! The cluster's whole status as text, and the tables of nodes, services and slots for `nodes` and
//! `roles`. `overview.rs` has the short forms.

use super::model::{Coordinator, Node, Pod, Service, Slot, Status};
use super::table::{Cell, Table};
use super::units::{size, span};
use super::{groups, lines, overview};
use crate::arguments::Format;
use crate::terminal::{Screen, Style};

/// Health, coordinators, nodes, services and alarms on one screen. The wide format lists all.
pub fn screen(status: &Status, screen: &Screen) -> String {
    if screen.format != Format::Wide {
        return overview::screen(status, screen);
    }
    let titles = Titles { screen };
    let list = |items: &[String], style| lines("  ", items.iter().map(|i| screen.paint(style, i)));
    let groups = groups::texts(&status.groups, status.has_reports, screen);
    [
        headline(status, screen),
        lines("  ", &status.reasons),
        screen.section("ALARMS", &list(&status.alarms, Style::Bad)),
        titles.coordinators(&status.coordinators),
        coordinators(&status.coordinators, screen),
        screen.section("GROUPS", &groups.concat()),
        titles.nodes(&status.nodes),
        nodes(&status.nodes, screen),
        titles.services(&status.services),
        services(&status.services, screen),
        screen.section("SLOTS", &slots(&status.slots, screen, true)),
        screen.section("PODS", &pods(&status.pods, screen)),
        screen.section("MOVES", &list(&status.moves, Style::Warn)),
    ]
    .concat()
}

/// The titles of the sections, each after an empty line.
pub(super) struct Titles<'a> {
    pub screen: &'a Screen,
}

impl Titles<'_> {
    pub fn title(&self, title: &str, count: &str) -> String {
        format!("\n{}  {count}\n", self.screen.paint(Style::Bold, title))
    }

    pub fn coordinators(&self, all: &[Coordinator]) -> String {
        let reachable = all.iter().filter(|one| one.reachable).count();
        self.title("COORDINATORS", &format!("{reachable} of {} reachable", all.len()))
    }

    pub fn nodes(&self, all: &[Node]) -> String {
        let ready = all.iter().filter(|node| node.lifecycle == "ready" && !node.unhealthy).count();
        self.title("NODES", &format!("{ready} of {} ready", all.len()))
    }

    pub fn services(&self, all: &[Service]) -> String {
        let serving: Option<usize> = all.iter().map(|one| one.serving.map(usize::from)).sum();
        self.title("SERVICES", &format!("{} of {} serving", or_unknown(serving), all.len()))
    }
}

/// Describes the health in a few words that name the affected quorums: `QUORUM LOST: zookeeper`.
fn describe_health(status: &Status) -> (Style, String) {
    let (style, word) = match status.health.as_str() {
        "healthy" => (Style::Good, "HEALTHY"),
        "degraded" => (Style::Warn, "DEGRADED"),
        "no_tolerance" => (Style::Bad, "NO TOLERANCE LEFT"),
        "quorum_lost" => (Style::Bad, "QUORUM LOST"),
        _ => (Style::Warn, "HEALTH UNKNOWN"),
    };
    let quorums = find_affected_quorums(status).join(", ");
    (style, if quorums.is_empty() { word.to_owned() } else { format!("{word}: {quorums}") })
}

/// Finds the quorums that the health refers to: the lost ones, or those without tolerance.
fn find_affected_quorums(status: &Status) -> Vec<&str> {
    let is_affected = |has_quorum: bool, is_at_limit: bool| match status.health.as_str() {
        "quorum_lost" => !has_quorum,
        "no_tolerance" => is_at_limit,
        _ => false,
    };
    let mut names = Vec::new();

    let reachable = status.coordinators.iter().filter(|one| one.reachable).count();
    let majority = status.coordinators.len() / 2 + 1;
    let has_quorum = status.leader.is_some() && reachable >= majority;
    let is_at_limit = reachable == majority && status.coordinators.len() > 1;
    if is_affected(has_quorum, is_at_limit) {
        names.push("coordinators");
    }

    for service in status.services.iter().filter(|service| service.fencing == "quorum") {
        let is_at_limit = service.tolerates == Some(0) && service.wanted > 1;
        if service.serving.is_some_and(|has_quorum| is_affected(has_quorum, is_at_limit)) {
            names.push(&service.role);
        }
    }
    names
}

pub(super) fn headline(status: &Status, screen: &Screen) -> String {
    let (style, health) = describe_health(status);
    let leader = status
        .leader
        .map_or_else(|| "no leader".to_owned(), |id| format!("leader coordinator {id}"));
    let copy = match (status.answered_by, status.age_ms) {
        (None, _) | (_, 0) => String::new(),
        (Some(id), u64::MAX) => format!(", copy of coordinator {id}, age unknown"),
        (Some(id), age_ms) => format!(", copy of coordinator {id}, {} old", span(age_ms)),
    };
    let facts = format!("revision {}, term {}, {leader}{copy}", status.revision, status.term);
    let cluster = screen.paint(Style::Bold, &status.cluster);
    let fits = status.cluster.len() + health.len() + facts.len() + 4 <= super::page::COLUMNS;
    let gap = if fits { "  " } else { "\n  " };
    format!(
        "{cluster}  {}{gap}{}\n",
        screen.paint(style, &health),
        screen.paint(Style::Dim, &facts)
    )
}

/// Coordinators with their Raft role.
pub fn coordinators(coordinators: &[Coordinator], screen: &Screen) -> String {
    Table::indented(coordinators)
        .column("ID", |one| one.id)
        .column("STATE", |one| {
            let (style, word) = coordinator_state(one);
            Cell::new(style, word)
        })
        .column("ADDRESS", |one| &one.address)
        .column("ZONE", |one| &one.zone)
        .optional("INSTANCE", |one| one.instance.as_ref())
        .optional("MEMBER", |one| one.member)
        .optional("APPLIED", |one| one.applied)
        .render(screen)
}

pub(super) fn coordinator_state(one: &Coordinator) -> (Style, &'static str) {
    match (one.leader, one.reachable, one.state.as_deref()) {
        (true, true, _) => (Style::Good, "leads"),
        (false, true, _) => (Style::Plain, "follows"),
        (_, false, Some("learner" | "joining")) => (Style::Warn, "joining"),
        (_, false, _) => (Style::Bad, "unreachable"),
    }
}

/// Nodes, by group and zone.
pub fn nodes(nodes: &[Node], screen: &Screen) -> String {
    if screen.format != Format::Wide {
        return overview::all_nodes(nodes, screen);
    }
    let mut zone_above = None;
    let table = Table::indented(nodes)
        .column("GROUP", |node| &node.group)
        .column("ZONE", |node| {
            let place = (&node.group, &node.zone);
            let repeats = zone_above.replace(place) == Some(place);
            if repeats { "" } else { node.zone.as_str() }
        })
        .column("INSTANCE", |node| &node.instance)
        .column("ADDRESS", |node| &node.address)
        .column("STATE", lifecycle)
        .optional("CPU", |node| node.cpu_used_permille.map(|p| format!("{} %", p.div_ceil(10))))
        .optional("MEMORY", memory)
        .column("TYPE", |node| &node.instance_type)
        .optional("DISK FREE", |node| node.disk_free_bytes.map(size))
        .column("HEARD", |node| node.silent_ms.map_or("never".into(), |ms| span(ms) + " ago"))
        .column("SESSION", |node| node.session)
        .column("AGENT", |node| &node.agent_version)
        .optional("AGENT RSS", |node| node.agent_rss_bytes.map(size));
    let heading =
        if nodes.iter().all(|node| node.pods.is_empty()) { "SLOTS" } else { "SLOTS AND PODS" };
    table.column(heading, |node| [&node.slots[..], &node.pods].concat().join(" ")).render(screen)
}

fn memory(node: &Node) -> Option<String> {
    let total = node.memory_total_bytes.filter(|total| *total > 0)?;
    Some(format!("{} of {}", size(node.memory_used_bytes?), size(total)))
}

/// The time since the last heartbeat, if it is unusually long.
pub(super) fn silent_ms(node: &Node) -> Option<u64> {
    node.silent_ms.filter(|ms| *ms >= 2_000)
}

/// `scale-in` of `scale_in`.
pub(super) fn why_it_leaves(node: &Node) -> Option<String> {
    node.leaving.as_ref().map(|code| code.replace('_', "-"))
}

fn lifecycle(node: &Node) -> Cell {
    let state = if node.unhealthy { "unhealthy" } else { node.lifecycle.as_str() };
    let style = match state {
        "ready" => Style::Good,
        "lost" | "fenced" => Style::Bad,
        _ => Style::Warn,
    };
    let silent = silent_ms(node).map(|ms| format!(", silent {}", span(ms)));
    let cordoned = if node.cordoned && node.lifecycle != "draining" { ", cordoned" } else { "" };
    let leaving = why_it_leaves(node).map(|why| format!(", leaving ({why})")).unwrap_or_default();
    Cell::new(
        if silent.is_some() && style == Style::Good { Style::Warn } else { style },
        format!("{state}{leaving}{cordoned}{}", silent.unwrap_or_default()),
    )
}

fn or_unknown(count: Option<impl ToString>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

/// Services with the number of further failures that each tolerates.
pub fn services(services: &[Service], screen: &Screen) -> String {
    service_table(services).column("FENCING", |service| &service.fencing).render(screen)
}

pub(super) fn service_table(services: &[Service]) -> Table<'_, Service> {
    Table::indented(services)
        .column("SERVICE", |service| &service.role)
        .column("STATE", |service| match service.serving {
            Some(true) => Cell::new(Style::Good, "serving"),
            Some(false) => Cell::new(Style::Bad, "not serving"),
            None => Cell::from("?"),
        })
        .column("HEALTHY", |service| {
            let too_few = service.healthy.is_some_and(|healthy| healthy < service.wanted);
            let style = if too_few { Style::Warn } else { Style::Plain };
            Cell::new(style, format!("{} of {}", or_unknown(service.healthy), service.wanted))
        })
        .column("TOLERATES", |service| match (service.serving, service.tolerates) {
            (None, _) | (_, None) => Cell::from("?"),
            (Some(false), _) => Cell::from("-"),
            (_, Some(0)) if service.wanted > 1 => Cell::new(Style::Bad, "no failure"),
            // The only slot of a service cannot tolerate a failure. It moves to another node.
            (_, Some(0)) => Cell::from("moves"),
            (_, Some(1)) => Cell::from("1 failure"),
            (_, Some(n)) => Cell::from(format!("{n} failures")),
        })
}

/// Slots with holder, generation and phase; `wide` adds member id, volume and pid.
pub fn slots(slots: &[Slot], screen: &Screen, wide: bool) -> String {
    let mut table = Table::indented(slots)
        .column("SLOT", |slot| &slot.slot)
        .column("STATE", phase)
        .column("INSTANCE", |slot| slot.instance.as_deref().unwrap_or("nowhere"))
        .optional("ZONE", |slot| slot.zone.as_ref())
        .column("GENERATION", |slot| slot.generation);
    if wide {
        table = table
            .column("MEMBER", |slot| slot.member_id)
            .optional("VOLUME", |slot| slot.volume.as_ref())
            .optional("PID", |slot| slot.pid);
    }
    table
        .optional("RESTARTS", |slot| {
            (slot.restarts > 0).then(|| Cell::new(Style::Warn, slot.restarts))
        })
        .column("FACTS", |slot| {
            slot.facts.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ")
        })
        .column("MESSAGE", |slot| &slot.message)
        .render(screen)
}

pub fn pods(pods: &[Pod], screen: &Screen) -> String {
    Table::indented(pods)
        .column("POD", |pod| &pod.name)
        .column("STATE", |pod| match pod.healthy {
            true => Cell::new(Style::Good, "healthy"),
            false => Cell::new(Style::Warn, "not ready"),
        })
        .column("INSTANCE", |pod| pod.instance.as_deref().unwrap_or("nowhere"))
        .column("MESSAGE", |pod| &pod.message)
        .render(screen)
}

fn phase(slot: &Slot) -> Cell {
    let style = match slot.phase.as_str() {
        "healthy" => Style::Good,
        "waiting" | "starting" | "stopping" => Style::Warn,
        _ => Style::Bad,
    };
    Cell::new(style, slot.phase.as_str())
}

#[cfg(test)]
mod tests {
    use vp_proto::v1;

    use super::*;

    /// Regression test: when a follower answered, a healthy service was shown as not serving,
    /// because followers receive no reports.
    #[test]
    fn values_that_a_follower_does_not_have_are_shown_as_unknown() {
        let kafka = v1::ServiceStatus {
            role: "kafka".to_owned(),
            wanted: 3,
            placed: 3,
            ..Default::default()
        };
        let status =
            Status::from(v1::ClusterStatus { services: vec![kafka], ..Default::default() });
        let text = services(&status.services, &Screen::plain());
        assert!(text.contains("? of 3") && !text.contains("not serving"), "{text}");
        assert_eq!(
            serde_json::to_value(&status.services[0]).unwrap()["serving"],
            serde_json::Value::Null
        );
    }
}
