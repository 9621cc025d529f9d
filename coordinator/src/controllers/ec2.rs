//! Reconciles AWS with the cluster state: reads instance states, which prove terminations;
//! terminates lost nodes; moves volumes with their slots; publishes the list of brokers on S3. Each
//! round compares the state with AWS and takes the next step. Every call may be repeated.

mod stuck_volumes;
mod transitions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde_json::json;
use tracing::{info, warn};
use vp_aws::{
    ec2::{InstanceState, VolumeState},
    error::CloudError,
};
use vp_cluster::{
    ClusterState, Command, Ec2State, Membership, NodeId, ObservedNode, ObservedVolume, SlotId,
    VolumeId, Zone, failure_detector, planner, status::BrokerList,
};
use vp_common::ports::KAFKA_PORT;

use vp_proto::v1::{self, Phase};

use self::transitions::Transitions;
use super::region::Region;
use crate::leader::Leader;

/// The time between rounds, most of which find nothing to do.
pub const INTERVAL: Duration = Duration::from_millis(250);
/// All instances and volumes are described this often.
const VERIFY_INTERVAL_MS: u64 = 10_000;
/// They are described this often while something is in doubt.
const DOUBT_INTERVAL_MS: u64 = 1000;
/// A node that has missed its heartbeat by this much is in doubt, although it is not lost yet.
const DOUBT_AFTER_MS: u64 = 500;
/// A termination without effect is requested again after this time.
const TERMINATE_AGAIN_MS: u64 = 5000;
/// A volume that EC2 has not listed as usable for this time is lost. EC2's answers are only
/// eventually consistent, so a new volume can be missing for seconds.
const UNLISTED_MS: u64 = 300_000;
/// A volume in the state `error` is lost sooner, because EBS cannot recover its data.
const FAILED_MS: u64 = 60_000;

pub struct Ec2Controller {
    pub leader: Arc<Leader>,
    pub region: Arc<dyn Region>,
}

/// What the controller remembers within one Raft term. Times are on the session table's clock.
#[derive(Default)]
pub struct LoopState {
    termination_ms: BTreeMap<NodeId, u64>,
    published: Option<String>,
    /// Since when EC2 has not listed these volumes as usable.
    unlisted: BTreeMap<String, u64>,
    transitions: Transitions,
    verified_ms: Option<u64>,
}

impl LoopState {
    /// Takes the volumes that EC2 does not list as usable now, and returns those that are lost.
    fn find_lost(
        &mut self,
        unlisted: impl Iterator<Item = String>,
        now_ms: u64,
    ) -> impl Iterator<Item = VolumeId> {
        let since = |id: String| {
            let since_ms = self.unlisted.get(&id).copied().unwrap_or(now_ms);
            (id, since_ms)
        };
        self.unlisted = unlisted.map(since).collect();
        let gone = self.unlisted.iter().filter(move |(_, since)| **since + UNLISTED_MS <= now_ms);
        gone.map(|(id, _)| VolumeId(id.clone()))
    }
}

