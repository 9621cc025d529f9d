//! A coordinator that leads alone in a simulated region: it detaches a volume, queries EC2,
//! registers nodes, assigns slots, and reports the results of failed commands.

use std::{
    cell::Cell,
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};
use tonic::Code;
use vp_cloud::{
    ec2::{Instance, InstanceState, Volume, VolumeState},
    error::CloudError,
    s3::StoreError,
};
use vp_cluster::{
    ClusterState, Lifecycle, MemberId, Node, NodeId, ObservedVolume, Rejection, Session, Slot,
    SlotId, VolumeId,
};
use vp_config::imds::Metadata;
use vp_coordinator::{
    api::{self, agents},
    catalogue,
    controllers::{
        ec2::{self, Ec2Controller},
        region::Region,
    },
    leader::{
        CommandError, Leader,
        control::{self, ClusterReport, Control},
        role_files::RoleFiles,
        sessions::{HeartbeatResult, SessionTable},
    },
    raft::{NodeError, RequestError},
    settings::{self, Settings},
    state_machine::ClusterMachine,
};
use vp_proto::v1;

use crate::ledger::{config, lead, open_disk};

/// EC2 with a volume that is attached to `i-1`. Every instance runs.
struct Ec2 {
    leader: Arc<Leader>,
    /// Each instance from which the volume was detached, and what the leader knew of the volume at
    /// that time.
    detached: Mutex<Vec<(String, Option<ObservedVolume>)>>,
    /// The instances that were described.
    described: Mutex<Vec<String>>,
    fails: AtomicBool,
    /// It does not list `i-2`.
    has_forgotten: AtomicBool,
    /// The volume is deleted.
    is_deleted: AtomicBool,
}

impl Ec2 {
    fn answer(&self, operation: &'static str) -> Result<(), CloudError> {
        let reason = "injected fault".to_owned();
        let fails = self.fails.load(Relaxed);
        if fails { Err(CloudError::Unreachable { operation, reason }) } else { Ok(()) }
    }
}

#[tonic::async_trait]
impl Region for Ec2 {
    async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        self.described.lock().unwrap().extend_from_slice(ids);
        self.answer("DescribeInstances")?;
        let is_listed = |id: &&String| *id != "i-2" || !self.has_forgotten.load(Relaxed);
        Ok(ids.iter().filter(is_listed).map(|id| running(id)).collect())
    }

    async fn terminate_in_group(&self, _: &str) -> Result<(), CloudError> {
        unreachable!()
    }

    async fn describe_volumes(&self, _: &[String]) -> Result<Vec<Volume>, CloudError> {
        self.answer("DescribeVolumes")?;
        let is_deleted = self.is_deleted.load(Relaxed);
        Ok(vec![Volume {
            id: "vol-1".to_owned(),
            state: if is_deleted { VolumeState::Deleted } else { VolumeState::InUse },
            attached_to: Some("i-1".to_owned()),
            settled: true,
        }])
    }

    async fn create_volume(
        &self,
        _: &str,
        _: &BTreeMap<String, String>,
        _: &str,
    ) -> Result<String, CloudError> {
        unreachable!()
    }

    async fn attach_volume(&self, _: &str, _: &str, _: &str) -> Result<(), CloudError> {
        unreachable!()
    }

    async fn detach_volume(&self, volume: &str, instance: &str) -> Result<(), CloudError> {
        let external = self.leader.external.lock();
        let observed = external.observed.volumes.get(&VolumeId::from(volume)).cloned();
        self.detached.lock().unwrap().push((instance.to_owned(), observed));
        Ok(())
    }

    async fn publish_brokers(&self, _: u64, _: String) -> Result<(), StoreError> {
        Ok(())
    }
}

fn running(id: &str) -> Instance {
    Instance {
        id: id.to_owned(),
        state: InstanceState::Running,
        address: None,
        zone: "z1".to_owned(),
        kind: "t3.small".to_owned(),
        group: None,
    }
}

fn minimal_settings() -> Settings {
    let user_data = format!(
        "cluster: test\nrun: coordinator\ngroup: nodes\ncoordinator: 1\nlease_ms: 4000\n\
         coordinators: [{{id: 1, address: 10.0.1.10, zone: z1, group: c1}}]\naws: {{region: r}}\n\
         buckets: {{uploads: u, results: r, cluster: c}}\nidentity_public_key: none\n\
         trust: {{root_sha256: {}, sealing_key: {}=}}\n",
        "0".repeat(64),
        "A".repeat(43)
    );
    let metadata = Metadata { user_data, ..Metadata::default() };
    Settings::new(metadata, Path::new(""), Path::new("")).unwrap()
}

