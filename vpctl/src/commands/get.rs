//! `status`, `nodes`, `roles`: the cluster's current state. The exit code of `status` shows its
//! health.

use std::time::Duration;

use vp_proto::v1::ClusterStatus;

use crate::arguments::Format;
use crate::cluster::Cluster;
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view::{self, model};

/// Interval of `--watch`.
const EVERY: Duration = Duration::from_secs(1);

pub async fn status(cluster: &Cluster, screen: &Screen) -> Exit {
    let raw = cluster.status().await?;
    let code = model::health_code(raw.health());
    let status = model::Status::from(raw);
    view::show(screen, &status, &view::status::screen(&status, screen))?;
    Ok(code)
}

/// Prints the status repeatedly until Ctrl-C; returns the last exit code.
pub async fn watch(cluster: &Cluster, screen: &Screen) -> Exit {
    let mut code = EXIT_FAILED;
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let shown = async {
        loop {
            ticks.tick().await;
            let answer = cluster.status().await;
            code = answer.as_ref().map_or(EXIT_FAILED, |raw| model::health_code(raw.health()));
            show_again(answer, screen)?;
        }
    };
    until_ctrl_c(shown).await.unwrap_or(Ok(code))
}

fn show_again(answer: Result<ClusterStatus, Failure>, screen: &Screen) -> Result<(), Failure> {
    match answer.map(model::Status::from) {
        // Each answer is one line, so that a program can read the stream. Errors are written to
        // standard error.
        Ok(status) if screen.format == Format::Json => screen.data(&view::json_line(&status)?),
        Err(failure) if screen.format == Format::Json => screen.print_error(&failure),
        Ok(status) => screen.redraw(&view::status::screen(&status, screen)),
        Err(failure) => screen.redraw(&format!("{failure}\n")),
    }
    Ok(())
}

pub async fn nodes(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = model::Status::from(cluster.status().await?);
    let table = view::status::nodes(&status.nodes, screen);
    let text = if table.is_empty() { "no node has joined yet\n" } else { &table };
    view::show(screen, &status.nodes, text)
}

/// Prints the services and their slots.
pub async fn roles(cluster: &Cluster, screen: &Screen) -> Exit {
    let status = model::Status::from(cluster.status().await?);
    let answer = model::Roles { services: status.services, slots: status.slots };
    let services = view::status::services(&answer.services, screen);
    let slots = view::status::slots(&answer.slots, screen, screen.format == Format::Wide);
    view::show(screen, &answer, &format!("{services}\n{slots}"))
}
