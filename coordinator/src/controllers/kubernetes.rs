//! Updates Kubernetes when instances change. By itself it would react only after 15 s to minutes.
//!
//! - Writes the addresses of the healthy API servers into the service `kubernetes`, which pods use.
//! - Deletes the nodes of terminated instances, and their pods, so that others replace the pods.
//!   Without proof of the termination it deletes nothing, because the pods may still run.
//! - Deletes the leases of Kubernetes' controllers that led on such an instance, so that other
//!   copies take over at once.
//! - Cordons draining nodes and evicts their pods (`evictions`).
//! - Reads the health of the services that run as pods.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, Pod},
};
use kube::{
    Api, Client, Config, ResourceExt,
    api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, Preconditions},
    config::{KubeConfigOptions, Kubeconfig},
    core::{ApiResource, GroupVersionKind},
};
use serde_json::json;
use tokio::time::timeout;
use tracing::{info, warn};
use vp_cluster::{ClusterState, Lifecycle, NodeId, Observations, Revision, health::is_healthy};
use vp_common::ports::KUBE_APISERVER_PORT;
use vp_common::{
    clock::unix_ms,
    kubernetes::{API_SERVER, kubeconfig},
};

use super::{evictions, workloads};
use crate::{leader::Leader, trust::Trust};

const INTERVAL: Duration = Duration::from_secs(1);
/// While all nodes and pods are ready and the state is unchanged, they are listed only this often.
const SETTLED_INTERVAL_MS: u64 = 4000;
const TIMEOUT: Duration = Duration::from_secs(3);
const MANAGER: &str = "vp";

pub struct KubernetesController {
    pub leader: Arc<Leader>,
    pub trust: Arc<Trust>,
}

struct Connection {
    client: Client,
    /// The address of the API server.
    server: String,
    /// The addresses that the service `kubernetes` has.
    published: Vec<String>,
    /// The state's revision when nodes and pods were listed last.
    listed_revision: Option<Revision>,
}

impl KubernetesController {
    /// Runs for ever, but does nothing unless this coordinator leads and an API server is healthy.
    pub async fn run(self) {
        let mut connection: Option<Connection> = None;
        // Dead nodes that may not be completely deleted yet.
        let mut deleting = BTreeSet::new();
        let mut attempts = 0;
        let mut changes = self.leader.state.clone();
        loop {
            // A change of the state may be the proof that an instance is terminated.
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = tokio::time::sleep(INTERVAL) => {}
            }
            let state = self.leader.state();
            if !self.leader.leads() || !state.spec.roles.contains_key(&API_SERVER.into()) {
                connection = None;
                deleting = BTreeSet::new();
                let observed = &mut self.leader.external.lock().observed;
                observed.workloads.clear();
                observed.workloads_read_ms = None;
                continue;
            }
            let healthy = healthy_servers(&state, &self.leader.observations());
            if healthy.is_empty() {
                connection = None;
                continue;
            }
            if connection.as_ref().is_none_or(|current| !healthy.contains(&current.server)) {
                // Tries another server each time, because the last one may not answer.
                attempts += 1;
                connection = self
                    .connect(&healthy[attempts % healthy.len()])
                    .await
                    .inspect_err(|error| warn!(%error, "no connection to Kubernetes"))
                    .ok();
            }
            let Some(current) = &mut connection else { continue };
            let failure =
                match timeout(TIMEOUT, self.reconcile(current, healthy, &mut deleting)).await {
                    Ok(Ok(())) => continue,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "no answer".to_owned(),
                };
            warn!(server = %current.server, failure, "kubernetes not reconciled yet");
            // The next round connects again, with a new certificate.
            connection = None;
        }
    }

    async fn connect(&self, server: &str) -> anyhow::Result<Connection> {
        let certificate =
            self.trust.authority.role("vp-coordinator", "system:masters", &[], unix_ms() / 1000)?;
        let settings =
            kubeconfig(&format!("{server}:{KUBE_APISERVER_PORT}"), &certificate.to_pem());
        Ok(Connection {
            client: client(serde_json::from_value(settings)?).await?,
            server: server.to_owned(),
            published: Vec::new(),
            listed_revision: None,
        })
    }

    /// Whether all nodes are ready, and a recent list has shown that all pods are.
    fn is_settled(&self) -> bool {
        let state = self.leader.state();
        let now_ms = self.leader.sessions.now_ms();
        let observed = &self.leader.external.lock().observed;

        let is_recent =
            observed.workloads_read_ms.is_some_and(|at_ms| now_ms < at_ms + SETTLED_INTERVAL_MS);
        let are_nodes_ready = state.nodes.values().all(|node| node.lifecycle == Lifecycle::Ready);
        let are_pods_ready = observed.workloads.values().all(|workload| {
            workload.pods.len() == workload.wanted && workload.pods.iter().all(|pod| pod.ready)
        });
        is_recent && are_nodes_ready && are_pods_ready && !observed.workloads.is_empty()
    }

    async fn reconcile(
        &self,
        connection: &mut Connection,
        healthy: Vec<String>,
        deleting: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
        if connection.published != healthy {
            publish(&connection.client, &healthy).await?;
            info!(?healthy, "addresses of API servers written to Kubernetes");
            connection.published = healthy;
        }

        let revision = Some(self.leader.state().revision);
        if connection.listed_revision == revision && self.is_settled() {
            return Ok(());
        }
        connection.listed_revision = revision;

        let nodes = Api::<Node>::all(connection.client.clone());
        let listed = nodes.list(&ListParams::default()).await?.items;
        let names: Vec<String> = listed.iter().map(ResourceExt::name_any).collect();
        if list_dead_nodes(&self.leader.state(), &names).next().is_some() {
            // A former leader does not know the newest nodes, so a quorum must confirm this one.
            self.leader.raft.read_index().await?;
            deleting.extend(list_dead_nodes(&self.leader.state(), &names).cloned());
        }
        while let Some(node) = deleting.first().cloned() {
            delete_node(&connection.client, &node).await?;
            info!(%node, "node and its pods deleted from Kubernetes: the instance is gone");
            deleting.remove(&node);
        }
        let state = self.leader.state();
        evictions::reconcile(&connection.client, &state, &listed).await?;
        let workloads = workloads::read(&connection.client, &state, unix_ms()).await?;
        let now_ms = self.leader.sessions.now_ms();
        let observed = &mut self.leader.external.lock().observed;
        observed.workloads = workloads;
        observed.workloads_read_ms = Some(now_ms);
        Ok(())
    }
}

