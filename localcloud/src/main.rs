//! `vp-localcloud`: the programs of a local region: instance manager, instance start, Lambda
//! service, load balancer.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Parser, ValueEnum};
use vp_localcloud::{balancer, keeper, lambda};

/// Programs of a local region; `vpctl dev up` starts them.
#[derive(Parser)]
#[command(name = "vp-localcloud", version)]
struct Arguments {
    program: Program,
    /// State folder of the region, with the program's configuration
    folder: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Program {
    /// Start and terminate instances for the control API
    Keeper,
    /// Invoke functions on S3 events
    Lambda,
    /// Serve the web page and S3 at one address
    LoadBalancer,
    /// Start the instance with this folder in new namespaces (the keeper calls this)
    #[value(hide = true)]
    InstanceInit,
    /// Boot the instance with this folder as a machine (the keeper calls this)
    #[value(hide = true)]
    MachineInit,
}

fn main() -> anyhow::Result<()> {
    let Arguments { program, folder } = Arguments::parse();
    // They fork, so no other thread may exist yet.
    match program {
        Program::InstanceInit => std::process::exit(
            keeper::processes::spawn_init(&folder).context("instance not started")?,
        ),
        Program::MachineInit => {
            match keeper::machines::enter(&folder).context("machine not started")? {}
        }
        _ => {}
    }
    let filter =
        tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "info".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
    rustls::crypto::ring::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("a crypto provider was installed before"))?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match program {
            Program::Keeper => keeper::run(&folder).await.context("keeper ended"),
            Program::Lambda => Box::pin(lambda::run(&folder)).await,
            Program::LoadBalancer => balancer::run(&folder).await,
            Program::InstanceInit | Program::MachineInit => Ok(()),
        }
    })
}
