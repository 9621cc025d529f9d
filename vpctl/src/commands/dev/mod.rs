//! `dev` manages the region on this machine. `up` shows its steps until the cluster is healthy.

mod logs;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use vp_aws::Session;
use vp_aws::s3::ObjectStore;
use vp_deploy::cluster::startup::{Startup, wait_for_health};
use vp_deploy::cluster::{Cluster, load_certificate};
use vp_input::file::{MAX_SETTINGS_BYTES, read_text};
use vp_localcloud::region::{self, Progress, Region, RegionError, RegionStatus, UpOptions};
use vp_pki::Rank;
use vp_store::ClusterStore;

use crate::arguments::dev::{DevCommand, InstanceKind, UpArguments};
use crate::arguments::{ContextArguments, quote_for_shell};
use crate::commands::kubeconfig;
use crate::dev::selection::{DEFAULT_REGION, find_implied_region, find_state_directory};
use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::region::NoRegion;
use crate::terminal::{Screen, Style, confirm_deletion, start_spinner};
use crate::view;
use crate::view::steps::{self, print_step};
use crate::view::table::{Cell, Table};
use crate::view::units::{format_duration, to_millis};

pub async fn run(flags: &ContextArguments, screen: &Screen, command: DevCommand) -> Exit {
    let state = find_state_directory(flags).map_err(|error| Failure::from(&error))?;
    match command {
        DevCommand::Up(arguments) => {
            let advice = "interrupted; the region stays as it is: \
                          `vpctl dev up` continues, `vpctl dev stop` ends its processes";
            screen.run_interruptibly(up(flags, &state, screen, &arguments), advice).await
        }
        DevCommand::Stop => {
            let advice = "interrupted; `vpctl dev stop` ends what still runs";
            screen.run_interruptibly(stop(flags, &state, screen), advice).await
        }
        DevCommand::Down { yes } => {
            confirm_removal(flags, &state, screen, yes).await?;
            let work = down(flags, &state, screen);
            screen
                .run_interruptibly(work, "interrupted; `vpctl dev down` removes what is left")
                .await
        }
        DevCommand::Status => show_status(&Region::open(&state)?, screen).await,
        DevCommand::Env => show_environment(&Region::open(&state)?, screen).await,
        DevCommand::Logs { name, follow, lines } => {
            logs::run(&Region::open(&state)?, screen, name.as_deref(), follow, lines).await
        }
    }
}

async fn show_status(region: &Region, screen: &Screen) -> Exit {
    let status = region.status().await;
    view::show(screen, &status, &render_status(&status, screen))?;

    let has_dead_instance =
        status.instances.iter().any(|instance| instance.state == "running" && !instance.alive);
    let is_healthy = status.healthy() && !status.instances.is_empty() && !has_dead_instance;
    Ok(if is_healthy { 0 } else { EXIT_DEGRADED })
}

async fn show_environment(region: &Region, screen: &Screen) -> Exit {
    // With these keys, other tools can upload videos.
    region::check_confinement()?;

    // Another region may have taken its addresses.
    if region.record().is_stopped() {
        return Err(Failure::from(&NoRegion::Stopped(region.record().name.clone())));
    }

    let mut variables: BTreeMap<_, _> = region.env().await.into_iter().collect();
    if let Some(address) = region.kubernetes_address() {
        let path = region.state().join("kubeconfig");
        kubeconfig::write(&path, &address, &region.operator(Rank::Admin))?;
        variables.insert("KUBECONFIG".to_owned(), path.display().to_string());
    }

    let assignments =
        variables.iter().map(|(name, value)| format!("{name}={}", quote_for_shell(value)));
    view::show(screen, &variables, &view::render_lines("export ", assignments))
}

/// An option that is not given stays as it was when the region last started.
fn build_up_options(
    flags: &ContextArguments,
    state: &Path,
    arguments: &UpArguments,
) -> Result<UpOptions, Failure> {
    let mut options = UpOptions::recall(DEFAULT_REGION, state.to_path_buf());
    options.name = flags.region_name.clone().unwrap_or(options.name);
    options.network = arguments.network;
    options.set_instances(arguments.instances.map(|kind| kind == InstanceKind::Machines));
    options.aws_region.clone_from(&arguments.aws_region);
    options.is_empty = arguments.empty;
    options.is_strict = arguments.strict;

    if let Some(path) = &arguments.spec {
        options.spec_yaml = Some(read_text(path, MAX_SETTINGS_BYTES).map_err(Failure::file(path))?);
        // Earlier sizes would override those of the new spec.
        options.nodes = None;
        options.workers = None;
    }
    options.nodes = arguments.nodes.or(options.nodes);
    options.workers = arguments.workers.or(options.workers);
    options.instance_type = arguments.instance_type.clone().or(options.instance_type);
    options.lease_ms = arguments.lease_ms.unwrap_or(options.lease_ms);
    options.s3_delay_ms = arguments.s3_delay_ms.or(options.s3_delay_ms);
    if arguments.listen.is_some() || arguments.no_listen {
        options.listen = arguments.listen.map(|address| address.to_string());
    }
    Ok(options)
}

