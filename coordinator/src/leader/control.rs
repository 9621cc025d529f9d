//! The leader's control loop, which observes, proposes and publishes. Events wake it, but it acts
//! only on the current state. `vp_cluster::reconcile` decides what to propose.

use std::{sync::Arc, time::Duration};

use fail::fail_point;
use tokio::sync::watch;
use tracing::{info, warn};
use vp_cluster::{
    Alarm, AlarmKind, CLUSTER, ClusterState, Command, EventKind, Gate, Group, Observations, Spec,
    alarms,
    coordinators::resize,
    exits,
    failure_detector::{self, Brake},
    groups,
    health::{self, Coordinators, Health},
    planner, progress,
    reconcile::{self, ReconcileResult},
    recovery_events, symptoms,
};
use vp_common::clock::unix_ms;
use vp_common::kubernetes::API_SERVER;

use super::{CommandError, Leader, desired_state::compute, role_files::RoleFiles};
use crate::catalogue;

/// The loop waits this long between two rounds, unless an event wakes it earlier.
pub const TICK: Duration = Duration::from_millis(200);
pub const PAUSE_CHECK: Duration = Duration::from_millis(100);
/// So many passes let one round handle lost nodes, facts, the plan and their direct effects.
const MAX_PASSES: usize = 6;

/// The result of the last round, which operators see.
#[derive(Clone, Debug, Default)]
pub struct ClusterReport {
    pub brake: Brake,
    pub gates: Vec<Gate>,
    /// Causes come before their effects.
    pub alarms: Vec<Alarm>,
}

/// How long a report of the pods counts. The leader asks for one every 1 to 5 seconds.
const PODS_KNOWN_MS: u64 = 10_000;

impl ClusterReport {
    /// Returns the health of the whole cluster, and a sentence for each reason.
    pub fn evaluate_health(
        &self,
        state: &ClusterState,
        obs: &Observations,
        coordinators: Coordinators,
    ) -> (Health, Vec<String>) {
        let (health, mut reasons) = health::evaluate_health(state, obs, coordinators, &self.brake);
        for alarm in &self.alarms {
            match alarm.kind {
                AlarmKind::Ec2Unavailable { .. } => reasons.insert(0, "EC2 does not answer".into()),
                AlarmKind::S3Failing { .. } => reasons.insert(0, "requests to S3 fail".into()),
                AlarmKind::QueueStalled { .. } => reasons.push(alarm.to_string()),
                AlarmKind::WorkStalled { .. } => reasons.push(alarm.kind.to_string()),
                _ => {}
            }
        }
        let has_kubernetes = state.slots_of(&API_SERVER.into()).next().is_some();
        if has_kubernetes
            && obs.workloads_read_ms.is_none_or(|read_ms| read_ms + PODS_KNOWN_MS < obs.now_ms)
        {
            reasons.push("Kubernetes has not reported its pods".to_owned());
        }
        (if reasons.is_empty() { health } else { health.max(Health::Degraded) }, reasons)
    }
}

pub struct Control {
    pub leader: Arc<Leader>,
    pub role_files: RoleFiles,
    pub report: watch::Sender<ClusterReport>,
}

/// Ticks for ever on the runtime that serves the sessions. If there is a gap, this process did not
/// run or did not read heartbeats, and the nodes' silence in the gap does not count.
pub async fn run_pause_detector(leader: Arc<Leader>) {
    loop {
        leader.sessions.record_tick(leader.settings.user_data.lease_ms);
        tokio::time::sleep(PAUSE_CHECK).await;
    }
}

/// What one round passes to the next.
#[derive(Default)]
pub struct LoopState {
    /// The Raft term of the round, or 0 if this coordinator did not lead.
    term: u64,
}

