//! One cluster under faults: three coordinators, four agents, and a small role of each fencing
//! class. It must become healthy after each fault. Meanwhile, clients check the coordinators'
//! answers, and an observer checks that no slot runs twice.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use vp_chaos::coordinators::{Coordinators, Wanted};
use vp_chaos::observer::Observer;
use vp_chaos::region::Region;
use vp_chaos::{MEMBERS, connect};
use vp_proto::status::{ClusterStatus, Health, Lifecycle, NodeStatus};
use vp_proto::v1::{DrainRequest, StatusRequest, operators_client::OperatorsClient};
use vp_testkit::Network;
use vp_testkit::disk::SmallDisk;
use vp_testkit::random::Random;

use crate::clients::Client;
use crate::faults::Fault;
use crate::host::{Host, Preload};
use crate::instances::Instances;

const NODES: usize = 4;
/// Space for a coordinator: two segments of its log, snapshots, the cache, and as much again.
const DISK_MIB: u32 = 64;
/// The subnet of the first coordinator's proxies. The proxies of instances have lower numbers.
const PROXIES: u8 = 201;
const LEADER_WITHIN: Duration = Duration::from_secs(30);
const HEALTHY_WITHIN: Duration = Duration::from_secs(90);
/// The roles are named after their fencing classes.
const ROLES: [(&str, u32); 3] = [("exclusive", 2), ("quorum", 3), ("disposable", 2)];
/// Two processes of one of these must not run at the same time.
const SINGLE_SLOTS: [&str; 5] = ["exclusive-1", "exclusive-2", "quorum-1", "quorum-2", "quorum-3"];

/// A role that writes its generation to a file that all instances share. `setsid` starts a process
/// outside of its group, which must end with the slot too.
fn role(fencing: &str, effects: &Path) -> String {
    let effects = effects.display();
    format!(
        "summary: Writes its generation.\nfencing: {fencing}\nfenced_sinks: true\nspread: zone\n\
         resources: {{memory_mib: 100}}\n\
         command: [sh, -c, \"setsid sleep 4001 & \
         while :; do echo \\\"$VP_GENERATION $VP_SLOT_DIR\\\" >> {effects}/$VP_SLOT; \
         echo beat > {{{{ run_dir }}}}/beat; sleep 0.3; done\"]\n\
         stop: {{signal: TERM, timeout_ms: 500}}\n\
         probe: {{every_ms: 300, \
         file: {{path: \"{{{{ run_dir }}}}/beat\", max_age_ms: 5000, expect: \"beat\"}}}}\n"
    )
}

/// Checks that no process wrote after one with a higher generation, and that each generation
/// belongs to one instance. Returns how often the slots wrote.
fn check_effects(effects: &Path) -> anyhow::Result<usize> {
    let mut count = 0;
    for slot in SINGLE_SLOTS {
        let text = fs::read_to_string(effects.join(slot)).with_context(|| slot)?;
        let mut last = (0, "");
        for line in text.lines() {
            let (generation, directory) = line.split_once(' ').context("no generation")?;
            let next = (generation.parse::<u64>()?, directory);
            ensure!(next.0 > last.0 || next == last, "{slot}: {next:?} wrote after {last:?}");
            last = next;
            count += 1;
        }
    }
    Ok(count)
}

/// What all clusters of a run have in common.
#[derive(Clone)]
pub struct Plan {
    pub faults: Vec<Fault>,
    /// No fault is injected later.
    pub until: Instant,
    /// The directory of the daemons' binaries.
    pub binaries: PathBuf,
    pub preload: Preload,
}

/// What happened in one cluster.
pub struct Report {
    /// Each fault, whether it had a visible effect, and how long the cluster took to recover.
    pub faults: Vec<(Fault, bool, Duration)>,
    pub operations: u64,
    pub observations: u64,
    pub effects: usize,
}

