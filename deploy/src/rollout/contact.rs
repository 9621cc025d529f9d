//! Gets a cluster to the point where it can heal itself: a leader answers this computer, and no
//! slot waits for an instance that EC2 has forgotten.

use std::time::Duration;

use tokio::time::Instant;
use vp_common::ports::COORDINATOR_PORT;
use vp_proto::status::{BrakeStatus, ClusterStatus, Lifecycle};
use vp_proto::v1::{ConfirmTerminatedRequest, ReleaseBrakeRequest, ShowBrakeRequest};

use super::cloud::Cloud;
use crate::cluster::startup::Startup;
use crate::cluster::{Client, Cluster, new_request_id};
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::progress::{Event, Reporter};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The port counts as blocked when this many retries have failed, each after a sign of a leader.
const MAX_RETRIES: u32 = 2;
/// The events name this as the operator who has confirmed a termination.
const OPERATOR: &str = "vpctl cloud up";

/// Waits for a leader, and confirms to it the termination of the nodes that EC2 no longer lists.
///
/// # Errors
/// Fails early if the cluster runs but does not answer. The error names the allowed `operators`.
pub async fn reach_and_unblock(
    cloud: &Cloud,
    cluster: &Cluster,
    operators: &[String],
    timeout: Duration,
) -> Result<Startup, DeployError> {
    let Cloud { deployment, reporter, .. } = cloud;
    let started = Instant::now();
    let step = "coordinators";
    let _running = reporter.start(step);
    let has_leader = async || Ok(started.elapsed() < timeout && deployment.has_leader().await?);

    loop {
        let progress = match fetch_status(cluster, has_leader, operators).await {
            Err(error @ DeployError::Unreachable { .. }) => format!("no leader yet; {error}"),
            Err(error) => return Err(error),
            Ok(status) if status.leader.is_none() => "no leader yet".to_owned(),
            Ok(status) => {
                let forgotten = list_forgotten_nodes(deployment, &status).await?;
                if forgotten.is_empty() {
                    return Ok(Startup::Ready);
                }
                // The leader refuses until it has asked EC2 itself, so a failure is only shown.
                match confirm_gone(cluster, reporter, &status, &forgotten).await {
                    Ok(()) => format!("EC2 no longer lists {}", forgotten.join(" ")),
                    Err(error) => error.to_string(),
                }
            }
        };
        reporter.send(Event::Progress { step, text: &progress });

        if started.elapsed() >= timeout {
            return Ok(Startup::TimedOut { progress });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`Cluster::status`], but tells a blocked port from coordinators that are still starting.
async fn fetch_status(
    cluster: &Cluster,
    has_leader: impl AsyncFn() -> Result<bool, DeployError>,
    operators: &[String],
) -> Result<ClusterStatus, DeployError> {
    let mut retries = 0;
    loop {
        let tried = match cluster.status().await {
            // A proxy that intercepts TLS looks like a coordinator of another cluster.
            Err(DeployError::Unreachable { tried } | DeployError::Untrusted { reason: tried }) => {
                tried
            }
            response => return response,
        };

        if retries == MAX_RETRIES {
            return Err(DeployError::with_advice(
                format!("the cluster runs, but this computer cannot reach it ({tried})"),
                format!(
                    "port {COORDINATOR_PORT} is open to {}: add this computer's public address to \
                     `operators` in config.yaml, or use a network whose firewall allows that port, \
                     and run `vpctl cloud up` again; `vpctl cloud down` ends the cost",
                    operators.join(", ")
                ),
            ));
        }
        if !has_leader().await? {
            return Err(DeployError::Unreachable { tried });
        }
        retries += 1;
    }
}

/// Lists the nodes for whose termination the leader will never get proof, because EC2 forgets an
/// instance about an hour after it.
async fn list_forgotten_nodes(
    deployment: &Deployment,
    status: &ClusterStatus,
) -> Result<Vec<String>, DeployError> {
    let unfenced = status.nodes.iter().filter(|node| node.lifecycle != Lifecycle::Fenced);
    let mut ids: Vec<String> = unfenced.map(|node| node.instance.clone()).collect();

    let listed = deployment.compute.describe_instances(&ids).await?;
    ids.retain(|id| listed.iter().all(|instance| instance.id != *id));
    Ok(ids)
}

/// Does what `vpctl brake release` and `vpctl gone` do, as far as the nodes' states allow it now.
async fn confirm_gone(
    cluster: &Cluster,
    reporter: &Reporter,
    status: &ClusterStatus,
    forgotten: &[String],
) -> Result<(), DeployError> {
    let brake = cluster.query("brake show", Client::show_brake, ShowBrakeRequest {}).await?;
    if should_release(&brake, forgotten) {
        let request = ReleaseBrakeRequest { by: OPERATOR.to_owned(), request_id: new_request_id() };
        cluster.call_leader("brake release", Client::release_brake, request).await?;
        reporter.note("  released the brake, because EC2 lists none of the silent nodes");
    }

    for node in &status.nodes {
        if node.lifecycle == Lifecycle::Lost && forgotten.contains(&node.instance) {
            let request = ConfirmTerminatedRequest {
                instance_id: node.instance.clone(),
                by: OPERATOR.to_owned(),
                request_id: new_request_id(),
            };
            cluster.call_leader("gone", Client::confirm_terminated, request).await?;
            reporter.note(&format!("  confirmed that {} is gone", node.instance));
        }
    }
    Ok(())
}

/// A release gives up all silent nodes, so none of them may be merely unreachable.
fn should_release(brake: &BrakeStatus, forgotten: &[String]) -> bool {
    brake.closed && brake.silent.iter().all(|node| forgotten.contains(node))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpSocket, TcpStream};
    use vp_common::clock::unix_ms;
    use vp_pki::{Authority, Rank};

    use super::*;

    #[test]
    fn the_brake_stays_on_while_a_silent_node_may_still_run() {
        let silent = ["i-1", "i-2", "i-3"].map(str::to_owned);
        let brake = BrakeStatus { closed: true, silent: silent.to_vec(), ..Default::default() };
        assert!(!should_release(&brake, &silent[..2]));
        assert!(should_release(&brake, &silent));
    }

    #[tokio::test]
    async fn slow_dropped_packets_are_reported_as_a_blocked_port_only_if_the_cluster_runs() {
        // Once the backlog is full, Linux drops further handshakes as a firewall does.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _queued = TcpStream::connect(&address).await.unwrap();

        let authority = Authority::create("vp").unwrap();
        let certificate = authority.operator(Rank::Admin, "ada", unix_ms() / 1000).unwrap();
        let cluster = Cluster::new(vec![address.clone()], certificate);
        let operators = ["192.0.2.1/32", "198.51.100.0/24"].map(str::to_owned);

        let starting = fetch_status(&cluster, async || Ok(false), &operators).await.unwrap_err();
        assert!(matches!(starting, DeployError::Unreachable { .. }), "{starting:?}");

        let blocked = fetch_status(&cluster, async || Ok(true), &operators).await.unwrap_err();
        let DeployError::WithAdvice { problem, advice } = blocked else { panic!("{blocked:?}") };
        assert!(problem.contains(&address) && problem.contains(" time"), "{problem}");
        assert!(advice.contains("7400 is open to 192.0.2.1/32, 198.51.100.0/24"), "{advice}");
    }
}
