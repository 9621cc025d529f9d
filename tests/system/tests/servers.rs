//! Runs shipped roles without agents or coordinators. Slot N of each role has the same address.

use std::{fs, net::Ipv4Addr, path::PathBuf, process::Command, time::Duration};

use rdkafka::ClientConfig;
use tempfile::TempDir;
use vp_agent::{
    probes::Probe,
    render::{Context, Renderer},
};
use vp_common::ports::{KAFKA_PORT, ZOOKEEPER_PORT};
use vp_coordinator::leader::desired_state::server_line;
use vp_system_tests::topics::configure_client;
use vp_testkit::{Network, components, program::Program, wait_until};
use zookeeper_client::{Client, SaslOptions};

use crate::catalogue::{build_context, derive_password, shipped};

pub const DEADLINE: Duration = Duration::from_secs(300);
/// The id of ZooKeeper's only voter. A server with any other id starts as an observer.
pub const VOTER: u8 = 2;

/// The addresses and disks of the servers.
pub struct Servers {
    network: Network,
    directory: TempDir,
}

impl Drop for Servers {
    /// Keeps the servers' output if the test has failed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("The servers' files are in {}", self.directory.path().display());
        }
    }
}

impl Servers {
    pub fn new() -> Self {
        Self { network: Network::take().unwrap(), directory: TempDir::new().unwrap() }
    }

    pub fn address(&self, id: u8) -> Ipv4Addr {
        self.network.address(1, id)
    }

    pub fn directory(&self, role: &str, id: u8) -> PathBuf {
        self.directory.path().join(format!("{role}-{id}"))
    }

    fn build_context(&self, role: &str, id: u8) -> Context {
        let directory = self.directory(role, id);
        let mut context = build_context(&shipped(), role, 2, 2048, &(id == VOTER).to_string());
        context.slot.member_id = id.into();
        context.node.address = self.address(id).into();
        context.hosts_file = directory.join("hosts");
        context.config_dir = directory.clone();
        context.data_dir = directory.clone();
        context.run_dir = directory.clone();
        context.temp_dir = directory;
        context.components = components();
        context.java = Some("java".into());

        let line = |id: u8| server_line(id.into(), &self.address(id).to_string(), id == VOTER);
        let mut ensemble = vec![line(VOTER)];
        if id != VOTER {
            ensemble.push(line(id));
            context.params.insert("join".into(), "observer".into());
        }
        context.params.insert("ensemble".into(), ensemble.join("\n"));
        context
    }

    pub fn start(&self, role: &str, id: u8) -> Program {
        self.start_edited(role, id, |file| file)
    }

    /// Starts a slot whose files have passed through `edit`.
    pub fn start_edited(&self, role: &str, id: u8, edit: impl Fn(String) -> String) -> Program {
        let context = self.build_context(role, id);
        let role = &context.catalogue[role];
        let rendered = Renderer::new(&context, &role.ports).role(role).unwrap();

        fs::create_dir_all(&context.config_dir).unwrap();
        let hosts = format!("{} zookeeper-1 zookeeper-2 zookeeper-3\n", self.address(VOTER));
        fs::write(&context.hosts_file, hosts).unwrap();
        for (name, content) in rendered.files {
            fs::write(context.config_dir.join(name), edit(content)).unwrap();
        }

        let mut command = Command::new(&rendered.command[0]);
        command.args(&rendered.command[1..]).envs(rendered.environment);
        Program::start(command, &context.run_dir.join("output")).unwrap()
    }

    pub fn read_output(&self, role: &str, id: u8) -> String {
        fs::read_to_string(self.directory(role, id).join("output")).unwrap()
    }

    /// Runs the role's own probe once.
    pub async fn is_healthy(&self, role: &str, id: u8) -> bool {
        let context = self.build_context(role, id);
        let role = &context.catalogue[role];
        let renderer = Renderer::new(&context, &role.ports);
        Probe::new(&role.probe, &renderer, context.node.address).unwrap().ask().await.is_ok()
    }

    pub async fn wait_healthy(&self, role: &str, id: u8) {
        let what = format!("{role}-{id} is healthy");
        wait_until(&what, DEADLINE, async || self.is_healthy(role, id).await.then_some(())).await;
    }

    pub fn zookeeper_endpoint(&self) -> String {
        format!("{}:{ZOOKEEPER_PORT}", self.address(VOTER))
    }

    pub async fn connect_to_zookeeper(&self, user: &'static str) -> Client {
        let login = SaslOptions::digest_md5(user, derive_password(&format!("zookeeper_{user}")));
        wait_until("ZooKeeper accepts the login", DEADLINE, async || {
            let connector = Client::connector().with_sasl(login.clone());
            connector.connect(&self.zookeeper_endpoint()).await.ok()
        })
        .await
    }

    pub fn list_endpoints(&self, brokers: &[u8]) -> Vec<String> {
        brokers.iter().map(|id| format!("{}:{KAFKA_PORT}", self.address(*id))).collect()
    }

    pub fn configure_kafka_client(&self, brokers: &[u8], user: &str) -> ClientConfig {
        let password = derive_password(&format!("kafka_{user}"));
        configure_client(&self.list_endpoints(brokers).join(","), user, &password)
    }
}