/// Runs one cluster. An error means that a guarantee did not hold.
pub async fn run(plan: Plan, directory: PathBuf, seed: u64) -> anyhow::Result<Report> {
    let mut cluster = Box::pin(Cluster::start(&plan, &directory, seed)).await?;
    let observer = Observer::watch_all(cluster.instances.disks(), &SINGLE_SLOTS);
    cluster.client.start();
    cluster.wait_healthy().await?;
    let mut faults = Vec::new();
    while Instant::now() < plan.until {
        let fault = *cluster.random.pick(&plan.faults);
        let context = || format!("{}: {fault:?}", directory.display());
        let effective = Box::pin(cluster.inject(fault)).await.with_context(context)?;
        let recovery = cluster.wait_healthy().await.with_context(context)?;
        let before = (cluster.client.check().with_context(context)?, observer.checks());
        let recovered = Instant::now();
        while cluster.client.check().with_context(context)? == before.0
            || observer.checks() == before.1
        {
            let is_late = recovered.elapsed() > HEALTHY_WITHIN;
            ensure!(!is_late, "{}: clients or observer have stopped", context());
            cluster.wait_ms(100, 100).await?;
        }
        let violations = observer.violations();
        ensure!(violations.is_empty(), "{}: {}", context(), violations.join("\n"));
        faults.push((fault, effective, recovery));
    }
    ensure!(!faults.is_empty(), "no fault was injected");
    ensure!(!observer.holders().is_empty(), "the observer has seen no process of a slot");
    let effects = check_effects(&directory.join("effects"))?;
    let operations = cluster.client.check()?;
    let observations = observer.checks();
    Ok(Report { faults, operations, observations, effects })
}

pub struct Cluster {
    pub region: Region,
    pub coordinators: Coordinators,
    pub instances: Instances,
    pub random: Random,
    /// What each coordinator runs on.
    pub hosts: Vec<Host>,
    /// `None` if this process may not mount disks. Then a directory is used, which is never full.
    pub disks: Vec<Option<SmallDisk>>,
    /// An instance that was destroyed, until the cluster has noticed it.
    pub lost: Option<String>,
    client: Client,
    /// The highest generation that was shown of each slot.
    generations: BTreeMap<String, u64>,
    _network: Network,
}

impl Cluster {
    async fn start(plan: &Plan, directory: &Path, seed: u64) -> anyhow::Result<Self> {
        let network = Network::take()?;
        let random = Random::new(seed);
        let mut region = Region::start(network.number()).await?;
        let effects = directory.join("effects");
        fs::create_dir_all(&effects)?;
        let roles = ROLES.map(|(fencing, slots)| (fencing, slots, role(fencing, &effects))).into();
        let wanted = Wanted { roles };
        let spec = wanted.spec();
        let mut hosts = Vec::new();
        for member in 0..MEMBERS {
            let directory = directory.join(format!("host-{}", member + 1));
            let subnet = PROXIES + member as u8;
            hosts.push(Host::new(&plan.preload, &directory, &region, subnet).await?);
        }
        let variables = hosts.iter().map(Host::environment).collect();
        let program = plan.binaries.join("vp-coordinator");
        let mut coordinators =
            Coordinators::prepare(&program, &mut region, wanted, directory, variables).await?;
        let mut disks = Vec::new();
        for member in 0..MEMBERS {
            disks.push(SmallDisk::mount(&coordinators.disk(member), DISK_MIB).ok());
            coordinators.start_member(member)?;
        }
        coordinators.wait_founded(&region, LEADER_WITHIN).await?;
        let instances = Instances {
            program: plan.binaries.join("vp-agent"),
            preload: plan.preload.clone(),
            directory: directory.to_owned(),
            user_data: coordinators.user_data(&region, None),
            root: coordinators.root(),
            booted: 0,
            nodes: BTreeMap::new(),
        };
        let client = Client {
            coordinators: (0..MEMBERS).map(|member| coordinators.address(member)).collect(),
            admin: coordinators.root().admin()?,
            spec,
            history: Arc::default(),
            random: random.clone(),
        };
        Ok(Self {
            region,
            coordinators,
            instances,
            random,
            hosts,
            disks,
            lost: None,
            client,
            generations: BTreeMap::new(),
            _network: network,
        })
    }

