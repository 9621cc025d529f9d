//! Whether the holder of a slot may start it. These gates never stop a slot that runs.

use super::zookeeper::choose_join_mode;
use crate::{
    checks::find_obstacle,
    health::serving,
    model::{ClusterState, Gate, GateReason, Membership, Observations, ObservedVolume, SlotId},
};

/// Returns the first unmet precondition, or `None` if the slot may start.
pub fn check(state: &ClusterState, obs: &Observations, id: &SlotId) -> Option<Gate> {
    blocked_by(state, obs, id).map(|reason| Gate::new(id, reason))
}

fn blocked_by(state: &ClusterState, obs: &Observations, id: &SlotId) -> Option<GateReason> {
    let slot = state.slots.get(id)?;
    let role = state.role(id)?;
    let (holder, node) = state.holder(slot)?;
    if let Some(obstacle) = find_obstacle(state, obs, id, slot) {
        let symptom = obstacle.check.symptom();
        return Some(GateReason::CheckFails { node: holder.clone(), symptom });
    }
    if role.volume {
        let Some(volume) = &slot.volume else {
            let lost = slot.initialized;
            return Some(if lost {
                GateReason::VolumeLost { node: holder.clone() }
            } else {
                GateReason::VolumeNotCreated
            });
        };
        if obs.volumes.get(&volume.id) != Some(&ObservedVolume::AttachedTo(holder.clone())) {
            return Some(GateReason::VolumeNotAttached {
                volume: volume.id.clone(),
                node: holder.clone(),
            });
        }
    }
    if let Some(needed) = role.after.iter().find(|needed| !serving(state, obs, needed)) {
        return Some(GateReason::DependencyNotServing { role: needed.clone() });
    }
    match role.membership {
        // The founders must start with the same list of members.
        Membership::None if role.has_fixed_quorum() && !state.is_founded(&id.role) => {
            Some(GateReason::EnsembleNotFounded)
        }
        Membership::None => None,
        Membership::ZooKeeper => check_zookeeper(state, obs, id, &node.address),
        Membership::Kafka => check_kafka(obs, slot.member_id, &node.address),
    }
}

/// A replacement waits for its id's old session to end (docs/operating/roles/kafka.md, rule 3).
fn check_kafka(obs: &Observations, broker: u32, address: &str) -> Option<GateReason> {
    let Some(kafka) = &obs.kafka else { return Some(GateReason::KafkaUnreadable) };
    let other = kafka.registered.get(&broker).filter(|registered| *registered != address)?;
    Some(GateReason::BrokerSessionActive { broker, address: other.clone() })
}

/// Founders start when the log contains the first configuration. A member with a new address starts
/// when the ensemble lists that address.
fn check_zookeeper(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    address: &str,
) -> Option<GateReason> {
    let slot = state.slots.get(id)?;
    let Some(ensemble) = state.founded_ensemble(&id.role) else {
        return Some(GateReason::EnsembleNotFounded);
    };
    let join = choose_join_mode(state, obs, id);
    if !slot.initialized && ensemble.founders.contains(&slot.member_id) {
        return join.is_none().then_some(GateReason::FoundersWithoutNode);
    }
    // docs/operating/roles/zookeeper.md, rule 2: without the committed list, two new members could
    // form a quorum.
    if join.is_none() {
        return Some(GateReason::EnsembleUnreadable);
    }
    // Without a quorum the list cannot be read or changed, and `join` decides.
    let config = obs.zookeeper.as_ref()?;
    let listed = config.voters.get(&slot.member_id).filter(|listed| *listed != address)?;
    Some(GateReason::EnsembleAddressOutdated {
        member: slot.member_id,
        listed: listed.clone(),
        address: address.to_owned(),
    })
}
