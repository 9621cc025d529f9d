//! `status`, `coordinators list`, `nodes` and `roles` show the cluster's current state.

use std::time::Duration;

use serde_json::json;
use vp_deploy::cluster::Cluster;
use vp_proto::status::{ClusterStatus, Health};

use crate::arguments::Format;
use crate::failure::{
    EXIT_DEGRADED, EXIT_FAILED, EXIT_NO_TOLERANCE, EXIT_QUORUM_LOST, Exit, Failure,
};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the status, and returns the exit code for the cluster's health.
pub async fn show(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = cluster.status().await?;
    view::show(screen, &status, &view::overview::render(&status, screen))?;
    Ok(to_exit_code(status.health))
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
pub async fn watch(cluster: &Cluster, screen: &Screen) -> Exit {
    let mut exit_code = EXIT_FAILED;
    let mut ticks = tokio::time::interval(WATCH_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);

    let refreshing = async {
        loop {
            ticks.tick().await;
            let response = cluster.status().await.map_err(Failure::from);
            exit_code = response.as_ref().map_or(EXIT_FAILED, |status| to_exit_code(status.health));
            refresh(response, screen)?;
        }
    };
    until_ctrl_c(refreshing).await.unwrap_or(Ok(exit_code))
}

fn refresh(response: Result<ClusterStatus, Failure>, screen: &Screen) -> Result<(), Failure> {
    match response {
        // Each status is one line and errors go to standard error, so that a script can read the
        // stream.
        Ok(status) if screen.format == Format::Json => {
            screen.print_data(&view::to_json_line(&status)?)
        }
        Err(failure) if screen.format == Format::Json => screen.print_error(&failure),
        Ok(status) => screen.redraw(&view::overview::render(&status, screen)),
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
