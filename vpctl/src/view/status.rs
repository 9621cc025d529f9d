//! Renders the full status, and the tables for `nodes` and `roles`. `overview.rs` has the short
//! forms.

use vp_common::clock::moment;
use vp_proto::status::{
    ClusterStatus, CoordinatorStatus, Health, Lifecycle, NodeStatus, Phase, PodStatus,
    ServiceStatus, SlotStatus,
};

use super::table::{Cell, Table};
use super::units::{format_capacity, format_duration};
use super::{groups, render_lines};
use crate::terminal::{Screen, Style};

/// Renders the complete status.
pub(super) fn render_wide(status: &ClusterStatus, screen: &Screen) -> String {
    let titles = Titles { screen };
    let list = |items: &[String], style| {
        render_lines("  ", items.iter().map(|item| screen.paint(style, item)))
    };
    let groups = groups::render(&status.groups, status.has_reports(), screen);
    [
        render_headline(status, screen),
        render_lines("  ", &status.reasons),
        screen.render_section("ALARMS", &list(&status.alarms, Style::Bad)),
        titles.render_coordinators(&status.coordinators),
        render_coordinators(&status.coordinators, screen),
        screen.render_section("GROUPS", &groups.concat()),
        titles.render_nodes(&status.nodes),
        render_nodes(&status.nodes, screen),
        titles.render_services(&status.services),
        render_services(&status.services, screen),
        screen.render_section("SLOTS", &render_slots(&status.slots, screen, true)),
        screen.render_section("PODS", &render_pods(&status.pods, screen)),
        screen.render_section("MOVES", &list(&status.moves, Style::Warn)),
    ]
    .concat()
}

/// The titles of the sections, each after an empty line.
pub(super) struct Titles<'a> {
    pub screen: &'a Screen,
}

impl Titles<'_> {
    pub fn render(&self, title: &str, count: &str) -> String {
        format!("\n{}  {count}\n", self.screen.paint(Style::Bold, title))
    }

    pub fn render_coordinators(&self, coordinators: &[CoordinatorStatus]) -> String {
        let reachable = coordinators.iter().filter(|coordinator| coordinator.reachable).count();
        self.render("COORDINATORS", &format!("{reachable} of {} reachable", coordinators.len()))
    }

    pub fn render_nodes(&self, nodes: &[NodeStatus]) -> String {
        let ready = nodes
            .iter()
            .filter(|node| node.lifecycle == Lifecycle::Ready && !node.unhealthy)
            .count();
        self.render("NODES", &format!("{ready} of {} ready", nodes.len()))
    }

    pub fn render_services(&self, services: &[ServiceStatus]) -> String {
        let serving: Option<usize> =
            services.iter().map(|service| service.serving.map(usize::from)).sum();
        self.render("SERVICES", &format!("{} of {} serving", format_count(serving), services.len()))
    }
}

/// Describes the health in a few words that name the affected quorums: `QUORUM LOST: zookeeper`.
fn describe_health(status: &ClusterStatus) -> Cell {
    let mut health = match status.health {
        Health::Healthy => Cell::new(Style::Good, "HEALTHY"),
        Health::Degraded => Cell::new(Style::Warn, "DEGRADED"),
        Health::NoTolerance => Cell::new(Style::Bad, "NO TOLERANCE LEFT"),
        Health::QuorumLost => Cell::new(Style::Bad, "QUORUM LOST"),
        Health::Unknown => Cell::new(Style::Warn, "HEALTH UNKNOWN"),
    };
    let quorums = find_affected_quorums(status);
    if !quorums.is_empty() {
        health.text += &format!(": {}", quorums.join(", "));
    }
    health
}