impl Control {
    pub async fn run(self) {
        let mut loop_state = LoopState::default();
        loop {
            loop_state = self.run_once(loop_state).await;
            tokio::select! {
                () = self.leader.wake.notified() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
    }

    /// Runs one round if this coordinator leads, and returns the state for the next round. A new
    /// term starts with an empty memory, and gives every node a full lease to report.
    pub async fn run_once(&self, loop_state: LoopState) -> LoopState {
        let status = self.leader.raft.status();
        if !status.leads() {
            return LoopState::default();
        }
        if status.term != loop_state.term {
            info!(term = status.term, "leading");
            self.leader.sessions.begin_term();
            self.leader.external.begin_term();
            self.report.send_replace(ClusterReport::default());
        }
        self.reconcile(status.term).await;
        LoopState { term: status.term }
    }

    async fn reconcile(&self, term: u64) {
        if self.leader.state().spec.roles.is_empty() && !self.bootstrap(term).await {
            return;
        }
        let mut passes = 0;
        let (state, obs) = loop {
            let state = self.leader.state();
            self.update_timers(&state);
            let obs = self.leader.observations();
            fail_point!("control::reconcile");
            let mut result = reconcile::reconcile(&state, &obs);
            {
                let observed = &mut self.leader.external.lock().observed;
                failure_detector::record_brake(&state, &obs, &mut observed.brake_history);
                symptoms::update_timers(&state, &obs, &mut observed.repair);
                progress::update_timer(&state, &obs, &mut observed.repair.progress);
                planner::record_disk_waits(&state, &obs, &mut observed.waiting_for_disk_since_ms);
                alarms::record_unhealthy(&state, &obs, &mut observed.unhealthy_since_ms);
                groups::update_timers(&state, &obs, &mut observed.scaling);
            }
            passes += 1;
            // Changes precede the events about them, because an event would change the revision
            // that the plan was made for.
            fail_point!("control::plan");
            let commands = std::mem::take(&mut result.commands);
            let is_done = commands.is_empty() || !self.execute(term, commands, &obs).await;
            self.record_changes(term, &state, &obs, &result).await;
            if is_done || passes == MAX_PASSES {
                // The state that the plan was made for is published, because a newer one does not
                // fit these observations. A slot that was assigned since could start on a volume
                // that is being detached.
                break (state, obs);
            }
        };
        self.leader.sessions.forget_removed(&state);
        let live_nodes = state.nodes.iter().filter(|(_, node)| node.is_live()).map(|(id, _)| id);
        let mut desired = compute(&state, &obs, term);
        self.role_files.add(&mut desired, unix_ms() / 1000);
        self.leader.sessions.publish(live_nodes, desired);
    }

    /// Returns false if nothing was accepted, in which case another pass would find the same.
    async fn execute(&self, term: u64, commands: Vec<Command>, obs: &Observations) -> bool {
        let mut accepted = false;
        for command in commands {
            if let Command::NodeLost { node, session, .. } = &command {
                // Fences the session before the proposal, so that it is never acknowledged again.
                // The commands before this one took time, so if the node was acknowledged
                // meanwhile, it is not lost.
                fail_point!("control::fence_session");
                let last_ack_ms = obs.nodes.get(node).and_then(|observed| observed.last_ack_ms);
                if !self.leader.sessions.fence(node, *session, last_ack_ms) {
                    info!(%node, "heartbeat received meanwhile, node kept");
                    continue;
                }
            }
            fail_point!("control::propose_plan");
            accepted |= self.propose(term, command).await;
        }
        accepted
    }

    /// Publishes this round's result, and records exits, recoveries and alarms as events.
    async fn record_changes(
        &self,
        term: u64,
        state: &ClusterState,
        obs: &Observations,
        result: &ReconcileResult,
    ) {
        let report = ClusterReport {
            brake: result.brake.clone(),
            gates: result.gates.clone(),
            alarms: update_alarms(&self.leader, state, obs, result),
        };
        let previous = self.report.send_replace(report.clone());
        self.record_brake_change(term, &previous.brake, &report.brake, obs).await;
        let exits = exits::new_exits(state, obs, &mut self.leader.external.lock().exit_limits);
        for command in exits {
            self.propose(term, command).await;
        }
        let recovered = recovery_events::recovered_slots(
            state,
            obs,
            &mut self.leader.external.lock().slot_starts,
        );
        for (slot, event) in recovered.into_iter().chain(recovery_events::find_reported(state, obs))
        {
            self.leader.record_event(slot, event).await;
        }
        let is_among =
            |alarm: &Alarm, others: &[Alarm]| others.iter().any(|other| other.key() == alarm.key());
        for alarm in report.alarms.iter().filter(|alarm| !is_among(alarm, &previous.alarms)) {
            self.leader
                .record_event(&alarm.subject, EventKind::AlarmRaised(alarm.kind.clone()))
                .await;
        }
        for alarm in previous.alarms.iter().filter(|alarm| !is_among(alarm, &report.alarms)) {
            self.leader
                .record_event(&alarm.subject, EventKind::AlarmCleared(alarm.kind.clone()))
                .await;
        }
    }

    /// Applies the bootstrap spec, once in the cluster's life.
    async fn bootstrap(&self, term: u64) -> bool {
        let roles = &self.leader.settings.roles;
        let data = &self.leader.settings.user_data;
        match catalogue::changed_spec(roles, &data.spec, &data.groups, &Spec::default()) {
            Ok(spec) => self.propose(term, Command::SetSpec { spec }).await,
            Err(error) => {
                warn!(%error, "invalid bootstrap spec");
                tokio::time::sleep(Duration::from_secs(5)).await;
                false
            }
        }
    }

    async fn record_brake_change(
        &self,
        term: u64,
        previous: &Brake,
        brake: &Brake,
        obs: &Observations,
    ) {
        let event = match (previous, brake) {
            (Brake::On { group: before, .. }, Brake::On { group, .. }) if before == group => return,
            (_, Brake::On { group, silent, of, zones }) => {
                let silent = *silent as u64;
                let of = *of as u64;
                let zones = zones.clone();
                EventKind::BrakeOn { group: *group, silent, of, zones }
            }
            (Brake::On { .. }, Brake::Off) => EventKind::BrakeOff,
            // A previous leader may have engaged the brake.
            (Brake::Off, Brake::Off) => {
                let recorded = failure_detector::find_recorded_brake(&self.leader.state());
                let has_ended = recorded.is_some() && failure_detector::knows_silent_nodes(obs);
                if !has_ended {
                    return;
                }
                EventKind::BrakeOff
            }
        };

        // The next leader decides by this event, so it must not be recorded in a later term.
        self.propose(term, Command::RecordEvent { subject: CLUSTER.to_owned(), event }).await;
    }

    async fn propose(&self, term: u64, command: Command) -> bool {
        match self.leader.propose_in_term(term, command.clone()).await {
            Ok(_) => true,
            // The state has changed, so the next round plans again.
            Err(CommandError::Rejected(rejection)) => {
                info!(%rejection, ?command, "command rejected");
                false
            }
            Err(error) => {
                warn!(%error, "proposal not confirmed");
                false
            }
        }
    }

    fn update_timers(&self, state: &ClusterState) {
        let now_ms = self.leader.sessions.now_ms();
        let mut external = self.leader.external.lock();
        failure_detector::record_lost_nodes(state, &mut external.observed.declared_lost_ms, now_ms);
        // Only the slots of core are spread over zones, so workers that join delay nothing.
        let nodes = state.nodes_of(Group::Core).count();
        if nodes > external.nodes {
            external.joined_ms = now_ms;
        }
        external.nodes = nodes;
    }
}

/// Updates the tracker, and returns the alarms that operators see, causes before their effects.
fn update_alarms(
    leader: &Leader,
    state: &ClusterState,
    obs: &Observations,
    result: &ReconcileResult,
) -> Vec<Alarm> {
    let user_data = &leader.settings.user_data;
    // A new leader has not received every heartbeat yet.
    if obs.elapsed_ms(obs.leading_since_ms) < user_data.lease_ms {
        return Vec::new();
    }

    let unix_ms = (leader.unix_ms)();
    let expiries_s = leader.certificates.list_expiries_s(state.nodes.keys());
    let lifetime_s = user_data.trust.certificate_lifetime_s;
    let expiring =
        alarms::find_expiring_certificates(state, &expiries_s, lifetime_s, unix_ms / 1000);
    let ec2 = leader.external.ec2_alarm(obs.now_ms);

    let mut external = leader.external.lock();
    let gates = [result.gates.as_slice(), &external.coordinator_gates].concat();
    let memory = &mut external.alarms;
    let s3 = memory.s3_reads.find_alarm().or_else(|| memory.s3_writes.find_alarm());

    let mut conditions = Vec::new();
    conditions.extend(alarms::find_brake_alarm(&result.brake));
    conditions.extend(s3.map(|kind| Alarm::new("S3", kind)));
    conditions.extend(ec2.map(|kind| Alarm::new("EC2", kind)));
    conditions.extend(alarms::find_coordinator_alarms(state, obs));
    conditions.extend(expiring);
    conditions.extend(alarms::find_low_volumes(state, obs));
    conditions.extend(alarms::active_alarms(state, obs));
    conditions.extend(alarms::find_pod_alarms(state, obs));
    conditions.extend(resize::alarm(state));
    conditions.extend(alarms::find_blocked_resizes(state, &gates));
    conditions.extend(memory.stalled_queues.clone());

    if let Some(error) = memory.snapshot_error.clone() {
        conditions.push(Alarm::new(CLUSTER, AlarmKind::SnapshotOld { error }));
    }
    if std::mem::take(&mut memory.is_test_requested) {
        conditions.push(Alarm::new(CLUSTER, AlarmKind::Test));
    }
    memory.tracker.update(conditions, obs.now_ms, unix_ms)
}