impl Ec2Controller {
    /// Runs for ever, but does nothing while another coordinator leads.
    pub async fn run(self) {
        let mut loop_state = LoopState::default();
        loop {
            loop_state = self.run_once(loop_state).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Runs one round if this coordinator leads, and returns the state for the next round.
    pub async fn run_once(&self, mut loop_state: LoopState) -> LoopState {
        if !self.leader.leads() {
            return LoopState::default();
        }
        self.reconcile(&mut loop_state).await;
        loop_state
    }

    async fn reconcile(&self, loop_state: &mut LoopState) {
        let state = self.leader.state();
        let now_ms = self.leader.sessions.now_ms();
        let interval_ms =
            if self.is_in_doubt(&state) { DOUBT_INTERVAL_MS } else { VERIFY_INTERVAL_MS };
        if loop_state.verified_ms.is_none_or(|last| now_ms.saturating_sub(last) >= interval_ms) {
            loop_state.verified_ms = Some(now_ms);
            self.describe_instances(&state).await;
            self.terminate_lost(&state, loop_state).await;
            self.describe_volumes(&state, loop_state).await;
            self.move_volumes(&state, loop_state).await;
        }
        self.publish_brokers(&state, loop_state).await;
    }

    /// Counts the call if it failed.
    fn track_error<T>(&self, result: Result<T, CloudError>) -> Result<T, CloudError> {
        result.inspect_err(|_| {
            self.leader.counters.ec2_errors.inc();
        })
    }

    /// Whether EC2's answer may matter now: a node is silent or lost, a volume is not where it
    /// belongs, or the last call failed.
    fn is_in_doubt(&self, state: &ClusterState) -> bool {
        let silent_ms = self.leader.settings.user_data.lease_ms / 4 + DOUBT_AFTER_MS;
        !self.leader.sessions.all_heard(state.nodes.keys(), silent_ms)
            || state.nodes.values().any(|node| !node.is_live())
            || self.volumes_pending(state)
            || self.leader.external.lock().ec2_failing_since.is_some()
    }

    fn volumes_pending(&self, state: &ClusterState) -> bool {
        let external = self.leader.external.lock();
        state.slots.iter().any(|(id, slot)| {
            let owns = state.needs_volume(id);
            let (Some(holder), true) = (&slot.holder, owns) else { return owns };
            let attached_to =
                slot.volume.as_ref().and_then(|volume| external.observed.volumes.get(&volume.id));
            attached_to != Some(&ObservedVolume::AttachedTo(holder.clone()))
        })
    }

    async fn describe_instances(&self, state: &ClusterState) {
        self.leader.external.lock().observed.nodes.retain(|id, _| state.nodes.contains_key(id));
        if state.nodes.is_empty() {
            return;
        }
        let ids: Vec<String> = state.nodes.keys().map(|node| node.0.clone()).collect();
        match self.track_error(self.region.describe_instances(&ids).await) {
            Ok(described) => {
                let mut changed = false;
                let mut external = self.leader.external.lock();
                external.ec2_failing_since = None;
                external.unlisted = state.nodes.keys().cloned().collect();
                for instance in described {
                    let node = NodeId(instance.id);
                    external.unlisted.remove(&node);
                    let observed = ObservedNode {
                        instance: translate(instance.state),
                        ..ObservedNode::default()
                    };
                    changed |=
                        external.observed.nodes.insert(node, observed.clone()) != Some(observed);
                }
                drop(external);
                if changed {
                    self.leader.wake.notify_one();
                }
            }
            // A failed call proves nothing, so the earlier observations stay.
            Err(error) => {
                warn!(%error, "instances not described");
                let now_ms = self.leader.sessions.now_ms();
                let mut external = self.leader.external.lock();
                let since_ms =
                    external.ec2_failing_since.as_ref().map_or(now_ms, |(since_ms, _)| *since_ms);
                external.ec2_failing_since = Some((since_ms, error.to_string()));
            }
        }
    }

    /// Terminates a lost node's instance through its group, which then starts a replacement.
    async fn terminate_lost(&self, state: &ClusterState, loop_state: &mut LoopState) {
        loop_state.termination_ms.retain(|node, _| state.nodes.contains_key(node));
        for id in failure_detector::to_terminate(state, &self.leader.observations()) {
            let now_ms = self.leader.sessions.now_ms();
            if loop_state.termination_ms.get(id).is_some_and(|termination_ms| {
                now_ms.saturating_sub(*termination_ms) < TERMINATE_AGAIN_MS
            }) {
                continue;
            }
            loop_state.termination_ms.insert(id.clone(), now_ms);
            match self.track_error(self.region.terminate_in_group(&id.0).await) {
                Ok(()) => info!(node = %id, "lost instance terminated"),
                Err(error) => warn!(node = %id, %error, "lost instance not terminated yet"),
            }
        }
    }

    async fn describe_volumes(&self, state: &ClusterState, loop_state: &mut LoopState) {
        let owned: Vec<String> = state
            .slots
            .values()
            .filter_map(|slot| Some(slot.volume.as_ref()?.id.0.clone()))
            .collect();
        if owned.is_empty() {
            return;
        }
        match self.track_error(self.region.describe_volumes(&owned).await) {
            Ok(described) => {
                let now_ms = self.leader.sessions.now_ms();
                let stuck = loop_state.transitions.find_stuck(&described, now_ms);
                // EBS cannot recover the data of a failed volume, and an unfinished one has none.
                let usable = described.iter().filter(|volume| {
                    !matches!(volume.state, VolumeState::Error | VolumeState::Creating)
                });
                let listed: BTreeSet<String> = usable.map(|volume| volume.id.clone()).collect();
                let mut volumes: BTreeMap<VolumeId, ObservedVolume> = BTreeMap::new();
                for volume in described {
                    let since_ms = loop_state.unlisted.get(&volume.id);
                    let has_lasted = since_ms.is_some_and(|since| since + FAILED_MS <= now_ms);
                    let observed = match (volume.attached_to, volume.state) {
                        (_, VolumeState::Deleted | VolumeState::Deleting) => ObservedVolume::Gone,
                        (_, VolumeState::Error) if has_lasted => ObservedVolume::Gone,
                        (_, VolumeState::Error) => ObservedVolume::Failing,
                        (Some(instance), _) if volume.settled => {
                            ObservedVolume::AttachedTo(NodeId(instance))
                        }
                        // It is being attached or detached, so no slot starts on it meanwhile.
                        (Some(_), _) => continue,
                        (None, VolumeState::Available) => ObservedVolume::Available,
                        (None, _) => continue,
                    };
                    volumes.insert(VolumeId(volume.id), observed);
                }
                let unlisted = owned.into_iter().filter(|id| !listed.contains(id));
                let gone = loop_state.find_lost(unlisted, now_ms);
                volumes.extend(gone.map(|id| (id, ObservedVolume::Gone)));
                self.record_volumes(volumes);
                for volume in stuck {
                    self.detach_stuck(&volume).await;
                }
            }
            Err(error) => warn!(%error, "volumes not described"),
        }
    }

    fn record_volumes(&self, volumes: BTreeMap<VolumeId, ObservedVolume>) {
        let mut external = self.leader.external.lock();
        if external.observed.volumes != volumes {
            external.observed.volumes = volumes;
            self.leader.wake.notify_one();
        }
    }

    async fn move_volumes(&self, state: &ClusterState, loop_state: &LoopState) {
        for (id, zone) in planner::slots_without_volume(state) {
            self.create_volume(state, id, zone).await;
        }
        let is_live = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.is_live());
        for (id, slot) in &state.slots {
            if !state.needs_volume(id) {
                continue;
            }
            let observed = slot.volume.as_ref().and_then(|volume| {
                self.leader.external.lock().observed.volumes.get(&volume.id).cloned()
            });
            match (&slot.volume, state.holder(slot), observed) {
                (Some(volume), Some((holder, _)), Some(ObservedVolume::Available)) => {
                    match self.track_error(self.attach(&volume.id, holder, loop_state).await) {
                        Ok(()) => {
                            info!(
                                slot = %id, volume = %volume.id, node = %holder,
                                "attaching volume"
                            );
                            // The slot starts when EC2 describes the volume as attached.
                            self.leader.external.lock().observed.volumes.remove(&volume.id);
                        }
                        Err(error) => {
                            warn!(
                                slot = %id, volume = %volume.id, %error,
                                "volume not attached yet"
                            )
                        }
                    }
                }
                // The slot has left a node that still runs, so the volume must be detached. EC2
                // itself detaches the volumes of terminated instances.
                (Some(volume), holder, Some(ObservedVolume::AttachedTo(attached_to)))
                    if is_live(&attached_to)
                        && holder.is_none_or(|(holder, _)| *holder != attached_to) =>
                {
                    // Removes the observation before the last check. So the start gate stays closed
                    // until EC2 is asked again, even for a slot that is assigned after the check.
                    self.leader.external.lock().observed.volumes.remove(&volume.id);
                    if !self.is_volume_unused(id, &volume.id, &attached_to).await {
                        continue;
                    }
                    match self.track_error(
                        self.region.detach_volume(&volume.id.0, &attached_to.0, false).await,
                    ) {
                        Ok(()) => {
                            info!(
                                slot = %id, volume = %volume.id, node = %attached_to,
                                "detaching volume"
                            )
                        }
                        Err(error) => {
                            warn!(
                                slot = %id, volume = %volume.id, %error,
                                "volume not detached yet"
                            )
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Attaches a volume under the first free device name. Only EC2 knows which are taken, because
    /// a node may still have a volume that a slot left behind.
    async fn attach(
        &self,
        volume: &VolumeId,
        holder: &NodeId,
        loop_state: &LoopState,
    ) -> Result<(), CloudError> {
        // An attachment hangs if the kernel has not released its name, so a retry takes another.
        let mut names: Vec<String> = device_names().collect();
        let first = loop_state.transitions.timeouts % names.len();
        names.rotate_left(first);

        let mut result = Ok(());
        for name in names {
            result = self.region.attach_volume(&volume.0, &holder.0, &name).await;
            if !result.as_ref().is_err_and(is_taken) {
                break;
            }
        }
        result
    }

    /// Whether a quorum confirms that this coordinator leads, and the volume's slot has left the
    /// node `attached_to`. This is checked immediately before a volume is detached, because a
    /// leader that was paused has an old state, and could detach the volume of a running process.
    async fn is_volume_unused(
        &self,
        slot: &SlotId,
        volume: &VolumeId,
        attached_to: &NodeId,
    ) -> bool {
        if self.leader.raft.read_index().await.is_err() {
            return false;
        }
        // After a restore the state may be older than what the node runs.
        if self.may_run(slot, attached_to) {
            return false;
        }
        let state = self.leader.state();
        let owner = state
            .slots
            .get(slot)
            .filter(|slot| slot.volume.as_ref().is_some_and(|kept| kept.id == *volume));
        owner.is_some_and(|slot| slot.holder.as_ref() != Some(attached_to))
    }

    /// Whether the agent of `node` reports a process of the slot, or has not been heard.
    fn may_run(&self, slot: &SlotId, node: &NodeId) -> bool {
        let runs = |report: v1::SlotObservation| {
            matches!(
                report.phase(),
                Phase::Starting | Phase::Healthy | Phase::Unhealthy | Phase::Stopping
            )
        };
        let sessions = &self.leader.sessions;
        !sessions.view(node).has_session || sessions.report(node, slot).is_some_and(runs)
    }

    async fn create_volume(&self, state: &ClusterState, id: &SlotId, zone: &Zone) {
        let Some(slot) = state.slots.get(id) else { return };
        let cluster = &self.leader.settings.user_data.cluster;
        // Generations begin again in a new incarnation. EC2 allows 64 characters.
        let token = format!("{}/{id}/{}", self.leader.cluster_id, slot.generation);
        let token = vp_common::snapshot::sha256(token.as_bytes());
        let tags: BTreeMap<String, String> = [
            ("Name", format!("{cluster} {id}")),
            (vp_aws::CLUSTER_TAG, cluster.clone()),
            (vp_aws::ec2::SLOT_TAG, id.to_string()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into();
        match self.track_error(self.region.create_volume(&zone.0, &tags, &token).await) {
            Ok(volume) => {
                let created = Command::VolumeCreated {
                    slot: id.clone(),
                    generation: slot.generation,
                    volume: VolumeId(volume),
                    zone: zone.clone(),
                };
                if let Err(error) = self.leader.propose(created).await {
                    warn!(slot = %id, %error, "volume not recorded yet");
                }
            }
            Err(error) => warn!(slot = %id, %error, "volume not created yet"),
        }
    }

    /// Publishes the brokers' addresses for clients outside the cluster.
    async fn publish_brokers(&self, state: &ClusterState, loop_state: &mut LoopState) {
        let kafka =
            state.slots.iter().filter(|(id, _)| state.has_membership(id, Membership::Kafka));
        let brokers: BTreeSet<String> = kafka
            .filter_map(|(_, slot)| Some(format!("{}:{KAFKA_PORT}", state.holder(slot)?.1.address)))
            .collect();
        let list = json!(brokers).to_string();
        if brokers.is_empty() || loop_state.published.as_ref() == Some(&list) {
            return;
        }
        // A former leader that was paused has an old list.
        if self.leader.raft.read_index().await.is_err() {
            return;
        }
        let record = BrokerList { brokers: Vec::from_iter(brokers), revision: state.revision.0 };
        match self.region.publish_brokers(record.revision, json!(record).to_string()).await {
            Ok(()) => {
                info!(brokers = %list, "broker addresses published");
                loop_state.published = Some(list);
            }
            Err(error) => warn!(%error, "broker addresses not published yet"),
        }
    }
}

/// Lists the device names that EC2 allows for volumes.
fn device_names() -> impl Iterator<Item = String> {
    ('f'..='p')
        .map(|letter| format!("/dev/sd{letter}"))
        .chain(('a'..='z').map(|letter| format!("/dev/xvdb{letter}")))
}

/// EC2 has no error code of its own for "Attachment point /dev/sdf is already in use".
fn is_taken(error: &CloudError) -> bool {
    matches!(
        error,
        CloudError::Invalid { code, reason, .. }
            if code == "InvalidParameterValue" && reason.contains("already in use")
    )
}

pub(crate) fn translate(state: InstanceState) -> Ec2State {
    match state {
        InstanceState::Pending => Ec2State::Pending,
        InstanceState::Running => Ec2State::Running,
        InstanceState::ShuttingDown => Ec2State::ShuttingDown,
        InstanceState::Terminated => Ec2State::Terminated,
        InstanceState::Stopping | InstanceState::Stopped | InstanceState::Unknown => {
            Ec2State::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_gone_only_when_no_answer_has_listed_it_for_minutes() {
        let mut state = LoopState::default();
        let mut gone = |unlisted: &[&str], now_ms| {
            let unlisted = unlisted.iter().map(|id| (*id).to_owned());
            state.find_lost(unlisted, now_ms).map(|id| id.0).collect::<Vec<_>>()
        };
        assert!(gone(&["vol-1", "vol-2"], 0).is_empty());
        assert!(gone(&["vol-1"], UNLISTED_MS - 1).is_empty());
        assert_eq!(gone(&["vol-1", "vol-2"], UNLISTED_MS), ["vol-1"]);
    }
}
