//! Decides when a member of a quorum that cannot load its data is rebuilt from the others.
//!
//! A rebuild is a move with an empty disk that may end on the same node. [`check_rebuild`] must
//! pass twice: before the release, and before the volume is abandoned. If it fails the second time,
//! as under a new leader that has no reports yet, the slot returns to its volume and starts over.

use crate::{
    failure_detector::silent_nodes,
    health::{is_damaged, is_healthy, serving},
    model::{
        ClusterState, ExternalText, GateReason, Membership, Observations, ObservedKafka,
        ObservedPartition, Slot, SlotId,
    },
};

/// Each rebuild leaves a volume that costs money, so after this many an operator must look.
const MAX_REBUILDS: u32 = 3;

/// Checks that an empty disk can help the slot, and that the other members have all of its data.
pub(crate) fn check_rebuild(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Result<(), GateReason> {
    if !slot.initialized {
        return Err(GateReason::NewVolumeDamaged);
    }
    if slot.rebuilds >= MAX_REBUILDS {
        return Err(GateReason::RebuildLimit { rebuilds: slot.rebuilds });
    }

    // This comes first, because it is also why the intact members have no quorum.
    let mut others = state.slots_of(&id.role).filter(|(other, _)| *other != id);
    if let Some((other, _)) = others.find(|(id, slot)| is_damaged(state, obs, id, slot)) {
        return Err(GateReason::OtherMemberDamaged { slot: other.clone() });
    }
    if let Some(other) = find_unreliable_member(state, obs, id) {
        return Err(GateReason::OtherMemberUnhealthy { slot: other.clone() });
    }
    if !serving(state, obs, &id.role) {
        return Err(GateReason::RoleWithoutMajority { role: id.role.clone() });
    }

    // In ZooKeeper and etcd, a majority that serves has every acknowledged write.
    match state.role(id).map(|role| role.membership) {
        Some(Membership::Kafka) => check_partitions(obs, slot.member_id),
        Some(Membership::ZooKeeper) if obs.zookeeper.is_none() => {
            Err(GateReason::EnsembleUnreadable)
        }
        _ => Ok(()),
    }
}

/// A healthy report is not enough, because it outlives a silent node.
fn find_unreliable_member<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    damaged: &'a SlotId,
) -> Option<&'a SlotId> {
    let silent = silent_nodes(state, obs);
    let is_reliable = |id: &SlotId, slot: &Slot| {
        let is_heard =
            state.holder(slot).is_some_and(|(id, node)| node.is_live() && !silent.contains_key(id));
        is_heard && is_healthy(obs, id, slot)
    };

    let mut others = state.slots_of(&damaged.role).filter(|(id, _)| *id != damaged);
    others.find(|(id, slot)| !is_reliable(id, slot)).map(|(id, _)| id)
}

/// docs/operating/roles/kafka.md, rule 9. Kafka never removes the last in-sync replica, so a dead
/// broker that stays in sync has the only complete copy.
fn check_partitions(obs: &Observations, broker: u32) -> Result<(), GateReason> {
    let kafka = obs.kafka.as_ref().ok_or(GateReason::KafkaUnreadable)?;
    check_session_ended(kafka, broker)?;

    let is_complete_elsewhere = |partition: &ObservedPartition| {
        let mut others = partition.replicas.iter().filter(|replica| **replica != broker);
        !partition.in_sync.contains(&broker)
            && others.all(|other| partition.in_sync.contains(other))
    };
    for ((topic, number), partition) in &kafka.partitions {
        if partition.replicas.contains(&broker) && !is_complete_elsewhere(partition) {
            let partition = ExternalText::new(format!("{topic}-{number}"));
            return Err(GateReason::PartitionNotCopied { partition });
        }
    }
    Ok(())
}

pub(super) fn check_session_ended(kafka: &ObservedKafka, broker: u32) -> Result<(), GateReason> {
    match kafka.registered.get(&broker) {
        Some(address) => Err(GateReason::BrokerSessionActive { broker, address: address.clone() }),
        None => Ok(()),
    }
}
