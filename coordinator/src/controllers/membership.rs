//! Maintains the coordinators' group: which members answer, whose instance is terminated, which
//! membership change comes next. Each round takes one step that
//! `vp_cluster::coordinators::membership` decides. Another leader can continue at any time.
//! `api::coordinators` assigns member ids. `vp_cluster::coordinators::resize` decides which member
//! a resize replaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use tokio::sync::watch;
use tracing::{info, warn};
use vp_cluster::{
    ClusterState, Command, CoordinatorChange, Ec2State, EventKind, ExternalText, Gate, GateReason,
    Launch, Member, MemberId, NodeId,
    apply::version,
    coordinator_subject,
    coordinators::{
        membership::{self, ObservedGroup, ObservedPeer, Repair, Step},
        resize,
    },
};
use vp_common::ports::COORDINATOR_PORT;

use super::{coordinator_instances::CoordinatorInstances, ec2::translate};
use crate::{
    leader::Leader,
    raft::{Group, peers::Network},
};

const INTERVAL: Duration = Duration::from_millis(300);
/// A member that answered within this time is active. It is longer than two quorum checks.
const ACTIVE_WITHIN: Duration = Duration::from_secs(3);
/// Silent members are looked up in EC2 this often.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);
/// Every member is asked for its identity this often.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// If the time between two rounds is this long, the process was paused, and silence in that time
/// does not count.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The delay before the termination of the same instance is requested again.
const TERMINATE_AGAIN: Duration = Duration::from_secs(10);

pub struct MembershipController<I> {
    pub leader: Arc<Leader>,
    pub instances: I,
}

/// A reading of the leader's monotonic clock.
type Time = Duration;

#[derive(Default)]
struct LoopState {
    /// When the group was last observed.
    now: Time,
    /// Silence is counted from here.
    since: Time,
    round: Time,
    answered_at: BTreeMap<MemberId, Time>,
    /// When each member was first seen in the group. Its silence is counted from then.
    first_seen_at: BTreeMap<MemberId, Time>,
    verified_at: Option<Time>,
    identified_at: Option<Time>,
    terminated: Option<(MemberId, Time)>,
    /// What `resize::awaited` last returned, and since when.
    awaited: Option<((MemberId, Launch), Time)>,
    /// The latest termination of a member that still answered, when, and AWS's error.
    replaced: Option<(NodeId, Time, Option<String>)>,
}

impl LoopState {
    fn new(now: Time) -> Self {
        Self { now, since: now, round: now, ..Self::default() }
    }

    fn elapsed(&self, since: Time) -> Duration {
        self.now.saturating_sub(since)
    }

    /// Whether the process was paused before the round that begins `now`.
    fn was_paused(&self, now: Time) -> bool {
        now >= self.round + MAX_PAUSE
    }

    fn is_active(&self, id: MemberId) -> bool {
        self.answered_at.get(&id).is_some_and(|time| self.elapsed(*time) < ACTIVE_WITHIN)
    }

    fn silent(&self, id: MemberId) -> Duration {
        let last_answer = self
            .answered_at
            .get(&id)
            .or_else(|| self.first_seen_at.get(&id))
            .unwrap_or(&self.since);
        self.elapsed(self.since.max(*last_answer))
    }

    /// Returns for how long the resize has been waiting for the same successor.
    fn waited_ms(&mut self, state: &ClusterState) -> u64 {
        let before = self.awaited.take();
        let Some((member, to)) = resize::awaited(state) else { return 0 };
        let awaited = (member, to.clone());
        let since = before.filter(|(before, _)| *before == awaited);
        let since = since.map_or(self.now, |(_, since)| since);
        self.awaited = Some((awaited, since));
        u64::try_from(self.elapsed(since).as_millis()).unwrap_or(u64::MAX)
    }

    /// Records which members answered since the last quorum check.
    fn record_activity(&mut self, group: &Group, now: Time) {
        self.now = now;
        for id in group.peers.keys() {
            self.first_seen_at.entry(MemberId(*id)).or_insert(now);
        }
        for (id, _) in group.peers.iter().filter(|(_, peer)| peer.recent_active) {
            self.answered_at.insert(MemberId(*id), now);
        }
    }
}

impl<I: CoordinatorInstances> MembershipController<I> {
    /// Runs for ever, but acts only while this coordinator leads. `sleep` is the caller's timer.
    pub async fn run<F: Future<Output = ()>>(self, sleep: impl Fn(Duration) -> F) {
        let mut loop_state = LoopState::new(self.now());
        loop {
            let now = self.now();
            if self.leader.leads() && !loop_state.was_paused(now) {
                loop_state.round = now;
                self.reconcile(&mut loop_state).await;
            } else {
                loop_state = LoopState::new(now);
            }
            sleep(INTERVAL).await;
        }
    }