fn state_with(nodes: &[&str]) -> ClusterState {
    let node = Node {
        address: "10.0.1.20".to_owned(),
        zone: "z1".into(),
        instance_type: "t3.small".to_owned(),
        memory_mib: 2048,
        cpu_millis: 2000,
        session: Session(1),
        lifecycle: Lifecycle::Ready,
        cordoned: false,
        agent_version: "0".to_owned(),
        confirmed_terminated_by: None,
    };
    let nodes = nodes.iter().map(|id| (NodeId::from(*id), node.clone())).collect();
    ClusterState { nodes, ..ClusterState::default() }
}

/// The only slot of Kafka has a volume and no holder.
fn state_with_kafka(nodes: &[&str]) -> ClusterState {
    let roles = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../roles"));
    let spec = settings::spec("roles: {kafka: {pref: 1}}").unwrap();
    let volume = vp_cluster::Volume { id: "vol-1".into(), zone: "z1".into() };
    let slot = Slot { volume: Some(volume), ..Slot::default() };
    ClusterState {
        spec: catalogue::spec(roles, &spec).unwrap(),
        slots: [(SlotId::new("kafka", 1), slot)].into(),
        ..state_with(nodes)
    }
}

struct Coordinator {
    leader: Arc<Leader>,
    /// The clock of its session table.
    now_ms: Arc<AtomicU64>,
    ended: JoinHandle<Result<(), NodeError>>,
    _folder: TempDir,
}

impl Coordinator {
    async fn start(state: ClusterState) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (machine, states, _) = ClusterMachine::new();
        let state = serde_json::to_vec(&state).unwrap();
        let (raft, ended) = lead(open_disk(folder.path(), 1), state, config(1), machine).await;
        let now_ms = Arc::new(AtomicU64::new(1_000));
        let clock = now_ms.clone();
        let leader = Leader {
            sessions: SessionTable::on(Box::new(move || clock.load(Relaxed))),
            ..Leader::new(minimal_settings(), "test#1".to_owned(), MemberId(1), raft, states)
        };
        Self { leader: Arc::new(leader), now_ms, ended, _folder: folder }
    }

    fn control(&self) -> Control {
        Control {
            leader: self.leader.clone(),
            zookeeper_digest: String::new(),
            role_files: RoleFiles::default(),
            report: watch::channel(ClusterReport::default()).0,
        }
    }

    fn ec2(&self) -> (Arc<Ec2>, Ec2Controller) {
        let region = Arc::new(Ec2 {
            leader: self.leader.clone(),
            detached: Mutex::default(),
            described: Mutex::default(),
            fails: AtomicBool::new(false),
            has_forgotten: AtomicBool::new(false),
            is_deleted: AtomicBool::new(false),
        });
        (region.clone(), Ec2Controller { leader: self.leader.clone(), region })
    }

    async fn stop(self) {
        self.leader.raft.stop();
        self.ended.await.unwrap().unwrap();
    }
}

/// Between the check for users and EC2's detach, the slot may be assigned to the same node again.
/// If the volume were still in the observations, the process would start and lose its disk. If the
/// volume is already attached to another node, a late detach does nothing.
#[tokio::test]
async fn the_leader_forgets_a_volume_before_it_detaches_it_from_the_node_that_had_it() {
    let coordinator = Coordinator::start(state_with_kafka(&["i-1"])).await;
    let _session = coordinator.leader.sessions.open(&"i-1".into(), Session(1)).unwrap();
    let (region, controller) = coordinator.ec2();
    controller.run_once(ec2::LoopState::default()).await;
    let detached = std::mem::take(&mut *region.detached.lock().unwrap());
    assert!(matches!(&detached[..], [(node, None)] if node == "i-1"), "{detached:?}");
    coordinator.stop().await;
}

#[tokio::test]
async fn a_volume_is_gone_when_ec2_reports_it_as_deleted_and_not_when_ec2_fails() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let (region, controller) = coordinator.ec2();
    let attached = ObservedVolume::AttachedTo("i-1".into());
    for (fails, is_deleted, expected) in
        [(false, false, &attached), (true, true, &attached), (false, true, &ObservedVolume::Gone)]
    {
        region.fails.store(fails, Relaxed);
        region.is_deleted.store(is_deleted, Relaxed);
        controller.run_once(ec2::LoopState::default()).await;
        let observed = coordinator.leader.external.lock().observed.volumes.clone();
        assert_eq!(observed.get(&VolumeId::from("vol-1")), Some(expected));
    }
    coordinator.stop().await;
}

