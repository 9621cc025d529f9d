//! `cordon`, `move`, `scale`, `apply`, `brake` and `gone`. They return when the leader has accepted
//! the change. `plan` and `explain` show its progress.

use std::path::Path;

use serde_json::json;
use vp_proto::v1::{
    Accepted, ApplyRequest, ClusterStatus, ConfirmTerminatedRequest, CordonRequest, MoveRequest,
    ReleaseBrakeRequest, ScaleGroupRequest, ScaleRequest, ShowBrakeRequest,
};

use super::explain::{slot_ref, with_pod_advice};
use crate::arguments::{BrakeCommand, MoveArguments, NODE_GROUPS, ScaleArguments};
use crate::cluster::{Api, Cluster, request_id};
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view;
use crate::view::model::Brake;

/// Prints that a change was accepted. The text does not repeat `subject`, which is in the leader's
/// note.
pub fn print_accepted(screen: &Screen, order: &str, subject: &str, accepted: Accepted) -> Exit {
    let revision = accepted.revision;
    let note = Some(accepted.note).filter(|note| !note.is_empty());
    let answer = json!({"order": order, "subject": subject, "revision": revision, "note": note});
    let note = note.map(|note| format!(": {note}")).unwrap_or_default();
    view::show(screen, &answer, &format!("accepted at revision {revision}{note}\n"))
}

pub async fn cordon(cluster: &Cluster, screen: &Screen, node: &str, undo: bool) -> Exit {
    let instance = node_named(&cluster.status().await?, node)?;
    let request = CordonRequest { instance_id: instance.clone(), undo, request_id: request_id() };
    let accepted = cluster.at_leader("cordon", Api::cordon, request).await?;
    print_accepted(screen, "cordon", &instance, accepted)
}

pub async fn move_slot(cluster: &Cluster, screen: &Screen, options: MoveArguments) -> Exit {
    let MoveArguments { slot: name, to, empty_disk, undo } = options;
    let slot = Some(slot_ref(&name)?);
    let instance_id = match to {
        Some(to) => node_named(&cluster.status().await?, &to)?,
        None => String::new(),
    };
    let request = MoveRequest { slot, instance_id, empty_disk, undo, request_id: request_id() };
    let accepted = cluster.at_leader("move", Api::move_slot, request).await?;
    print_accepted(screen, "move", &name, accepted)
}

/// Sets the bounds of a group, or the number of replicas of a role.
pub async fn scale(cluster: &Cluster, screen: &Screen, options: ScaleArguments) -> Exit {
    let ScaleArguments { name, count, min, max } = options;
    if name == "coordinators" {
        let text = "`vpctl coordinators add` and `remove` change the number of coordinators";
        return Err(Failure::Usage(text.to_owned()));
    }
    if NODE_GROUPS.contains(&name.as_str()) {
        let min = count.or(min);
        let max = count.or(max);
        let request = ScaleGroupRequest { group: name.clone(), min, max, request_id: request_id() };
        let accepted = cluster.at_leader("scale", Api::scale_group, request).await?;
        return print_accepted(screen, "scale", &name, accepted);
    }
    let Some(wanted) = count else {
        let text = format!("--min and --max are for workers; a role takes a number: {name} COUNT");
        return Err(Failure::Usage(text));
    };
    let request = ScaleRequest { role: name.clone(), wanted, request_id: request_id() };
    let accepted = cluster.at_leader("scale", Api::scale, request).await;
    let ended = accepted.and_then(|accepted| print_accepted(screen, "scale", &name, accepted));
    with_pod_advice(cluster, &name, ended).await
}

/// Applies a spec file.
pub async fn apply(cluster: &Cluster, screen: &Screen, file: &Path) -> Exit {
    let yaml = std::fs::read_to_string(file).map_err(Failure::file(file))?;
    let request = ApplyRequest { yaml, request_id: request_id() };
    let accepted = cluster.at_leader("apply", Api::apply, request).await;
    print_accepted(screen, "apply", "spec", accepted.map_err(|failure| failure.in_file(file))?)
}

/// Shows the brake, or releases it for the nodes that are silent now.
pub async fn brake(cluster: &Cluster, screen: &Screen, command: BrakeCommand) -> Exit {
    match command {
        BrakeCommand::Show => {
            let raw = cluster.at_leader("brake show", Api::show_brake, ShowBrakeRequest {}).await?;
            let brake = Brake::from(raw);
            view::show(screen, &brake, &brake_text(&brake, screen))
        }
        BrakeCommand::Release { by } => {
            let request = ReleaseBrakeRequest { by: named(by)?, request_id: request_id() };
            let accepted = cluster.at_leader("brake release", Api::release_brake, request).await?;
            print_accepted(screen, "brake release", "brake", accepted)
        }
    }
}

