//! `cordon`, `move`, `scale`, `apply` and `gone` return as soon as the leader has accepted the
//! change. `plan` and `explain` show its progress.

use std::path::Path;

use serde_json::json;
use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_input::file::{MAX_SETTINGS_BYTES, read_text};
use vp_proto::v1::{
    Accepted, ApplyRequest, ConfirmTerminatedRequest, CordonRequest, MoveRequest, ResetSlotRequest,
    ScaleGroupRequest, ScaleRequest,
};

use super::explain::{add_pod_advice, parse_slot};
use super::node_names::find_node;
use crate::arguments::{MoveArguments, NODE_GROUPS, ScaleArguments};
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

/// Prints that a change was accepted. The text does not repeat `subject`, which is in the leader's
/// note.
pub fn print_accepted(screen: &Screen, command: &str, subject: &str, accepted: Accepted) -> Exit {
    let revision = accepted.revision;
    let note = Some(accepted.note).filter(|note| !note.is_empty());

    let output = json!({"order": command, "subject": subject, "revision": revision, "note": note});
    let note = note.map(|note| format!(": {note}")).unwrap_or_default();
    view::show(screen, &output, &format!("accepted at revision {revision}{note}\n"))
}

pub async fn cordon(cluster: &Cluster, screen: &Screen, node: &str, undo: bool) -> Exit {
    let instance = find_node(&cluster.status().await?, node)?;
    let request =
        CordonRequest { instance_id: instance.clone(), undo, request_id: new_request_id() };
    let accepted = cluster.call_leader("cordon", Client::cordon, request).await?;
    print_accepted(screen, "cordon", &instance, accepted)
}

pub async fn move_slot(cluster: &Cluster, screen: &Screen, options: MoveArguments) -> Exit {
    let MoveArguments { slot: name, to, empty_disk, undo } = options;
    let slot = Some(parse_slot(&name)?);
    let instance_id = match to {
        Some(to) => find_node(&cluster.status().await?, &to)?,
        None => String::new(),
    };
    let request = MoveRequest { slot, instance_id, empty_disk, undo, request_id: new_request_id() };
    let accepted = cluster.call_leader("move", Client::move_slot, request).await?;
    print_accepted(screen, "move", &name, accepted)
}

pub async fn reset_slot(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    let request = ResetSlotRequest { slot: Some(parse_slot(name)?), request_id: new_request_id() };
    let accepted = cluster.call_leader("reset", Client::reset_slot, request).await?;
    print_accepted(screen, "reset", name, accepted)
}

/// Sets the bounds of a group, or the number of replicas of a role.
pub async fn scale(cluster: &Cluster, screen: &Screen, options: ScaleArguments) -> Exit {
    let ScaleArguments { name, count, min, max } = options;
    if name == "coordinators" {
        let text = "the number of coordinators is fixed; `vpctl resize` changes their type";
        return Err(Failure::Usage(text.to_owned()));
    }

    if NODE_GROUPS.contains(&name.as_str()) {
        let min = count.or(min);
        let max = count.or(max);
        let request =
            ScaleGroupRequest { group: name.clone(), min, max, request_id: new_request_id() };
        let accepted = cluster.call_leader("scale", Client::scale_group, request).await?;
        return print_accepted(screen, "scale", &name, accepted);
    }

    let Some(wanted) = count else {
        let text = format!("--min and --max are for workers; a role takes a number: {name} COUNT");
        return Err(Failure::Usage(text));
    };
    let request = ScaleRequest { role: name.clone(), wanted, request_id: new_request_id() };
    let accepted =
        cluster.call_leader("scale", Client::scale, request).await.map_err(Failure::from);
    let result = accepted.and_then(|accepted| print_accepted(screen, "scale", &name, accepted));
    add_pod_advice(cluster, &name, result).await
}

/// Applies a spec file.
pub async fn apply(cluster: &Cluster, screen: &Screen, file: &Path) -> Exit {
    let yaml = read_text(file, MAX_SETTINGS_BYTES).map_err(Failure::file(file))?;
    let request = ApplyRequest { yaml, request_id: new_request_id() };
    let accepted = cluster.call_leader("apply", Client::apply, request).await;
    print_accepted(
        screen,
        "apply",
        "spec",
        accepted.map_err(|error| Failure::from(error).in_file(file))?,
    )
}

/// Confirms that a lost instance is terminated. It needs the full id, because a prefix could
/// match another instance later.
pub async fn confirm_gone(
    cluster: &Cluster,
    screen: &Screen,
    instance: &str,
    by: Option<String>,
) -> Exit {
    let request = ConfirmTerminatedRequest {
        instance_id: instance.to_owned(),
        by: find_operator_name(by)?,
        request_id: new_request_id(),
    };
    let accepted = cluster.call_leader("gone", Client::confirm_terminated, request).await?;
    print_accepted(screen, "gone", instance, accepted)
}

/// Returns the name that is recorded with a confirmation.
pub fn find_operator_name(by: Option<String>) -> Result<String, Failure> {
    let by = by.or_else(|| std::env::var("USER").ok()).filter(|by| !by.is_empty());
    by.ok_or_else(|| Failure::Usage("a name is needed: --by NAME".to_owned()))
}
