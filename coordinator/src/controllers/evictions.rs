//! Moves the pods off draining nodes, as `kubectl drain` does. Kubernetes refuses an eviction that
//! a disruption budget forbids, and the next round tries again.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{
    Api, Client, ResourceExt,
    api::{EvictParams, ListParams, Patch, PatchParams},
};
use serde_json::json;
use tracing::{info, warn};
use vp_cluster::{ClusterState, Lifecycle, NodeId};

/// Marks the nodes that vp has cordoned. A cordon that a person made stays after a drain.
const CORDONED: &str = "vp/cordoned";

/// `nodes` are those of Kubernetes. Workers have no kubelet, so they are not among them.
pub async fn reconcile(client: &Client, state: &ClusterState, nodes: &[Node]) -> kube::Result<()> {
    for node in nodes {
        let name = node.name_any();
        let record = state.nodes.get(&NodeId::from(name.as_str()));
        let is_paused = record.is_some_and(|record| state.is_paused_for(record));
        match record.map(|record| record.lifecycle) {
            Some(Lifecycle::Draining) if !is_paused => {
                if node.spec.as_ref().and_then(|spec| spec.unschedulable) != Some(true) {
                    set_cordoned(client, &name, true).await?;
                }
                evict_pods(client, &name).await?;
            }
            Some(Lifecycle::Ready) if node.annotations().contains_key(CORDONED) => {
                set_cordoned(client, &name, false).await?;
            }
            _ => {}
        }
    }
    Ok(())
}

async fn set_cordoned(client: &Client, node: &str, cordoned: bool) -> kube::Result<()> {
    let patch = json!({
        "metadata": {"annotations": {CORDONED: cordoned.then_some("the node is draining")}},
        "spec": {"unschedulable": cordoned},
    });
    let nodes = Api::<Node>::all(client.clone());
    nodes.patch(node, &PatchParams::default(), &Patch::Merge(patch)).await?;
    info!(node, cordoned, "cordon changed in Kubernetes");
    Ok(())
}

async fn evict_pods(client: &Client, node: &str) -> kube::Result<()> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    for pod in Api::<Pod>::all(client.clone()).list_metadata(&on_node).await? {
        // A daemon set would start its pod on the same node again.
        let stays = pod.owner_references().iter().any(|owner| owner.kind == "DaemonSet");
        if stays || pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let name = pod.name_any();
        let namespace = pod.namespace().unwrap_or_default();
        let pods = Api::<Pod>::namespaced(client.clone(), &namespace);
        match pods.evict(&name, &EvictParams::default()).await {
            Ok(_) => info!(node, pod = name, "pod evicted"),
            // The pod is gone, or its budget allows no disruption now.
            Err(kube::Error::Api(status)) if [404, 429].contains(&status.code) => {}
            // A pod may have two budgets, for example. It must not hold up the other pods.
            Err(error @ kube::Error::Api(_)) => warn!(node, pod = name, %error, "pod not evicted"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
