//! The Auto Scaling controller of a coordinator that leads alone: which calls it makes, and when.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use vp_aws::autoscaling::{AutoScalingGroup, GroupInstance, InstanceLifecycle};
use vp_cluster::{
    ClusterState, Group, GroupSpec, GroupState, Launch, Leave, Lifecycle, NodeId,
    ObservedAutoScalingGroup, Replacement, ReplacementPhase, Resize, ResizeStatus,
};
use vp_coordinator::{
    api::agents::open_session,
    controllers::autoscaling::{AutoScalingController, LoopState},
};
use vp_proto::v1::Hello;

use crate::region::{Coordinator, Ec2, running, state_with};

/// A group of size 1 with the worker `i-1`. With `leaver`, also `i-2`, which is drained.
fn workers(leaver: bool) -> ClusterState {
    let mut state = state_with(if leaver { &["i-1", "i-2"] } else { &["i-1"] });
    let spec = GroupSpec {
        instance_type: "t3.small".to_owned(),
        min: 1,
        max: 4,
        zones: Vec::new(),
        target_s: 60,
        idle_s: 120,
        timeout_s: 300,
    };
    state.spec.groups.insert(Group::Workers, spec);
    state.groups.insert(Group::Workers, GroupState { size: 1, ..GroupState::default() });
    state.nodes.values_mut().for_each(|node| node.group = Group::Workers);
    if let Some(node) = state.nodes.get_mut(&NodeId::from("i-2")) {
        let phase = ReplacementPhase::Terminating;
        node.leaving = Some(Replacement { why: Leave::ScaleIn, phase, deadline_unix_ms: 0 });
        node.lifecycle = Lifecycle::Draining;
    }
    state
}

fn describe(name: &str, desired: u32, max_size: u32, instances: &[&str]) -> AutoScalingGroup {
    let in_service = |id: &&str| GroupInstance {
        id: (*id).to_owned(),
        lifecycle: InstanceLifecycle::InService,
        protected: true,
    };
    let instances = instances.iter().map(in_service).collect();
    AutoScalingGroup {
        name: name.to_owned(),
        desired,
        max_size,
        launch_suspended: false,
        instances,
    }
}

struct Test {
    coordinator: Coordinator,
    region: Arc<Ec2>,
    memory: LoopState,
}

impl Test {
    /// The Auto Scaling group has exactly the nodes of `state`. Calls do not change it.
    async fn start(state: ClusterState) -> Self {
        let ids: Vec<&str> = state.nodes.keys().map(|id| id.0.as_str()).collect();
        let group = describe("workers", ids.len().try_into().unwrap(), 7, &ids);
        let coordinator = Coordinator::start(state).await;
        let region = coordinator.ec2().0;
        region.groups.lock().unwrap().push(group);
        Self { coordinator, region, memory: LoopState::default() }
    }

    /// The calls of a round at this time.
    async fn round(&mut self, now_ms: u64) -> String {
        self.coordinator.now_ms.store(now_ms, Relaxed);
        let leader = self.coordinator.leader.clone();
        let region = self.region.clone();
        let controller = AutoScalingController { leader, region };
        self.memory = controller.run_once(std::mem::take(&mut self.memory)).await;
        std::mem::take(&mut *self.region.calls.lock().unwrap()).join(", ")
    }

    /// Adds `i-2` to the Auto Scaling group, and returns whether its agent gets a session.
    async fn try_join(&mut self, lifecycle: InstanceLifecycle) -> bool {
        let listed = GroupInstance { id: "i-2".to_owned(), lifecycle, protected: true };
        self.region.groups.lock().unwrap()[0].instances.push(listed);
        self.round(1000).await;

        let mut instance = running("i-2");
        instance.group = Some("workers".to_owned());
        let hello = Hello {
            instance_id: instance.id.clone(),
            address: "10.0.1.21".to_owned(),
            memory_mib: 2048,
            cpu_millis: 2000,
            ..Hello::default()
        };
        open_session(&self.coordinator.leader, &hello, async { Ok(instance) }).await.is_ok()
    }

    fn observed_group(&self) -> ObservedAutoScalingGroup {
        self.coordinator.leader.observations().auto_scaling["workers"].clone()
    }
}

#[tokio::test]
async fn nothing_is_called_without_groups_in_the_spec() {
    let mut test = Test::start(state_with(&["i-1"])).await;
    assert_eq!(test.round(1000).await, "");
    test.coordinator.stop().await;
}

#[tokio::test]
async fn groups_are_described_every_five_seconds_and_every_second_while_an_instance_is_missing() {
    let mut test = Test::start(workers(false)).await;
    assert_eq!(test.round(1000).await, "describe");
    assert_eq!((test.observed_group().vcpus, test.observed_group().error), (Some(2), None));
    test.region.groups.lock().unwrap()[0].instances.clear();
    for (now_ms, calls) in [(5900, ""), (6000, "describe"), (6900, ""), (7000, "describe")] {
        assert_eq!(test.round(now_ms).await, calls, "at {now_ms} ms");
    }
    assert_eq!(test.observed_group().error.as_deref(), Some("no capacity"));
    test.coordinator.stop().await;
}

#[tokio::test]
async fn a_failed_call_stops_the_later_ones_and_is_repeated_after_growing_pauses() {
    let mut test = Test::start(workers(true)).await;
    *test.region.denied.lock().unwrap() = Some("capacity");
    let attempt = "describe, capacity 1 of 7";
    for (now_ms, calls) in
        [(1000, attempt), (1200, ""), (2000, attempt), (3000, "describe"), (4000, attempt)]
    {
        assert_eq!(test.round(now_ms).await, calls, "at {now_ms} ms");
        assert_eq!(test.observed_group().error.as_deref(), Some("Call: denied: no policy"));
    }
    *test.region.denied.lock().unwrap() = Some("describe");
    assert_eq!(test.round(8000).await, "describe", "the failed call may have had an effect");
    *test.region.denied.lock().unwrap() = None;
    assert_eq!(test.round(9000).await, "describe, capacity 1 of 7, terminate i-2");
    assert_eq!(test.round(9200).await, "", "the observation has the effect of the calls");
    test.coordinator.stop().await;
}

#[tokio::test]
async fn an_instance_whose_termination_has_begun_does_not_become_a_node() {
    for (lifecycle, joins) in
        [(InstanceLifecycle::InService, true), (InstanceLifecycle::TerminatingWait, false)]
    {
        let mut test = Test::start(workers(false)).await;
        assert_eq!(test.try_join(lifecycle).await, joins);
        test.coordinator.stop().await;
    }
}

#[tokio::test]
async fn an_instance_that_a_resize_has_overtaken_does_not_become_a_node() {
    let launch = |image: &str| Launch { instance_type: "t3.small".into(), image: image.into() };

    // The instance has booted from `ami-1`.
    for (image, joins) in [("ami-1", true), ("ami-2", false)] {
        let resize =
            Resize { from: launch("ami-0"), to: launch(image), status: ResizeStatus::Running };
        let mut state = workers(false);
        state.groups.get_mut(&Group::Workers).unwrap().resize = Some(resize);

        let mut test = Test::start(state).await;
        *test.region.template_image.lock().unwrap() = image;
        // Without a confirmed termination, the leader still sees the instance as in service.
        *test.region.denied.lock().unwrap() = Some("terminate");

        assert_eq!(test.try_join(InstanceLifecycle::InService).await, joins, "{image}");
        test.coordinator.stop().await;
    }
}
