//! `kubeconfig` prints the settings for kubectl. Kubernetes accepts the same operator certificate
//! as the coordinators.

use std::path::Path;

use vp_aws::ec2::{Compute, Instance};
use vp_common::kubernetes::{self, API_SERVER};
use vp_common::ports::KUBE_APISERVER_PORT;
use vp_deploy::cluster::Cluster;
use vp_pki::credentials::{CERTIFICATE, KEY};
use vp_proto::status::{ClusterStatus, Phase, SlotStatus};

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Prints the settings as JSON, which kubectl accepts. The address is that of the local region's
/// load balancer, otherwise that of an API server which is healthy now.
pub async fn run(context: &Context, cluster: &Cluster, screen: &Screen) -> Exit {
    let region = context.cluster_region().ok();
    let address = match region.and_then(|region| region.kubernetes_address.clone()) {
        Some(address) => address,
        None => find_public_server(cluster, &context.ec2().await?).await?,
    };
    let settings = kubernetes::kubeconfig(&address, &cluster.load_certificate().await?.to_pem());
    screen.print_data(&format!("{settings:#}"));
    Ok(0)
}

/// Writes settings that refer to the certificate in `directory`, so that they follow its renewals.
pub fn write(path: &Path, address: &str, directory: &Path) -> Result<(), Failure> {
    let directory = std::path::absolute(directory).map_err(Failure::file(directory))?;
    let chain = directory.join(CERTIFICATE);
    let settings =
        kubernetes::kubeconfig_with_files(address, &chain, &directory.join(KEY)).to_string();
    vp_common::files::replace(path, settings.as_bytes()).map_err(Failure::file(path))
}

/// Returns `address:port` of a healthy API server, as a computer outside the VPC reaches it.
pub async fn find_public_server(cluster: &Cluster, compute: &Compute) -> Result<String, Failure> {
    let status = cluster.status().await?;
    let holder = find_healthy_server(&status).ok_or_else(|| {
        Failure::with_advice(
            "no API server of Kubernetes is healthy",
            "`vpctl roles` shows its roles; a local region has them with \
             `vpctl dev up --instances machines`",
        )
    })?;
    let Instance { public_address, address, .. } = compute.describe_instance(holder).await?;
    Ok(format!("{}:{KUBE_APISERVER_PORT}", public_address.or(address).unwrap_or_default()))
}

/// Returns the id of an instance with a healthy API server.
fn find_healthy_server(status: &ClusterStatus) -> Option<&str> {
    let is_server = |slot: &&SlotStatus| slot.role == API_SERVER && slot.phase == Phase::Healthy;
    status.slots.iter().find(is_server)?.instance.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_that_of_a_healthy_api_server() {
        let slot = |index, phase: Phase| SlotStatus {
            role: API_SERVER.to_owned(),
            instance: Some(format!("i-{index}")),
            phase,
            ..SlotStatus::default()
        };
        let slots = vec![slot(1, Phase::Starting), slot(2, Phase::Healthy)];
        let mut status = ClusterStatus { slots, ..ClusterStatus::default() };
        assert_eq!(find_healthy_server(&status), Some("i-2"));
        status.slots.pop();
        assert_eq!(find_healthy_server(&status), None);
    }
}