/// Finds the quorums that the health refers to: the lost ones, or those without tolerance.
fn find_affected_quorums(status: &ClusterStatus) -> Vec<&str> {
    let is_affected = |has_quorum: bool, is_at_limit: bool| match status.health {
        Health::QuorumLost => !has_quorum,
        Health::NoTolerance => is_at_limit,
        _ => false,
    };
    let mut names = Vec::new();

    let reachable = status.coordinators.iter().filter(|coordinator| coordinator.reachable).count();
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

pub(super) fn render_headline(status: &ClusterStatus, screen: &Screen) -> String {
    let health = describe_health(status);
    let leader = status
        .leader
        .map_or_else(|| "no leader".to_owned(), |id| format!("leader coordinator {id}"));
    let copy = match (status.answered_by, status.age_ms) {
        (None, _) | (_, 0) => String::new(),
        (Some(id), u64::MAX) => format!(", copy of coordinator {id}, age unknown"),
        (Some(id), age_ms) => {
            format!(", copy of coordinator {id}, {} old", format_duration(age_ms))
        }
    };
    let facts = format!("revision {}, term {}, {leader}{copy}", status.revision, status.term);

    let cluster = screen.paint(Style::Bold, &status.cluster);
    let fits = status.cluster.len() + health.text.len() + facts.len() + 4 <= super::layout::COLUMNS;
    let gap = if fits { "  " } else { "\n  " };
    format!(
        "{cluster}  {}{gap}{}\n{}",
        screen.paint(health.style, &health.text),
        screen.paint(Style::Dim, &facts),
        render_pause(status, screen)
    )
}

fn render_pause(status: &ClusterStatus, screen: &Screen) -> String {
    let Some(pause) = &status.repair_pause else { return String::new() };
    let text = format!("{} has paused repairs until {} UTC", pause.by, moment(pause.until_unix_ms));
    format!("  {}\n", screen.paint(Style::Warn, &text))
}

/// Renders the coordinators with their Raft roles.
pub fn render_coordinators(coordinators: &[CoordinatorStatus], screen: &Screen) -> String {
    Table::indented(coordinators)
        .column("ID", |coordinator| coordinator.id)
        .column("STATE", describe_coordinator)
        .column("ADDRESS", |coordinator| &coordinator.address)
        .column("ZONE", |coordinator| &coordinator.zone)
        .optional("INSTANCE", |coordinator| coordinator.instance.as_ref())
        .optional("MEMBER", |coordinator| coordinator.member)
        .optional("APPLIED", |coordinator| coordinator.applied)
        .render(screen)
}

pub(super) fn describe_coordinator(coordinator: &CoordinatorStatus) -> Cell {
    match (coordinator.leader, coordinator.reachable, coordinator.state.as_deref()) {
        (true, true, _) => Cell::new(Style::Good, "leads"),
        (false, true, _) => Cell::new(Style::Plain, "follows"),
        (_, false, Some("learner" | "joining")) => Cell::new(Style::Warn, "joining"),
        (_, false, _) => Cell::new(Style::Bad, "unreachable"),
    }
}

/// Renders the nodes by group and zone.
pub fn render_nodes(nodes: &[NodeStatus], screen: &Screen) -> String {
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
        .column("STATE", render_node_state)
        .optional("CPU", |node| {
            node.cpu_used_permille.map(|permille| format!("{} %", permille.div_ceil(10)))
        })
        .optional("MEMORY", format_memory)
        .column("TYPE", |node| &node.instance_type)
        .optional("DISK FREE", |node| node.disk_free_bytes.map(format_capacity))
        .column("HEARD", |node| {
            node.silent_ms.map_or("never".into(), |ms| format_duration(ms) + " ago")
        })
        .column("SESSION", |node| node.session)
        .column("AGENT", |node| &node.agent_version)
        .optional("AGENT RSS", |node| node.agent_rss_bytes.map(format_capacity));
    let heading =
        if nodes.iter().all(|node| node.pods.is_empty()) { "SLOTS" } else { "SLOTS AND PODS" };
    table.column(heading, |node| [&node.slots[..], &node.pods].concat().join(" ")).render(screen)
}

fn format_memory(node: &NodeStatus) -> Option<String> {
    let total = node.memory_total_bytes.filter(|total| *total > 0)?;
    Some(format!("{} of {}", format_capacity(node.memory_used_bytes?), format_capacity(total)))
}

/// Returns the time since the last heartbeat, if it is unusually long.
pub(super) fn find_unusual_silence_ms(node: &NodeStatus) -> Option<u64> {
    node.silent_ms.filter(|ms| *ms >= 2_000)
}

/// Turns a code such as `scale_in` into `scale-in`.
pub(super) fn format_leave_reason(node: &NodeStatus) -> Option<String> {
    node.leaving.as_ref().map(|code| code.replace('_', "-"))
}

fn render_node_state(node: &NodeStatus) -> Cell {
    let state = if node.unhealthy { "unhealthy" } else { node.lifecycle.as_str() };
    let style = match state {
        "ready" => Style::Good,
        "lost" | "fenced" => Style::Bad,
        _ => Style::Warn,
    };

    let silent =
        find_unusual_silence_ms(node).map(|ms| format!(", silent {}", format_duration(ms)));
    let cordoned = if node.cordoned && node.lifecycle != Lifecycle::Draining {
        ", cordoned"
    } else if node.kept {
        ", kept"
    } else {
        ""
    };
    let leaving =
        format_leave_reason(node).map(|reason| format!(", leaving ({reason})")).unwrap_or_default();
    Cell::new(
        if silent.is_some() && style == Style::Good { Style::Warn } else { style },
        format!("{state}{leaving}{cordoned}{}", silent.unwrap_or_default()),
    )
}

fn format_count(count: Option<impl ToString>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

/// Renders the services with the number of further failures that each tolerates.
pub fn render_services(services: &[ServiceStatus], screen: &Screen) -> String {
    build_service_table(services).column("FENCING", |service| &service.fencing).render(screen)
}

pub(super) fn build_service_table(services: &[ServiceStatus]) -> Table<'_, ServiceStatus> {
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
            Cell::new(style, format!("{} of {}", format_count(service.healthy), service.wanted))
        })
        .column("TOLERATES", |service| match (service.serving, service.tolerates) {
            (None, _) | (_, None) => Cell::from("?"),
            (Some(false), _) => Cell::from("-"),
            (_, Some(0)) if service.wanted > 1 => Cell::new(Style::Bad, "no failure"),
            // The only slot of a service cannot tolerate a failure. It moves to another node.
            (_, Some(0)) => Cell::from("moves"),
            (_, Some(1)) => Cell::from("1 failure"),
            (_, Some(count)) => Cell::from(format!("{count} failures")),
        })
}

