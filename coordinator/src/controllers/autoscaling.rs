//! Reconciles the Auto Scaling groups with the cluster state: reads them and their launch
//! templates, and makes the calls that [`groups::plan_calls`] decides. Every call is idempotent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tracing::{info, warn};
use vp_aws::{autoscaling::AutoScalingGroup, error::CloudError};
use vp_cluster::{
    ClusterState, Group, InstanceLifecycle, Launch, NodeId, ObservedAutoScalingGroup,
    ObservedInstance, Zone,
    groups::{self, Call},
};

use super::region::Region;
use crate::{catalogue, leader::Leader};

/// The time between rounds. It can be short, because most rounds make no call to AWS.
pub const INTERVAL: Duration = Duration::from_millis(200);
/// The groups are described this often while they are settled.
const DESCRIBE_INTERVAL_MS: u64 = 5000;
/// The groups are described this often while something is changing.
const CHANGING_INTERVAL_MS: u64 = 1000;
/// A launch template is read this often, except during a resize.
const TEMPLATE_INTERVAL_MS: u64 = 30_000;
/// After a failed call, its group backs off for this time, which doubles with each further failure.
const FIRST_PAUSE_MS: u64 = 1000;
const LONGEST_PAUSE_MS: u64 = 8000;
/// More calls wait for the next round, so that the groups are described in between.
const CALLS_PER_ROUND: usize = 32;

type Observed = BTreeMap<String, ObservedAutoScalingGroup>;

pub struct AutoScalingController {
    pub leader: Arc<Leader>,
    pub region: Arc<dyn Region>,
}

/// What the controller remembers within one Raft term. Times are on the session table's clock.
#[derive(Default)]
pub struct LoopState {
    described_ms: Option<u64>,
    /// Whether the latest attempt to describe the groups succeeded.
    is_current: bool,
    /// When each launch template was read.
    template_ms: BTreeMap<String, u64>,
    /// The number of vCPUs of each instance type that has been looked up.
    vcpus: BTreeMap<String, u32>,
    /// The groups whose latest call failed.
    failures: BTreeMap<String, Failure>,
}

struct Failure {
    error: String,
    at_ms: u64,
    pause_ms: u64,
}

impl LoopState {
    fn back_off(&mut self, name: &str, error: &str, now_ms: u64) {
        let pause_ms = match self.failures.get(name) {
            Some(previous) => LONGEST_PAUSE_MS.min(2 * previous.pause_ms),
            None => FIRST_PAUSE_MS,
        };
        let failure = Failure { error: error.to_owned(), at_ms: now_ms, pause_ms };
        self.failures.insert(name.to_owned(), failure);
    }

    /// A failed call may have had an effect, so its group is described again before the next one.
    fn is_paused(&self, name: &str) -> bool {
        let failure = self.failures.get(name);
        failure.is_some_and(|failure| self.described_ms < Some(failure.at_ms + failure.pause_ms))
    }
}

