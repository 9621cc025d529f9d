//! A strict region (`vpctl dev up --strict`): its report on rights, and observations that do not
//! rely on the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use serde_json::Value;
use vp_common::keys::BROKERS;
use vp_testkit::processes::{all, variable};

use crate::{Region, request};

/// The roles of which a slot never runs twice.
const FENCED: [&str; 4] = ["etcd-", "kafka-", "driver-", "zookeeper-"];
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Region {
    /// Calls the control API below `/_instance_manager/`
    /// (dev/localcloud/aws/instance_manager_api.py).
    pub fn control(&self, method: &str, path: &str) -> anyhow::Result<Value> {
        let url = self.record().endpoint_url;
        let answer = request(
            method,
            url.trim_start_matches("http://"),
            &format!("/_instance_manager/{path}"),
        );
        Ok(serde_json::from_str(&answer?)?)
    }

    /// Fails if a role of the template has not used its keys, or if IAM has refused it something.
    pub fn ensure_rights_sufficed(&self) -> anyhow::Result<()> {
        let report = self.control("GET", "calls")?;
        for role in ["Coordinator", "Core", "Workers", "Register", "Ingest", "Produce", "Publish"] {
            ensure!(report["calls"][format!("{role}Role")].is_object(), "{role}: {report:#}");
        }
        let mut denied = report["denied"].as_array().context("no list of refusals")?.iter();
        // Lambdas ask for the list of brokers before it exists, and ask again after a 403.
        let counts = |text: &str| text.contains("Role ") && !text.ends_with(BROKERS);
        let is_of_role = |one: &Value| one.as_str().is_some_and(counts);
        ensure!(!denied.any(is_of_role), "{:#}", report["denied"]);
        Ok(())
    }

    /// The volume of each slot that has one.
    pub fn volumes(&self) -> anyhow::Result<BTreeMap<String, String>> {
        Ok(self.slots()?.into_iter().filter_map(|slot| Some((slot.name, slot.volume?))).collect())
    }
}

/// Watches the processes of a region's machines for a slot that runs on two of them.
pub struct Holders {
    stop: Sender<()>,
    watch: JoinHandle<anyhow::Result<BTreeSet<String>>>,
}

impl Holders {
    pub fn watch(region: &Region) -> Self {
        let group = format!("/vp-{}/", region.record().name);
        let (stop, stopped) = mpsc::channel();
        let watch = thread::spawn(move || {
            let mut seen = BTreeSet::new();
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                for (slot, instances) in holders(&group) {
                    ensure!(instances.len() == 1, "{slot} runs on {instances:?}");
                    seen.insert(slot);
                }
            }
            Ok(seen)
        });
        Self { stop, watch }
    }

    /// Fails if a slot had two holders, or if a role was never seen.
    pub fn end(self) -> anyhow::Result<()> {
        drop(self.stop);
        let seen = self.watch.join().map_err(|_| anyhow!("the watch panicked"))??;
        let was_seen = |role: &&str| seen.iter().any(|slot| slot.starts_with(role));
        ensure!(FENCED.iter().all(was_seen), "only {seen:?} were seen");
        Ok(())
    }
}

/// The instances that run each fenced slot. `group` is the region's control group.
fn holders(group: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for pid in all() {
        let is_fenced = |slot: &String| FENCED.iter().any(|role| slot.starts_with(role));
        let Some(slot) = variable(pid, "VP_SLOT").filter(is_fenced) else { continue };
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        if let Some(instance) =
            groups.split(group).nth(1).and_then(|rest| rest.split(['/', '\n']).next())
        {
            found.entry(slot).or_default().insert(instance.to_owned());
        }
    }
    found
}
