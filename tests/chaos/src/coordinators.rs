//! Three or more real `vp-coordinator` daemons in a simulated [`Region`], started as the boot
//! binary of an image starts them.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rustls::ClientConfig;
use tokio::time::{sleep, timeout};
use vp_common::ports::COORDINATOR_PORT;
use vp_coordinator::bootstrap::{
    cluster_id,
    record::{ClusterRecord, RECORD},
};
use vp_proto::v1::{IdentifyRequest, peers_client::PeersClient};
use vp_testkit::program::Program;

use crate::region::{Instance, Region};
use crate::root::Root;
use crate::{MEMBERS, connect};

/// The group whose instances may join.
pub const NODES_GROUP: &str = "core-nodes";
/// Name of the cluster.
pub const CLUSTER: &str = "core";
/// The cluster's bucket.
pub const BUCKET: &str = "core-cluster";
const HOST: u8 = 10;
const LEASE_MS: u64 = 2000;
const START_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);

/// The desired state of a new cluster.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// Name, number of slots, and role.yaml.
    pub roles: Vec<(&'static str, u32, String)>,
}

impl Wanted {
    /// A role of which one or two slots fit on a node; no test starts it.
    pub fn idle(slots: u32) -> Self {
        const IDLE: &str = "summary: Nothing.\nfencing: disposable\nspread: zone\n\
                            resources: {memory_mib: 950}\ncommand: [sleep, infinity]\n\
                            probe: {every_ms: 1000, \
                            file: {path: /nothing, max_age_ms: 1000, expect: x}}\n";
        Self { roles: vec![("idle", slots, IDLE.to_owned())] }
    }

    /// The spec, as operators write it.
    pub fn spec(&self) -> String {
        let roles = self.roles.iter().map(|(name, slots, _)| format!("{name}: {{pref: {slots}}}"));
        format!("roles: {{{}}}", roles.collect::<Vec<_>>().join(", "))
    }
}

/// The running daemons; killed when dropped.
pub struct Coordinators {
    program: PathBuf,
    directory: PathBuf,
    wanted: Wanted,
    /// Additional environment variables of each member.
    own: Vec<Vec<(String, String)>>,
    addresses: Vec<Ipv4Addr>,
    members: Vec<Option<Program>>,
    root: Arc<Root>,
    /// For questions to members, which answer only coordinators.
    peer: Arc<ClientConfig>,
    cluster_id: String,
}

/// An availability zone by its number, 1 to 3.
pub fn zone(number: u8) -> String {
    format!("us-east-1{}", char::from(b'a' + (number - 1) % 3))
}

/// The address of a coordinator by its number, in the subnet of its zone.
pub fn address_of(region: &Region, number: u8) -> Ipv4Addr {
    region.address((number - 1) % 3 + 1, HOST + (number - 1) / 3)
}

impl Coordinators {
    /// Starts three with empty directories below `directory`, and waits until one leads. `own`:
    /// additional environment variables of each.
    pub async fn start(
        program: &Path,
        region: &mut Region,
        wanted: Wanted,
        directory: &Path,
        own: Vec<Vec<(String, String)>>,
    ) -> anyhow::Result<Self> {
        let mut new = Self::prepare(program, region, wanted, directory, own).await?;
        for member in 0..MEMBERS {
            new.start_member(member)?;
        }
        new.wait_founded(region, START_WITHIN).await?;
        Ok(new)
    }

