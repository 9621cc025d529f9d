//! A coordinator that leads alone, and a simulated region.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};
use vp_aws::{
    autoscaling::AutoScalingGroup,
    ec2::{Instance, InstanceState, InstanceType, Launch, Volume, VolumeState},
    error::CloudError,
    s3::StoreError,
};
use vp_cluster::{
    ClusterState, Group, Lifecycle, MemberId, Node, NodeId, ObservedVolume, Session, Slot, SlotId,
    VolumeId,
};
use vp_common::imds::Metadata;
use vp_coordinator::{
    catalogue,
    controllers::{ec2::Ec2Controller, region::Region},
    leader::{
        Leader,
        control::{ClusterReport, Control},
        role_files::RoleFiles,
        sessions::SessionTable,
    },
    raft::NodeError,
    settings::{self, Settings},
    state_machine::ClusterMachine,
};

use crate::ledger::{config, lead, open_disk};

/// EC2 with a volume that is attached to `i-1`. Every instance runs.
pub struct Ec2 {
    leader: Arc<Leader>,
    /// Each instance from which the volume was detached, and what the leader knew of the volume at
    /// that time.
    pub detached: Mutex<Vec<(String, Option<ObservedVolume>)>>,
    /// The instances that were described.
    pub described: Mutex<Vec<String>>,
    pub fails: AtomicBool,
    /// It does not list `i-2`.
    pub has_forgotten: AtomicBool,
    pub volume: Mutex<Volume>,
    pub groups: Mutex<Vec<AutoScalingGroup>>,
    pub template_image: Mutex<&'static str>,
    /// The calls to Auto Scaling and for volumes, and the beginning of those that fail.
    pub calls: Mutex<Vec<String>>,
    pub denied: Mutex<Option<&'static str>>,
}

impl Ec2 {
    fn record(&self, call: String) -> Result<(), CloudError> {
        let is_denied = self.denied.lock().unwrap().is_some_and(|start| call.starts_with(start));
        self.calls.lock().unwrap().push(call);
        let denied = CloudError::Denied { operation: "Call", reason: "no policy".to_owned() };
        if is_denied { Err(denied) } else { Ok(()) }
    }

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

    async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError> {
        self.record(format!("terminate {instance}"))
    }

    async fn describe_groups(&self, _: &[String]) -> Result<Vec<AutoScalingGroup>, CloudError> {
        self.record("describe".to_owned())?;
        Ok(self.groups.lock().unwrap().clone())
    }

    async fn last_error(&self, _: &str) -> Result<Option<String>, CloudError> {
        Ok(Some("no capacity".to_owned()))
    }

    async fn set_capacity(&self, _: &str, desired: u32, max: u32) -> Result<(), CloudError> {
        self.record(format!("capacity {desired} of {max}"))
    }

    async fn protect(&self, _: &str, instances: &[String]) -> Result<(), CloudError> {
        self.record(format!("protect {}", instances.join(" ")))
    }

    async fn complete_termination(&self, _: &str, instance: &str) -> Result<(), CloudError> {
        self.record(format!("complete {instance}"))
    }

    async fn launch_template(&self, _: &str) -> Result<Launch, CloudError> {
        let image = self.template_image.lock().unwrap().to_owned();
        Ok(Launch { instance_type: "t3.small".to_owned(), image })
    }

    async fn instance_type(&self, _: &str) -> Result<Option<InstanceType>, CloudError> {
        Ok(Some(InstanceType { vcpus: 2, memory_mib: 2048, ..InstanceType::default() }))
    }

    async fn describe_volumes(&self, _: &[String]) -> Result<Vec<Volume>, CloudError> {
        self.answer("DescribeVolumes")?;
        Ok(vec![self.volume.lock().unwrap().clone()])
    }

    async fn create_volume(
        &self,
        _: &str,
        _: &BTreeMap<String, String>,
        _: &str,
    ) -> Result<String, CloudError> {
        unreachable!()
    }

    async fn attach_volume(&self, _: &str, _: &str, device: &str) -> Result<(), CloudError> {
        self.record(format!("attach {device}"))
    }

