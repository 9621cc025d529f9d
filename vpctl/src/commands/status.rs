//! `status`, `coordinators list`, `nodes` and `roles` show the cluster's current state.

use std::time::Duration;

use futures::FutureExt;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;
use vp_deploy::cluster::Cluster;
use vp_jobs::keys;
use vp_proto::status::{ClusterStatus, Health};
use vp_store::Store;
use vp_store::recipes::list_outdated;
use vp_transcode::archives::OutdatedPackages;

use super::archives::render_outdated;
use crate::arguments::Format;
use crate::context::Context;
use crate::failure::{
    EXIT_DEGRADED, EXIT_FAILED, EXIT_NO_TOLERANCE, EXIT_QUORUM_LOST, Exit, Failure,
};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// People need the status most when S3 does not respond.
const S3_TIMEOUT: Duration = Duration::from_secs(3);
/// Only the first look at an archive of an earlier release takes long.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// What the coordinators report, and what only S3 knows.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    cluster: ClusterStatus,
    outdated_packages: Option<Vec<OutdatedPackages>>,
}

impl Status {
    fn render(&self, screen: &Screen) -> String {
        let outdated = self.outdated_packages.as_deref().unwrap_or_default();
        view::overview::render(&self.cluster, screen) + &render_outdated(outdated, screen)
    }
}

/// Prints the status, and returns the exit code for the cluster's health.
pub async fn show(context: &Context, cluster: &Cluster, screen: &Screen) -> Exit {
    let outdated_packages = find_outdated(context, screen).map(Ok);
    let (cluster, outdated_packages) = tokio::try_join!(cluster.status(), outdated_packages)?;

    let status = Status { cluster, outdated_packages };
    view::show(screen, &status, &status.render(screen))?;
    Ok(to_exit_code(status.cluster.health))
}

/// Returns `None` if S3 does not tell, for example because the operator has only a certificate.
async fn find_outdated(context: &Context, screen: &Screen) -> Option<Vec<OutdatedPackages>> {
    let connect = async {
        let store = context.store().await.ok()?;
        let store = Store { objects: store.objects.without_retries(), ..store };
        store.objects.head(store.cluster.as_ref()?, keys::RECIPE_CATALOG).await.ok()?;
        Some(store)
    };
    let store = timeout(S3_TIMEOUT, Box::pin(connect)).await.ok()??;

    let Ok(outdated) = timeout(INSPECTION_TIMEOUT, Box::pin(list_outdated(&store))).await else {
        screen.note("the Python packages are not checked yet; `vpctl functions list` does that");
        return None;
    };
    outdated.ok()
}

/// Returns the exit code of `vpctl status`. An unknown health counts as degraded.
pub fn to_exit_code(health: Health) -> u8 {
    match health {
        Health::Healthy => 0,
        Health::Degraded | Health::Unknown => EXIT_DEGRADED,
        Health::NoTolerance => EXIT_NO_TOLERANCE,
        Health::QuorumLost => EXIT_QUORUM_LOST,
    }
}

/// Prints the status repeatedly until Ctrl-C; returns the last exit code.
pub async fn watch(context: &Context, cluster: &Cluster, screen: &Screen) -> Exit {
    let mut exit_code = EXIT_FAILED;
    let mut ticks = tokio::time::interval(WATCH_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);

    let refreshing = async {
        let mut outdated: Option<Vec<OutdatedPackages>> = None;
        let mut has_looked = false;
        loop {
            ticks.tick().await;
            let response = cluster.status().await.map_err(Failure::from);
            exit_code = response.as_ref().map_or(EXIT_FAILED, |status| to_exit_code(status.health));
            let outdated_packages = outdated.clone();
            refresh(response.map(|cluster| Status { cluster, outdated_packages }), screen)?;

            // The list can only shrink, so an empty one costs no further requests.
            if !has_looked || outdated.as_ref().is_some_and(|outdated| !outdated.is_empty()) {
                outdated = find_outdated(context, screen).await.or(outdated);
                has_looked = true;
            }
        }
    };
    until_ctrl_c(refreshing).await.unwrap_or(Ok(exit_code))
}

fn refresh(response: Result<Status, Failure>, screen: &Screen) -> Result<(), Failure> {
    match response {
        // Each status is one line and errors go to standard error, so that a script can read the
        // stream.
        Ok(status) if screen.format == Format::Json => {
            screen.print_data(&view::to_json_line(&status)?)
        }
        Err(failure) if screen.format == Format::Json => screen.print_error(&failure),
        Ok(status) => screen.redraw(&status.render(screen)),
        Err(failure) => screen.redraw(&format!("{failure}\n")),
    }
    Ok(())
}

pub async fn list_coordinators(cluster: &Cluster, screen: &Screen) -> Exit {
    let coordinators = cluster.status().await?.coordinators;
    view::show(screen, &coordinators, &view::status::render_coordinators(&coordinators, screen))
}

pub async fn list_nodes(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = cluster.status().await?;
    let table = view::overview::render_all_nodes(&status.nodes, screen);
    let text = if table.is_empty() { "no node has joined yet\n" } else { &table };
    view::show(screen, &status.nodes, text)
}

/// Prints the services and their slots.
pub async fn list_roles(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = cluster.status().await?;
    let services = view::status::render_services(&status.services, screen);
    let slots = view::status::render_slots(&status.slots, screen, screen.format == Format::Wide);
    let roles = json!({"services": status.services, "slots": status.slots});
    view::show(screen, &roles, &format!("{services}\n{slots}"))
}
