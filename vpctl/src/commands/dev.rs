//! `dev`: manages the region on this machine. `up` shows its steps until the cluster is healthy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use vp_cloud::Session;
use vp_cloud::s3::ObjectStore;
use vp_config::kubernetes;
use vp_localcloud::region::{
    self, DownOptions, Progress, Region, RegionError, RegionStatus, UpOptions,
};
use vp_proto::v1::{ClusterStatus, Health, Lifecycle, Phase};
use vp_trust::Rank;

use super::{dev_logs, user};
use crate::arguments::{ContextArguments, DevCommand, Format, InstanceKind, UpArguments, quoted};
use crate::cluster::Cluster;
use crate::context::{certificate, region_name, state_directory};
use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::terminal::{Screen, Style, spinner};
use crate::view;
use crate::view::table::{Cell, Table};
use crate::view::units::{millis, span};

/// Interval at which the status is read while the cluster starts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// While the cluster starts, at most this many of the missing slots are shown by name.
const NAMED: usize = 4;

pub async fn dev(flags: &ContextArguments, screen: &Screen, command: DevCommand) -> Exit {
    let state = state_directory(flags);
    match command {
        DevCommand::Up(given) => {
            let options = up_options(flags, &given)?;
            let wait = (!given.no_wait).then(|| Duration::from_secs(given.timeout));
            let left = "interrupted; the region stays as it is: \
                        `vpctl dev up` continues, `vpctl dev down` removes it";
            let ended = screen.interruptible(up(&options, screen, wait), left).await;
            ended.map_err(|failure| match &given.spec {
                Some(path) => failure.in_file(path),
                None => failure,
            })
        }
        DevCommand::Down { keep } => {
            let work = down(state, DownOptions { keep, name: flags.region_name.clone() }, screen);
            screen.interruptible(work, "interrupted; `vpctl dev down` removes what is left").await
        }
        DevCommand::Status => {
            let status = Region::open(&state)?.status().await;
            let well = status.healthy()
                && !status.instances.is_empty()
                && status.instances.iter().all(|i| i.alive || i.state != "running");
            view::show(screen, &status, &status_text(&status, screen))?;
            Ok(if well { 0 } else { EXIT_DEGRADED })
        }
        DevCommand::Env => {
            let region = Region::open(&state)?;
            let mut exports: BTreeMap<_, _> = region.env().await.into_iter().collect();
            if let Some(address) = region.kubernetes_address() {
                let path = state.join("kubeconfig");
                let certificate = certificate(&region.operator(Rank::Admin))?;
                let settings = kubernetes::kubeconfig(&address, &certificate.to_pem()).to_string();
                vp_config::files::replace(&path, settings.as_bytes())
                    .map_err(Failure::file(&path))?;
                exports.insert("KUBECONFIG".to_owned(), path.display().to_string());
            }
            let variables = exports.iter().map(|(name, value)| format!("{name}={}", quoted(value)));
            view::show(screen, &exports, &view::lines("export ", variables))
        }
        DevCommand::Logs { name, follow, lines } => {
            dev_logs::logs(&Region::open(&state)?, screen, name.as_deref(), follow, lines).await
        }
    }
}

/// Parses `MIN..MAX`, or one number for both.
pub fn bounds(text: &str) -> Result<(u32, u32), String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    match (min.parse(), max.parse()) {
        (Ok(min), Ok(max)) if min <= max => Ok((min, max)),
        _ => Err("give a number, or MIN..MAX such as 1..4".to_owned()),
    }
}

fn up_options(flags: &ContextArguments, given: &UpArguments) -> Result<UpOptions, Failure> {
    let mut options = UpOptions::new(&region_name(flags), state_directory(flags));
    options.network = given.network;
    options.set_instances(given.instances.map(|kind| kind == InstanceKind::Machines));
    options.aws_region.clone_from(&given.aws_region);
    options.is_empty = given.empty;
    options.is_strict = given.strict;
    options.nodes = given.nodes;
    options.workers = given.workers;
    options.instance_type.clone_from(&given.instance_type);
    options.lease_ms = given.lease_ms;
    options.listen = given.listen.map(|address| address.to_string());
    if let Some(path) = &given.spec {
        options.spec_yaml = Some(std::fs::read_to_string(path).map_err(Failure::file(path))?);
    }
    Ok(options)
}

