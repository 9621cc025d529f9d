//! `status`, `coordinators list`, `nodes` and `roles` show the cluster's current state.

use std::time::Duration;

use vp_deploy::cluster::Cluster;
use vp_proto::v1::ClusterStatus;

use crate::arguments::Format;
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view::{self, model};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the status, and returns the exit code for the cluster's health.
pub async fn show(cluster: &Cluster, screen: &Screen) -> Exit {
    let raw = cluster.status().await?;
    let exit_code = model::to_exit_code(raw.health());
    let status = model::Status::from(raw);
    view::show(screen, &status, &view::overview::render(&status, screen))?;
    Ok(exit_code)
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
            exit_code =
                response.as_ref().map_or(EXIT_FAILED, |raw| model::to_exit_code(raw.health()));
            refresh(response, screen)?;
        }
    };
    until_ctrl_c(refreshing).await.unwrap_or(Ok(exit_code))
}

fn refresh(response: Result<ClusterStatus, Failure>, screen: &Screen) -> Result<(), Failure> {
    match response.map(model::Status::from) {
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
    let coordinators = model::Status::from(cluster.status().await?).coordinators;
    view::show(screen, &coordinators, &view::status::render_coordinators(&coordinators, screen))
}

pub async fn list_nodes(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = model::Status::from(cluster.status().await?);
    let table = view::overview::render_all_nodes(&status.nodes, screen);
    let text = if table.is_empty() { "no node has joined yet\n" } else { &table };
    view::show(screen, &status.nodes, text)
}

/// Prints the services and their slots.
pub async fn list_roles(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = model::Status::from(cluster.status().await?);
    let roles = model::Roles { services: status.services, slots: status.slots };
    let services = view::status::render_services(&roles.services, screen);
    let slots = view::status::render_slots(&roles.slots, screen, screen.format == Format::Wide);
    view::show(screen, &roles, &format!("{services}\n{slots}"))
}
