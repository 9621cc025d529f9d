//! Operators' changes as commands: each request becomes one log entry, and the procedures of
//! `vp_cluster` carry it out.

use std::{collections::BTreeSet, str::FromStr};

use tonic::Status;
use vp_cluster::{
    ClusterState, Command, Lifecycle, Node, NodeId, Observations, RoleName, SlotId, Spec,
    ensembles::zookeeper_reset, failure_detector,
};
use vp_proto::v1;

use crate::{
    catalogue,
    settings::{self, Settings},
};

/// An operator's name is cut to this length before it enters the log.
const MAX_OPERATOR_CHARS: usize = 80;
/// Other names may be as long as that of an Auto Scaling group.
pub const MAX_NAME_BYTES: usize = 255;

/// A command, and the message returned when it is accepted.
#[derive(Debug)]
pub struct Mutation {
    /// The client's id of this request, if any.
    pub request: Option<String>,
    pub command: Command,
    pub note: String,
}

impl Mutation {
    /// On the wire, an absent id is the empty string.
    pub fn new(request_id: String, command: Command, note: String) -> Self {
        Self { request: (!request_id.is_empty()).then_some(request_id), command, note }
    }
}

/// Refuses overlong names. The state keeps them even if the command is rejected, and it has to fit
/// into a snapshot.
pub fn check_name_lengths(command: &Command) -> Result<(), Status> {
    let names: Vec<&str> = match command {
        Command::SetDraining { node, .. }
        | Command::SetCordoned { node, .. }
        | Command::ConfirmNodeTerminated { node, .. } => vec![&node.0],
        Command::MoveSlot { slot, to, .. } => {
            vec![&slot.role.0, to.as_ref().map_or("", |node| &node.0)]
        }
        Command::CancelMove { slot } => vec![&slot.role.0],
        Command::Scale { role, .. } => vec![&role.0],
        _ => Vec::new(),
    };
    match names.into_iter().find(|name| name.len() > MAX_NAME_BYTES) {
        Some(name) => Err(Status::invalid_argument(format!(
            "a name has at most {MAX_NAME_BYTES} bytes, this one has {}",
            name.len()
        ))),
        None => Ok(()),
    }
}

pub fn drain(state: &ClusterState, request: v1::DrainRequest) -> Result<Mutation, Status> {
    let v1::DrainRequest { instance_id, undo, request_id } = request;
    let node = NodeId(instance_id);
    let is_leaving = state.nodes.get(&node).is_some_and(|record| record.leaving.is_some());
    let note = if undo && is_leaving {
        format!("{node} stays, and vp leaves it alone until you drain it or resize its group")
    } else if undo {
        format!("{node} can get slots again")
    } else if state.repair_pause.is_some() {
        format!("{node} gets no new slots, and is drained after 'vpctl repair resume'")
    } else {
        format!("draining {node}: its slots move one by one; see 'vpctl plan'")
    };
    Ok(Mutation::new(request_id, Command::SetDraining { node, draining: !undo }, note))
}

pub fn cordon(state: &ClusterState, request: v1::CordonRequest) -> Result<Mutation, Status> {
    let v1::CordonRequest { instance_id, undo, request_id } = request;
    let node = NodeId(instance_id);
    let is_drained_by_hand =
        |record: &Node| record.lifecycle == Lifecycle::Draining && record.leaving.is_none();
    let note = if state.nodes.get(&node).is_some_and(is_drained_by_hand) {
        format!("{node} is still being drained, until you run 'vpctl drain {node} --undo'")
    } else if undo {
        format!("{node} can get slots again")
    } else {
        format!("{node} is cordoned: it keeps its slots, gets no new ones, and is not replaced")
    };
    Ok(Mutation::new(request_id, Command::SetCordoned { node, cordoned: !undo }, note))
}

pub fn pause_repairs(request: v1::PauseRepairsRequest, by: &str) -> Result<Mutation, Status> {
    let command = Command::PauseRepairs { by: sanitize_operator(by)?, seconds: request.seconds };
    let note = "repairs, drains and resizes are paused; lost nodes are still recovered".to_owned();
    Ok(Mutation::new(request.request_id, command, note))
}

