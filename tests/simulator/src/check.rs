//! The rules that are checked during a run: all coordinators apply the same, a slot is taken from a
//! holder only with true proof, and an exclusive slot never has two processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use raft::eraftpb::ConfState;
use tokio::sync::watch;
use vp_aws::ec2::InstanceState;
use vp_cluster::{
    Answer, ClusterState, Command, Group, MemberState, NodeId, Proof, Slot, SlotId, apply, planner,
};
use vp_common::role::Fencing;
use vp_coordinator::{
    raft::Machine as StateMachine,
    state_machine::{BadState, ClusterMachine, Entry},
};

use crate::{
    clock::{SECOND, Time},
    coordinator::rules::GroupChecks,
    invariant,
    network::Machine,
    process::{Process, slot_id},
    quorums::ServiceHistory,
    world::World,
};

/// Log indexes whose states are kept for comparison. Coordinators are never so far apart.
const STATES: usize = 400;

/// What the coordinators have applied.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Records>>);

#[derive(Default)]
pub struct Records {
    commands: BTreeMap<u64, Vec<u8>>,
    states: BTreeMap<u64, Arc<ClusterState>>,
    /// Not checked yet.
    transitions: Vec<Transition>,
    pub violations: Vec<(&'static str, String)>,
    /// The highest index that was acknowledged to a client.
    pub acknowledged: u64,
    /// The most CPU time that a control loop has used without waiting.
    pub longest_pass: Duration,
}

/// A command that was applied for the first time.
struct Transition {
    command: Command,
    /// The wall clock of its proposer.
    proposed_ms: u64,
    is_rejected: bool,
    before: BTreeMap<SlotId, Slot>,
    after: BTreeMap<SlotId, Slot>,
    /// The size of `workers` before it.
    size: u32,
    /// The instances of the voters that it has fenced.
    fenced_voters: Vec<NodeId>,
}

fn list_fenced_voters(before: &ClusterState, after: &ClusterState) -> Vec<NodeId> {
    let is_fenced = |id| after.coordinators.members.get(id).is_some_and(|member| member.fenced);
    let members = before.coordinators.members.iter();
    members
        .filter(|(id, member)| {
            member.state == MemberState::Voter && !member.fenced && is_fenced(*id)
        })
        .filter_map(|(_, member)| member.instance.clone())
        .collect()
}

impl History {
    pub fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Records {
    /// The command that was applied at this index.
    pub fn command(&self, index: u64) -> Option<Command> {
        let entry: Entry = serde_json::from_slice(self.commands.get(&index)?).ok()?;
        Some(entry.command)
    }
}

/// The real state machine, which also records what it applies.
pub struct Recorder {
    pub inner: ClusterMachine,
    pub state: watch::Receiver<Arc<ClusterState>>,
    pub member: u64,
    pub history: History,
}

impl StateMachine for Recorder {
    type Error = BadState;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Vec<u8> {
        let mut history = self.history.lock();
        let is_first = !history.commands.contains_key(&index);
        let before = is_first.then(|| self.inner.state().without_history());
        let reply = self.inner.apply(index, entry);
        let state = self.inner.state();
        let member = self.member;
        let broken = invariant::check(state)
            .and_then(|()| before.iter().try_for_each(|old| invariant::transition(old, state)));
        if let Err(broken) = broken {
            history.violations.push(("an invariant", format!("member {member}: {broken}")));
        }
        if *history.commands.entry(index).or_insert_with(|| entry.to_vec()) != entry {
            let how = format!("member {member} applies another command at {index}");
            history.violations.push(("two commands at one index", how));
        }
        if let (Some(before), Ok(entry)) = (before, serde_json::from_slice::<Entry>(entry)) {
            let answer = serde_json::from_slice::<Answer>(&reply);
            history.transitions.push(Transition {
                command: entry.command,
                proposed_ms: entry.unix_ms,
                is_rejected: answer.is_ok_and(|answer| answer.rejection.is_some()),
                size: before.groups.get(&Group::Workers).map_or(0, |workers| workers.size),
                fenced_voters: list_fenced_voters(&before, state),
                before: before.slots,
                after: state.slots.clone(),
            });
        }
        reply
    }

    fn configured(&mut self, index: u64, conf: &ConfState) {
        self.inner.configured(index, conf);
    }

    fn snapshot(&self) -> Vec<u8> {
        self.inner.snapshot()
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), BadState> {
        self.inner.restore(bytes)
    }