    fn now(&self) -> Time {
        Duration::from_millis(self.leader.sessions.now_ms())
    }

    async fn reconcile(&self, loop_state: &mut LoopState) {
        let Some(group) = self.leader.raft.group().await else { return };
        loop_state.record_activity(&group, self.now());
        if loop_state
            .identified_at
            .is_none_or(|identified_at| loop_state.elapsed(identified_at) >= IDENTIFY_INTERVAL)
        {
            loop_state.identified_at = Some(self.now());
            self.ask_members().await;
        }
        self.verify_silent(loop_state).await;
        // The calls above may have taken long, so the group and the state are read again.
        let Some(group) = self.leader.raft.group().await else { return };
        loop_state.record_activity(&group, self.now());
        if !self.leader.leads() {
            return;
        }
        let state = self.leader.state();
        let observed = observe_group(self.leader.member, &group, loop_state);
        let (step, mut gates) = membership::next(&state.coordinators, &observed);
        if let Some(silent_id) = membership::to_terminate(&state.coordinators, &observed) {
            self.terminate(silent_id, &state, loop_state).await;
        }
        // A step of the group comes first, because it changes what the resize has seen.
        if step.is_none() && !self.replace_faulty(&state, &observed, loop_state).await {
            gates.extend(self.resize(&state, &observed, loop_state).await);
        }
        self.leader.external.lock().coordinator_gates = gates;
        if let Some(step) = step {
            self.execute(step).await;
        }
    }

    /// Deals with a coordinator on which alone a check fails, and returns whether there is one.
    async fn replace_faulty(
        &self,
        state: &ClusterState,
        observed: &ObservedGroup,
        loop_state: &mut LoopState,
    ) -> bool {
        let obs = self.leader.observations();
        let Some(repair) = membership::plan_repair(state, &obs, observed) else { return false };
        match repair {
            Repair::StepDown => drop(self.leader.raft.step_down().await),
            Repair::Terminate { slot, instance, symptom } => {
                if loop_state.replaced.as_ref().is_none_or(|(last, ..)| *last != instance) {
                    let event = EventKind::NodeFaulty { symptom };
                    self.leader.record_event(coordinator_subject(slot), event).await;
                }
                self.replace(instance, loop_state).await;
            }
        }
        true
    }

    /// Takes the next step of a resize. Returns what blocks it.
    async fn resize(
        &self,
        state: &ClusterState,
        observed: &ObservedGroup,
        loop_state: &mut LoopState,
    ) -> Vec<Gate> {
        let waited_ms = loop_state.waited_ms(state);
        let (step, mut gates) = {
            let external = self.leader.external.lock();
            resize::next(state, &external.observed.auto_scaling, observed, waited_ms)
        };
        match step {
            None => {}
            Some(resize::Step::Propose(command)) => {
                loop_state.awaited = None;
                self.propose(command).await;
            }
            Some(resize::Step::TransferLeadership(to)) => {
                info!(%to, "handing leadership over: this member is to be removed");
                self.leader.raft.transfer_leadership(to.0);
            }
            Some(resize::Step::Terminate(instance)) => {
                if let Some(error) = self.replace(instance, loop_state).await {
                    let reason = GateReason::AwsRefuses { error: ExternalText::new(error) };
                    gates.push(Gate::new(vp_cluster::Group::Coordinators, reason));
                }
            }
        }
        gates
    }

    /// Terminates an outdated or faulty instance. Returns the error of the latest attempt.
    async fn replace(&self, instance: NodeId, loop_state: &mut LoopState) -> Option<String> {
        if let Some((last, requested_at, error)) = &loop_state.replaced
            && *last == instance
            && loop_state.elapsed(*requested_at) < TERMINATE_AGAIN
        {
            return error.clone();
        }
        // A former leader that was paused has an old view of who answers.
        self.leader.raft.read_index().await.ok()?;
        let error = self.instances.terminate(&instance.0).await.err();
        match &error {
            None => info!(%instance, "coordinator's instance terminated"),
            Some(error) => warn!(%instance, %error, "coordinator not terminated yet"),
        }
        let error = error.map(|error| error.to_string());
        loop_state.replaced = Some((instance, self.now(), error.clone()));
        error
    }

