//! Moves Kafka's partitions away from brokers that leave: those with a retired id, and surplus
//! ones. While no broker leaves, it gives each broker an even share (`kafka_balance`). It works in
//! small steps with a limited rate. A broker that moves with its disk keeps its partitions.
//!
//! The rules are in `docs/operating/roles/kafka.md`.

use std::collections::BTreeMap;

use super::kafka_balance;
use crate::{
    health::is_healthy,
    model::{
        ClusterState, Command, Gate, GateReason, Group, Lifecycle, Membership, Node, Observations,
        ObservedKafka, ObservedPartition, Partition, Slot, SlotId, Zone,
    },
};

/// The most partitions that one step moves.
pub const MOVES_AT_ONCE: usize = 10;
/// The replication rate of a reassignment for each broker, bytes per second: a tenth of a gigabit.
pub const THROTTLE_BYTES_PER_S: u64 = 12_500_000;

/// New replicas for some partitions, which Kafka's controller creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub partitions: BTreeMap<Partition, Vec<u32>>,
    pub throttle_bytes_per_s: u64,
}

/// Returns the next step, if the previous one has ended.
pub fn next(state: &ClusterState, obs: &Observations) -> Option<Reassignment> {
    match plan_evacuation(state, obs) {
        Some(step) => step.ok(),
        None => balance(state, obs),
    }
}

/// Plans a step towards even shares (rule 8). It is never urgent, so it waits for other changes.
fn balance(state: &ClusterState, obs: &Observations) -> Option<Reassignment> {
    let kafka = obs.kafka.as_ref()?;
    let leaves = |node: &Node| {
        node.group == Group::Core && (node.lifecycle != Lifecycle::Ready || node.leaving.is_some())
    };
    let is_replicated = kafka.offline + kafka.under_replicated == 0;
    if kafka.reassigning || !is_replicated || state.nodes.values().any(leaves) {
        return None;
    }
    let mut zones = BTreeMap::new();
    for (id, slot) in state.slots.iter().filter(|(id, _)| is_broker(state, id)) {
        let stays =
            !state.is_surplus(id) && slot.retired_member.is_none() && slot.requested_move.is_none();
        let serves =
            is_healthy(state, obs, id, slot) && kafka.registered.contains_key(&slot.member_id);
        if !(stays && serves) {
            return None;
        }
        zones.insert(slot.member_id, &state.holder(slot)?.1.zone);
    }
    let partitions = kafka_balance::moves(kafka, &zones, MOVES_AT_ONCE);
    (!partitions.is_empty())
        .then_some(Reassignment { partitions, throttle_bytes_per_s: THROTTLE_BYTES_PER_S })
}

/// Returns why partitions cannot be moved away from a broker that leaves.
pub fn blocked_move(state: &ClusterState, obs: &Observations) -> Option<Gate> {
    plan_evacuation(state, obs)?.err()
}

fn plan_evacuation(state: &ClusterState, obs: &Observations) -> Option<Result<Reassignment, Gate>> {
    let kafka = obs.kafka.as_ref()?;
    let leaves = |(id, slot): (&SlotId, &Slot)| {
        is_broker(state, id) && (slot.retired_member.is_some() || state.is_surplus(id))
    };
    if !state.slots.iter().any(leaves) {
        return None;
    }
    let brokers = Brokers::of(state, obs, kafka);
    let (broker, leaving) =
        brokers.leaving.iter().find(|(broker, _)| kafka.held_by(**broker) > 0)?;
    if kafka.reassigning {
        return Some(Err(Gate::new(
            leaving.slot,
            GateReason::PartitionsMoving { broker: *broker },
        )));
    }
    let affected =
        kafka.partitions.iter().filter(|(_, partition)| partition.replicas.contains(broker));
    let moves: BTreeMap<Partition, Vec<u32>> = affected
        .filter_map(|(name, partition)| {
            Some((name.clone(), brokers.replace_broker(partition, *broker, leaving.successor)?))
        })
        .take(MOVES_AT_ONCE)
        .collect();
    if moves.is_empty() {
        return Some(Err(Gate::new(
            leaving.slot,
            GateReason::NoBrokerForPartitions { broker: *broker },
        )));
    }
    Some(Ok(Reassignment { partitions: moves, throttle_bytes_per_s: THROTTLE_BYTES_PER_S }))
}

