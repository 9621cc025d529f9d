//! Decides when a member of a quorum is rebuilt from the others, because it cannot load its data or
//! has failed on two nodes.
//!
//! A rebuild is a move with an empty disk that may end on the same node. [`check_rebuild`] must
//! pass twice: before the release, and before the volume is abandoned. If it fails the second time,
//! as under a new leader that has no reports yet, the slot returns to its volume and starts over.

use crate::{
    disruption::check_other_members,
    health::{is_damaged, serving},
    model::{
        ClusterState, ExternalText, GateReason, Membership, Observations, ObservedKafka,
        ObservedPartition, Phase, Slot, SlotId,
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
        return Err(GateReason::NewVolumeDamaged { slot: id.clone() });
    }
    if slot.rebuilds >= MAX_REBUILDS {
        return Err(GateReason::RebuildLimit { slot: id.clone(), rebuilds: slot.rebuilds });
    }

    // This comes first, because it is also why the intact members have no quorum.
    let mut others = state.slots_of(&id.role).filter(|(other, _)| *other != id);
    if let Some((other, _)) = others.find(|(id, slot)| is_damaged(state, obs, id, slot)) {
        return Err(GateReason::OtherMemberDamaged { slot: other.clone() });
    }
    check_other_members(state, obs, id)?;
    if !serving(state, obs, &id.role) {
        return Err(GateReason::RoleWithoutMajority { role: id.role.clone() });
    }

    // In ZooKeeper and etcd, a majority that serves has every acknowledged write.
    match state.role(id).map(|role| role.membership) {
        Some(Membership::Kafka) => {
            let is_running =
                slot.holder.is_some() && obs.phase(id, slot.generation) == Phase::Unhealthy;
            check_partitions(obs, slot.member_id, is_running)
        }
        Some(Membership::ZooKeeper) if obs.zookeeper.is_none() => {
            Err(GateReason::EnsembleUnreadable)
        }
        _ => Ok(()),
    }
}

/// docs/operating/roles/kafka.md, rule 9. Kafka never removes the last in-sync replica, so a dead
/// broker that stays in sync has the only complete copy. One that still runs may leave its session
/// and the in-sync sets only when it stops, so that part is left to the second check.
fn check_partitions(obs: &Observations, broker: u32, is_running: bool) -> Result<(), GateReason> {
    let kafka = obs.kafka.as_ref().ok_or(GateReason::KafkaUnreadable)?;
    if !is_running {
        check_session_ended(kafka, broker)?;
    }

    let is_complete_elsewhere = |partition: &ObservedPartition| {
        let mut others = partition.replicas.iter().filter(|replica| **replica != broker);
        let has_other_replica = partition.replicas.len() > 1;
        (!partition.in_sync.contains(&broker) || (is_running && has_other_replica))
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