    /// Asks every member for its instance and binary version.
    async fn ask_members(&self) {
        let state = self.leader.state();
        for (id, member) in &state.coordinators.members {
            let answer = if *id == self.leader.member {
                Some((self.leader.settings.instance_id.clone(), version::LATEST))
            } else {
                let answer = self
                    .instances
                    .identify(&member.address, &self.leader.cluster_id)
                    .await
                    .filter(|answer| answer.id == id.0);
                answer.map(|answer| (answer.instance_id, answer.max_apply_version))
            };
            let Some((instance, max_apply_version)) = answer else {
                continue;
            };
            let instance = NodeId(instance);
            if member.instance.as_ref() != Some(&instance)
                || member.max_apply_version != max_apply_version
            {
                self.propose(Command::Coordinators(CoordinatorChange::Identified {
                    member: *id,
                    instance,
                    max_apply_version,
                }))
                .await;
            }
        }
    }

    /// Looks up silent members in EC2. Only the state `terminated` proves that a member is gone.
    async fn verify_silent(&self, loop_state: &mut LoopState) {
        let state = self.leader.state();
        let silent: BTreeMap<String, MemberId> =
            list_silent_members(&state, self.leader.member, loop_state).collect();
        let waits = std::mem::take(&mut self.leader.external.lock().coordinator_waits);
        let due = loop_state
            .verified_at
            .is_none_or(|verified_at| loop_state.elapsed(verified_at) >= VERIFY_INTERVAL);
        if silent.is_empty() || !(due || waits) {
            return;
        }
        loop_state.verified_at = Some(self.now());
        let ids: Vec<String> = silent.keys().cloned().collect();
        match self.instances.describe(&ids).await {
            Ok(instances) => {
                for instance in instances
                    .into_iter()
                    .filter(|instance| translate(instance.state) == Ec2State::Terminated)
                {
                    let Some(member) = silent.get(&instance.id) else { continue };
                    self.propose(Command::Coordinators(CoordinatorChange::Fenced {
                        member: *member,
                    }))
                    .await;
                }
            }
            Err(error) => warn!(%error, "coordinators' instances not described"),
        }
    }

    /// Terminates a silent member's instance that EC2 still lists as running. Its replacement
    /// follows as after any termination.
    async fn terminate(
        &self,
        silent_id: MemberId,
        state: &ClusterState,
        loop_state: &mut LoopState,
    ) {
        if loop_state.terminated.is_some_and(|(id, requested_at)| {
            id == silent_id && loop_state.elapsed(requested_at) < TERMINATE_AGAIN
        }) {
            return;
        }
        let Some(member) = state.coordinators.members.get(&silent_id) else { return };
        let Some(instance) = &member.instance else { return };
        loop_state.terminated = Some((silent_id, self.now()));
        // Checks that this member still leads, because a former leader that was paused has received
        // no answers either.
        if self.leader.raft.read_index().await.is_err() {
            return;
        }
        match self.instances.terminate(&instance.0).await {
            Ok(()) => {
                let silent_s = loop_state.silent(silent_id).as_secs();
                warn!(
                    member = %silent_id, %instance, silent_s,
                    "silent coordinator's instance terminated"
                );
                let event = EventKind::CoordinatorTerminated {
                    member: silent_id,
                    instance: instance.clone(),
                    silent_s,
                };
                self.leader.record_event(coordinator_subject(member.slot), event).await;
            }
            Err(error) => {
                warn!(
                    member = %silent_id, %instance, %error,
                    "silent coordinator's instance not terminated yet"
                )
            }
        }
    }

    async fn execute(&self, step: Step) {
        match self.leader.raft.change(entry(&step)).await {
            Ok(applied) => info!(index = applied.index, ?step, "coordinators' group changed"),
            // The next round tries again.
            Err(error) => info!(%error, ?step, "coordinators' group not changed"),
        }
    }

    async fn propose(&self, command: Command) {
        if let Err(error) = self.leader.propose(command.clone()).await {
            warn!(%error, ?command, "command not applied");
        }
    }
}

/// Builds the membership entry of a step. An empty one leaves a joint configuration.
pub fn entry(step: &Step) -> ConfChangeV2 {
    let changes = match step {
        Step::AddLearner(id) => vec![build_change(*id, ConfChangeType::AddLearnerNode)],
        Step::Change { promote, remove } => {
            let promote = promote.iter().map(|id| build_change(*id, ConfChangeType::AddNode));
            promote
                .chain(remove.iter().map(|id| build_change(*id, ConfChangeType::RemoveNode)))
                .collect()
        }
        Step::LeaveJoint => Vec::new(),
    };
    ConfChangeV2 { changes, ..ConfChangeV2::default() }
}

