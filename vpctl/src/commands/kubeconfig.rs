//! `kubeconfig`: settings for kubectl with the API server's address and the operator's certificate,
//! which Kubernetes accepts too.

use vp_config::kubernetes::{self, API_SERVER};
use vp_config::ports::KUBE_APISERVER_PORT;
use vp_localcloud::region::Region;
use vp_proto::v1::{ClusterStatus, Phase};

use crate::cluster::Cluster;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Prints the settings as JSON, which kubectl accepts. The address is that of the local region's
/// load balancer, otherwise that of an API server which is healthy now.
pub async fn kubeconfig(context: &Context, cluster: &Cluster, screen: &Screen) -> Exit {
    let address = match context.region_of_cluster().ok().and_then(Region::kubernetes_address) {
        Some(address) => address,
        None => healthy_server(&cluster.status().await?).ok_or_else(|| {
            Failure::not_now(
                "no API server of Kubernetes is healthy",
                "`vpctl roles` shows its roles; a local region has them with \
                 `vpctl dev up --instances machines`",
            )
        })?,
    };
    let settings = kubernetes::kubeconfig(&address, &context.certificate()?.to_pem());
    screen.data(&format!("{settings:#}"));
    Ok(0)
}

fn healthy_server(status: &ClusterStatus) -> Option<String> {
    let is_server = |slot: &&vp_proto::v1::SlotStatus| {
        slot.slot.as_ref().is_some_and(|slot| slot.role == API_SERVER)
            && slot.phase() == Phase::Healthy
    };
    let holder = &status.slots.iter().find(is_server)?.instance_id;
    let node = status.nodes.iter().find(|node| node.instance_id == *holder)?;
    Some(format!("{}:{KUBE_APISERVER_PORT}", node.address))
}

#[cfg(test)]
mod tests {
    use vp_proto::v1::{NodeStatus, SlotRef, SlotStatus};

    use super::*;

    #[test]
    fn the_address_is_that_of_a_healthy_api_server() {
        let slot = |index, phase: Phase| SlotStatus {
            slot: Some(SlotRef { role: API_SERVER.to_owned(), index }),
            instance_id: format!("i-{index}"),
            phase: phase.into(),
            ..SlotStatus::default()
        };
        let node = |index| NodeStatus {
            instance_id: format!("i-{index}"),
            address: format!("10.20.1.{index}"),
            ..NodeStatus::default()
        };
        let slots = vec![slot(1, Phase::Starting), slot(2, Phase::Healthy)];
        let mut status =
            ClusterStatus { slots, nodes: vec![node(1), node(2)], ..ClusterStatus::default() };
        assert_eq!(healthy_server(&status).as_deref(), Some("10.20.1.2:6443"));
        status.slots.pop();
        assert_eq!(healthy_server(&status), None);
    }
}
