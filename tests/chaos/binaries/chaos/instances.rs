//! Instances of the simulated region, each with a real agent.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use vp_chaos::coordinators::{NODES_GROUP, zone};
use vp_chaos::region::{Instance, Region};
use vp_chaos::root::Root;
use vp_testkit::processes::{Signal, of_slots};
use vp_testkit::program::Program;

use crate::host::{Host, Preload};

/// The first host number in a zone's network.
const FIRST_HOST: u8 = 20;
/// How many host numbers there are. Later instances use them again, but have new ids.
const HOSTS: u64 = 100;
/// An instance's proxies are in the subnet with this number plus its host number.
const PROXIES: u8 = 80;

pub struct Node {
    root: PathBuf,
    address: Ipv4Addr,
    /// None: a fault has killed it.
    pub agent: Option<Program>,
    pub host: Host,
}

pub struct Instances {
    pub program: PathBuf,
    pub preload: Preload,
    pub directory: PathBuf,
    pub user_data: String,
    pub root: Arc<Root>,
    pub booted: u64,
    pub nodes: BTreeMap<String, Node>,
}

impl Instances {
    /// The directory of all instances' disks.
    pub fn disks(&self) -> PathBuf {
        self.directory.join("instances")
    }

    /// Boots a new instance.
    pub async fn boot(&mut self, region: &mut Region) -> anyhow::Result<()> {
        let number = self.booted;
        self.booted += 1;
        let host = FIRST_HOST + (number % HOSTS) as u8;
        let zone_number = (number % 3) as u8 + 1;
        let id = format!("i-{number:017x}");
        let address = region.address(zone_number, host);
        let zone = zone(zone_number);
        let group = NODES_GROUP.to_owned();
        region.put(&id, Instance { address: address.into(), zone, group, state: "running" });
        region.serve_metadata(&id, self.user_data.clone()).await?;
        let directory = self.disks().join(&id);
        let root = directory.join("root");
        fs::create_dir_all(directory.join("volumes"))?;
        // It has a certificate already: coordinators cannot call back through a proxy to issue one.
        self.root.node(&id, address.into())?.save(&root.join("agent/certificate"))?;
        let host = Host::new(&self.preload, &directory, region, PROXIES + host).await?;
        self.nodes.insert(id.clone(), Node { root, address, agent: None, host });
        self.start_agent(&id, None)
    }

    /// Starts the agent of an instance, and kills it before if it still runs. `fail_point`: a
    /// setting of `FAILPOINTS`.
    pub fn start_agent(&mut self, id: &str, fail_point: Option<&str>) -> anyhow::Result<()> {
        let Some(node) = self.nodes.get_mut(id) else { return Ok(()) };
        node.agent = None;
        let mut command = Command::new(&self.program);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("VP_INSTANCE_ROOT", &node.root)
            .env("VP_VOLUMES", node.root.with_file_name("volumes"))
            .env("VP_IMAGE", self.directory.join("image"))
            .env("VP_COMPONENTS", &self.directory)
            .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", Region::metadata_endpoint(node.address))
            .envs(node.host.environment())
            .envs(fail_point.map(|setting| ("FAILPOINTS", setting)));
        node.agent = Some(Program::start(command, &node.root.with_file_name("agent.log"))?);
        Ok(())
    }

    /// Restarts agents that have ended by themselves. Returns whether there was one.
    pub fn restart_ended(&mut self) -> anyhow::Result<bool> {
        let ended = |node: &mut Node| node.agent.as_mut().is_some_and(|agent| !agent.runs());
        let nodes = self.nodes.iter_mut().filter_map(|(id, node)| ended(node).then(|| id.clone()));
        let ids: Vec<String> = nodes.collect();
        for id in &ids {
            self.start_agent(id, None)?;
        }
        Ok(!ids.is_empty())
    }
}

impl Node {
    /// Sends a signal to the agent.
    pub fn signal(&self, signal: Signal) {
        self.agent.iter().for_each(|agent| agent.signal(signal));
    }

    /// Kills the agent and every process of its slots.
    pub fn destroy(&mut self) {
        self.agent = None;
        loop {
            let processes = of_slots(&self.root.join("slots"));
            if processes.is_empty() {
                return;
            }
            for process in processes {
                // It may have ended meanwhile.
                let _ = process.signal(Signal::SIGKILL);
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.destroy();
    }
}