fn build_change(id: MemberId, kind: ConfChangeType) -> ConfChangeSingle {
    let mut change = ConfChangeSingle { node_id: id.0, ..ConfChangeSingle::default() };
    change.set_change_type(kind);
    change
}

/// Lists the members with a known instance that have not answered lately and are not fenced yet.
fn list_silent_members<'a>(
    state: &'a ClusterState,
    own_id: MemberId,
    loop_state: &'a LoopState,
) -> impl Iterator<Item = (String, MemberId)> + 'a {
    let is_silent = move |id: &MemberId| *id != own_id && !loop_state.is_active(*id);
    let members = state
        .coordinators
        .members
        .iter()
        .filter(move |(id, member)| is_silent(id) && !member.fenced);
    members.filter_map(|(id, member)| Some((member.instance.as_ref()?.0.clone(), *id)))
}

fn observe_group(own_id: MemberId, group: &Group, loop_state: &LoopState) -> ObservedGroup {
    let ids = |list: &[u64]| list.iter().copied().map(MemberId).collect::<BTreeSet<MemberId>>();
    let silent_ms =
        |id: MemberId| u64::try_from(loop_state.silent(id).as_millis()).unwrap_or(u64::MAX);
    let peers = group.peers.iter().map(|(id, peer)| (MemberId(*id), peer));
    let peers = peers.map(|(id, peer)| {
        let active = loop_state.is_active(id);
        (id, ObservedPeer { active, behind: peer.behind, silent_ms: silent_ms(id) })
    });
    ObservedGroup {
        leader: own_id,
        voters: ids(&group.conf.voters),
        learners: ids(&group.conf.learners),
        joint: !group.conf.voters_outgoing.is_empty(),
        peers: peers.collect(),
    }
}

pub fn addresses(state: &ClusterState) -> BTreeMap<u64, SocketAddr> {
    let parse_address =
        |member: &Member| Some(SocketAddr::new(member.address.parse().ok()?, COORDINATOR_PORT));
    state
        .coordinators
        .members
        .iter()
        .filter_map(|(id, member)| Some((id.0, parse_address(member)?)))
        .collect()
}

/// Keeps the connections up to date with the state, for ever. A removed member logs its removal,
/// but still votes and stores entries. Members that have not received the end of the change yet
/// need it for the old majority if the leader dies now. It never becomes a candidate or leader
/// again.
pub async fn follow(
    network: Network,
    own_id: MemberId,
    mut states: watch::Receiver<Arc<ClusterState>>,
) {
    loop {
        let state = states.borrow_and_update().clone();
        let group = &state.coordinators;
        // A member that has just joined has no state yet.
        if group.last_member >= own_id {
            network.update(&addresses(&state), group.last_member.0);
            if !group.members.contains_key(&own_id) {
                warn!(
                    "this member was removed from the coordinators' group: \
                     its instance can be terminated"
                );
                return std::future::pending().await;
            }
        }
        if states.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::node::Peer;

    /// Members, and whether each has answered.
    fn group(peers: &[(u64, bool)]) -> Group {
        let peers = peers
            .iter()
            .map(|(id, recent_active)| (*id, Peer { recent_active: *recent_active, behind: 0 }));
        Group { peers: peers.collect(), ..Group::default() }
    }

    #[test]
    fn nobody_is_silent_from_before_this_leader_looked_or_before_it_was_one_of_the_group() {
        let mut loop_state = LoopState::new(MAX_PAUSE);
        assert!(loop_state.silent(MemberId(2)) < MAX_PAUSE, "never heard: counted from now");
        loop_state.answered_at.insert(MemberId(2), Time::ZERO);
        assert!(loop_state.silent(MemberId(2)) < MAX_PAUSE, "not from before this leader looked");
        loop_state.since = Time::ZERO;
        loop_state.record_activity(&group(&[(2, false), (3, false)]), MAX_PAUSE);
        assert!(loop_state.silent(MemberId(2)) >= MAX_PAUSE);
        assert!(loop_state.silent(MemberId(3)) < MAX_PAUSE, "it became a member just now");
        loop_state.record_activity(&group(&[(2, true), (3, false)]), MAX_PAUSE);
        assert!(loop_state.silent(MemberId(2)) < MAX_PAUSE, "it has answered");
    }

    #[test]
    fn a_round_that_comes_late_says_that_this_process_stood_still() {
        let loop_state = LoopState::new(Time::ZERO);
        assert!(!loop_state.was_paused(INTERVAL));
        assert!(loop_state.was_paused(MAX_PAUSE));
    }
}