async fn up(
    flags: &ContextArguments,
    state: &Path,
    screen: &Screen,
    arguments: &UpArguments,
) -> Exit {
    let started = Instant::now();
    let options = build_up_options(flags, state, arguments)?;
    let region = Region::up(&options, &mut show_steps(screen, "unchanged"))
        .await
        .map_err(|error| name_spec_file(error, arguments.spec.as_deref()))?;
    if options.is_empty {
        let text = "the region has no cluster; `vpctl dev env` prints its endpoints and keys\n";
        return view::show(screen, &json!({"region": options.name}), text);
    }

    if let Some(notice) = region::check_confinement()?.notice() {
        screen.note(notice);
    }

    let should_wait = !arguments.no_wait;
    let mut is_healthy = true;
    if should_wait && options.coordinators {
        is_healthy =
            wait_until_healthy(&region, screen, Duration::from_secs(arguments.timeout)).await?;
    }
    screen.report_damaged(&region.resume_jobs().await?);

    let web_url = create_sign_in_url(&region).await?;
    let took_ms = to_millis(started.elapsed());

    let output = json!({
        "region": options.name,
        "network": region.record().addresses().to_string(),
        "healthy": should_wait.then_some(is_healthy),
        "took_ms": took_ms,
        "web_url": web_url,
    });
    let summary = render_summary(&region, &options, &web_url, took_ms);
    view::show(screen, &output, if is_healthy { &summary } else { "" })?;
    Ok(if is_healthy { 0 } else { EXIT_DEGRADED })
}

/// Adds the file's name to an error in a spec, because the emulator sees only its text.
fn name_spec_file(error: RegionError, file: Option<&Path>) -> RegionError {
    match (error, file) {
        (RegionError::Spec(reason), Some(file)) => {
            RegionError::Spec(format!("{}: {reason}", file.display()))
        }
        (other, _) => other,
    }
}

fn render_summary(region: &Region, options: &UpOptions, web_url: &str, took_ms: u64) -> String {
    let mut text = format!(
        "region {} is up on {} in {}\
         \n  next: `vpctl submit FILE --wait`, `vpctl status`, `vpctl drill`, `vpctl dev stop`\
         \n  web:  {web_url}\
         \n        (the first visitor is signed in; \
         `vpctl dev env` prints user and password for others)\n",
        options.name,
        region.record().addresses(),
        format_duration(took_ms)
    );
    if let Some(address) = &options.listen {
        text += &format!("        also served on {address}, for other machines\n");
    }
    if let Some(name) = region.record().s3_name() {
        let address = region.record().addresses().services();
        text += &format!("        a browser needs this line in /etc/hosts: {address} {name}\n");
    }
    if region.kubernetes_address().is_none() {
        text.push_str(
            "  Its instances are groups of processes, without Kubernetes. \
             For machines, run `make image`, then `vpctl dev up` as root.\n",
        );
    }
    text
}

/// Returns the web app's URL with a token that signs in one visitor as the region's first user.
async fn create_sign_in_url(region: &Region) -> Result<String, Failure> {
    let record = region.record();
    let objects = ObjectStore::new(&Session::load(record.endpoints()).await);
    let web = ClusterStore { objects, bucket: record.names().buckets().cluster };
    web.ensure_user(&record.first_user, &record.web_password, true).await?;
    let token = web.invite(&record.first_user).await?;
    Ok(format!("{}#token={token}", region.page_url()))
}

/// Returns whether the cluster became healthy in time, and otherwise prints what is missing.
async fn wait_until_healthy(
    region: &Region,
    screen: &Screen,
    timeout: Duration,
) -> Result<bool, Failure> {
    let certificate = load_certificate(&region.operator(Rank::Admin))?;
    let cluster = Cluster::new(region.record().coordinators.clone(), certificate);
    let still_runs = || {
        let reason = format!("the region in {} has ended meanwhile", region.state().display());
        if region.record().is_stopped() { Err(Failure::NoCluster { reason }) } else { Ok(()) }
    };

    let startup = wait_for_health(&cluster, &steps::report_to(screen), timeout, still_runs).await?;
    let Startup::TimedOut { progress } = startup else {
        return Ok(true);
    };
    let verdict = screen.paint_stderr(Style::Bad, "the cluster is not healthy");
    screen.note(&format!("{verdict} after {}: {progress}", format_duration(to_millis(timeout))));
    screen.note(
        "`vpctl status` and `vpctl plan` show what it waits for; `vpctl dev logs` lists the logs",
    );
    Ok(false)
}