pub fn slot_id(slot: Option<v1::SlotRef>) -> Result<SlotId, Status> {
    let slot = slot.ok_or_else(|| Status::invalid_argument("name a slot, for example kafka-2"))?;
    SlotId::from_str(&slot.to_string()).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub fn move_slot(request: v1::MoveRequest) -> Result<Mutation, Status> {
    let v1::MoveRequest { slot, instance_id, empty_disk, undo, request_id } = request;
    let slot = slot_id(slot)?;
    if undo {
        let note = format!("the move of {slot} is cancelled");
        return Ok(Mutation::new(request_id, Command::CancelMove { slot }, note));
    }
    let to = (!instance_id.is_empty()).then_some(NodeId(instance_id));
    let note = format!("{slot} moves as soon as its role tolerates it; see 'vpctl explain {slot}'");
    Ok(Mutation::new(request_id, Command::MoveSlot { slot, to, empty_disk }, note))
}

pub fn reset_slot(
    state: &ClusterState,
    obs: &Observations,
    request: &v1::ResetSlotRequest,
    by: &str,
) -> Result<Mutation, Status> {
    let slot = slot_id(request.slot.clone())?;
    zookeeper_reset::check(state, obs, &slot)
        .map_err(|refusal| Status::failed_precondition(format!("{slot}: {refusal}")))?;

    let note = format!("{slot} sets its data aside at its next start; see 'vpctl status --watch'");
    let command = Command::ResetSlot { slot, by: sanitize_operator(by)? };
    Ok(Mutation::new(request.request_id.clone(), command, note))
}

pub fn scale(request: v1::ScaleRequest) -> Result<Mutation, Status> {
    let v1::ScaleRequest { role, wanted, request_id } = request;
    let note = format!("replicas of {role} set to {wanted}; see 'vpctl plan'");
    Ok(Mutation::new(request_id, Command::Scale { role: RoleName(role), pref: wanted }, note))
}

pub fn apply(
    settings: &Settings,
    current: &Spec,
    request: &v1::ApplyRequest,
) -> Result<Mutation, Status> {
    let wanted = settings::spec(&request.yaml)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let spec =
        catalogue::changed_spec(&settings.roles, &wanted, &settings.user_data.groups, current)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let counted = spec.roles.iter().filter(|(_, role)| !role.per_node);
    let wanted: Vec<String> = counted.map(|(name, role)| format!("{} {name}", role.pref)).collect();
    let mut note = format!("replicas set: {}", wanted.join(", "));
    for removed in current.roles.keys().filter(|name| !spec.roles.contains_key(name)) {
        note += &format!("; removing {removed}");
    }
    note += "; see 'vpctl plan'";
    Ok(Mutation::new(request.request_id.clone(), Command::SetSpec { spec }, note))
}

/// Names the nodes that are silent at this moment; nodes that fall silent later are not affected.
pub fn release_brake(
    state: &ClusterState,
    obs: &Observations,
    request: &v1::ReleaseBrakeRequest,
) -> Result<Mutation, Status> {
    let by = sanitize_operator(&request.by)?;
    let nodes = failure_detector::silent_nodes(state, obs);
    if nodes.is_empty() {
        return Err(Status::failed_precondition("no node is silent: there is nothing to release"));
    }
    let names: Vec<String> = nodes.keys().map(ToString::to_string).collect();
    let note =
        format!("{} count as lost: their instances are terminated and replaced", names.join(", "));
    Ok(Mutation::new(request.request_id.clone(), Command::ReleaseBrake { by, nodes }, note))
}

/// Accepts a person's confirmation only where EC2 cannot give one: the node is lost, and EC2's
/// latest answer did not list its instance.
pub fn confirm_terminated(
    state: &ClusterState,
    unlisted: &BTreeSet<NodeId>,
    request: &v1::ConfirmTerminatedRequest,
) -> Result<Mutation, Status> {
    let by = sanitize_operator(&request.by)?;
    let id = NodeId(request.instance_id.clone());
    let node = state
        .nodes
        .get(&id)
        .ok_or_else(|| Status::not_found(format!("no node {id}: see 'vpctl nodes'")))?;
    let refusal = match node.lifecycle {
        Lifecycle::Fenced => format!("{id} is fenced already"),
        Lifecycle::Ready | Lifecycle::Draining => format!(
            "{id} is not lost: it sent a heartbeat recently, \
             or the brake is on (see 'vpctl brake show')"
        ),
        Lifecycle::Lost if !unlisted.contains(&id) => format!(
            "EC2 may still know {id}: then vp terminates it and needs no confirmation; \
             otherwise try again in some seconds"
        ),
        Lifecycle::Lost => String::new(),
    };
    if !refusal.is_empty() {
        return Err(Status::failed_precondition(refusal));
    }
    let note = format!("{id} counts as terminated, confirmed by {by}: its slots move");
    Ok(Mutation::new(
        request.request_id.clone(),
        Command::ConfirmNodeTerminated { node: id, session: node.session, by },
        note,
    ))
}

fn sanitize_operator(by: &str) -> Result<String, Status> {
    let by: String = by.chars().filter(|c| !c.is_control()).take(MAX_OPERATOR_CHARS).collect();
    if by.is_empty() {
        Err(Status::invalid_argument("a name is needed: the confirmation is recorded with it"))
    } else {
        Ok(by)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_too_long_for_anything_is_refused_before_the_log_keeps_it() {
        let long = "x".repeat(MAX_NAME_BYTES + 1);
        let drained = drain(
            &ClusterState::default(),
            v1::DrainRequest { instance_id: long.clone(), ..v1::DrainRequest::default() },
        )
        .unwrap();
        let scaled = scale(v1::ScaleRequest { role: long, ..v1::ScaleRequest::default() }).unwrap();
        for mutation in [drained, scaled] {
            assert!(check_name_lengths(&mutation.command).is_err(), "{:?}", mutation.command);
        }
        assert!(
            check_name_lengths(
                &drain(
                    &ClusterState::default(),
                    v1::DrainRequest {
                        instance_id: "i-1".to_owned(),
                        ..v1::DrainRequest::default()
                    }
                )
                .unwrap()
                .command
            )
            .is_ok()
        );
    }
}
