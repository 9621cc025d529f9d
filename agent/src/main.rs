//! `vp-agent`: the daemon, and the helper binaries that it starts for its slots.

use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use clap::{Parser, Subcommand};
use vp_agent::certificate::Certificates;
use vp_agent::durable::make_directory;
use vp_agent::settings::{Places, Settings};
use vp_agent::shared::Shared;
use vp_agent::slot::Slot;
use vp_agent::supervisor::systemd::binaries;
use vp_agent::watchdog::{self, Options};
use vp_agent::{control, log_shipping, metrics, notices, session};
use vp_common::{imds, process, user_data::UserData};

/// The daemon on every instance of a vp cluster. Settings come from the environment, the instance
/// metadata and the user data.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Become the process of a slot (started by systemd as vp-role@SLOT.service)
    Role { slot: String },
    /// Mount a slot's volume, and format it if it is blank (started by vp-volume@SLOT.service)
    Mount { slot: String },
    /// Unmount that volume (started by vp-volume@SLOT.service)
    Unmount,
    /// Print the operator's public key from the user data, or fail (started by ssh.service)
    SshKey,
    /// Kill a slot's unit when its lease expires (started by systemd as vp-watchdog@SLOT.service)
    RoleWatchdog { slot: String },
    /// Run one exclusive slot's process and kill it when its lease expires (started by the agent)
    Watchdog(Options),
    /// Kill a slot's processes when its watchdog dies (started by the watchdog)
    Reaper {
        /// The slot, shown in the process list
        #[arg(long)]
        slot: String,
        /// Pid of the watchdog
        #[arg(long)]
        watchdog: i32,
        /// Start time of the watchdog, ticks since boot
        #[arg(long)]
        since: u64,
    },
}

fn main() -> Result<()> {
    #[cfg(feature = "failpoints")]
    let _points = fail::FailScenario::setup();
    match Arguments::parse().command {
        Some(Command::Watchdog(options)) => watchdog::exit_as(&watchdog::run(&options)?),
        Some(Command::Role { slot }) => {
            let layout = Places::from_environment()?.layout;
            match binaries::exec_role(&layout, &Slot::try_from(slot)?)? {}
        }
        Some(Command::Mount { slot }) => {
            return binaries::mount(&Places::from_environment()?.layout, &Slot::try_from(slot)?);
        }
        Some(Command::Unmount) => return binaries::unmount(),
        Some(Command::SshKey) => return print_ssh_key(),
        Some(Command::RoleWatchdog { slot }) => {
            std::process::exit(binaries::run_watchdog(&Slot::try_from(slot)?)?)
        }
        Some(Command::Reaper { watchdog, since, slot: _ }) => {
            return Ok(watchdog::reaper::run(watchdog, since)?);
        }
        None => {}
    }
    let filter =
        tracing_subscriber::EnvFilter::try_from_env("VP_LOG").unwrap_or_else(|_| "info".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run_agent())
}

fn print_ssh_key() -> Result<()> {
    let metadata = imds::read(&Places::from_environment()?.imds_endpoint)?;
    let data: UserData = vp_common::parse_yaml(&metadata.user_data).map_err(anyhow::Error::msg)?;
    let key = data.ssh_key.context("ssh is off, because config.yaml has no ssh_path")?;
    Ok(writeln!(std::io::stdout(), "{key}")?)
}

async fn run_agent() -> Result<()> {
    process::protect();
    let places = Places::from_environment()?;
    let metadata = imds::read(&places.imds_endpoint)?;
    let settings = Arc::new(Settings::new(places, metadata)?);
    make_directory(&settings.layout.agent())?;
    tracing::info!(
        instance = settings.node.instance_id,
        address = %settings.node.address,
        kind = settings.node.instance_type,
        "agent started"
    );

    let shared = Arc::new(Shared::default());
    shared.checks.start()?;
    metrics::start(settings.node.address, shared.clone())?;
    let endpoint = settings.aws.imds_endpoint.clone();
    let for_notices = shared.clone();
    let notices = move || notices::run(&endpoint, &for_notices);
    std::thread::Builder::new().name("notices".into()).spawn(notices)?;
    let certificates = Arc::new(Certificates::open(settings.clone()));
    let shipper = log_shipping::start(settings.clone(), certificates.clone())?;
    let (session_guard, session_over) = tokio::sync::oneshot::channel::<()>();
    let for_session = settings.clone();
    let session_shared = shared.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("session".into()).spawn(move || {
        // This is dropped when the thread ends, even by a panic.
        let _guard = session_guard;
        runtime.block_on(session::run(for_session, session_shared, certificates));
    })?;
    tokio::select! {
        ended = control::run(settings, shared, shipper.clone()) => {
            ended.context("the control loop ended")
        }
        _ = session_over => Err(anyhow!("the session thread ended")),
        result = wait_for_stop_signal() => {
            // The instance may be shutting down.
            shipper.flush().await;
            result
        }
    }
}

/// SIGTERM and SIGINT stop the agent. Its roles keep running and the next agent adopts them.
async fn wait_for_stop_signal() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        result = tokio::signal::ctrl_c() => result?,
    }
    tracing::info!("agent stopping, roles keep running");
    Ok(())
}