async fn stop(flags: &ContextArguments, state: &Path, screen: &Screen) -> Exit {
    let name = flags.region_name.as_deref();
    region::stop(state, name, &mut show_steps(screen, "nothing to stop")).await?;
    screen.report(&format!(
        "the region is stopped; its videos stay in {}, and `vpctl dev up` brings it back",
        state.display()
    ));
    Ok(0)
}

/// Fails unless the user has meant this region and, in a terminal, agrees to lose its videos.
async fn confirm_removal(
    flags: &ContextArguments,
    state: &Path,
    screen: &Screen,
    yes: bool,
) -> Result<(), Failure> {
    if let Some(name) = find_implied_region(flags) {
        return Err(Failure::with_advice(
            format!("the region {name} is removed only if you name it"),
            format!("`vpctl --region-name {name} dev down` deletes it with its videos"),
        ));
    }

    let has_buckets = state.join("s3").exists();
    if !has_buckets {
        return Ok(());
    }
    let question = format!(
        "This deletes the region in {} with all its videos and accounts.\n\
         `vpctl dev stop` would keep them.",
        state.display()
    );
    confirm_deletion(screen, &question, yes).await
}

async fn down(flags: &ContextArguments, state: &Path, screen: &Screen) -> Exit {
    if !state.exists() {
        screen.report(&format!("no region in {}: nothing to remove", state.display()));
        return Ok(0);
    }
    let name = flags.region_name.as_deref();
    region::down(state, name, &mut show_steps(screen, "nothing to remove")).await?;
    screen.report("the region is removed");
    Ok(0)
}

/// Shows a spinner for the current step, and prints a line with its duration when it is done.
/// `unchanged` is the note for a step that had nothing to do.
fn show_steps(screen: &Screen, unchanged: &str) -> impl FnMut(Progress) {
    let unchanged = screen.paint(Style::Dim, &format!("  {unchanged}"));
    let mut current = None;
    move |progress| {
        drop(current.take());
        match progress {
            Progress::Started { step } => current = Some(start_spinner(step)),
            Progress::Done { step, took, changed } => {
                print_step(screen, step, took, if changed { "" } else { &unchanged });
            }
            Progress::Damaged(record) => screen.report_damaged(&[record]),
        }
    }
}

fn render_status(status: &RegionStatus, screen: &Screen) -> String {
    let services = Table::indented(&status.services)
        .column("SERVICE", |service| &service.name)
        .column("STATE", |service| match (service.alive, service.pid) {
            (true, _) => Cell::new(Style::Good, "runs"),
            (false, Some(_)) => Cell::new(Style::Bad, "is down"),
            (false, None) => Cell::new(Style::Warn, "not started yet"),
        })
        .optional("PID", |service| service.pid)
        .render(screen);
    let instances = Table::indented(&status.instances)
        .column("INSTANCE", |instance| &instance.id)
        .column("EC2 STATE", |instance| instance.state.as_str())
        .column("PROCESS", |instance| match (instance.alive, instance.pid) {
            (true, Some(pid)) => Cell::new(Style::Good, format!("runs, pid {pid}")),
            (_, Some(_)) => Cell::new(Style::Bad, "is gone"),
            (_, None) => Cell::new(Style::Warn, "not started yet"),
        })
        .optional("GROUP", |instance| instance.group.as_ref())
        .column("ZONE", |instance| &instance.zone)
        .column("ADDRESS", |instance| &instance.address)
        .column("TYPE", |instance| &instance.instance_type)
        .render(screen);

    let name = screen.paint(Style::Bold, &status.name);
    let is_incomplete =
        status.services.iter().any(|service| service.pid.is_none()) || status.instances.is_empty();
    let advice = if status.services.iter().all(|service| !service.alive) {
        "\n  the region is stopped: `vpctl dev up` brings it back\n"
    } else if is_incomplete {
        "\n  the start is not complete: `vpctl dev up` continues it\n"
    } else {
        ""
    };
    format!("{name}  {}\n\n{services}\n{instances}{advice}", status.network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_input_is_wrong_usage_and_only_an_error_in_the_spec_names_its_file() {
        for (error, expected) in [
            (RegionError::Spec("line 2, column 3: no".into()), "spec.yaml: line 2, column 3: no"),
            (RegionError::Invalid("lease_ms is 5".into()), "lease_ms is 5"),
        ] {
            let failure = Failure::from(name_spec_file(error, Some(Path::new("spec.yaml"))));
            assert_eq!(vp_common::with_causes(&failure), expected);
            assert_eq!(failure.exit_code(), 64);
        }
    }
}
