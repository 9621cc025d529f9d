//! Reads the services that run as pods, for `vpctl status`, the web app and the planner.

use std::collections::BTreeMap;

use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use kube::{Api, Client, ResourceExt, api::ListParams};
use vp_cluster::{
    ClusterState, ExternalText, Lifecycle, NodeId, ObservedPod, ObservedWorkload, RoleName,
};

/// Deployments and pods with this label count for the cluster's health. Its value is the service.
const LABEL: &str = "vp/service";

pub async fn read(
    client: &Client,
    state: &ClusterState,
    unix_ms: u64,
) -> kube::Result<BTreeMap<RoleName, ObservedWorkload>> {
    let labelled = ListParams::default().labels(LABEL);
    let mut workloads = BTreeMap::<RoleName, ObservedWorkload>::new();
    for deployment in Api::<Deployment>::all(client.clone()).list(&labelled).await? {
        let workload = workloads.entry(RoleName(label(&deployment, LABEL))).or_default();
        let replicas = deployment.spec.and_then(|spec| spec.replicas).unwrap_or(1);
        workload.wanted += usize::try_from(replicas).unwrap_or(0);
    }
    for pod in Api::<Pod>::all(client.clone()).list(&labelled).await? {
        if let Some(workload) = workloads.get_mut(&RoleName(label(&pod, LABEL)))
            && is_relevant(&pod, state, unix_ms)
        {
            workload.pods.push(observe_pod(pod));
        }
    }
    Ok(workloads)
}

/// A pod that ends still answers requests, so a draining node must wait for it. The wait ends with
/// the pod's grace period, because without a working kubelet the pod would be listed for ever.
fn is_relevant(pod: &Pod, state: &ClusterState, unix_ms: u64) -> bool {
    let Some(deadline) = &pod.metadata.deletion_timestamp else { return true };
    let name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    let node = name.and_then(|name| state.nodes.get(&NodeId::from(name)));
    node.is_some_and(|node| node.lifecycle == Lifecycle::Draining)
        && u64::try_from(deadline.0.as_millisecond()).is_ok_and(|end_ms| unix_ms < end_ms)
}

fn label(object: &impl ResourceExt, name: &str) -> String {
    object.labels().get(name).cloned().unwrap_or_default()
}

fn observe_pod(mut pod: Pod) -> ObservedPod {
    let status = pod.status.take().unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let is_terminating = pod.metadata.deletion_timestamp.is_some();
    let ready = !is_terminating
        && conditions
            .iter()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True");
    let mut containers = status.container_statuses.into_iter().flatten();
    let waiting = containers.find_map(|container| container.state?.waiting?.reason);
    let message = is_terminating
        .then(|| "Terminating".to_owned())
        .or(waiting)
        .or_else(|| conditions.into_iter().find_map(|condition| condition.message));
    ObservedPod {
        name: pod.name_any(),
        namespace: pod.namespace().unwrap_or_default(),
        app: label(&pod, "app"),
        node: pod.spec.and_then(|spec| spec.node_name).map(NodeId),
        ready,
        message: ExternalText::new(message.unwrap_or_default()).to_string(),
    }
}