/// Confirms that a lost instance is terminated. Needs the whole id, because a prefix could match
/// another instance later.
pub async fn gone(cluster: &Cluster, screen: &Screen, instance: &str, by: Option<String>) -> Exit {
    let request = ConfirmTerminatedRequest {
        instance_id: instance.to_owned(),
        by: named(by)?,
        request_id: request_id(),
    };
    let accepted = cluster.at_leader("gone", Api::confirm_terminated, request).await?;
    print_accepted(screen, "gone", instance, accepted)
}

/// The name that is recorded with a confirmation.
fn named(by: Option<String>) -> Result<String, Failure> {
    let by = by.or_else(|| std::env::var("USER").ok()).filter(|by| !by.is_empty());
    by.ok_or_else(|| Failure::Usage("a name is needed: --by NAME".to_owned()))
}

fn brake_text(brake: &Brake, screen: &Screen) -> String {
    let word = if brake.closed { "ON" } else { "OFF" };
    let why = brake.reason.as_deref().unwrap_or("silent nodes are replaced");
    let mut text = format!("{}  {why}\n", screen.paint(Style::Bold, word));
    if !brake.silent.is_empty() {
        text += &format!("silent now: {}\n", brake.silent.join(", "));
    }
    if let Some(by) = &brake.released_by {
        text += &format!("  released by {by} for {}\n", brake.released.join(", "));
    }
    for gate in &brake.gates {
        text +=
            &format!("  {}: {}, until {}\n", gate.subject, gate.blocked_by, gate.unblocked_when);
    }
    if brake.closed {
        text.push_str("`vpctl brake release` confirms that the silent instances are gone\n");
    }
    text
}

/// Finds a node by its id, an unambiguous prefix of it, or its address.
pub fn node_named(status: &ClusterStatus, name: &str) -> Result<String, Failure> {
    if let Some(node) = status.nodes.iter().find(|n| n.instance_id == name || n.address == name) {
        return Ok(node.instance_id.clone());
    }
    let mut found =
        status.nodes.iter().filter(|n| !name.is_empty() && n.instance_id.starts_with(name));
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(node.instance_id.clone()),
        (Some(_), Some(_)) => Err(Failure::Usage(format!(
            "the ids of several nodes begin with {name:?}: use a longer prefix"
        ))),
        _ => Err(Failure::missing("node", name, "vpctl nodes")),
    }
}

#[cfg(test)]
mod tests {
    use vp_proto::v1::NodeStatus;

    use super::*;

    fn brake(is_on: bool) -> Brake {
        let silent = if is_on { vec!["i-1".to_owned(), "i-2".to_owned()] } else { Vec::new() };
        let reason = is_on.then(|| "3 of 5 nodes of the cluster fell silent together".to_owned());
        Brake {
            closed: is_on,
            reason,
            silent,
            released_by: None,
            released_unix_ms: None,
            released: Vec::new(),
            gates: Vec::new(),
        }
    }

    #[test]
    fn a_brake_that_is_off_is_one_line() {
        assert_eq!(brake_text(&brake(false), &Screen::plain()), "OFF  silent nodes are replaced\n");
    }

    #[test]
    fn a_brake_that_is_on_lists_the_silent_instances_and_how_to_release_it() {
        let text = brake_text(&brake(true), &Screen::plain());
        assert!(
            text.starts_with("ON  3 of 5 nodes of the cluster fell silent together\n"),
            "{text}"
        );
        assert!(
            text.contains("silent now: i-1, i-2") && text.contains("vpctl brake release"),
            "{text}"
        );
    }

    #[test]
    fn a_node_is_found_by_id_unique_prefix_or_address() {
        let node = |id: &str, address: &str| NodeStatus {
            instance_id: id.to_owned(),
            address: address.to_owned(),
            ..Default::default()
        };
        let status = ClusterStatus {
            nodes: vec![node("i-0ab", "127.38.1.20"), node("i-0cd", "127.38.1.21")],
            ..Default::default()
        };
        for name in ["i-0ab", "i-0a", "127.38.1.20"] {
            assert_eq!(node_named(&status, name).expect(name), "i-0ab");
        }
        assert_eq!(
            node_named(&status, "i-0").expect_err("two ids have this prefix").exit_code(),
            64
        );
        assert_eq!(node_named(&status, "").expect_err("no name").exit_code(), 1);
        assert_eq!(node_named(&status, "i-9").expect_err("no such node").exit_code(), 1);
    }
}