    fn batch_done(&mut self, index: u64) {
        self.inner.batch_done(index);
        // A founding that is lost before its first election is repeated with other instances.
        if index == 1 {
            return;
        }
        let state = self.state.borrow().clone();
        let mut history = self.history.lock();
        if *history.states.entry(index).or_insert_with(|| state.clone()) != state {
            let how = format!("member {} has another state at {index}", self.member);
            history.violations.push(("coordinators differ", how));
        }
        if history.states.len() > STATES {
            history.states.pop_first();
        }
    }
}

/// What was true when a coordinator ran.
#[derive(Clone, Copy)]
pub struct Moment {
    pub time: Time,
    /// The age of the last report of the driver's work.
    pub signal_age: Time,
}

/// What the checks remember.
#[derive(Default)]
pub struct Checks {
    pub group: GroupChecks,
    pub service: ServiceHistory,
    /// By the coordinator's wall clock in milliseconds, with which it stamps its proposals.
    pub moments: BTreeMap<u64, Moment>,
    /// Since when all slots are healthy.
    pub healthy_since: Option<Time>,
    /// The highest generation of each slot that was started.
    started: BTreeMap<SlotId, u64>,
    /// By term.
    leaders: BTreeMap<u64, Machine>,
    /// Nodes that are silent together with so many others that the brake must be on.
    pub braked: BTreeSet<Machine>,
    /// When the first worker with the current bad image was replaced.
    pub first_repair_at: Option<Time>,
    /// How many workers that were launched since then were replaced too.
    pub futile_repairs: u32,
    /// Only coordinators and agents fail, and recover soon: no slot may stop or move.
    pub has_only_short_failures: bool,
}

impl World {
    /// The newest state that a coordinator has applied.
    pub fn state(&self) -> Arc<ClusterState> {
        let history = self.history.lock();
        history.states.last_key_value().map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// Compares what the coordinators have just applied with what really happened.
    pub fn check_history(&mut self) {
        let mut history = self.history.lock();
        let transitions = std::mem::take(&mut history.transitions);
        let violations = std::mem::take(&mut history.violations);
        drop(history);
        for (rule, how) in violations {
            self.violation(rule, how);
        }
        for transition in transitions {
            let result = if transition.is_rejected { "rejected" } else { "applied" };
            self.trace(|| match &transition.command {
                Command::Plan(plan) => {
                    let actions: Vec<String> =
                        plan.actions.iter().map(ToString::to_string).collect();
                    format!("{result}: plan for {}: {}", plan.based_on, actions.join(", "))
                }
                other => format!("{result}: {other:?}"),
            });
            if !transition.is_rejected {
                self.check_transition(&transition);
            }
        }
    }

    fn check_transition(&mut self, transition: &Transition) {
        // The entries of a founding have no proposer.
        let founding = Moment { time: self.now, signal_age: 0 };
        let proposed = *self.checks.moments.get(&transition.proposed_ms).unwrap_or(&founding);
        self.check_scaling(&transition.command, proposed, transition.size);
        transition.fenced_voters.iter().for_each(|instance| self.check_fenced_voter(instance));
        match &transition.command {
            Command::NodeFenced { node } if !self.is_terminated(node) => {
                self.violation("a false proof", format!("{node} is fenced, but not terminated"));
            }
            Command::NodeLost { node, .. } => self.check_brake(&node.0),
            _ => {}
        }
        for (id, old) in &transition.before {
            let retired = transition.after.get(id).and_then(|new| new.retired_member);
            if id.role.0 == "zookeeper" && retired == Some(old.member_id) {
                self.call_operator_for_unnoticed_server(proposed.time);
            }

            let (Some(holder), Some(new)) = (&old.holder, transition.after.get(id)) else {
                continue;
            };
            // A restart needs no proof. `check_start` sees to it that the old process has ended.
            let is_restart = new.holder == old.holder && new.generation != old.generation;
            if is_restart || (new.releasing && !old.releasing) {
                self.check_voluntary_stop(&transition.after, id, proposed.time);
            }
            if is_restart && self.checks.has_only_short_failures {
                let rule = "a short failure of a coordinator or an agent restarts a slot";
                self.violation(rule, id.to_string());
            }
            if new.holder != old.holder {
                self.outcome.moves += 1;
                // Two copies of these do no harm.
                if !["worker", "proxy"].contains(&id.role.0.as_str()) {
                    self.check_move(id, holder, old.generation.0, new.proof.as_ref());
                }
            }
        }
    }

    fn is_terminated(&self, node: &NodeId) -> bool {
        self.host(&node.0).is_some_and(|host| host.state() == InstanceState::Terminated)
    }

    fn check_move(&mut self, id: &SlotId, holder: &NodeId, generation: u64, proof: Option<&Proof>) {
        if self.checks.has_only_short_failures {
            let how = format!("{id} is taken from {holder}");
            self.violation("a short failure of a coordinator or an agent moves a slot", how);
        }
        let is_true = match proof {
            Some(Proof::InstanceTerminated { node }) => node == holder && self.is_terminated(node),
            Some(Proof::LeaseExpired { node }) => node == holder && id.role.0 == "driver",
            Some(Proof::StoppedByAgent { node }) => node == holder,
            _ => false,
        };
        let runs = self.process_of(holder, id).is_some_and(|p| p.generation <= generation);
        if runs || !is_true {
            let how = format!("{id} from {holder}: {proof:?}, its process runs: {runs}");
            self.violation("a slot was taken without true proof", how);
        }
    }

    /// The brake must protect this node.
    pub fn check_brake(&mut self, node: &str) {
        if self.host(node).is_some_and(|host| self.checks.braked.contains(&host.number)) {
            let how = format!("{node} is declared lost or terminated, but most nodes are silent");
            self.violation("the brake is off", how);
        }
    }

    /// A process is about to start.
    pub fn check_start(&mut self, process: &Process) {
        if process.fencing == Fencing::Disposable {
            return;
        }
        let id = slot_id(&process.slot);
        let generation = process.generation;
        let newest = self.checks.started.entry(id.clone()).or_default();
        *newest = generation.max(*newest);
        if generation < *newest {
            let how = format!("{id} starts at generation {generation} after {newest}");
            self.violation("a lower generation starts", how);
        }
        if let Some(other) = self.processes.values().find(|other| other.slot == process.slot) {
            let how = format!("{id} runs on {} and starts on {}", other.host, process.host);
            self.violation("a slot has two processes", how);
        }
        if process.fencing == Fencing::Exclusive && process.deadline.is_none() {
            self.violation("an exclusive slot has no watchdog", id.to_string());
        }
    }

    /// The process that a slot should have: on its holder, at the same generation.
    fn current_process(&self, id: &SlotId, slot: &Slot) -> Option<&Process> {
        let process = self.process_of(slot.holder.as_ref()?, id)?;
        (process.generation == slot.generation.0).then_some(process)
    }

    /// An agent stops a process. The cluster must want that.
    pub fn check_stop(&mut self, pid: i32) {
        let state = self.state();
        let is_wanted = |(id, slot): &(&SlotId, &Slot)| {
            let process = self.current_process(id, slot);
            !slot.releasing && process.is_some_and(|process| process.status.pid == pid)
        };
        if let Some((id, _)) = state.slots.iter().find(is_wanted) {
            self.violation("a slot was stopped without a reason", id.to_string());
        }
    }

    pub fn check_leader(&mut self, id: Machine, term: u64) {
        match self.checks.leaders.insert(term, id) {
            None => {
                self.outcome.elections += 1;
                self.trace(|| format!("coordinator {id} leads in term {term}"));
            }
            Some(other) if other != id => {
                self.violation("two leaders in one term", format!("{other} and {id} in {term}"));
            }
            Some(_) => {}
        }
    }

    /// Runs once a second.
    pub fn check(&mut self) {
        self.queue.push(self.now + SECOND, Self::check);
        let is_healthy = self.unhealthy().is_empty();
        let since = self.checks.healthy_since.unwrap_or(self.now);
        self.checks.healthy_since = is_healthy.then_some(since);
        self.check_status();

        let Some(leader) = self.leader() else { return };
        let mut state = leader.state().without_history();
        let obs = leader.observations();
        let (plan, _) = planner::plan(&state, &obs);
        let index = state.revision.0 + 1;
        if apply(&mut state, index, 0, &Command::Plan(plan)).is_ok() {
            let (plan, _) = planner::plan(&state, &obs);
            if !plan.actions.is_empty() {
                let how = format!("{:?}", plan.actions);
                self.violation("a plan is followed by another one without any change", how);
            }
        }
    }

    /// What is not healthy.
    pub fn unhealthy(&self) -> String {
        let state = self.state();
        let is_unhealthy = |(id, slot): &(&SlotId, &Slot)| {
            !self.current_process(id, slot).is_some_and(Process::is_healthy)
        };
        let slots = state.slots.iter().filter(is_unhealthy);
        let mut names: Vec<String> = slots.map(|(id, _)| id.to_string()).collect();
        names.extend(self.unsettled());
        if state.slots.is_empty() {
            names.push("no slots".to_owned());
        }
        if self.leader().is_none() {
            names.push("no leader".to_owned());
        }
        if !self.is_group_complete() {
            names.push("not three voters".to_owned());
        }
        names.join(", ")
    }
}
