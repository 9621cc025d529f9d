//! Compares the checks that the instances run on themselves, to find out whose fault a failure is.
//!
//! | a check fails | the slots that need it | the instance |
//! |---|---|---|
//! | on one instance | are killed, and move if they can | is replaced |
//! | on most of a zone | are killed, and move if they can | stays, with an alarm |
//! | in other zones or most of a group | do not serve, and are left alone | stays, with an alarm |

use std::collections::BTreeMap;

use crate::model::{
    Alarm, AlarmKind, CLUSTER, Check, ClusterState, Doubt, Doubts, Group, Membership, Need, Node,
    NodeId, Observations, Phase, RoleSpec, Slot, SlotId, Symptom, Zone, coordinator_subject,
    reconcile_timers,
};

/// A check fails after so many rounds in a row, which take 10 s.
pub const FAILED_ROUNDS: u32 = 5;
/// Operators hear of it earlier, because a repair may be over within a second.
const SUSPECT_ROUNDS: u32 = 3;
/// Only a broker that has served for longer than those rounds should have been reached in them.
pub const BROKER_SERVED_MS: u64 = 15_000;

/// Where a check fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Instance,
    Zone,
    Everywhere,
}

/// A check that fails on an instance.
#[derive(Clone, Copy, Debug)]
pub struct Finding<'a> {
    pub check: &'a Check,
    pub doubt: &'a Doubt,
    pub scope: Scope,
}

impl Finding<'_> {
    /// Whether a slot with this role and volume cannot work because of it.
    fn affects(&self, role: &RoleSpec, slot: &Slot) -> bool {
        match self.check {
            Check::RootDisk => true,
            Check::Volume(id) => slot.volume.as_ref().is_some_and(|volume| volume.id == *id),
            Check::Reach(need) => role.needs.contains(need),
        }
    }
}

/// Lists the checks that fail on a node.
pub fn list_findings<'a>(
    state: &ClusterState,
    obs: &'a Observations,
    id: &NodeId,
) -> Vec<Finding<'a>> {
    let observed = obs.nodes.get(id).filter(|observed| !observed.doubts.is_empty());
    let (Some(observed), Some(node)) = (observed, state.nodes.get(id)) else { return Vec::new() };
    if !obs.is_heard(id) {
        return Vec::new();
    }

    let mut findings = compare(state, obs, Place::of(node), &observed.doubts);
    findings.retain(|finding| should_pass(state, obs, id, finding.check));
    findings
}

/// Describes the checks that have begun to fail on a node, and have no consequence yet.
pub(crate) fn list_suspicions(
    state: &ClusterState,
    obs: &Observations,
    id: &NodeId,
) -> Vec<String> {
    let doubts = obs.nodes.get(id).into_iter().flat_map(|observed| &observed.doubts);
    let suspect = doubts.filter(|(check, doubt)| {
        (SUSPECT_ROUNDS..FAILED_ROUNDS).contains(&doubt.failures)
            && should_pass(state, obs, id, check)
    });
    suspect.map(|(check, _)| format!("node {id} may be faulty: {}", check.symptom())).collect()
}

/// Finds a failing check that keeps a slot from doing its work, one of its own node or zone first.
pub fn find_failed_need<'a>(
    state: &ClusterState,
    obs: &'a Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<Finding<'a>> {
    let findings = list_findings(state, obs, slot.holder.as_ref()?).into_iter();
    let affecting =
        findings.filter(|finding| state.role(id).is_some_and(|role| finding.affects(role, slot)));
    affecting.min_by_key(|finding| finding.scope == Scope::Everywhere)
}

/// Works like [`find_failed_need`], but leaves out an outage, which no other node would escape.
pub fn find_obstacle<'a>(
    state: &ClusterState,
    obs: &'a Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<Finding<'a>> {
    find_failed_need(state, obs, id, slot).filter(|finding| finding.scope != Scope::Everywhere)
}

