//! The cluster's status as text, and the tables of nodes, services and slots for `nodes` and
//! `roles`.

use super::lines;
use super::model::{Coordinator, Node, Pod, Service, Slot, Status};
use super::table::{Cell, Table};
use super::units::{size, span};
use crate::arguments::Format;
use crate::terminal::{Screen, Style};

/// Health, coordinators, nodes, services, moves and alarms; in the wide format also the slots.
pub fn screen(status: &Status, screen: &Screen) -> String {
    let wide = screen.format == Format::Wide;
    let title = |title, count: String| format!("\n{}  {count}\n", screen.paint(Style::Bold, title));
    let list = |items: &[String], style| lines("  ", items.iter().map(|i| screen.paint(style, i)));
    let mut text = headline(status, screen) + &lines("  ", &status.reasons);
    let reachable = status.coordinators.iter().filter(|c| c.reachable).count();
    text += &title("COORDINATORS", format!("{reachable} of {}", status.coordinators.len()));
    text += &coordinators(&status.coordinators, screen);
    let ready = status.nodes.iter().filter(|n| n.lifecycle == "ready").count();
    text += &title("NODES", format!("{ready} of {} ready", status.nodes.len()));
    text += &nodes(&status.nodes, screen);
    let serving: Option<usize> =
        status.services.iter().map(|service| service.serving.map(usize::from)).sum();
    text +=
        &title("SERVICES", format!("{} of {} serving", or_unknown(serving), status.services.len()));
    text += &services(&status.services, screen);
    if wide {
        text += &screen.section("SLOTS", &slots(&status.slots, screen, true));
    } else {
        text += &screen.section("SLOTS THAT ARE NOT HEALTHY", &unhealthy_slots(status, screen));
    }
    if wide || status.pods.iter().any(|pod| !pod.healthy) {
        text += &screen.section("PODS", &pods(&status.pods, screen));
    }
    text += &screen.section("MOVES", &list(&status.moves, Style::Warn));
    text + &screen.section("ALARMS", &list(&status.alarms, Style::Bad))
}

fn headline(status: &Status, screen: &Screen) -> String {
    let (style, word) = match status.health.as_str() {
        "healthy" => (Style::Good, "HEALTHY"),
        "degraded" => (Style::Warn, "DEGRADED"),
        "no_tolerance" => (Style::Bad, "NO TOLERANCE LEFT"),
        "quorum_lost" => (Style::Bad, "QUORUM LOST"),
        _ => (Style::Warn, "HEALTH UNKNOWN"),
    };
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
    format!("{cluster}  {}  {}\n", screen.paint(style, word), screen.paint(Style::Dim, &facts))
}

/// Coordinators with their Raft role.
pub fn coordinators(coordinators: &[Coordinator], screen: &Screen) -> String {
    Table::indented(coordinators)
        .column("ID", |one| one.id)
        .column("STATE", |one| match (one.leader, one.reachable, one.state.as_deref()) {
            (true, ..) => Cell::new(Style::Good, "leads"),
            (false, true, _) => Cell::from("follows"),
            (false, false, Some("learner" | "joining")) => Cell::new(Style::Warn, "joining"),
            (false, false, _) => Cell::new(Style::Bad, "unreachable"),
        })
        .column("ADDRESS", |one| &one.address)
        .column("ZONE", |one| &one.zone)
        .optional("INSTANCE", |one| one.instance.as_ref())
        .optional("MEMBER", |one| one.member)
        .optional("APPLIED", |one| one.applied)
        .render(screen)
}

/// Nodes, by zone.
pub fn nodes(nodes: &[Node], screen: &Screen) -> String {
    let wide = screen.format == Format::Wide;
    let mut zone_above = None;
    let mut table = Table::indented(nodes)
        .column("ZONE", |node| {
            let repeats = zone_above.replace(&node.zone) == Some(&node.zone);
            if repeats { "" } else { node.zone.as_str() }
        })
        .column("INSTANCE", |node| &node.instance)
        .column("ADDRESS", |node| &node.address)
        .column("STATE", lifecycle)
        .optional("CPU", |node| node.cpu_used_permille.map(|p| format!("{} %", p.div_ceil(10))))
        .optional("MEMORY", |node| memory(node, wide));
    if wide {
        table = table
            .column("TYPE", |node| &node.instance_type)
            .optional("DISK FREE", |node| node.disk_free_bytes.map(size))
            .column("HEARD", |node| node.silent_ms.map_or("never".into(), |ms| span(ms) + " ago"))
            .column("SESSION", |node| node.session)
            .column("AGENT", |node| &node.agent_version)
            .optional("AGENT RSS", |node| node.agent_rss_bytes.map(size));
    }
    let heading =
        if nodes.iter().all(|node| node.pods.is_empty()) { "SLOTS" } else { "SLOTS AND PODS" };
    table.column(heading, |node| [&node.slots[..], &node.pods].concat().join(" ")).render(screen)
}

fn memory(node: &Node, wide: bool) -> Option<String> {
    let used = node.memory_used_bytes?;
    let total = node.memory_total_bytes.filter(|total| *total > 0)?;
    let percent = (u128::from(used) * 100).div_ceil(u128::from(total));
    Some(if wide { format!("{} of {}", size(used), size(total)) } else { format!("{percent} %") })
}

fn lifecycle(node: &Node) -> Cell {
    let style = match node.lifecycle.as_str() {
        "ready" => Style::Good,
        "lost" | "fenced" => Style::Bad,
        _ => Style::Warn,
    };
    let silent =
        node.silent_ms.filter(|ms| *ms >= 2_000).map(|ms| format!(", silent {}", span(ms)));
    let cordoned = if node.cordoned && node.lifecycle != "draining" { ", cordoned" } else { "" };
    Cell::new(
        if silent.is_some() && style == Style::Good { Style::Warn } else { style },
        format!("{}{cordoned}{}", node.lifecycle, silent.unwrap_or_default()),
    )
}