impl AutoScalingController {
    /// Runs forever, but does nothing while another coordinator leads.
    pub async fn run(self) {
        let mut loop_state = LoopState::default();
        loop {
            loop_state = self.run_once(loop_state).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Runs one round if this coordinator leads, and returns the state for the next round.
    pub async fn run_once(&self, mut loop_state: LoopState) -> LoopState {
        let state = self.leader.state();
        if !self.leader.leads() || state.spec.groups.is_empty() {
            return LoopState::default();
        }

        let now_ms = self.leader.sessions.now_ms();
        let is_changing = !loop_state.is_current || self.is_changing(&state);
        let interval_ms = if is_changing { CHANGING_INTERVAL_MS } else { DESCRIBE_INTERVAL_MS };
        if loop_state.described_ms.is_none_or(|last| now_ms.saturating_sub(last) >= interval_ms) {
            loop_state.described_ms = Some(now_ms);
            self.observe(&state, &mut loop_state).await;
        }

        if loop_state.is_current {
            self.make_calls(&mut loop_state).await;
        }
        loop_state
    }

    /// Counts a failed call in the metrics, and turns its error into AWS's message.
    fn track_error<T>(&self, result: Result<T, CloudError>) -> Result<T, String> {
        result.map_err(|error| {
            self.leader.counters.ec2_errors.inc();
            error.to_string()
        })
    }

    /// Whether AWS's next response may differ from the last one, or a decision waits for it.
    fn is_changing(&self, state: &ClusterState) -> bool {
        let external = self.leader.external.lock();
        let observed = &external.observed.auto_scaling;
        let is_settled = |observation: &ObservedAutoScalingGroup| {
            let serves = |(id, instance): (&NodeId, &ObservedInstance)| {
                instance.lifecycle == InstanceLifecycle::InService
                    && (observation.group == Group::Coordinators || state.nodes.contains_key(id))
            };
            observation.error.is_none()
                && observation.instances.len() == observation.desired as usize
                && observation.instances.iter().all(serves)
                && !state.is_resizing(observation.group)
        };

        observed.is_empty()
            || !observed.values().all(is_settled)
            || !state.nodes.values().all(|node| node.stays())
    }

    async fn observe(&self, state: &ClusterState, loop_state: &mut LoopState) {
        let places = locate_groups(&self.leader, state);
        let names: Vec<String> = places.keys().cloned().collect();
        let before = self.leader.external.lock().observed.auto_scaling.clone();
        let described = self.track_error(self.region.describe_groups(&names).await);
        loop_state.is_current = described.is_ok();

        let mut observed = Observed::new();
        match described {
            Ok(descriptions) => {
                for description in descriptions {
                    let Some(place) = places.get(&description.name) else { continue };
                    let previous = before.get(&description.name);
                    let mut observation = translate(&description, place, previous);
                    let details = self
                        .add_details(state, &description.name, &mut observation, loop_state)
                        .await;
                    let failure = loop_state.failures.get(&description.name);
                    observation.error =
                        failure.map(|failure| failure.error.clone()).or(details.err());
                    observed.insert(description.name, observation);
                }
            }
            // A failed call proves nothing, so the earlier observations stay.
            Err(error) => {
                warn!(error, "Auto Scaling groups not described");
                observed.clone_from(&before);
                for observation in observed.values_mut() {
                    observation.error = Some(error.clone());
                }
            }
        }

        let changed = observed != before;
        self.leader.external.lock().observed.auto_scaling = observed;
        if changed {
            self.leader.wake.notify_one();
        }
    }

    /// Adds what needs further calls. The error is that of a call or of the group's latest launch.
    async fn add_details(
        &self,
        state: &ClusterState,
        name: &str,
        observation: &mut ObservedAutoScalingGroup,
        loop_state: &mut LoopState,
    ) -> Result<(), String> {
        self.read_template(state, name, observation, loop_state).await?;
        // All types of a group have the same number of vCPUs.
        let first_type = observation.template.iter().flat_map(Launch::instance_types).next();
        if let Some(instance_type) = first_type {
            if !loop_state.vcpus.contains_key(instance_type) {
                let description =
                    self.track_error(self.region.instance_type(instance_type).await)?;
                let description =
                    description.ok_or_else(|| format!("there is no type {instance_type}"))?;
                loop_state.vcpus.insert(instance_type.to_owned(), description.vcpus);
            }
            observation.vcpus = loop_state.vcpus.get(instance_type).copied();
        }

        // A node reports its type and image itself.
        let is_needed = |id: &NodeId| {
            observation.group == Group::Coordinators
                || (state.is_resizing(observation.group) && !state.nodes.contains_key(id))
        };
        let unknown = observation
            .active()
            .filter(|(id, instance)| instance.launch.is_none() && is_needed(id));
        let unknown: Vec<String> = unknown.map(|(id, _)| id.0.clone()).collect();
        if !unknown.is_empty() {
            for description in self.track_error(self.region.describe_instances(&unknown).await)? {
                if let Some(instance) = observation.instances.get_mut(&NodeId(description.id)) {
                    instance.launch =
                        Some(Launch { instance_type: description.kind, image: description.image });
                }
            }
        }

        if observation.active().count() >= observation.desired as usize {
            return Ok(());
        }
        match self.track_error(self.region.last_error(name).await)? {
            Some(launch_error) => Err(launch_error),
            None => Ok(()),
        }
    }

    async fn read_template(
        &self,
        state: &ClusterState,
        name: &str,
        observation: &mut ObservedAutoScalingGroup,
        loop_state: &mut LoopState,
    ) -> Result<(), String> {
        let resize = state.groups.get(&observation.group).and_then(|group| group.resize.as_ref());
        let interval_ms = match resize.filter(|_| state.is_resizing(observation.group)) {
            Some(resize) if observation.template.as_ref() != Some(&resize.to) => 0,
            Some(_) => DESCRIBE_INTERVAL_MS,
            None => TEMPLATE_INTERVAL_MS,
        };

        let now_ms = self.leader.sessions.now_ms();
        let read_ms = loop_state.template_ms.get(name).filter(|_| observation.template.is_some());
        if read_ms.is_none_or(|read_ms| now_ms.saturating_sub(*read_ms) >= interval_ms) {
            observation.template = Some(self.track_error(self.region.launch_template(name).await)?);
            loop_state.template_ms.insert(name.to_owned(), now_ms);
        }
        Ok(())
    }

    async fn make_calls(&self, loop_state: &mut LoopState) {
        for _ in 0..CALLS_PER_ROUND {
            // A former leader that was paused has an old state. So each call is decided again
            // after a quorum has confirmed this one.
            if self.choose_next_call(loop_state).is_none()
                || self.leader.raft.read_index().await.is_err()
            {
                return;
            }

            let Some(call) = self.choose_next_call(loop_state) else { return };
            let result = self.track_error(self.call(&call).await);
            match &result {
                Ok(()) => {
                    info!(group = call.name(), %call, "Auto Scaling called");
                    loop_state.failures.remove(call.name());
                }
                Err(error) => {
                    warn!(group = call.name(), %call, error, "call to Auto Scaling failed");
                    loop_state.back_off(call.name(), error, self.leader.sessions.now_ms());
                }
            }

            let mut external = self.leader.external.lock();
            if let Some(observation) = external.observed.auto_scaling.get_mut(call.name()) {
                match result {
                    Ok(()) => record_effect(&call, observation),
                    Err(error) => observation.error = Some(error),
                }
            }
            drop(external);
            self.leader.wake.notify_one();
        }
    }

    /// Chooses the next call, and forgets the failures of groups that no longer need one.
    fn choose_next_call(&self, loop_state: &mut LoopState) -> Option<Call> {
        let calls = groups::plan_calls(&self.leader.state(), &self.leader.observations());
        loop_state.failures.retain(|name, _| calls.iter().any(|call| call.name() == name));
        calls.into_iter().find(|call| !loop_state.is_paused(call.name()))
    }

    async fn call(&self, call: &Call) -> Result<(), CloudError> {
        match call {
            Call::Protect { name, instances } => {
                let ids: Vec<String> = instances.iter().map(|id| id.0.clone()).collect();
                self.region.protect(name, &ids).await
            }
            Call::SetCapacity { name, desired, max_size } => {
                self.region.set_capacity(name, *desired, *max_size).await
            }
            Call::Terminate { instance, .. } => self.region.terminate_in_group(&instance.0).await,
            Call::CompleteTermination { name, instance } => {
                self.region.complete_termination(name, &instance.0).await
            }
        }
    }
}

/// Maps the name of each Auto Scaling group of the cluster to its node group and zone. Their
/// launch templates have the same names.
pub fn locate_groups(
    leader: &Leader,
    state: &ClusterState,
) -> BTreeMap<String, (Group, Option<Zone>)> {
    let nodes = leader.settings.user_data.groups.iter().map(|entry| {
        (entry.name.clone(), (catalogue::group(entry.group), entry.zone.clone().map(Zone)))
    });
    let slots = state.coordinators.slots.values();
    let coordinators =
        slots.map(|slot| (slot.group.clone(), (Group::Coordinators, Some(slot.zone.clone()))));
    nodes.chain(coordinators).collect()
}

/// Turns AWS's description into an observation. What it lacks is carried over from `before`.
fn translate(
    description: &AutoScalingGroup,
    (group, zone): &(Group, Option<Zone>),
    before: Option<&ObservedAutoScalingGroup>,
) -> ObservedAutoScalingGroup {
    let instances = description.instances.iter().map(|instance| {
        let id = NodeId(instance.id.clone());
        let launch = before.and_then(|before| before.instances.get(&id)?.launch.clone());
        let lifecycle = instance.lifecycle;
        (id, ObservedInstance { lifecycle, protected: instance.protected, launch })
    });

    ObservedAutoScalingGroup {
        group: *group,
        zone: zone.clone(),
        desired: description.desired,
        max_size: description.max_size,
        launch_suspended: description.launch_suspended,
        template: before.and_then(|before| before.template.clone()),
        vcpus: before.and_then(|before| before.vcpus),
        instances: instances.collect(),
        error: None,
    }
}

/// Updates the observation after a successful call, so that the call is not due again.
fn record_effect(call: &Call, observation: &mut ObservedAutoScalingGroup) {
    match call {
        Call::Protect { instances, .. } => {
            for (id, instance) in &mut observation.instances {
                instance.protected |= instances.contains(id);
            }
        }
        Call::SetCapacity { desired, max_size, .. } => {
            observation.desired = *desired;
            observation.max_size = *max_size;
        }
        Call::Terminate { instance, .. } | Call::CompleteTermination { instance, .. } => {
            if let Some(instance) = observation.instances.get_mut(instance) {
                instance.lifecycle = InstanceLifecycle::Terminating;
            }
        }
    }
}