/// Finds what makes a node faulty. A volume may fail on any node, so its slot's ladder decides.
pub(crate) fn find_own_fault(
    state: &ClusterState,
    obs: &Observations,
    id: &NodeId,
) -> Option<Symptom> {
    let mut findings = list_findings(state, obs, id).into_iter();
    let own = findings.find(|finding| {
        finding.scope == Scope::Instance && !matches!(finding.check, Check::Volume(_))
    });
    own.map(|finding| finding.check.symptom())
}

/// Whether a node is no longer to blame: its check has been passing for a while, or others have
/// begun to fail too.
pub(crate) fn is_exonerated(
    state: &ClusterState,
    obs: &Observations,
    id: &NodeId,
    symptom: Symptom,
) -> bool {
    let checks = obs.nodes.get(id).into_iter().flat_map(|observed| observed.doubts.keys());
    let mut doubted = checks.filter(|check| check.symptom() == symptom);
    let place = Place::of(&state.nodes[id]);
    knows_peers(obs) && doubted.all(|check| locate(state, obs, place, check) != Scope::Instance)
}

/// Whether a node's checks explain why its tasks fail: one fails, or has lately done so on its
/// peers too.
pub(crate) fn explains_tasks(state: &ClusterState, obs: &Observations, id: &NodeId) -> bool {
    let place = Place::of(&state.nodes[id]);
    let mut doubted = obs.nodes.get(id).into_iter().flat_map(|observed| observed.doubts.keys());
    !list_findings(state, obs, id).is_empty()
        || doubted.any(|check| locate(state, obs, place, check) != Scope::Instance)
}

/// Lists the checks that fail on coordinators, each with the number of its coordinator.
pub fn list_coordinator_findings<'a>(
    state: &ClusterState,
    obs: &'a Observations,
) -> Vec<(u32, Finding<'a>)> {
    let mut findings = Vec::new();
    for (number, observed) in state.coordinators.slots.keys().zip(&obs.coordinators) {
        let Some(doubts) = &observed.doubts else { continue };
        let own = compare(state, obs, Place { zone: &observed.zone, group: None }, doubts);
        findings.extend(own.into_iter().map(|finding| (*number, finding)));
    }
    findings
}

fn compare<'a>(
    state: &ClusterState,
    obs: &Observations,
    place: Place<'_>,
    doubts: &'a Doubts,
) -> Vec<Finding<'a>> {
    let failing = doubts.iter().filter(|(_, doubt)| doubt.failures >= FAILED_ROUNDS);
    let findings = failing.map(|(check, doubt)| Finding {
        check,
        doubt,
        scope: locate(state, obs, place, check),
    });
    findings.collect()
}

/// A new leader has not heard every node yet.
fn knows_peers(obs: &Observations) -> bool {
    obs.elapsed_ms(obs.leading_since_ms) >= obs.lease_ms
}

/// What an instance has in common with its peers. A coordinator has no group.
#[derive(Clone, Copy)]
struct Place<'a> {
    zone: &'a Zone,
    group: Option<Group>,
}

impl<'a> Place<'a> {
    fn of(node: &'a Node) -> Self {
        Self { zone: &node.zone, group: Some(node.group) }
    }
}

#[derive(Default)]
struct Tally {
    instances: usize,
    in_doubt: usize,
}

impl Tally {
    fn add(&mut self, has_failed: bool) {
        self.instances += 1;
        self.in_doubt += usize::from(has_failed);
    }

    fn has_mostly_failed(&self) -> bool {
        self.in_doubt > 1 && self.in_doubt * 2 > self.instances
    }
}