/// Renders slots with holder, generation and phase; `wide` adds member id, volume and pid.
pub fn render_slots(slots: &[SlotStatus], screen: &Screen, wide: bool) -> String {
    let mut table = Table::indented(slots)
        .column("SLOT", |slot| &slot.slot)
        .column("STATE", render_phase)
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
            slot.facts
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" ")
        })
        .column("MESSAGE", |slot| &slot.message)
        .render(screen)
}

pub fn render_pods(pods: &[PodStatus], screen: &Screen) -> String {
    Table::indented(pods)
        .column("POD", |pod| &pod.name)
        .column("STATE", |pod| {
            if pod.healthy {
                Cell::new(Style::Good, "healthy")
            } else {
                Cell::new(Style::Warn, "not ready")
            }
        })
        .column("INSTANCE", |pod| pod.instance.as_deref().unwrap_or("nowhere"))
        .column("MESSAGE", |pod| &pod.message)
        .render(screen)
}

fn render_phase(slot: &SlotStatus) -> Cell {
    let style = match slot.phase {
        Phase::Healthy => Style::Good,
        Phase::Waiting | Phase::Starting | Phase::Stopping => Style::Warn,
        _ => Style::Bad,
    };
    Cell::new(style, slot.phase.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: when a follower responded, a healthy service was shown as not serving,
    /// because followers receive no reports.
    #[test]
    fn values_that_a_follower_does_not_have_are_shown_as_unknown() {
        let kafka = ServiceStatus { role: "kafka".to_owned(), wanted: 3, ..Default::default() };
        let text = render_services(&[kafka], &Screen::plain());
        assert!(text.contains("? of 3") && !text.contains("not serving"), "{text}");
    }
}
