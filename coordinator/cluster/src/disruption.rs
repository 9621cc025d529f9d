//! The only answer to the question whether a slot may be stopped voluntarily. Moves, drains,
//! restarts, scale-in and the termination of a live node all ask it.

use crate::{
    checks::find_obstacle,
    ensembles::zookeeper::awaits_vote,
    health::{is_healthy, service},
    model::{
        ClusterState, Fencing, GateReason, Membership, Node, NodeId, Observations, Phase, Slot,
        SlotId,
    },
    symptoms::find_symptom,
};

/// Checks that a slot may stop now. `stopping` are the slots that the same plan stops already.
///
/// | the slot | may stop |
/// |---|---|
/// | any, while repairs are paused | only if AWS is about to end its instance |
/// | is known not to serve | always, unless it is a quorum's member and only a check says so |
/// | has no fresh report | never |
/// | is a quorum's member | while all others serve, and the majority or partitions can spare it |
///
/// # Errors
/// Returns what the slot must wait for.
pub fn may_stop(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    stopping: &[&SlotId],
) -> Result<(), GateReason> {
    let (Some(slot), Some(role)) = (state.slots.get(id), state.role(id)) else { return Ok(()) };
    if state.holder(slot).is_some_and(|(_, node)| state.is_paused_for(node)) {
        return Err(GateReason::RepairsPaused);
    }

    if is_down(state, obs, id, slot) {
        // A member that still answers may be of some use, so it is never the second one to stop.
        let answers = obs.phase(id, slot.generation) == Phase::Healthy;
        let is_of_use = answers && role.fencing == Fencing::Quorum;
        return if is_of_use { check_other_members(state, obs, id) } else { Ok(()) };
    }
    if obs.phase(id, slot.generation) == Phase::Unknown {
        return Err(GateReason::NoFreshReport { slot: id.clone() });
    }
    if role.fencing != Fencing::Quorum || role.removed {
        return Ok(());
    }

    if let Some(other) = stopping.iter().find(|other| other.role == id.role && **other != id) {
        return Err(GateReason::OtherMemberMoving { slot: (*other).clone() });
    }
    check_other_members(state, obs, id)?;
    if role.membership == Membership::Kafka {
        return check_broker(obs, id, slot);
    }

    // Peers that serve are not enough while they have no vote yet, as in an ensemble that grows.
    let is_counted = is_healthy(state, obs, id, slot) && !awaits_vote(state, obs, id, slot);
    let has_spare = service(state, obs, &id.role).is_some_and(|service| service.tolerates > 0);
    if is_counted && state.has_peers(id) && !state.is_surplus(id) && !has_spare {
        return Err(GateReason::NeededForMajority);
    }
    Ok(())
}

/// Checks that no operator has asked vp to leave a node and its slots alone. Their own drains and
/// moves do not ask this.
pub(crate) fn check_unprotected(id: &NodeId, node: &Node) -> Result<(), GateReason> {
    if node.cordoned {
        Err(GateReason::NodeCordoned { node: id.clone() })
    } else if node.kept {
        Err(GateReason::NodeKept { node: id.clone() })
    } else {
        Ok(())
    }
}

/// Whether a slot is known not to serve. A failing probe shows that only after the slot's deadline,
/// because it also fails for some seconds during an election, in which the member is needed.
pub(crate) fn is_down(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let has_no_process =
        matches!(obs.phase(id, slot.generation), Phase::Waiting | Phase::Backoff | Phase::Stopped);
    // This is a symptom too, except in a surplus slot.
    let fails_check = find_obstacle(state, obs, id, slot).is_some();
    has_no_process || fails_check || find_symptom(state, obs, id, slot).is_some()
}

/// Checks that all other members that a slot's quorum counts on are known to serve.
pub(crate) fn check_other_members(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
) -> Result<(), GateReason> {
    for (other, slot) in state.slots_of(&id.role).filter(|(other, _)| *other != id) {
        let serves = is_healthy(state, obs, other, slot) && !awaits_vote(state, obs, other, slot);
        if serves || has_left_quorum(state, obs, other, slot) {
            continue;
        }
        return Err(GateReason::OtherMemberUnhealthy { slot: other.clone() });
    }
    Ok(())
}

/// Whether a surplus member no longer counts, so that two of them do not wait for each other.
fn has_left_quorum(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    state.is_surplus(id) && !slot.releasing && scale_in_blocker(state, obs, id, slot).is_none()
}

/// Checks whether a live broker may stop (docs/operating/roles/kafka.md, rules 4 and 6).
fn check_broker(obs: &Observations, id: &SlotId, slot: &Slot) -> Result<(), GateReason> {
    let kafka = obs.kafka.as_ref().ok_or(GateReason::KafkaUnreadable)?;
    if kafka.offline + kafka.under_replicated > 0 {
        return Err(GateReason::PartitionsNotReplicated {
            under_replicated: kafka.under_replicated,
            offline: kafka.offline,
        });
    }
    if kafka.at_min_in_sync > 0 {
        return Err(GateReason::PartitionsAtMinimum { partitions: kafka.at_min_in_sync });
    }
    if obs.phase(id, slot.generation) == Phase::Starting {
        return Err(GateReason::BrokerStarting);
    }
    Ok(())
}

/// Returns why a surplus slot cannot be removed yet: its role's own quorum still needs it.
pub(crate) fn scale_in_blocker(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<GateReason> {
    let role = state.role(id).filter(|role| !role.removed)?;
    match role.membership {
        Membership::None => None,
        _ if slot.member_id == 0 => None,
        Membership::ZooKeeper => {
            let Some(config) = &obs.zookeeper else { return Some(GateReason::EnsembleUnreadable) };
            let members = [Some(slot.member_id), slot.retired_member];
            if let Some(member) =
                members.into_iter().flatten().find(|member| config.voters.contains_key(member))
            {
                return Some(GateReason::MemberVotes { member });
            }
            // See docs/operating/roles/zookeeper.md, rule 4.
            (!config.is_active()).then_some(GateReason::EnsembleConfigNotActive)
        }
        Membership::Kafka => {
            let Some(kafka) = &obs.kafka else { return Some(GateReason::KafkaUnreadable) };
            // See docs/operating/roles/kafka.md, rule 6.
            let broker = slot.member_id;
            let partitions = kafka.held_by(slot.member_id);
            // A step that began while the broker was wanted may still give it replicas.
            if partitions == 0 && kafka.reassigning {
                return Some(GateReason::PartitionsMoving { broker });
            }
            (partitions > 0).then_some(GateReason::BrokerHasReplicas { broker, partitions })
        }
    }
}
