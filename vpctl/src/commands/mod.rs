//! The commands, one module each, and their dispatch.

mod alarms;
mod archives;
mod audit;
mod backup;
mod batch;
mod brake;
mod bundle;
mod captions;
mod cloud;
#[cfg(feature = "dev")]
mod dev;
mod drain;
mod drill;
mod events;
mod explain;
mod functions;
mod jobs;
mod kubeconfig;
mod log_archive;
mod logs;
mod mutations;
mod node_names;
mod recipes;
mod repair;
mod resize;
mod snapshot;
mod status;
mod streams;
mod usage;
mod user;
mod volumes;
mod web_settings;

use clap::{ArgMatches, CommandFactory};
use vp_common::with_causes;
use vp_deploy::DeployError;
use vp_deploy::cluster::{Cluster, Renewal};

use self::audit::record::{self, Recorder};
use crate::arguments::{Arguments, Command, ContextArguments, LogsArguments};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::steps;

/// Runs a command and returns its exit code.
pub async fn run(arguments: Arguments, matches: &ArgMatches, screen: &Screen) -> Exit {
    let context = Context::find(&arguments.context);
    dispatch_and_record(arguments, matches, &context, screen).await.map_err(|failure| match failure
    {
        Failure::Deploy(DeployError::Untrusted { reason }) => {
            Failure::with_advice(reason, context.certificate_advice())
        }
        other => other,
    })
}

/// Creates a client of the coordinators, which renews the operator's certificate when it is due.
fn connect(
    context: &Context,
    flags: &ContextArguments,
    screen: &Screen,
) -> Result<Cluster, Failure> {
    let cluster =
        Cluster::new(context.coordinators()?, context.certificate()?).allow_stale(flags.stale);
    // A certificate that was chosen for one command may be somebody else's, so it stays as it is.
    if flags.certificate.is_some() {
        return Ok(cluster);
    }

    let flags = flags.clone();
    let find_session = async move || {
        Context::find(&flags).session().await.map_err(|failure| with_causes(&failure))
    };
    let directory = context.certificate_directory()?;
    Ok(cluster.with_renewal(Renewal::new(directory, find_session, steps::report_to(screen))))
}

/// Adds the command to the audit log, if it belongs there.
async fn dispatch_and_record(
    arguments: Arguments,
    matches: &ArgMatches,
    context: &Context,
    screen: &Screen,
) -> Exit {
    let Some(entry) = record::describe(matches) else {
        return Box::pin(dispatch(arguments, context, screen)).await;
    };
    let recorder = match &arguments.command {
        Command::Cloud(arguments) => Ok(cloud::create_recorder(arguments, screen).await?),
        _ => Recorder::from_context(context).await,
    };

    let work = Box::pin(dispatch(arguments, context, screen));
    match recorder {
        Ok(recorder) => recorder.record(entry, screen, work).await,
        Err(failure) => {
            let exit = work.await;
            record::warn_unrecorded(screen, &exit, &failure.to_string());
            exit
        }
    }
}

async fn dispatch(arguments: Arguments, context: &Context, screen: &Screen) -> Exit {
    let Arguments { context: flags, command, .. } = arguments;
    let cluster = || connect(context, &flags, screen);
    match command {
        Command::Status { watch: false } => status::show(context, &cluster()?, screen).await,
        Command::Status { watch: true } => status::watch(context, &cluster()?, screen).await,
        Command::Nodes => status::list_nodes(&cluster()?, screen).await,
        Command::Roles => status::list_roles(&cluster()?, screen).await,
        Command::Events { follow, after } => events::run(&cluster()?, screen, follow, after).await,
        Command::Plan => explain::show_plan(&cluster()?, screen).await,
        Command::Explain { name } => explain::run(context, cluster, screen, &name).await,
        Command::Logs(LogsArguments {
            name: Some(slot),
            since: None,
            job: None,
            follow,
            lines,
            ..
        }) => {
            let cluster = cluster()?;
            let result = logs::run(&cluster, screen, &slot, follow, lines).await;
            let result = explain::add_pod_advice(&cluster, &slot, result).await;
            result.inspect_err(|_| logs::suggest_archive(screen, &slot))
        }
        Command::Logs(arguments) => log_archive::run(context, screen, arguments).await,
        Command::Audit(arguments) => audit::run(context, screen, arguments).await,
        Command::Bundle(arguments) => bundle::run(context, cluster(), screen, arguments).await,
        Command::Alarms { command } => alarms::run(context, cluster, screen, command).await,
        Command::Drain(options) => drain::run(&cluster()?, screen, options).await,
        Command::Cordon { node, undo } => mutations::cordon(&cluster()?, screen, &node, undo).await,
        Command::Move(options) => mutations::move_slot(&cluster()?, screen, options).await,
        Command::Scale(options) => mutations::scale(&cluster()?, screen, options).await,
        Command::Resize(options) => resize::run(context, &cluster()?, screen, options).await,
        Command::Apply { file } => mutations::apply(&cluster()?, screen, &file).await,
        Command::Volumes { command } => volumes::run(&cluster()?, screen, command).await,
        Command::Repair { command } => repair::run(&cluster()?, screen, command).await,
        Command::Brake { command } => brake::run(&cluster()?, screen, command).await,
        Command::Gone { instance, by } => {
            mutations::confirm_gone(&cluster()?, screen, &instance, by).await
        }
        Command::Reset { slot, .. } => mutations::reset_slot(&cluster()?, screen, &slot).await,
        Command::Coordinators { .. } => status::list_coordinators(&cluster()?, screen).await,
        Command::Snapshot { command } => snapshot::run(context, cluster, screen, command).await,
        Command::Backup { command } => backup::run(context, screen, command).await,
        Command::Submit(options) => {
            jobs::submit::run(&context.store().await?, screen, options, context.first_user()).await
        }
        Command::Jobs { command } => jobs::run(&context.store().await?, screen, command).await,
        Command::Batch { command } => batch::run(&context.store().await?, screen, command).await,
        Command::Usage(arguments) => usage::run(&context.store().await?, screen, arguments).await,
        Command::Recipes(arguments) => recipes::run(context, screen, arguments).await,
        Command::Functions(arguments) => functions::run(context, screen, arguments).await,
        Command::Streams(arguments) => streams::run(context, screen, arguments).await,
        Command::Captions(arguments) => captions::run(context, screen, arguments).await,
        Command::WebSettings { file } => web_settings::run(context, screen, file.as_deref()).await,
        Command::User { command } => user::run(context, screen, command).await,
        Command::Kubeconfig => kubeconfig::run(context, &cluster()?, screen).await,
        Command::Drill(options) => drill::run(context, &cluster()?, screen, options).await,
        Command::Cloud(arguments) => cloud::run(screen, arguments).await,
        #[cfg(not(feature = "dev"))]
        Command::Dev { .. } => crate::dev::refuse(),
        #[cfg(feature = "dev")]
        Command::Dev { command } => dev::run(&flags, screen, command).await,
        Command::Completion { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "vpctl", &mut text);
            screen.print_text(&String::from_utf8_lossy(&text));
            Ok(0)
        }
    }
}