/// The control loop also runs between a node's registration and its stream. The node has not sent a
/// heartbeat yet, but does not count as silent since the leader's start.
#[tokio::test]
async fn a_node_that_registers_is_not_lost_before_its_stream_is_open() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let (leader, control) = (&coordinator.leader, coordinator.control());
    let mut memory = control.run_once(control::LoopState::default()).await;
    for now_ms in (1_000..20_000).step_by(100) {
        coordinator.now_ms.store(now_ms, Relaxed);
        leader.sessions.record_tick(4000);
    }
    for number in 2..60 {
        let hello = v1::Hello {
            instance_id: format!("i-{number}"),
            address: format!("10.0.1.{number}"),
            ..v1::Hello::default()
        };
        let instance = running(&hello.instance_id);
        let is_open = Cell::new(false);
        let open = async {
            let session = agents::open_session(leader, &hello, async { Ok(instance) }).await;
            is_open.set(true);
            session.unwrap()
        };
        let reconcile = async {
            while !is_open.get() {
                memory = control.run_once(std::mem::take(&mut memory)).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::join!(open, reconcile);
        memory = control.run_once(memory).await;
        let node = &leader.state().nodes[&NodeId(hello.instance_id)];
        assert_eq!(node.lifecycle, Lifecycle::Ready, "{number}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_new_stream_gets_its_assignments_though_nothing_has_changed() {
    let coordinator = Coordinator::start(state_with_kafka(&["i-1"])).await;
    let (leader, control) = (&coordinator.leader, coordinator.control());
    let mut memory = control.run_once(control::LoopState::default()).await;
    for is_second in [false, true] {
        let session = leader.sessions.open(&"i-1".into(), Session(1)).unwrap();
        let before = leader.state().revision;
        memory = control.run_once(memory).await;
        assert!(session.desired.has_changed().unwrap());
        assert!(!is_second || leader.state().revision == before, "the state has changed");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn the_outcome_is_unknown_only_if_the_command_may_still_take_effect() {
    let coordinator = Coordinator::start(ClusterState::default()).await;
    let unreadable = serde_json::from_str::<u64>("no number").unwrap_err();
    for (error, code) in [
        (CommandError::Log(RequestError::UnknownOutcome), Code::Unknown),
        (CommandError::Reply(unreadable), Code::Unknown),
        (CommandError::Log(RequestError::Dropped), Code::Unavailable),
        (CommandError::Log(RequestError::Shutdown), Code::Unavailable),
        (CommandError::Log(RequestError::NotLeader), Code::FailedPrecondition),
        (CommandError::Log(RequestError::TooLarge { bytes: 2, limit: 1 }), Code::InvalidArgument),
        (CommandError::Rejected(Rejection::NoSuchNode("i-9".into())), Code::FailedPrecondition),
    ] {
        let what = error.to_string();
        assert_eq!(api::not_done(&coordinator.leader, error).code(), code, "{what}");
    }
    coordinator.stop().await;
}

/// With a lease of 4 s an agent sends a heartbeat every second.
#[tokio::test]
async fn ec2_is_queried_every_second_while_a_node_is_silent_or_ec2_fails_and_else_every_ten() {
    let coordinator = Coordinator::start(state_with(&["i-1", "i-2"])).await;
    let sessions = &coordinator.leader.sessions;
    let nodes = ["i-1", "i-2"].map(NodeId::from);
    let streams = nodes.each_ref().map(|node| sessions.open(node, Session(1)).unwrap());
    let (region, controller) = coordinator.ec2();
    let mut memory = ec2::LoopState::default();
    // The time, how many nodes send a heartbeat, and whether EC2 fails and is queried.
    for (now_ms, alive, fails, is_queried) in [
        (1_000, 2, false, true),
        (2_500, 2, false, false),
        (3_900, 1, false, false),
        (4_100, 1, false, true),
        (4_900, 1, false, false),
        (5_100, 1, false, true),
        (6_100, 2, false, false),
        (15_000, 2, false, false),
        (15_100, 2, false, true),
        (26_000, 2, true, true),
        (27_000, 2, true, true),
        (28_000, 2, false, true),
    ] {
        coordinator.now_ms.store(now_ms, Relaxed);
        for (node, stream) in nodes.iter().zip(&streams).take(alive) {
            let result = sessions.record_heartbeat(node, stream.stream, BTreeMap::new(), None);
            assert_ne!(result, HeartbeatResult::Replaced);
        }
        region.fails.store(fails, Relaxed);
        memory = controller.run_once(memory).await;
        let expected = if is_queried { vec!["i-1", "i-2"] } else { Vec::new() };
        let described = std::mem::take(&mut *region.described.lock().unwrap());
        assert_eq!(described, expected, "at {now_ms} ms");
        assert_eq!(coordinator.leader.external.lock().ec2_failing_since.is_some(), fails);
    }
    for (now_ms, has_forgotten) in [(31_000, true), (32_000, false)] {
        coordinator.now_ms.store(now_ms, Relaxed);
        region.has_forgotten.store(has_forgotten, Relaxed);
        memory = controller.run_once(memory).await;
        let is_unlisted = coordinator.leader.external.lock().unlisted.contains(&nodes[1]);
        assert_eq!(is_unlisted, has_forgotten);
    }
    coordinator.stop().await;
}