    async fn detach_volume(
        &self,
        volume: &str,
        instance: &str,
        force: bool,
    ) -> Result<(), CloudError> {
        let external = self.leader.external.lock();
        let observed = external.observed.volumes.get(&VolumeId::from(volume)).cloned();
        self.detached.lock().unwrap().push((instance.to_owned(), observed));
        self.record(if force { "force" } else { "detach" }.to_owned())
    }

    async fn publish_brokers(&self, _: u64, _: String) -> Result<(), StoreError> {
        Ok(())
    }
}

pub fn running(id: &str) -> Instance {
    Instance {
        public_address: None,
        id: id.to_owned(),
        state: InstanceState::Running,
        address: None,
        zone: "z1".to_owned(),
        kind: "t3.small".to_owned(),
        image: "ami-1".to_owned(),
        group: Some("core".to_owned()),
    }
}

fn minimal_settings() -> Settings {
    let user_data = format!(
        "cluster: test\nrun: coordinator\ncoordinator: 1\nlease_ms: 4000\n\
         groups: [{{name: core, group: core}}, {{name: workers, group: workers}}, \
         {{name: z1, group: core, zone: z1}}, {{name: z2, group: core, zone: z2}}]\n\
         coordinators: [{{id: 1, address: 10.0.1.10, zone: z1, group: c1}}]\naws: {{region: r}}\n\
         buckets: {{uploads: u, results: r, cluster: c}}\n\
         trust: {{root_sha256: {}}}\n",
        "0".repeat(64)
    );
    let metadata = Metadata { user_data, ..Metadata::default() };
    Settings::new(metadata, Path::new(""), Path::new("")).unwrap()
}

pub fn state_with(nodes: &[&str]) -> ClusterState {
    let node = Node {
        address: "10.0.1.20".to_owned(),
        zone: "z1".into(),
        instance_type: "t3.small".to_owned(),
        image: "ami-1".to_owned(),
        group: Group::Core,
        kept: false,
        fault: None,
        leaving: None,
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
pub fn state_with_kafka(nodes: &[&str]) -> ClusterState {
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

pub struct Coordinator {
    pub leader: Arc<Leader>,
    /// The clock of its session table.
    pub now_ms: Arc<AtomicU64>,
    ended: JoinHandle<Result<(), NodeError>>,
    _directory: TempDir,
}

impl Coordinator {
    pub async fn start(state: ClusterState) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (machine, states, _) = ClusterMachine::new();
        let state = serde_json::to_vec(&state).unwrap();
        let (raft, ended) = lead(open_disk(directory.path(), 1), state, config(1), machine).await;
        let now_ms = Arc::new(AtomicU64::new(1_000));
        let clock = now_ms.clone();
        let leader = Leader {
            sessions: SessionTable::on(Box::new(move || clock.load(Relaxed))),
            ..Leader::new(minimal_settings(), "test#1".to_owned(), MemberId(1), raft, states)
        };
        Self { leader: Arc::new(leader), now_ms, ended, _directory: directory }
    }

    pub fn control(&self) -> Control {
        Control {
            leader: self.leader.clone(),
            role_files: RoleFiles::default(),
            report: watch::channel(ClusterReport::default()).0,
        }
    }

    pub fn ec2(&self) -> (Arc<Ec2>, Ec2Controller) {
        let region = Arc::new(Ec2 {
            leader: self.leader.clone(),
            detached: Mutex::default(),
            described: Mutex::default(),
            fails: AtomicBool::new(false),
            has_forgotten: AtomicBool::new(false),
            volume: Mutex::new(Volume {
                id: "vol-1".to_owned(),
                state: VolumeState::InUse,
                attached_to: Some("i-1".to_owned()),
                settled: true,
            }),
            groups: Mutex::default(),
            template_image: Mutex::new("ami-1"),
            calls: Mutex::default(),
            denied: Mutex::default(),
        });
        (region.clone(), Ec2Controller { leader: self.leader.clone(), region })
    }

    pub async fn stop(self) {
        self.leader.raft.stop();
        self.ended.await.unwrap().unwrap();
    }
}