    /// Like [`Coordinators::start`], but does not start the daemons.
    pub async fn prepare(
        program: &Path,
        region: &mut Region,
        wanted: Wanted,
        directory: &Path,
        own: Vec<Vec<(String, String)>>,
    ) -> anyhow::Result<Self> {
        for (name, _, yaml) in &wanted.roles {
            let role = directory.join("image/roles").join(name);
            fs::create_dir_all(&role)?;
            fs::write(role.join("role.yaml"), yaml)?;
        }
        let root = Arc::new(Root::create(CLUSTER)?);
        region.put_object(BUCKET, vp_common::keys::ROOT, root.authority.seal(&root.key)?);
        region.put_secret(root.key.to_base64());
        let mut new = Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            wanted,
            own,
            addresses: Vec::new(),
            members: Vec::new(),
            peer: root.peer()?,
            root,
            cluster_id: String::new(),
        };
        for _ in 0..MEMBERS {
            new.put_instance(region).await?;
        }
        Ok(new)
    }

    /// Waits until the running members have founded the cluster and one leads.
    pub async fn wait_founded(&mut self, region: &Region, limit: Duration) -> anyhow::Result<()> {
        let begun = Instant::now();
        let incarnation = loop {
            if let Some(record) = region.object(BUCKET, RECORD)
                && let Some(incarnation) =
                    serde_json::from_slice::<ClusterRecord>(&record)?.incarnation
            {
                break incarnation;
            }
            ensure!(begun.elapsed() < limit, "no cluster is founded after {limit:?}");
            sleep(PAUSE).await;
        };
        self.cluster_id = cluster_id(CLUSTER, &incarnation);
        self.leader(limit).await.map(drop)
    }

    /// Creates the instance of the next coordinator, on which nothing runs yet.
    async fn put_instance(&mut self, region: &mut Region) -> anyhow::Result<()> {
        let member = self.members.len();
        let number = u8::try_from(member + 1)?;
        let id = format!("i-coordinator{number}");
        let address = address_of(region, number);
        let zone = zone(number);
        let group = Self::group(member);
        region.put(&id, Instance { address: address.into(), zone, group, state: "running" });
        region.serve_metadata(&id, self.user_data(region, Some(member))).await?;
        self.addresses.push(address);
        self.members.push(None);
        Ok(())
    }

    /// The user data of a coordinator, or of all agents if `member` is `None`.
    pub fn user_data(&self, region: &Region, member: Option<usize>) -> String {
        let coordinators = (0..MEMBERS).map(|member| {
            let number = member as u8 + 1;
            let address = address_of(region, number);
            let zone = zone(number);
            let group = Self::group(member);
            format!("  - {{id: {number}, address: {address}, zone: {zone}, group: {group}}}\n")
        });
        let run = match member {
            Some(member) => format!("run: coordinator\ncoordinator: {}", member + 1),
            None => "run: agent".to_owned(),
        };
        let endpoint = region.endpoint();
        format!(
            "cluster: {CLUSTER}\n{run}\n\
             groups: [{{name: {NODES_GROUP}, group: core}}]\ncoordinators:\n{}\
             lease_ms: {LEASE_MS}\naws: {{region: us-east-1, endpoint_url: \"{endpoint}\", \
             s3_endpoint_url: \"{endpoint}\"}}\n\
             buckets: {{uploads: core-uploads, results: core-results, cluster: {BUCKET}}}\n\
             trust: {{root_sha256: \"{}\"}}\nspec: {{{}}}\n",
            coordinators.collect::<String>(),
            self.root.hash(),
            self.wanted.spec(),
        )
    }

    /// The Auto Scaling Group of a coordinator's instance.
    pub fn group(member: usize) -> String {
        format!("{CLUSTER}-coordinator-{}", member + 1)
    }

    /// Starts a member on its directory, and kills it before if it still runs.
    pub fn start_member(&mut self, member: usize) -> anyhow::Result<()> {
        self.start_member_with(member, Vec::new())
    }

    /// Like [`Coordinators::start_member`], with additional environment variables.
    pub fn start_member_with(
        &mut self,
        member: usize,
        environment: Vec<(String, String)>,
    ) -> anyhow::Result<()> {
        self.kill(member);
        let root = self.disk(member);
        fs::create_dir_all(&root)?;
        let metadata = Region::metadata_endpoint(self.addresses[member]);
        let mut command = Command::new(&self.program);
        command
            .env_clear()
            .env("VP_INSTANCE_ROOT", &root)
            .env("VP_IMAGE", self.directory.join("image"))
            .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata)
            .env("AWS_ACCESS_KEY_ID", "core")
            .env("AWS_SECRET_ACCESS_KEY", "core")
            .env("AWS_REGION", "us-east-1")
            .envs(self.own.get(member).into_iter().flatten().cloned())
            .envs(environment);
        self.members[member] = Some(Program::start(command, &self.output_file(member))?);
        Ok(())
    }

    /// A member's directory, which contains its log.
    pub fn disk(&self, member: usize) -> PathBuf {
        self.directory.join(format!("coordinator-{}", member + 1))
    }

    /// The file with the output of a member.
    pub fn output_file(&self, member: usize) -> PathBuf {
        self.directory.join(format!("coordinator-{}.log", member + 1))
    }

    /// Where a member serves callers with a certificate.
    pub fn address(&self, member: usize) -> SocketAddr {
        SocketAddr::from((self.addresses[member], COORDINATOR_PORT))
    }

    pub fn root(&self) -> Arc<Root> {
        self.root.clone()
    }

    /// A member's process, unless it was killed.
    pub fn process(&self, member: usize) -> Option<&Program> {
        self.members[member].as_ref()
    }

    /// Like [`Coordinators::process`], to check whether it has ended.
    pub fn process_mut(&mut self, member: usize) -> Option<&mut Program> {
        self.members[member].as_mut()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, member: usize) {
        self.members[member] = None;
    }

    /// Name and incarnation, as members send it to each other.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Waits until a majority of the members agree on a leader.
    pub async fn leader(&self, limit: Duration) -> anyhow::Result<usize> {
        self.leader_by(self.members.len() / 2 + 1, limit).await
    }

    /// Waits until `least` members agree on a leader. Members of another cluster do not count.
    pub async fn leader_by(&self, least: usize, limit: Duration) -> anyhow::Result<usize> {
        let begun = Instant::now();
        loop {
            let mut votes = BTreeMap::<_, usize>::new();
            for member in 0..self.members.len() {
                let answer = timeout(Duration::from_millis(700), self.identify(member)).await;
                if let Ok(Ok((term, leader @ 1..))) = answer {
                    *votes.entry((term, leader)).or_default() += 1;
                }
            }
            if let Some(((_, leader), _)) = votes.iter().find(|(_, count)| **count >= least) {
                return Ok(usize::try_from(*leader)? - 1);
            }
            ensure!(
                begun.elapsed() < limit,
                "{least} members do not agree on a leader after {limit:?}; \
                 (term, leader) and the number of members that name it: {votes:?}; \
                 see {}/coordinator-*.log",
                self.directory.display()
            );
            sleep(PAUSE).await;
        }
    }

    async fn identify(&self, member: usize) -> anyhow::Result<(u64, u64)> {
        let channel = connect(self.address(member), &self.peer).await?;
        let request = IdentifyRequest { cluster: self.cluster_id.clone() };
        let answer = PeersClient::new(channel).identify(request).await?.into_inner();
        Ok((answer.term, answer.leader_id))
    }
}
