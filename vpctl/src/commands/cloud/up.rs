//! `cloud up` changes a running cluster in this order, and each step can be repeated:
//!
//! ```text
//! recovery → template and permissions → coordinators → core → workers → spec → Lambdas
//! ```
//!
//! That way new instances have the permissions they need, and old coordinators never get a new
//! spec.

use std::time::Duration;

use serde_json::json;
use vp_deploy::{Deployment, GROUPS, Recovery, Release, StackSettings, Trust};
use vp_proto::v1::{ApplyRequest, ResizePhase};
use vp_store::Store;

use super::{Cloud, confirm, contact, plan::Plan, run_step};
use crate::arguments::{EditArguments, ResizeArguments, SubmitArguments};
use crate::cluster::{Client, Cluster, new_request_id};
use crate::commands::startup::{Startup, wait_for_health};
use crate::commands::{jobs::submit, resize};
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const FIRST_USER: &str = "admin";
/// This leaves enough time for the first worker to boot, and for each Lambda to fail once.
const SAMPLE_TIMEOUT_S: u64 = 900 + vp_deploy::template::REDELIVERY_S;
const CONSOLE_LINES: usize = 25;

pub async fn run(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    yes: bool,
    timeout: Duration,
) -> Exit {
    let exit_code = deploy(cloud, release, screen, yes, timeout).await?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    let password = find_first_password(&cloud.deployment).await?;
    show_summary(cloud, screen, password.as_deref()).await
}

/// Plans and makes all changes, and then transcodes a sample.
pub async fn deploy(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    yes: bool,
    timeout: Duration,
) -> Exit {
    let deployment = &cloud.deployment;
    let steps = &screen.for_step();
    let mut plan = Plan::build(cloud, release).await?;
    screen.note(&plan.render(steps));
    if !yes && (!plan.changes.is_empty() || plan.recovery.is_needed()) {
        confirm(screen, "Deploy this?", "yes").await?;
    }

    if plan.recovery.is_needed() {
        recover(cloud, &plan.recovery, steps).await?;
    }
    let (trust, _) =
        run_step(steps, "buckets and keys", async |progress| deployment.prepare(progress).await)
            .await?;
    let image =
        run_step(steps, "upload", async |progress| deployment.upload(release, progress).await)
            .await?;
    plan.settings.launches = cloud.config.launches(&image);
    if plan.current.is_none() {
        // New coordinators begin with the newest version that they support.
        deployment.record_apply_version(release.apply_version).await?;
        deployment.ship_recipes(&release.recipes).await?;
    }

    let exit_code = roll_out(cloud, plan, &trust, steps, timeout).await?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    // An upgrade changes the recipes last, so that a failed one leaves them as they were.
    deployment.ship_recipes(&release.recipes).await?;
    let damaged = run_step(steps, "open jobs", async |_| deployment.resume_jobs().await).await?;
    screen.report_damaged(&damaged);

    let password = &derive_first_password(&trust);
    deployment.web_store().ensure_user(FIRST_USER, password, true).await?;

    let exit_code = transcode_sample(deployment, release, steps).await?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    if deployment.read_apply_version().await? != Some(release.apply_version) {
        screen.note("Once you trust this release, run `vpctl cloud finalize`.");
    }
    Ok(0)
}

/// The password is derived rather than random, so that an interrupted `up` cannot lose it.
fn derive_first_password(trust: &Trust) -> String {
    trust.sealing_key.derive_password("first user")[..24].to_owned()
}

/// Returns `None` if the user has another password, because it was changed or the keys were reset.
async fn find_first_password(deployment: &Deployment) -> Result<Option<String>, Failure> {
    let password = derive_first_password(&deployment.load_trust().await?);
    let is_valid = deployment.web_store().has_password(FIRST_USER, &password).await?;
    Ok(is_valid.then_some(password))
}

async fn recover(cloud: &Cloud, recovery: &Recovery, screen: &Screen) -> Result<(), Failure> {
    // A leader that cannot write to S3 has left no trace in what the plan has read.
    let status = cloud.connect_to_cluster().await?.status().await;
    if recovery.restore.is_some() && status.is_ok_and(|status| status.leader_id != 0) {
        return Err(Failure::with_advice(
            "a coordinator leads, so nothing is restored",
            "run `vpctl cloud up` again; if this repeats, the leader cannot write to its bucket",
        ));
    }
    run_step(screen, "recovery", async |_| cloud.deployment.recover(recovery).await).await
}

/// Brings the stack and the cluster to the planned settings.
async fn roll_out(
    cloud: &Cloud,
    plan: Plan,
    trust: &Trust,
    screen: &Screen,
    timeout: Duration,
) -> Exit {
    let deployment = &cloud.deployment;
    let apply = async |name, settings| {
        run_step(screen, name, async |progress| deployment.apply(settings, trust, progress).await)
            .await
    };

    // The first update holds back what a running cluster must get in order.
    let target = plan.settings;
    let interim = match plan.current {
        Some(current) => target.hold_back(current),
        None => target.clone(),
    };
    apply("stack", &interim).await?;

    let cluster = cloud.connect_to_cluster().await?;
    let contact =
        contact::reach_and_unblock(deployment, &cluster, &target.operators, screen, timeout);
    check_startup(contact.await?, deployment, &cluster, screen, timeout).await?;

    // Pending changes do not wait for health, because they may be what repairs the cluster. A
    // restored cluster only needs time, though.
    let has_pending_changes = interim != target;
    if !has_pending_changes || plan.recovery.restore.is_some() {
        wait_until_healthy(deployment, &cluster, screen, timeout).await?;
    }

    let exit_code = resize_groups(deployment, &cluster, screen, &interim, &target).await?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    if interim.spec != target.spec {
        let services = cluster.status().await?.services;
        let yaml = target.spec_yaml(services.iter().any(|service| service.role == "mediamtx"))?;
        let request = ApplyRequest { yaml, request_id: new_request_id() };
        cluster.call_leader("apply", Client::apply, request).await?;
    }
    if has_pending_changes {
        apply("lambdas", &target).await?;
        wait_until_healthy(deployment, &cluster, screen, timeout).await?;
    }
    Ok(0)
}

