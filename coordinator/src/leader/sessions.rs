//! The agents' sessions in the leader's memory: last heartbeats, the state of each slot's process,
//! and each node's desired set (latest value wins). Nothing is replicated; a new leader starts
//! empty.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use vp_cluster::{
    ClusterState, Doubts, End, Exit, ExternalText, Generation, NodeId, Notice, Observations,
    ObservedNode, ObservedSlot, Phase, RootDisk, Session, SlotId, VolumeSpace,
    failure_detector::pause_detector::PauseDetector,
};
use vp_proto::v1;

use super::desired_state::DesiredState;

/// So many requests for logs may wait for one agent.
const LOG_READS: usize = 8;
/// This is shorter than the timeout of a call by `vpctl`.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// A registration that has made no node after this time has failed.
const REGISTRATION_MS: u64 = 60_000;

struct Entry {
    session: Session,
    /// The stream that serves it, until a later one replaces it.
    stream: u64,
    last_heartbeat_ms: u64,
    last_ack_ms: Option<u64>,
    connected: bool,
    slots: BTreeMap<SlotId, v1::SlotObservation>,
    /// When `slots` arrived. A new stream counts as a heartbeat, but brings no report.
    reported_ms: u64,
    measures: Option<v1::NodeMeasures>,
    notice: Option<Notice>,
    doubts: Doubts,
    desired: watch::Sender<Option<v1::Desired>>,
    log_reads: mpsc::Sender<v1::ReadLog>,
}

impl Entry {
    fn observe(&self, observed: &mut ObservedNode) {
        observed.last_heartbeat_ms = Some(self.last_heartbeat_ms);
        observed.last_ack_ms = self.last_ack_ms;
        observed.notice = self.notice;
        observed.doubts = self.doubts.clone();
        let measured = self.measures.filter(|measures| measures.disk_total_bytes > 0);
        observed.disk_free_bytes = measured.map(|measures| measures.disk_free_bytes);
        observed.root_disk = match self.measures.unwrap_or_default().root_disk() {
            v1::RootDisk::Unspecified => RootDisk::Unknown,
            v1::RootDisk::HasRoom => RootDisk::HasRoom,
            v1::RootDisk::Full => RootDisk::Full,
            v1::RootDisk::Unwritable => RootDisk::Unwritable,
        };
        observed.cpu_used_permille = self.measures.map_or(0, |measures| measures.cpu_used_permille);
    }
}

/// A node as shown to operators.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub silent_ms: u64,
    pub has_session: bool,
    pub measures: Option<v1::NodeMeasures>,
}

/// Milliseconds on some clock.
pub type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

pub struct SessionTable {
    clock: Clock,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    leading_since_ms: u64,
    pause_detector: PauseDetector,
    streams: u64,
    entries: BTreeMap<NodeId, Entry>,
    /// The sessions whose loss has been proposed, which are never acknowledged again. A node may be
    /// here without an entry, because it has not reached this leader yet.
    fenced: BTreeMap<NodeId, Session>,
    /// Nodes whose registration is being proposed, and since when. They send no heartbeats until
    /// their stream is open.
    registering_since_ms: BTreeMap<NodeId, u64>,
    /// Requests for logs that the node has not answered yet, by number.
    log_reads: BTreeMap<u64, (NodeId, oneshot::Sender<v1::LogPart>)>,
    last_log_read: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatResult {
    Unchanged,
    /// A slot, generation or phase has changed, so the control loop should run.
    Changed,
    /// This stream has been replaced and should end.
    Replaced,
}

pub struct SessionHandle {
    pub stream: u64,
    pub desired: watch::Receiver<Option<v1::Desired>>,
    /// Requests for parts of logs, to send to the agent.
    pub log_reads: mpsc::Receiver<v1::ReadLog>,
}

impl Default for SessionTable {
    /// Uses this process's monotonic clock.
    fn default() -> Self {
        let started = Instant::now();
        Self::on(Box::new(move || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX)))
    }
}

impl SessionTable {
    /// The clock must never go back.
    pub fn on(clock: Clock) -> Self {
        Self { clock, inner: Mutex::default() }
    }