/// The brokers of a removed role do not count, because they all stop with their partitions.
fn is_broker(state: &ClusterState, id: &SlotId) -> bool {
    state.has_membership(id, Membership::Kafka) && !state.is_role_removed(id)
}

struct Leaving<'a> {
    slot: &'a SlotId,
    /// The new id that replaces a retired one.
    successor: Option<u32>,
}

struct Brokers<'a> {
    leaving: BTreeMap<u32, Leaving<'a>>,
    /// The zone and the number of replicas of each healthy broker that stays.
    staying: BTreeMap<u32, (&'a Zone, usize)>,
}

impl<'a> Brokers<'a> {
    fn of(state: &'a ClusterState, obs: &Observations, kafka: &ObservedKafka) -> Self {
        let mut held: BTreeMap<u32, usize> = BTreeMap::new();
        for broker in kafka.partitions.values().flat_map(|partition| &partition.replicas) {
            *held.entry(*broker).or_default() += 1;
        }
        let mut brokers = Self { leaving: BTreeMap::new(), staying: BTreeMap::new() };
        for (id, slot) in state.slots.iter().filter(|(id, _)| is_broker(state, id)) {
            let serves = is_healthy(state, obs, id, slot);
            if let Some(old) = slot.retired_member {
                brokers
                    .leaving
                    .insert(old, Leaving { slot: id, successor: serves.then_some(slot.member_id) });
            }
            if state.is_surplus(id) {
                brokers.leaving.insert(slot.member_id, Leaving { slot: id, successor: None });
            } else if let Some((_, node)) = state.holder(slot).filter(|_| serves) {
                brokers.staying.insert(
                    slot.member_id,
                    (&node.zone, held.get(&slot.member_id).copied().unwrap_or(0)),
                );
            }
        }
        brokers
    }

    /// Returns the partition's replicas with `broker` replaced: by its successor, or else by the
    /// broker that spreads the replicas best over the zones and has the fewest.
    fn replace_broker(
        &self,
        partition: &ObservedPartition,
        broker: u32,
        successor: Option<u32>,
    ) -> Option<Vec<u32>> {
        let free = |id: &u32| !partition.replicas.contains(id);
        let in_zone = |zone: &Zone| {
            partition
                .replicas
                .iter()
                .filter(|id| {
                    **id != broker && self.staying.get(*id).is_some_and(|(other, _)| *other == zone)
                })
                .count()
        };
        let best = || {
            self.staying
                .iter()
                .filter(|(id, _)| free(id))
                .min_by_key(|(id, (zone, held))| (in_zone(zone), *held, **id))
                .map(|(id, _)| *id)
        };
        let substitute = successor.filter(free).or_else(best)?;
        Some(
            partition
                .replicas
                .iter()
                .map(|id| if *id == broker { substitute } else { *id })
                .collect(),
        )
    }
}

/// Returns the commands that remove the retired broker ids without replicas.
pub fn find_removed(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let Some(kafka) = &obs.kafka else { return Vec::new() };
    let brokers = state.slots.iter().filter(|(id, _)| is_broker(state, id));
    let removals = brokers.filter_map(|(id, slot)| {
        let old = slot.retired_member?;
        let done = kafka.held_by(old) == 0
            && !kafka.in_sync.contains(&old)
            && is_healthy(state, obs, id, slot);
        done.then(|| Command::MemberRemoved { slot: id.clone(), member_id: old })
    });
    removals.collect()
}