/// Resizes each group whose type or image differs, or whose resize was interrupted.
async fn resize_groups(
    deployment: &Deployment,
    cluster: &Cluster,
    screen: &Screen,
    current: &StackSettings,
    target: &StackSettings,
) -> Exit {
    let status = cluster.status().await?;
    let is_resizing = |name: &str| {
        let group = status.groups.iter().find(|group| group.name == name);
        let resize = group.and_then(|group| group.resize.as_ref());
        resize.is_some_and(|resize| resize.phase() != ResizePhase::Done)
    };

    for group in GROUPS {
        let launch = &target.launches[group];
        if current.launches[group] == *launch && !is_resizing(group) {
            continue;
        }
        let options = ResizeArguments {
            group: group.to_owned(),
            instance_type: Some(launch.instance_type.clone()),
            image: Some(launch.image.clone()),
            undo: false,
            no_wait: false,
        };
        let exit_code = resize::resize_group(&deployment.stack, cluster, screen, options).await?;
        if exit_code != 0 {
            return Ok(exit_code);
        }
    }
    Ok(0)
}

async fn wait_until_healthy(
    deployment: &Deployment,
    cluster: &Cluster,
    screen: &Screen,
    timeout: Duration,
) -> Result<(), Failure> {
    let startup = wait_for_health(cluster, screen, timeout, || Ok(())).await?;
    check_startup(startup, deployment, cluster, screen, timeout).await
}

/// If a wait has timed out, prints the console of each instance that has not joined, and fails.
async fn check_startup(
    startup: Startup,
    deployment: &Deployment,
    cluster: &Cluster,
    screen: &Screen,
    timeout: Duration,
) -> Result<(), Failure> {
    let Startup::TimedOut { progress } = startup else {
        return Ok(());
    };

    let status = cluster.status().await.unwrap_or_default();
    let has_joined = |id: &String| {
        status.nodes.iter().any(|node| node.instance_id == *id)
            || status.coordinators.iter().any(|coordinator| coordinator.instance_id == *id)
    };
    let instances = deployment.compute.instances_of(&deployment.names.cluster).await?;
    for instance in instances.iter().filter(|instance| !has_joined(&instance.id)) {
        let console = deployment.compute.console(&instance.id).await?;
        let lines: Vec<&str> = console.lines().collect();
        let tail = view::render_lines("  ", &lines[lines.len().saturating_sub(CONSOLE_LINES)..]);
        let group = instance.group.as_deref().unwrap_or_default();
        screen.note(&format!("{} of {group} has not joined. Its console:\n{tail}", instance.id));
    }

    Err(Failure::with_advice(
        format!("the cluster is not healthy after {} s: {progress}", timeout.as_secs()),
        "`vpctl cloud shell vpctl plan` shows what it waits for; `vpctl cloud up` waits again, \
         and restores lost coordinators; `vpctl cloud down` ends the cost",
    ))
}

async fn transcode_sample(deployment: &Deployment, release: &Release, screen: &Screen) -> Exit {
    let buckets = deployment.names.buckets();
    let store = Store {
        objects: deployment.store.clone(),
        uploads: buckets.uploads,
        results: buckets.results,
        cluster: Some(buckets.cluster),
    };
    let options = SubmitArguments {
        files: vec![release.sample()],
        recipe: "web".to_owned(),
        owner: None,
        wait: true,
        output: None,
        timeout: Some(SAMPLE_TIMEOUT_S),
        edits: EditArguments::default(),
    };
    submit::run(&store, screen, options, FIRST_USER).await
}

async fn show_summary(cloud: &Cloud, screen: &Screen, password: Option<&str>) -> Exit {
    let advice = format!("as before; `vpctl cloud shell vpctl user add {FIRST_USER}` replaces it");
    let password_text = password.unwrap_or(&advice);
    let web_url = cloud.find_web_url().await?;
    let mut text = format!(
        "{} is up, and has transcoded a video\
         \n  web app:  {web_url}\
         \n  user:     {FIRST_USER}\
         \n  password: {password_text}\
         \n  next: `vpctl cloud shell`, then `vpctl status`; `vpctl cloud down` ends the cost\n",
        cloud.deployment.names.cluster
    );
    if let Some(host) = web_url.strip_prefix("https://") {
        let host = host.trim_end_matches('/');
        text += &format!(
            "The certificate is not valid for this address. Give its domain a CNAME record with \
             {host}, and open that domain.\n"
        );
    } else if cloud.config.operators.is_none() {
        text += "Only this computer's address can open the web app. If your browser runs \
                 elsewhere, list both as `operators` in config.yaml, and run `vpctl cloud up`.\n";
    }

    let mut live_balancer = None;
    if let Some(domain) = cloud.config.live_domain.as_ref().filter(|_| cloud.config.live) {
        let [host] = cloud.deployment.stack.outputs(["LiveBalancerHost"]).await?;
        text += &format!("For live streams, give {domain} a CNAME record with {host}.\n");
        live_balancer = Some(host);
    }
    view::show(
        screen,
        &json!({
            "web_url": web_url,
            "user": FIRST_USER,
            "password": password,
            "live_balancer": live_balancer,
        }),
        &text,
    )
}