    pub fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    /// The pause detector calls this regularly, so that silence during a pause does not count.
    pub fn record_tick(&self, lease_ms: u64) {
        let now = self.now_ms();
        self.lock().pause_detector.record_tick(now, lease_ms);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a term of leadership, and forgets everything from earlier ones.
    pub fn begin_term(&self) {
        let now = self.now_ms();
        let mut inner = self.lock();
        inner.entries.clear();
        inner.fenced.clear();
        inner.registering_since_ms.clear();
        inner.leading_since_ms = now;
    }

    /// Forgets the nodes that `state` has removed. A session that is newer than `state` stays.
    pub fn forget_removed(&self, state: &ClusterState) {
        let now = self.now_ms();
        let is_known = |node: &NodeId, session: Session| {
            state.nodes.contains_key(node) || session.0 > state.revision.0
        };

        let mut inner = self.lock();
        inner.entries.retain(|node, entry| is_known(node, entry.session));
        inner.fenced.retain(|node, session| is_known(node, *session));
        inner.registering_since_ms.retain(|node, since_ms| {
            state.nodes.contains_key(node) || now.saturating_sub(*since_ms) < REGISTRATION_MS
        });
    }

    /// This must be called before the registration of a node is proposed. Until its stream is open,
    /// the node has no session here, or only the old one, and would count as silent.
    pub fn mark_registering(&self, node: &NodeId) {
        let now = self.now_ms();
        self.lock().registering_since_ms.insert(node.clone(), now);
    }

    /// Opens a session for a verified node, unless the loss of that session is being proposed.
    pub fn open(&self, node: &NodeId, session: Session) -> Option<SessionHandle> {
        let now = self.now_ms();
        let mut inner = self.lock();
        inner.streams += 1;
        let stream = inner.streams;
        if inner.fenced.get(node) == Some(&session) {
            return None;
        }
        let (desired, receiver) = watch::channel(None);
        let (log_reads, requested) = mpsc::channel(LOG_READS);
        let old = inner.entries.remove(node);
        // The lease from the old stream still runs, and `fence` must know that.
        let last_ack_ms = old.as_ref().and_then(|old| old.last_ack_ms);
        let reported_ms = old.as_ref().map_or(0, |old| old.reported_ms);
        let (slots, measures, notice, doubts) =
            old.map(|old| (old.slots, old.measures, old.notice, old.doubts)).unwrap_or_default();
        let entry = Entry {
            session,
            stream,
            last_heartbeat_ms: now,
            last_ack_ms,
            connected: true,
            slots,
            reported_ms,
            measures,
            notice,
            doubts,
            desired,
            log_reads,
        };
        inner.entries.insert(node.clone(), entry);
        inner.registering_since_ms.remove(node);
        Some(SessionHandle { stream, desired: receiver, log_reads: requested })
    }

    /// Asks a node's agent for a part of a slot's log. Returns `None` if it does not answer.
    pub async fn read_log(
        &self,
        node: &NodeId,
        slot: v1::SlotRef,
        after: Option<String>,
    ) -> Option<v1::LogPart> {
        let (number, answer) = {
            let mut inner = self.lock();
            inner.last_log_read += 1;
            let number = inner.last_log_read;
            let entry = inner.entries.get(node).filter(|entry| entry.connected)?;
            entry.log_reads.try_send(v1::ReadLog { number, slot: Some(slot), after }).ok()?;
            let (sender, answer) = oneshot::channel();
            inner.log_reads.insert(number, (node.clone(), sender));
            (number, answer)
        };
        let part = timeout(LOG_TIMEOUT, answer).await;
        self.lock().log_reads.remove(&number);
        part.ok()?.ok()
    }

    /// Delivers an agent's answer to [`Self::read_log`].
    pub fn log_part(&self, node: &NodeId, part: v1::LogPart) {
        let mut inner = self.lock();
        if inner.log_reads.get(&part.number).is_some_and(|(asked_node, _)| asked_node == node)
            && let Some((_, waiting)) = inner.log_reads.remove(&part.number)
        {
            // The operator's call may have ended.
            let _ = waiting.send(part);
        }
    }

    /// Records that the stream has ended. The node may reconnect.
    pub fn close(&self, node: &NodeId, stream: u64) {
        if let Some(entry) =
            self.lock().entries.get_mut(node).filter(|entry| entry.stream == stream)
        {
            entry.connected = false;
        }
    }

    pub fn record_heartbeat(
        &self,
        node: &NodeId,
        stream: u64,
        slots: BTreeMap<SlotId, v1::SlotObservation>,
        measures: Option<v1::NodeMeasures>,
    ) -> HeartbeatResult {
        let now = self.now_ms();
        let mut inner = self.lock();
        let Some(entry) = inner.entries.get_mut(node).filter(|entry| entry.stream == stream) else {
            return HeartbeatResult::Replaced;
        };
        entry.last_heartbeat_ms = now;
        entry.reported_ms = now;
        let changed = entry.slots.len() != slots.len()
            || entry.slots.iter().zip(&slots).any(|((old_id, old), (new_id, new))| {
                old_id != new_id || old.generation != new.generation || old.phase != new.phase
            });
        entry.slots = slots;
        entry.measures = measures.or(entry.measures.take());
        if changed { HeartbeatResult::Changed } else { HeartbeatResult::Unchanged }
    }

    pub fn record_doubts(&self, node: &NodeId, doubts: Doubts) {
        if let Some(entry) = self.lock().entries.get_mut(node) {
            entry.doubts = doubts;
        }
    }

    /// Records the notice in a node's heartbeat. Returns whether it differs from the last one.
    pub fn record_notice(&self, node: &NodeId, notice: v1::Notice) -> bool {
        let notice = match notice {
            v1::Notice::Unspecified => None,
            v1::Notice::Rebalance => Some(Notice::Rebalance),
            v1::Notice::Maintenance => Some(Notice::Maintenance),
            v1::Notice::Spot => Some(Notice::Spot),
            v1::Notice::Terminating => Some(Notice::Terminating),
        };
        let mut inner = self.lock();
        let entry = inner.entries.get_mut(node);
        entry.is_some_and(|entry| std::mem::replace(&mut entry.notice, notice) != notice)
    }

    /// This must be called before an acknowledgement. Returns false if the session is fenced or
    /// replaced, because then nothing may be acknowledged.
    pub fn acknowledge(&self, node: &NodeId, stream: u64) -> bool {
        let now = self.now_ms();
        let mut inner = self.lock();
        let fenced_session = inner.fenced.get(node).copied();
        let Some(entry) = inner.entries.get_mut(node).filter(|entry| entry.stream == stream) else {
            return false;
        };
        if fenced_session == Some(entry.session) {
            return false;
        }
        entry.last_ack_ms = Some(now);
        true
    }

    /// Fences a session before its loss is proposed, so it is never acknowledged again. Returns
    /// false and does nothing if the session was acknowledged after `last_ack_ms`, the value that
    /// the decision was based on, because then its lease ends later.
    pub fn fence(&self, node: &NodeId, session: Session, last_ack_ms: Option<u64>) -> bool {
        let mut inner = self.lock();
        if inner.entries.get(node).is_some_and(|entry| entry.last_ack_ms != last_ack_ms) {
            return false;
        }
        inner.fenced.insert(node.clone(), session);
        true
    }

    /// Publishes each desired set whose content has changed. A node without slots gets no list of
    /// members, because it would be sent at every move.
    pub fn publish<'old_id>(
        &self,
        nodes: impl Iterator<Item = &'old_id NodeId>,
        mut desired_state: DesiredState,
    ) {
        let mut inner = self.lock();
        for node in nodes {
            let Some(entry) = inner.entries.get_mut(node) else { continue };
            let assignments = desired_state.assignments.remove(node).unwrap_or_default();
            let members: &[v1::Member] =
                if assignments.is_empty() { &[] } else { &desired_state.members };
            entry.desired.send_if_modified(|current| {
                let is_unchanged = current
                    .as_ref()
                    .is_some_and(|old| old.assignments == assignments && old.members == members);
                if !is_unchanged {
                    *current = Some(v1::Desired {
                        term: desired_state.term,
                        revision: desired_state.revision,
                        assignments,
                        members: members.to_vec(),
                    });
                }
                !is_unchanged
            });
        }
    }