pub async fn client(settings: Kubeconfig) -> anyhow::Result<Client> {
    let mut config =
        Config::from_custom_kubeconfig(settings, &KubeConfigOptions::default()).await?;
    // The library would repeat a refused eviction until the whole round has timed out.
    config.default_retry = false;
    Ok(Client::try_from(config)?)
}

/// Lists the addresses of the healthy API servers. A server that still starts accepts connections
/// but does not answer.
fn healthy_servers(state: &ClusterState, obs: &Observations) -> Vec<String> {
    let role = API_SERVER.into();
    let healthy = state.slots_of(&role).filter(|(id, slot)| is_healthy(state, obs, id, slot));
    let mut addresses: Vec<String> =
        healthy.filter_map(|(_, slot)| Some(state.holder(slot)?.1.address.clone())).collect();
    addresses.sort();
    addresses
}

/// Lists the nodes of Kubernetes whose instance is fenced, or was removed after that.
fn list_dead_nodes<'a>(
    state: &ClusterState,
    nodes: &'a [String],
) -> impl Iterator<Item = &'a String> {
    nodes.iter().filter(|name| {
        let node = state.nodes.get(&NodeId::from(name.as_str()));
        node.is_none_or(|node| node.lifecycle == Lifecycle::Fenced)
    })
}

/// Makes `addresses` the endpoints of the service `kubernetes`. The API servers run with
/// `--endpoint-reconciler-type=none`.
async fn publish(client: &Client, addresses: &[String]) -> anyhow::Result<()> {
    let kind = GroupVersionKind::gvk("discovery.k8s.io", "v1", "EndpointSlice");
    let resource = ApiResource::from_gvk(&kind);
    let slices = Api::<DynamicObject>::namespaced_with(client.clone(), "default", &resource);
    let endpoints: Vec<_> = addresses
        .iter()
        .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
        .collect();
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "kubernetes", "labels": {"kubernetes.io/service-name": "kubernetes"}},
        "addressType": "IPv4",
        "ports": [{"name": "https", "port": KUBE_APISERVER_PORT, "protocol": "TCP"}],
        "endpoints": endpoints,
    });
    let apply = PatchParams::apply(MANAGER).force();
    slices.patch("kubernetes", &apply, &Patch::Apply(slice)).await?;
    Ok(())
}

