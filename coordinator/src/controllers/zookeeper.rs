//! The leader's ZooKeeper client: reads the member list and carries out the `reconfig` that
//! `vp_cluster::ensembles::zookeeper` decides. Kafka's records in ZooKeeper are handled in
//! `kafka_records`.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use tokio::time::timeout;
use tracing::{info, warn};
use vp_cluster::{
    ClusterState, EventKind, Membership, Observations, ObservedEnsemble, RoleName,
    ensembles::{
        kafka::{self, Reassignment},
        zookeeper::{self, Reconfig},
    },
};
use vp_common::ports::ZOOKEEPER_PORT;
use zookeeper_client::{Acls, Client, CreateMode, EnsembleUpdate, SaslOptions};

use super::{acls, kafka_records};
use crate::leader::{Leader, desired_state::server_line};

const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(3);
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// A member list's version is written here, to check that it is active and not only committed.
const MARKER_PATH: &str = "/vp";

pub struct ZooKeeperController {
    pub leader: Arc<Leader>,
    /// The password of ZooKeeper's super user, `admin`.
    pub password: String,
}

impl ZooKeeperController {
    /// Runs for ever, but does nothing unless this coordinator leads and an ensemble exists.
    pub async fn run(self) {
        let mut connected: Option<(String, Client)> = None;
        let mut cache = kafka_records::Cache::default();
        let mut has_set_acls = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let state = self.leader.state();
            let Some(role) = founded_ensemble(&state).filter(|_| self.leader.leads()) else {
                // What was read from a removed ensemble must not be taken for that of a new one.
                self.clear_observations();
                connected = None;
                continue;
            };
            let addresses = addresses(&state, &role);
            if addresses.is_empty() {
                continue;
            }
            if connected.as_ref().is_none_or(|(to, _)| *to != addresses) {
                cache = kafka_records::Cache::default();
                // ZooKeeper cannot lose its data without ending the session.
                has_set_acls = false;
                connected =
                    self.connect(&addresses).await.map(|client| (addresses.clone(), client));
            }
            let Some((_, client)) = &connected else {
                self.clear_observations();
                continue;
            };
            let failure = match timeout(TIMEOUT, self.reconcile(client, &mut cache, &role)).await {
                Ok(Ok(())) => {
                    if !has_set_acls {
                        has_set_acls = set_acls(client).await;
                    }
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            warn!(failure, "zookeeper not read");
            self.clear_observations();
            connected = None;
        }
    }

    fn clear_observations(&self) {
        let mut external = self.leader.external.lock();
        external.observed.zookeeper = None;
        external.observed.kafka = None;
    }

    async fn connect(&self, addresses: &str) -> Option<Client> {
        let connector = Client::connector()
            .with_session_timeout(SESSION_TIMEOUT)
            .with_connection_timeout(Duration::from_secs(1))
            .with_fail_eagerly()
            .with_sasl(SaslOptions::digest_md5("admin", self.password.clone()));
        timeout(TIMEOUT, connector.connect(addresses)).await.ok()?.ok()
    }

    async fn reconcile(
        &self,
        client: &Client,
        cache: &mut kafka_records::Cache,
        role: &RoleName,
    ) -> anyhow::Result<()> {
        let (data, _) = client.get_config().await?;
        let mut ensemble = parse_config(&String::from_utf8_lossy(&data));
        if let Some(observed) = &mut ensemble {
            observed.active_version = self.confirm_active_version(client, observed.version).await?;
        }
        let kafka = cache.read(client).await?;
        let throttled = kafka.throttled_topics;
        let reassigning = kafka.observed.reassigning;
        let changed = {
            let observed = &mut self.leader.external.lock().observed;
            let changed =
                observed.zookeeper != ensemble || observed.kafka.as_ref() != Some(&kafka.observed);
            observed.zookeeper = ensemble;
            observed.kafka = Some(kafka.observed);
            changed
        };
        if changed {
            self.leader.wake.notify_one();
        }
        let state = self.leader.state();
        let obs = self.leader.observations();
        if let Some(change) = zookeeper::next(&state, &obs, role) {
            self.reconfigure(client, &change).await;
        }
        let moved = match kafka::next(&state, &obs) {
            Some(step) => self.reassign(client, &step, &obs).await,
            None if !reassigning => kafka_records::lift_throttle(client, &throttled).await,
            None => Ok(()),
        };
        // The next round tries again, and the records that were read stay valid.
        moved.unwrap_or_else(|error| warn!(%error, "kafka's partitions not moved"));
        Ok(())
    }

    async fn reassign(
        &self,
        client: &Client,
        step: &Reassignment,
        obs: &Observations,
    ) -> anyhow::Result<()> {
        // From now on the planner stops no surplus broker. One that has become surplus meanwhile
        // may be stopping already, and a move to it would never end.
        if let Some(observed) = &mut self.leader.external.lock().observed.kafka {
            observed.reassigning = true;
        }
        if kafka::next(&self.leader.state(), obs).as_ref() != Some(step) {
            return Ok(());
        }
        kafka_records::reassign(client, step).await?;
        info!(partitions = step.partitions.len(), "partitions reassigned");
        let partitions = step
            .partitions
            .iter()
            .map(|((topic, number), brokers)| (format!("{topic}-{number}"), brokers.clone()))
            .collect();
        self.leader.record_event("kafka", EventKind::PartitionsReassigned { partitions }).await;
        Ok(())
    }

    /// Returns the newest version under which a write succeeded. It writes once for each version,
    /// because a `sync` is not enough (docs/operating/roles/zookeeper.md, rule 4).
    async fn confirm_active_version(&self, client: &Client, version: u64) -> anyhow::Result<u64> {
        let ensemble = self.leader.external.lock().observed.zookeeper.clone();
        if ensemble.is_some_and(|ensemble| ensemble.active_version >= version) {
            return Ok(version);
        }
        let text = version.to_string();
        match client.set_data(MARKER_PATH, text.as_bytes(), None).await {
            Ok(_) => {}
            Err(zookeeper_client::Error::NoNode) => {
                let private = CreateMode::Persistent.with_acls(Acls::creator_all());
                client.create(MARKER_PATH, text.as_bytes(), &private).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(version)
    }

    async fn reconfigure(&self, client: &Client, change: &Reconfig) {
        let joining: Vec<String> = change
            .add
            .iter()
            .map(|(member, address)| server_line(*member, address, true))
            .collect();
        let leaving: Vec<String> = change.remove.iter().map(u32::to_string).collect();
        let update = EnsembleUpdate::Incremental {
            joinings: joining.iter().map(String::as_str),
            leavings: leaving.iter().map(String::as_str),
        };
        let version = i64::try_from(change.if_version).ok();
        match client.update_ensemble(update, version).await {
            Ok(_) => {
                info!(
                    slot = %change.slot, added = ?change.add, removed = ?change.remove,
                    "ensemble reconfigured"
                );
                self.leader.record_event(&change.slot, change.event()).await;
            }
            // The new members may not be in sync yet, or the list may have changed.
            Err(error) => {
                warn!(slot = %change.slot, %error, "reconfig refused, next round tries again")
            }
        }
    }
}

/// Returns whether it succeeded. A failure keeps the session, so that it cannot block a repair.
async fn set_acls(client: &Client) -> bool {
    let result = timeout(TIMEOUT, acls::apply(client)).await.context("no answer").flatten();
    result.inspect_err(|error| warn!(%error, "acls not set, next round tries again")).is_ok()
}

fn founded_ensemble(state: &ClusterState) -> Option<RoleName> {
    let (role, _) =
        state.spec.roles.iter().find(|(_, role)| role.membership == Membership::ZooKeeper)?;
    state.is_founded(role).then(|| role.clone())
}

fn addresses(state: &ClusterState, role: &RoleName) -> String {
    let members: Vec<String> = state
        .slots_of(role)
        .filter_map(|(_, slot)| Some(format!("{}:{ZOOKEEPER_PORT}", state.holder(slot)?.1.address)))
        .collect();
    members.join(",")
}

/// Parses `/zookeeper/config`, which has a line for each server and a hexadecimal version.
pub fn parse_config(text: &str) -> Option<ObservedEnsemble> {
    let mut ensemble = ObservedEnsemble::default();
    let mut versioned = false;
    for line in text.lines() {
        if let Some(version) = line.strip_prefix("version=") {
            ensemble.version = u64::from_str_radix(version.trim(), 16).ok()?;
            versioned = true;
        } else if let Some((id, rest)) =
            line.strip_prefix("server.").and_then(|line| line.split_once('='))
        {
            let address = rest.split(':').next().unwrap_or_default();
            match rest.split(';').next().and_then(|part| part.rsplit(':').next()) {
                Some("participant") => {
                    drop(ensemble.voters.insert(id.parse().ok()?, address.to_owned()))
                }
                Some("observer") => drop(ensemble.observers.insert(id.parse().ok()?)),
                _ => {}
            }
        }
    }
    versioned.then_some(ensemble)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_list_is_read_as_zookeeper_writes_it() {
        let text = "server.1=127.37.1.20:2888:3888:participant;127.37.1.20:2181\n\
                    server.4=127.37.2.20:2888:3888:participant;0.0.0.0:2181\n\
                    server.5=127.37.3.20:2888:3888:observer;127.37.3.20:2181\nversion=10000000a";
        let ensemble = parse_config(text).unwrap();
        assert_eq!(ensemble.version, 0x1_0000_000a);
        let voters: Vec<_> =
            ensemble.voters.iter().map(|(id, address)| (*id, address.as_str())).collect();
        assert_eq!(voters, [(1, "127.37.1.20"), (4, "127.37.2.20")], "an observer has no vote");
        assert_eq!(ensemble.observers, [5].into());
    }

    #[test]
    fn a_list_that_cannot_be_understood_is_no_list() {
        for text in [
            "",
            "server.1=a:1:2:participant;a:3",
            "server.x=a:1:2:participant;a:3\nversion=1",
            "version=zz",
            "version=",
        ] {
            assert_eq!(parse_config(text), None, "{text}");
        }
    }
}