    pub fn connected(&self) -> usize {
        self.lock().entries.values().filter(|entry| entry.connected).count()
    }

    /// Whether each of `nodes` has an open stream and has been silent for at most `silent_ms`. A
    /// terminated instance closes its stream long before its silence is noticed.
    pub fn all_heard<'old_id>(
        &self,
        mut nodes: impl Iterator<Item = &'old_id NodeId>,
        silent_ms: u64,
    ) -> bool {
        let now = self.now_ms();
        let inner = self.lock();
        nodes.all(|node| {
            inner.entries.get(node).is_some_and(|entry| {
                entry.connected && now.saturating_sub(entry.last_heartbeat_ms) <= silent_ms
            })
        })
    }

    /// Copies this memory into `obs`. For each slot only its holder's report of the held
    /// generation counts.
    pub fn observe(&self, state: &ClusterState, obs: &mut Observations) {
        obs.now_ms = self.now_ms();
        let inner = self.lock();
        obs.running_since_ms = inner.pause_detector.running_since_ms(obs.now_ms, obs.lease_ms);
        obs.leading_since_ms = inner.leading_since_ms;
        for (node, entry) in &inner.entries {
            entry.observe(obs.nodes.entry(node.clone()).or_default());
            for (slot, report) in &entry.slots {
                let generation = Generation(report.generation);
                if state.slots.get(slot).is_some_and(|held| {
                    held.holder.as_ref() == Some(node) && held.generation == generation
                }) {
                    let observed = ObservedSlot {
                        reported_ms: entry.reported_ms,
                        generation,
                        phase: phase(report.phase()),
                        consecutive_exits: report.consecutive_exits,
                        facts: report.facts.clone().into_iter().collect(),
                        recent_hangs: report.recent_hangs,
                        last_exit: last_exit(node, report),
                        volume: read_volume_space(report),
                        has_damaged_data: report
                            .last_exit
                            .as_ref()
                            .is_some_and(|exit| exit.has_damaged_data),
                    };
                    obs.slots.insert(slot.clone(), observed);
                }
            }
        }
        for (node, registering_since_ms) in &inner.registering_since_ms {
            let observed = obs.nodes.entry(node.clone()).or_default();
            observed.last_heartbeat_ms =
                observed.last_heartbeat_ms.max(Some(*registering_since_ms));
        }
    }

    pub fn report(&self, node: &NodeId, slot: &SlotId) -> Option<v1::SlotObservation> {
        self.lock().entries.get(node)?.slots.get(slot).cloned()
    }

    pub fn view(&self, node: &NodeId) -> NodeView {
        let now = self.now_ms();
        let inner = self.lock();
        let Some(entry) = inner.entries.get(node) else { return NodeView::default() };
        NodeView {
            silent_ms: now.saturating_sub(entry.last_heartbeat_ms),
            has_session: true,
            measures: entry.measures,
        }
    }
}

