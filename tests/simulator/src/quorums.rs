//! The rules of the roles' quorums: no voluntary stop takes a majority away, and `status` claims no
//! tolerance that is gone. Both compare the leader with the true state of the processes.
//!
//! A leader learns of a change only from heartbeats, so it is excused for one lease, plus `MARGIN`.
//! That time begins when a member truly changes, or when the last heartbeat that describes the
//! former state arrives: a cut or a pause may delay one, and no leader can tell its age.

use std::collections::BTreeMap;

use vp_cluster::{
    Fencing, Membership, RoleName, Slot, SlotId,
    health::{self, Coordinators},
};
use vp_proto::v1::{Phase, agent_message::Body};

use crate::{
    clock::{MS, SECOND, Time},
    process::{Process, slot_id},
    world::World,
};

/// This covers the interval of the probes (500 ms), the tick with which a coordinator's clock
/// advances (100 ms), and the drift of that clock during a lease (50 ms).
const MARGIN: Time = SECOND;

/// When each generation of a member last served, and when it last did not.
#[derive(Default)]
pub struct ServiceHistory {
    up: BTreeMap<(SlotId, u64), Time>,
    down: BTreeMap<(SlotId, u64), Time>,
}

impl ServiceHistory {
    pub fn record(&mut self, id: SlotId, generation: u64, serves: bool, now: Time) {
        let times = if serves { &mut self.up } else { &mut self.down };
        times.insert((id, generation), now);
    }
}

/// The members of a quorum on which a leader could rely.
struct Census<'a> {
    reliable: Vec<&'a SlotId>,
    size: usize,
}

impl Census<'_> {
    /// Kafka's `min.insync.replicas` is a majority of its three brokers too.
    fn majority(&self) -> usize {
        self.size / 2 + 1
    }

    fn tolerates(&self) -> usize {
        self.reliable.len().saturating_sub(self.majority())
    }
}

impl World {
    /// A coordinator receives a message of an agent.
    pub fn note_reports(&mut self, message: &Body) {
        let Body::Heartbeat(heartbeat) = message else { return };
        for report in &heartbeat.slots {
            let Some(slot) = &report.slot else { continue };
            let id = SlotId::new(&slot.role, slot.index);
            if self.is_quorum(&id.role) {
                let serves = report.phase() == Phase::Healthy;
                self.checks.service.record(id, report.generation, serves, self.now);
            }
        }
    }

    fn is_quorum(&self, role: &RoleName) -> bool {
        self.plan.spec.roles.get(role).is_some_and(|spec| spec.fencing == Fencing::Quorum)
    }

    /// Whatever happened before the returned time, a leader must know at the time `at`.
    fn known_until(&self, at: Time) -> Time {
        at.saturating_sub(self.plan.lease_ms * MS + MARGIN)
    }

    /// Returns ZooKeeper's true voters, or `None` for a role in which every member counts.
    fn list_voters(&self, role: &RoleName) -> Option<Vec<u32>> {
        let is_zookeeper = self.plan.spec.roles[role].membership == Membership::ZooKeeper;
        let list = self.ensembles.zookeeper.as_ref().filter(|_| is_zookeeper)?;
        Some(list.voters.keys().copied().collect())
    }

    /// A member that was asked to stop gets no excuse, because the leader knows its own requests.
    fn take_census<'a>(
        &self,
        slots: &'a BTreeMap<SlotId, Slot>,
        role: &RoleName,
        at: Time,
    ) -> Census<'a> {
        let voters = self.list_voters(role);
        let members = slots.iter().filter(|(id, _)| id.role == *role);
        let size = voters.as_ref().map_or(members.clone().count(), Vec::len);

        let reliable = members.filter(|(id, slot)| {
            let votes = voters.as_ref().is_none_or(|voters| voters.contains(&slot.member_id));
            let served_lately = self.has_served_lately(id, slot.generation.0, at);
            votes && served_lately && slot.holder.is_some() && !slot.releasing
        });
        Census { reliable: reliable.map(|(id, _)| id).collect(), size }
    }

    /// Whether a leader could still believe at the time `at` that a member serves.
    pub fn has_served_lately(&self, id: &SlotId, generation: u64, at: Time) -> bool {
        let last_up = self.checks.service.up.get(&(id.clone(), generation));
        last_up.is_some_and(|up| *up >= self.known_until(at))
    }

    /// Whether a process serves its quorum, and has for so long that a leader had to know it `at`.
    fn is_known_to_serve(&self, process: &Process, at: Time) -> bool {
        let id = slot_id(&process.slot);
        let votes = self.list_voters(&id.role).is_none_or(|all| all.contains(&process.member));
        let last_down = self.checks.service.down.get(&(id, process.generation));
        let is_steady = last_down.is_none_or(|down| *down < self.known_until(at));
        votes && is_steady && process.is_healthy() && self.is_serving(process)
    }

    /// The leader stops the slot `id` of a live node, as it has decided at the time `decided`.
    pub fn check_voluntary_stop(
        &mut self,
        slots: &BTreeMap<SlotId, Slot>,
        id: &SlotId,
        decided: Time,
    ) {
        let holder = slots[id].holder.as_ref().filter(|_| self.is_quorum(&id.role));
        let process = holder.and_then(|holder| self.process_of(holder, id));
        if !process.is_some_and(|process| self.is_known_to_serve(process, decided)) {
            return;
        }

        let census = self.take_census(slots, &id.role, decided);
        let others = census.reliable.iter().filter(|other| **other != id).count();
        if census.size > 1 && others < census.majority() {
            let how = format!("{id} is stopped, and only {others} of {} serve", census.size);
            self.violation("a voluntary stop takes a majority away", how);
        }
    }

    /// Compares the tolerances that the API would answer with the true ones.
    pub fn check_status(&mut self) {
        // A paused leader answers nobody.
        let leader = self.leader().filter(|leader| !self.is_paused(leader.settings.me.id));
        let Some(leader) = leader else { return };
        let state = leader.state();
        let observations = leader.observations();
        // With all coordinators reachable, the roles decide what the cluster tolerates.
        let coordinators = Coordinators { wanted: 3, reachable: 3 };
        let of_cluster = health::tolerates(&state, &observations, coordinators);

        for role in state.spec.roles.keys() {
            if !self.is_quorum(role) {
                continue;
            }

            let service = health::service(&state, &observations, role);
            let claimed = service.map_or(0, |service| service.tolerates).max(of_cluster);
            let census = self.take_census(&state.slots, role, self.now);
            if claimed > census.tolerates() {
                let counts = format!("{} of {}", census.reliable.len(), census.size);
                let how = format!("{role} tolerates {claimed}, but only {counts} serve");
                self.violation("status claims a tolerance that is gone", how);
            }
        }
    }
}