fn or_unknown(count: Option<impl ToString>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

/// Services with the number of further failures that each tolerates.
pub fn services(services: &[Service], screen: &Screen) -> String {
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
        .column("FENCING", |service| &service.fencing)
        .render(screen)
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

fn unhealthy_slots(status: &Status, screen: &Screen) -> String {
    let unhealthy: Vec<&Slot> = status.slots.iter().filter(|s| s.phase != "healthy").collect();
    Table::indented(&unhealthy)
        .column("SLOT", |slot| &slot.slot)
        .column("STATE", |slot| phase(slot))
        .column("INSTANCE", |slot| slot.instance.as_deref().unwrap_or("nowhere"))
        .column("MESSAGE", |slot| &slot.message)
        .render(screen)
}

#[cfg(test)]
mod tests {
    use vp_proto::v1;

    use super::*;

    /// A cluster in which one node has just been lost.
    fn degraded() -> Status {
        let slot = |role: &str, index| Some(v1::SlotRef { role: role.to_owned(), index });
        let node = |id: &str, zone: &str, lifecycle: v1::Lifecycle, silent_ms| v1::NodeStatus {
            instance_id: id.to_owned(),
            address: "127.38.1.20".to_owned(),
            zone: zone.to_owned(),
            instance_type: "t3.small".to_owned(),
            lifecycle: lifecycle.into(),
            session: 3,
            silent_ms,
            seen: true,
            measures: Some(v1::NodeMeasures {
                cpu_used_permille: 121,
                memory_used_bytes: 512 << 20,
                memory_total_bytes: 2 << 30,
                ..Default::default()
            }),
            slots: vec![v1::SlotRef { role: "kafka".to_owned(), index: 1 }],
            ..Default::default()
        };
        let raw = v1::ClusterStatus {
            cluster: "dev".to_owned(),
            revision: 412,
            term: 3,
            leader_id: 1,
            health: v1::Health::Degraded.into(),
            reasons: vec!["kafka has 2 of 3 members".to_owned()],
            coordinators: vec![
                v1::CoordinatorStatus {
                    id: 2,
                    address: "127.38.2.10:7400".to_owned(),
                    zone: "b".to_owned(),
                    reachable: false,
                    ..Default::default()
                },
                v1::CoordinatorStatus {
                    id: 1,
                    address: "127.38.1.10:7400".to_owned(),
                    zone: "a".to_owned(),
                    leader: true,
                    reachable: true,
                    applied: 412,
                    ..Default::default()
                },
            ],
            nodes: vec![
                node("i-2", "us-east-1b", v1::Lifecycle::Lost, 6_500),
                node("i-1", "us-east-1a", v1::Lifecycle::Ready, 40),
            ],
            services: vec![
                v1::ServiceStatus {
                    role: "kafka".to_owned(),
                    wanted: 3,
                    placed: 2,
                    healthy: 2,
                    tolerates: 0,
                    serving: true,
                    fencing: v1::Fencing::Quorum.into(),
                },
                v1::ServiceStatus {
                    role: "stream".to_owned(),
                    wanted: 1,
                    placed: 1,
                    healthy: 1,
                    tolerates: 0,
                    serving: true,
                    fencing: v1::Fencing::Exclusive.into(),
                },
            ],
            slots: vec![
                v1::SlotStatus {
                    slot: slot("kafka", 2),
                    phase: v1::Phase::Waiting.into(),
                    message: "volume vol-2".to_owned(),
                    ..Default::default()
                },
                v1::SlotStatus {
                    slot: slot("kafka", 1),
                    phase: v1::Phase::Healthy.into(),
                    instance_id: "i-1".to_owned(),
                    ..Default::default()
                },
            ],
            moves: vec!["kafka-2 from i-2: waits for terminated".to_owned()],
            alarms: vec![],
            ..Default::default()
        };
        Status::from(raw)
    }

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

    #[test]
    fn a_degraded_cluster_is_shown_with_what_is_wrong() {
        let golden = "\
dev  DEGRADED  revision 412, term 3, leader coordinator 1
  kafka has 2 of 3 members

COORDINATORS  1 of 2
  ID  STATE        ADDRESS           ZONE  APPLIED
  1   leads        127.38.1.10:7400  a     412
  2   unreachable  127.38.2.10:7400  b

NODES  1 of 2 ready
  ZONE        INSTANCE  ADDRESS      STATE               CPU   MEMORY  SLOTS
  us-east-1a  i-1       127.38.1.20  ready               13 %  25 %    kafka-1
  us-east-1b  i-2       127.38.1.20  lost, silent 6.5 s  13 %  25 %    kafka-1

SERVICES  2 of 2 serving
  SERVICE  STATE    HEALTHY  TOLERATES   FENCING
  kafka    serving  2 of 3   no failure  quorum
  stream   serving  1 of 1   moves       exclusive

SLOTS THAT ARE NOT HEALTHY
  SLOT     STATE    INSTANCE  MESSAGE
  kafka-2  waiting  nowhere   volume vol-2

MOVES
  kafka-2 from i-2: waits for terminated
";
        assert_eq!(screen(&degraded(), &Screen::plain()), golden);
    }

    #[test]
    fn without_a_terminal_there_are_no_colours_and_no_trailing_blanks() {
        let mut wide = Screen::plain();
        wide.format = Format::Wide;
        let text = screen(&degraded(), &wide);
        assert!(text.lines().all(|l| l == l.trim_end()), "{text}");
        assert!(!text.contains('\u{1b}'));
    }
}