/// Decides how far a failure at `place` reaches. A peer passes only if its check is in no doubt.
fn locate(state: &ClusterState, obs: &Observations, place: Place<'_>, check: &Check) -> Scope {
    let is_of_volume = matches!(check, Check::Volume(_));
    let has_volume = |id: &NodeId| {
        state.slots.values().any(|slot| slot.holder.as_ref() == Some(id) && slot.volume.is_some())
    };
    let heard = state.nodes.iter().filter(|(id, node)| node.is_live() && obs.is_heard(id));
    let checking = heard.filter(|(id, _)| !is_of_volume || has_volume(id));
    let nodes = checking.map(|(id, node)| (Place::of(node), &obs.nodes[id].doubts));
    let coordinators = obs.coordinators.iter().filter_map(|coordinator| {
        let runs_check = !is_of_volume && *check != Check::Reach(Need::Kafka);
        let doubts = coordinator.doubts.as_ref().filter(|_| runs_check)?;
        Some((Place { zone: &coordinator.zone, group: None }, doubts))
    });

    let mut inside = Tally::default();
    let mut outside = Tally::default();
    let mut group = Tally::default();
    for (peer, doubts) in nodes.chain(coordinators) {
        let similar = || doubts.iter().filter(|(other, _)| other.resembles(check));
        let has_failed = similar().any(|(_, doubt)| doubt.failures > 0 || doubt.has_passed);
        // An instance that has just booted has no result yet.
        if !has_failed && similar().next().is_some() {
            continue;
        }

        let tally = if peer.zone == place.zone { &mut inside } else { &mut outside };
        tally.add(has_failed);
        if peer.group == place.group {
            group.add(has_failed);
        }
    }

    let fails_in_zone = inside.has_mostly_failed();
    let fails_outside = match outside.instances {
        0 => fails_in_zone,
        instances => outside.in_doubt * 2 >= instances,
    };
    if fails_outside || !knows_peers(obs) {
        Scope::Everywhere
    } else if fails_in_zone {
        Scope::Zone
    } else if group.has_mostly_failed() {
        // The instances of a group share their image, role and security group.
        Scope::Everywhere
    } else {
        Scope::Instance
    }
}

/// A node need not reach Kafka unless a broker serves on another one.
fn should_pass(state: &ClusterState, obs: &Observations, node: &NodeId, check: &Check) -> bool {
    let serves_elsewhere = |(id, since_ms): (&SlotId, &u64)| {
        let holder = state.slots.get(id).and_then(|slot| slot.holder.as_ref());
        holder.is_some_and(|holder| holder != node) && obs.elapsed_ms(*since_ms) >= BROKER_SERVED_MS
    };
    *check != Check::Reach(Need::Kafka) || obs.repair.broker_since_ms.iter().any(serves_elsewhere)
}

/// Records since when each broker has been passing its probe.
pub(crate) fn record_brokers(
    state: &ClusterState,
    obs: &Observations,
    since_ms: &mut BTreeMap<SlotId, u64>,
) {
    let brokers = state.slots.iter().filter(|(id, slot)| {
        state.has_membership(id, Membership::Kafka)
            && obs.phase(id, slot.generation) == Phase::Healthy
    });
    reconcile_timers(since_ms, brokers.map(|(id, _)| id.clone()).collect(), obs.now_ms);
}

/// Returns one alarm for each zone and coordinator with a failing check, and one for an outage. A
/// faulty node has none, because its replacement has its own.
pub fn find_alarms(state: &ClusterState, obs: &Observations) -> Vec<Alarm> {
    let mut findings = Vec::new();
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.is_live()) {
        let shared = list_findings(state, obs, id).into_iter();
        let shared = shared.filter(|finding| finding.scope != Scope::Instance);
        findings.extend(shared.map(|finding| (id.to_string(), &node.zone, finding)));
    }
    for (number, finding) in list_coordinator_findings(state, obs) {
        let zone = &state.coordinators.slots[&number].zone;
        findings.push((coordinator_subject(number), zone, finding));
    }

    let mut by_subject: BTreeMap<String, AlarmKind> = BTreeMap::new();
    for (instance, zone, Finding { check, doubt, scope }) in findings {
        let subject = match scope {
            Scope::Instance => instance.clone(),
            Scope::Zone => zone.to_string(),
            Scope::Everywhere => CLUSTER.to_owned(),
        };
        let symptom = check.symptom();
        let error = doubt.error.clone();
        by_subject.entry(subject).or_insert(AlarmKind::CheckFails { instance, symptom, error });
    }
    by_subject.into_iter().map(|(subject, kind)| Alarm::new(subject, kind)).collect()
}