async fn up(options: &UpOptions, screen: &Screen, wait: Option<Duration>) -> Exit {
    let started = Instant::now();
    let region = Region::up(options, &mut show_steps(screen, "unchanged")).await?;
    if options.is_empty {
        let text = "the region has no cluster; `vpctl dev env` prints its endpoints and keys\n";
        return view::show(screen, &json!({"region": options.name}), text);
    }
    let mut code = 0;
    if let Some(timeout) = wait.filter(|_| options.coordinators) {
        code = until_healthy(&region, screen, timeout).await?;
    }
    let page = page(&region).await?;
    let network = region.record().addresses().to_string();
    let took_ms = millis(started.elapsed());
    let answer = json!({
        "region": options.name,
        "network": network,
        "healthy": wait.map(|_| code == 0),
        "took_ms": took_ms,
        "page": page,
    });
    let mut text = format!(
        "region {} is up on {network} in {}\
         \n  next: `vpctl submit FILE --wait`, `vpctl status`, `vpctl drill`\
         \n  page: {page}\
         \n        (the first visitor is signed in; \
         `vpctl dev env` prints user and password for others)\n",
        options.name,
        span(took_ms)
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
    view::show(screen, &answer, if code == 0 { &text } else { "" })?;
    Ok(code)
}

/// The web page's address, with a token that signs in one visitor as the region's first user.
async fn page(region: &Region) -> Result<String, Failure> {
    let record = region.record();
    let store = ObjectStore::new(&Session::load(record.endpoints()).await);
    let bucket = &record.names().buckets().cluster;
    let token = user::invite(&store, bucket, &record.first_user, &record.web_password).await?;
    Ok(format!("{}#token={token}", region.page_url()))
}

/// Waits until the cluster is healthy. After the time limit it prints what is missing.
async fn until_healthy(region: &Region, screen: &Screen, timeout: Duration) -> Exit {
    let certificate = certificate(&region.operator(Rank::Admin))?;
    let cluster = Cluster::new(region.record().coordinators.clone(), &certificate)?;
    let still_exists = || {
        let reason = format!("the region in {} was removed meanwhile", region.state().display());
        if is_gone(region) { Err(Failure::NoCluster { reason }) } else { Ok(()) }
    };
    let Some(missing) = wait_for_health(&cluster, screen, timeout, still_exists).await? else {
        return Ok(0);
    };
    let verdict = screen.toned(Style::Bad, "the cluster is not healthy");
    screen.note(&format!("{verdict} after {}: {missing}", span(millis(timeout))));
    screen.note(
        "`vpctl status` and `vpctl plan` show what it waits for; `vpctl dev logs` lists the logs",
    );
    Ok(EXIT_DEGRADED)
}

/// Shows the progress of a cluster's start. After the timeout, returns what is missing. An error of
/// `check` ends the wait.
pub async fn wait_for_health(
    cluster: &Cluster,
    screen: &Screen,
    timeout: Duration,
    check: impl Fn() -> Result<(), Failure>,
) -> Result<Option<String>, Failure> {
    let started = Instant::now();
    let bar = spinner("cluster");
    loop {
        let (healthy, text) = match cluster.status().await {
            Ok(status) => (has_started(&status), missing(&status)),
            Err(_) => (false, "coordinators are starting".to_owned()),
        };
        if healthy {
            bar.finish_and_clear();
            print_step(screen, "cluster healthy", started.elapsed(), "");
            return Ok(None);
        }
        check()?;
        screen.progress(&bar, "  cluster: ", &text);
        if started.elapsed() >= timeout {
            bar.finish_and_clear();
            return Ok(Some(text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_started(status: &ClusterStatus) -> bool {
    status.health() == Health::Healthy
        && !status.slots.is_empty()
        && incomplete_groups(status).next().is_none()
}

/// Groups with fewer nodes than their `min`. A node that has not joined has no slot that is missed.
fn incomplete_groups(status: &ClusterStatus) -> impl Iterator<Item = &str> {
    status.groups.iter().filter(|group| group.ready < group.min).map(|group| group.name.as_str())
}

/// Whether the region was removed or replaced by another one.
fn is_gone(region: &Region) -> bool {
    match Region::open(region.state()) {
        Ok(now) => now.record().access_key_id != region.record().access_key_id,
        Err(error) => matches!(error, RegionError::Absent(_)),
    }
}

fn missing(status: &ClusterStatus) -> String {
    let ready = status.nodes.iter().filter(|n| n.lifecycle() == Lifecycle::Ready).count();
    let unwell: Vec<String> = status
        .slots
        .iter()
        .filter(|s| s.phase() != Phase::Healthy)
        .filter_map(|s| Some(s.slot.as_ref()?.to_string()))
        .chain(status.pods.iter().filter(|pod| !pod.healthy).map(|pod| pod.app.clone()))
        .collect();
    let total = status.slots.len() + status.pods.len();
    let healthy = total - unwell.len();
    let named = unwell[..unwell.len().min(NAMED)].join(" ");
    let unwell = match unwell.len().saturating_sub(NAMED) {
        _ if unwell.is_empty() => String::new(),
        0 => format!("; waiting for {named}"),
        more => format!("; waiting for {named} and {more} more"),
    };
    let groups: Vec<_> = incomplete_groups(status).collect();
    let groups = if groups.is_empty() {
        String::new()
    } else {
        format!(" (too few in {})", groups.join(" and "))
    };
    let leader = if status.leader_id == 0 { "no leader yet, " } else { "" };
    format!("{leader}nodes: {ready}{groups}, healthy: {healthy} of {total}{unwell}")
}

async fn down(state: PathBuf, options: DownOptions, screen: &Screen) -> Exit {
    if !state.exists() {
        report(screen, &format!("no region in {}: nothing to remove", state.display()));
        return Ok(0);
    }
    region::down(&state, &options, &mut show_steps(screen, "nothing to remove")).await?;
    let except = if options.keep { ", except its directory" } else { "" };
    report(screen, &format!("the region is removed{except}"));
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
            Progress::Started { step } => current = Some(spinner(step)),
            Progress::Done { step, took, changed } => {
                print_step(screen, step, took, if changed { "" } else { &unchanged });
            }
        }
    }
}

pub fn print_step(screen: &Screen, step: &str, took: Duration, note: &str) {
    report(screen, &format!("  {step:<20} {:>9}{note}", span(millis(took))));
}

/// Writes to standard output, or to standard error if the output must be JSON.
fn report(screen: &Screen, text: &str) {
    if screen.format == Format::Json { screen.note(text) } else { screen.line(text) }
}

fn status_text(status: &RegionStatus, screen: &Screen) -> String {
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
        .column("INSTANCE", |one| &one.id)
        .column("EC2 STATE", |one| one.state.as_str())
        .column("PROCESS", |one| match (one.alive, one.pid) {
            (true, Some(pid)) => Cell::new(Style::Good, format!("runs, pid {pid}")),
            (_, Some(_)) => Cell::new(Style::Bad, "is gone"),
            (_, None) => Cell::new(Style::Warn, "not started yet"),
        })
        .optional("GROUP", |one| one.group.as_ref())
        .column("ZONE", |one| &one.zone)
        .column("ADDRESS", |one| &one.address)
        .column("TYPE", |one| &one.instance_type)
        .render(screen);
    let head = screen.paint(Style::Bold, &status.name);
    let half =
        status.services.iter().any(|service| service.pid.is_none()) || status.instances.is_empty();
    let half =
        if half { "\n  the start is not complete: `vpctl dev up` continues it\n" } else { "" };
    format!("{head}  {}\n\n{services}\n{instances}{half}", status.network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_one_number_or_a_range() {
        assert_eq!(bounds("2"), Ok((2, 2)));
        assert_eq!(bounds("0..4"), Ok((0, 4)));
        assert!(["4..1", "1..", "many"].iter().all(|text| bounds(text).is_err()));
    }

    #[test]
    fn exports_survive_a_shell() {
        assert_eq!(quoted("http://127.38.0.2:5000"), "http://127.38.0.2:5000");
        assert_eq!(quoted("a b'c$(d)"), "'a b'\\''c$(d)'");
        assert_eq!(quoted(""), "''");
    }
}