    /// Waits for a random time, while the region works.
    pub async fn wait_ms(&mut self, least: u64, most: u64) -> anyhow::Result<()> {
        let end = Instant::now() + self.random.between_ms(least, most);
        while Instant::now() < end {
            self.run_region().await?;
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Does the work of EC2 and of the boot script: terminates and boots instances, and restarts
    /// daemons that have ended. Returns whether a daemon had ended.
    pub async fn run_region(&mut self) -> anyhow::Result<bool> {
        for id in self.region.shutting_down() {
            self.instances.nodes.remove(&id);
            self.region.set_terminated(&id);
        }
        while self.instances.nodes.len() < NODES {
            self.instances.boot(&mut self.region).await?;
        }
        let mut has_ended = self.instances.restart_ended()?;
        for member in 0..MEMBERS {
            if self.coordinators.process_mut(member).is_some_and(|process| !process.runs()) {
                self.coordinators.start_member(member)?;
                has_ended = true;
            }
        }
        Ok(has_ended)
    }

    /// Waits until the leader reports that everything is healthy. Returns how long that took.
    async fn wait_healthy(&mut self) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        let mut reasons = Vec::new();
        while begun.elapsed() < HEALTHY_WITHIN {
            match timeout(Duration::from_secs(2), self.status()).await {
                Ok(Ok(status)) => {
                    self.check_generations(&status)?;
                    let is_lost = |node: &NodeStatus| Some(&node.instance) == self.lost.as_ref();
                    let is_healthy = status.health == Health::Healthy
                        && !status.services.is_empty()
                        && !status.nodes.iter().any(is_lost);
                    if is_healthy {
                        self.lost = None;
                        return Ok(begun.elapsed());
                    }
                    for node in
                        status.nodes.iter().filter(|node| node.lifecycle == Lifecycle::Draining)
                    {
                        let _ = self.drain(&node.instance, true).await;
                    }
                    reasons = status.reasons;
                }
                Ok(Err(error)) => reasons = vec![format!("{error:#}")],
                Err(_) => reasons = vec!["no status within 2 s".to_owned()],
            }
            self.wait_ms(100, 100).await?;
        }
        bail!("not healthy again after {HEALTHY_WITHIN:?}: {}", reasons.join(", "))
    }

    fn check_generations(&mut self, status: &ClusterStatus) -> anyhow::Result<()> {
        // Without a leader, a coordinator answers from a copy that may be old.
        for slot in status.slots.iter().filter(|_| status.leader.is_some()) {
            let name = &slot.slot;
            let known = self.generations.insert(name.clone(), slot.generation).unwrap_or(0);
            let next = slot.generation;
            ensure!(next >= known, "{name} has generation {next} after generation {known}");
        }
        Ok(())
    }

    pub async fn leader(&self) -> anyhow::Result<usize> {
        self.coordinators.leader(LEADER_WITHIN).await
    }

    /// Calls the leader as an admin.
    async fn operators(&self) -> anyhow::Result<OperatorsClient<Channel>> {
        let leader = self.coordinators.address(self.leader().await?);
        Ok(OperatorsClient::new(connect(leader, &self.client.admin).await?))
    }

    /// Drains an instance, or cancels this.
    pub async fn drain(&self, id: &str, undo: bool) -> anyhow::Result<()> {
        let request = DrainRequest { instance_id: id.to_owned(), undo, request_id: String::new() };
        self.operators().await?.drain(request).await?;
        Ok(())
    }

    pub async fn status(&self) -> anyhow::Result<ClusterStatus> {
        let response = self.operators().await?.status(StatusRequest { stale: false }).await?;
        Ok(response.into_inner().parse()?)
    }
}