/// Deletes the node before its pods. Otherwise the scheduler could place the new pods on it.
async fn delete_node(client: &Client, node: &str) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    if let Some(address) = nodes.get_opt(node).await?.and_then(internal_address) {
        delete_leases(client, &address).await?;
    }
    ignore_not_found(nodes.delete(node, &DeleteParams::default()).await)?;
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    for pod in Api::<Pod>::all(client.clone()).list_metadata(&on_node).await? {
        let (Some(name), Some(namespace)) = (pod.metadata.name, pod.metadata.namespace) else {
            continue;
        };
        let pods = Api::<Pod>::namespaced(client.clone(), &namespace);
        ignore_not_found(pods.delete(&name, &DeleteParams::default().grace_period(0)).await)?;
    }
    Ok(())
}

fn internal_address(node: Node) -> Option<String> {
    let addresses = node.status?.addresses?;
    Some(addresses.into_iter().find(|address| address.type_ == "InternalIP")?.address)
}

/// Deletes the leases of leaders that ran on this address.
async fn delete_leases(client: &Client, address: &str) -> anyhow::Result<()> {
    let leases = Api::<Lease>::namespaced(client.clone(), "kube-system");
    for lease in leases.list(&ListParams::default()).await? {
        let holder = lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default();
        let Some(name) = lease.metadata.name.filter(|_| runs_on(&holder, address)) else {
            continue;
        };
        // Deletes nothing if another copy has taken over meanwhile.
        let unchanged =
            Preconditions { resource_version: lease.metadata.resource_version, uid: None };
        let params = DeleteParams { preconditions: Some(unchanged), ..DeleteParams::default() };
        match leases.delete(&name, &params).await {
            Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
            deleted => drop(deleted?),
        }
    }
    Ok(())
}

/// Whether a leader election's holder, `HOSTNAME_UUID`, runs on this address. EC2 names a host
/// after its address, for example `ip-10-20-1-21`, and may append a domain.
fn runs_on(holder: &str, address: &str) -> bool {
    let host = format!("ip-{}", address.replace('.', "-"));
    holder.strip_prefix(&host).is_some_and(|rest| rest.starts_with(['_', '.']))
}

fn ignore_not_found<T>(answer: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match answer {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use vp_cluster::Command;

    use super::*;

    #[test]
    fn the_holder_of_a_lease_runs_on_the_address_in_its_name() {
        for (holder, runs) in [
            ("ip-10-20-1-2_73c35325", true),
            ("ip-10-20-1-2.ec2.internal_73c35325", true),
            ("ip-10-20-1-21_73c35325", false),
            ("", false),
        ] {
            assert_eq!(runs_on(holder, "10.20.1.2"), runs, "{holder}");
        }
    }

    #[test]
    fn only_nodes_that_are_fenced_or_removed_are_gone() {
        let mut state = ClusterState::default();
        for (revision, node) in [(1, "i-1"), (2, "i-2")] {
            let command = Command::RegisterNode {
                node: node.into(),
                address: "10.20.1.20".to_owned(),
                zone: "a".into(),
                group: vp_cluster::Group::Core,
                instance_type: "t".to_owned(),
                image: "ami-1".to_owned(),
                memory_mib: 100,
                cpu_millis: 1000,
                agent_version: "1".to_owned(),
            };
            vp_cluster::apply(&mut state, revision, 0, &command).unwrap();
        }
        let names = ["i-1", "i-2", "i-3"].map(str::to_owned);
        assert_eq!(list_dead_nodes(&state, &names).collect::<Vec<_>>(), ["i-3"]);
        state.nodes.get_mut(&NodeId::from("i-1")).unwrap().lifecycle = Lifecycle::Lost;
        state.nodes.get_mut(&NodeId::from("i-2")).unwrap().lifecycle = Lifecycle::Fenced;
        assert_eq!(list_dead_nodes(&state, &names).collect::<Vec<_>>(), ["i-2", "i-3"]);
    }
}