fn read_volume_space(report: &v1::SlotObservation) -> Option<VolumeSpace> {
    let v1::VolumeSpace { free_bytes, total_bytes } = report.volume?;
    let is_plausible = total_bytes > 0 && free_bytes <= total_bytes;
    is_plausible.then_some(VolumeSpace { free_bytes, total_bytes })
}

fn last_exit(node: &NodeId, report: &v1::SlotObservation) -> Option<Exit> {
    let exit = report.last_exit.as_ref()?;
    Some(Exit {
        node: node.clone(),
        generation: Generation(report.generation),
        number: exit.number,
        unix_ms: exit.unix_ms,
        end: match &exit.end {
            Some(v1::exit::End::Code(code)) => End::Code(*code),
            Some(v1::exit::End::Signal(name)) => End::Signal(ExternalText::new(name)),
            Some(v1::exit::End::LeaseExpired(_)) => End::LeaseExpired,
            Some(v1::exit::End::Hung(_)) => End::Hung,
            Some(v1::exit::End::NotStarted(error)) => End::NotStarted(ExternalText::new(error)),
            None => End::Unknown,
        },
        log: exit.log.lines().map(ExternalText::new).collect(),
    })
}

fn phase(phase: v1::Phase) -> Phase {
    match phase {
        v1::Phase::Unspecified => Phase::Unknown,
        v1::Phase::Waiting => Phase::Waiting,
        v1::Phase::Starting => Phase::Starting,
        v1::Phase::Healthy => Phase::Healthy,
        v1::Phase::Unhealthy => Phase::Unhealthy,
        v1::Phase::Stopping => Phase::Stopping,
        v1::Phase::Stopped => Phase::Stopped,
        v1::Phase::Backoff => Phase::Backoff,
    }
}

#[cfg(test)]
mod tests;
