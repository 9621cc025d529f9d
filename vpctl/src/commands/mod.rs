//! The commands, one module each, and their dispatch.

mod captions;
mod cloud;
mod coordinators;
pub mod dev;
mod dev_logs;
mod drain;
mod drill;
mod drill_spot;
mod edits;
mod events;
mod explain;
mod get;
mod healing;
mod healing_text;
mod jobs;
mod kubeconfig;
mod logs;
mod mutations;
mod page_settings;
mod resize;
mod results;
mod snapshot;
mod streams;
mod submit;
mod user;
mod watch_job;

use clap::CommandFactory;
use vp_config::clock::{moment, unix_ms};

use crate::arguments::{Arguments, Command};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Runs a command and returns its exit code.
pub async fn run(arguments: Arguments, screen: &Screen) -> Exit {
    let context = Context::find(&arguments.context);
    dispatch(arguments, &context, screen).await.map_err(|failure| match failure {
        Failure::Untrusted { reason } => Failure::not_now(reason, context.certificate_advice()),
        other => other,
    })
}

async fn dispatch(arguments: Arguments, context: &Context, screen: &Screen) -> Exit {
    let Arguments { context: flags, command, .. } = arguments;
    let cluster = || -> Result<Cluster, Failure> {
        let coordinators = context.coordinators()?;
        let certificate = context.certificate()?;
        if let Some(end_s) = vp_deploy::expires_soon(&certificate, unix_ms() / 1000) {
            screen.note(&format!(
                "warning: your certificate is valid until {} UTC; `vpctl cloud status` renews it, \
                 or `vpctl dev up` for a local region",
                &moment(end_s * 1000)[..16]
            ));
        }
        Ok(Cluster::new(coordinators, &certificate)?.stale(flags.stale))
    };
    match command {
        Command::Status { watch: false } => get::status(&cluster()?, screen).await,
        Command::Status { watch: true } => get::watch(&cluster()?, screen).await,
        Command::Nodes => get::nodes(&cluster()?, screen).await,
        Command::Roles => get::roles(&cluster()?, screen).await,
        Command::Events { follow, after } => {
            events::events(&cluster()?, screen, follow, after).await
        }
        Command::Plan => explain::plan(&cluster()?, screen).await,
        Command::Explain { slot } => explain::explain(&cluster()?, screen, &slot).await,
        Command::Logs { slot, follow, lines } => {
            let cluster = cluster()?;
            let ended = logs::logs(&cluster, screen, &slot, follow, lines).await;
            explain::with_pod_advice(&cluster, &slot, ended).await
        }
        Command::Drain(options) => drain::drain(&cluster()?, screen, options).await,
        Command::Cordon { node, undo } => mutations::cordon(&cluster()?, screen, &node, undo).await,
        Command::Move(options) => mutations::move_slot(&cluster()?, screen, options).await,
        Command::Scale(options) => mutations::scale(&cluster()?, screen, options).await,
        Command::Resize(options) => resize::resize(context, &cluster()?, screen, options).await,
        Command::Apply { file } => mutations::apply(&cluster()?, screen, &file).await,
        Command::Brake { command } => mutations::brake(&cluster()?, screen, command).await,
        Command::Gone { instance, by } => mutations::gone(&cluster()?, screen, &instance, by).await,
        Command::Coordinators { command } => {
            coordinators::coordinators(&cluster()?, screen, command).await
        }
        Command::Snapshot { command } => {
            snapshot::snapshot(context, cluster, screen, command).await
        }
        Command::Submit(options) => {
            submit::submit(&context.pipeline().await?, screen, options, context.first_user()).await
        }
        Command::Jobs { command } => jobs::jobs(&context.pipeline().await?, screen, command).await,
        Command::Streams(arguments) => streams::streams(context, screen, arguments).await,
        Command::Captions(arguments) => captions::captions(context, screen, arguments).await,
        Command::PageSettings { file } => {
            page_settings::page_settings(context, screen, file.as_deref()).await
        }
        Command::User { command } => user::user(context, screen, command).await,
        Command::Kubeconfig => kubeconfig::kubeconfig(context, &cluster()?, screen).await,
        Command::Drill(options) if options.spot => {
            drill_spot::drill(context, &cluster()?, screen, &options).await
        }
        Command::Drill(options) => drill::drill(context, &cluster()?, screen, options).await,
        Command::Cloud(arguments) => cloud::cloud(screen, arguments).await,
        Command::Dev { command } => dev::dev(&flags, screen, command).await,
        Command::Completion { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "vpctl", &mut text);
            screen.text(&String::from_utf8_lossy(&text));
            Ok(0)
        }
    }
}
