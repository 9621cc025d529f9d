//! `cloud up`. A running cluster changes in this order, and each step can be repeated:
//!
//! ```text
//! template and rights → coordinators → core → workers → spec → functions
//! ```
//!
//! So new instances have the rights that they need, and old coordinators never get a new spec.

use std::time::Duration;

use serde_json::json;
use vp_deploy::{Deployment, GROUPS, Release, Wanted};
use vp_proto::v1::{ApplyRequest, ResizePhase};

use super::{Cloud, confirm, plan::Plan, step};
use crate::arguments::{EditArguments, ResizeArguments, SubmitArguments};
use crate::cluster::{Api, Cluster, request_id};
use crate::commands::{dev, resize, submit, user};
use crate::context::Pipeline;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const FIRST_USER: &str = "admin";
/// Enough for a first worker to boot.
const SAMPLE_TIMEOUT_S: u64 = 900;
const CONSOLE_LINES: usize = 25;

pub async fn up(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    yes: bool,
    timeout: Duration,
) -> Exit {
    let deployment = &cloud.deployment;
    let aside = &screen.aside();
    let plan = Plan::make(cloud, release).await?;
    screen.note(&plan.text(aside));
    if !yes && !plan.changes.is_empty() {
        confirm(screen, "Deploy this?", "yes").await?;
    }
    let Plan { mut wanted, before, .. } = plan;
    let (trust, _) =
        step(aside, "buckets and keys", async |progress| deployment.prepare(progress).await)
            .await?;
    let image = step(aside, "upload", async |progress| deployment.upload(release, progress).await);
    let image = image.await?;
    wanted.launches.values_mut().for_each(|launch| launch.image.clone_from(&image));

    let first = match before {
        Some(Wanted { launches, functions, spec, .. }) => {
            Wanted { launches, functions, spec, ..wanted.clone() }
        }
        None => wanted.clone(),
    };
    step(aside, "stack", async |progress| deployment.apply(&first, &trust, progress).await).await?;
    let cluster = cloud.cluster().await?;
    // A change may be the repair of a cluster that is not healthy.
    if first == wanted {
        wait_until_healthy(deployment, &cluster, aside, timeout).await?;
    }
    match roll_out(deployment, &cluster, aside, &first, &wanted).await? {
        0 => {}
        code => return Ok(code),
    }
    if first.spec != wanted.spec {
        let request = ApplyRequest { yaml: wanted.spec_yaml()?, request_id: request_id() };
        cluster.at_leader("apply", Api::apply, request).await?;
    }
    if first != wanted {
        step(aside, "functions", async |progress| {
            deployment.apply(&wanted, &trust, progress).await
        })
        .await?;
        wait_until_healthy(deployment, &cluster, aside, timeout).await?;
    }
    deployment.publish_recipes(release).await?;
    step(aside, "open jobs", async |_| deployment.resume_jobs().await).await?;

    // The same at each `up`, so that an interrupted one loses nothing.
    let password = &trust.sealing_key.derive_password("first user")[..24];
    let bucket = deployment.names.buckets().cluster;
    user::create_if_absent(&deployment.store, &bucket, FIRST_USER, password).await?;
    match transcode_sample(deployment, release, aside).await? {
        0 => {}
        code => return Ok(code),
    }
    let page = cloud.page().await?;
    let mut text = format!(
        "{} is up, and has transcoded a video\n  page:     {page}\n  user:     {FIRST_USER}\n  \
         password: {password} (unless you have changed it)\n  \
         next: `vpctl cloud shell`, then `vpctl status`; `vpctl cloud down` ends the cost\n",
        deployment.names.cluster
    );
    if let Some(host) = page.strip_prefix("https://") {
        let host = host.trim_end_matches('/');
        text += &format!(
            "The certificate is not valid for this address. Give its domain a CNAME record with \
             {host}, and open that domain.\n"
        );
    }
    view::show(screen, &json!({"page": page, "user": FIRST_USER, "password": password}), &text)
}

/// Resizes each group whose launch differs, or whose resize was interrupted.
async fn roll_out(
    deployment: &Deployment,
    cluster: &Cluster,
    screen: &Screen,
    before: &Wanted,
    wanted: &Wanted,
) -> Exit {
    let status = cluster.status().await?;
    let is_resizing = |name: &str| {
        let resize = status.groups.iter().find(|group| group.name == name);
        let resize = resize.and_then(|group| group.resize.as_ref());
        resize.is_some_and(|resize| resize.phase() != ResizePhase::Done)
    };
    for (group, launch) in GROUPS.iter().map(|group| (group, &wanted.launches[group])) {
        if before.launches[group] == *launch && !is_resizing(group) {
            continue;
        }
        let options = ResizeArguments {
            group: (*group).to_owned(),
            instance_type: Some(launch.instance_type.clone()),
            image: Some(launch.image.clone()),
            undo: false,
            no_wait: false,
        };
        match resize::with_stack(&deployment.stack, cluster, screen, options).await? {
            0 => {}
            code => return Ok(code),
        }
    }
    Ok(0)
}

/// After the timeout, prints the console of each instance that has not joined.
async fn wait_until_healthy(
    deployment: &Deployment,
    cluster: &Cluster,
    screen: &Screen,
    timeout: Duration,
) -> Result<(), Failure> {
    let Some(missing) = dev::wait_for_health(cluster, screen, timeout, || Ok(())).await? else {
        return Ok(());
    };
    let status = cluster.status().await.unwrap_or_default();
    let has_joined = |id: &String| {
        status.nodes.iter().any(|node| node.instance_id == *id)
            || status.coordinators.iter().any(|one| one.instance_id == *id)
    };
    let instances = deployment.compute.instances_of(&deployment.names.cluster).await?;
    for instance in instances.iter().filter(|instance| !has_joined(&instance.id)) {
        let console = deployment.compute.console(&instance.id).await?;
        let lines: Vec<&str> = console.lines().collect();
        let last = view::lines("  ", &lines[lines.len().saturating_sub(CONSOLE_LINES)..]);
        let group = instance.group.as_deref().unwrap_or_default();
        screen.note(&format!("{} of {group} has not joined. Its console:\n{last}", instance.id));
    }
    Err(Failure::not_now(
        format!("the cluster is not healthy after {} s: {missing}", timeout.as_secs()),
        "`vpctl cloud shell vpctl plan` shows what it waits for; `vpctl cloud up` waits again; \
         `vpctl cloud down` ends the cost",
    ))
}

async fn transcode_sample(deployment: &Deployment, release: &Release, screen: &Screen) -> Exit {
    let buckets = deployment.names.buckets();
    let pipeline = Pipeline {
        store: deployment.store.clone(),
        uploads: buckets.uploads,
        results: buckets.results,
        cluster: Some(buckets.cluster),
        local_recipes: None,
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
    submit::submit(&pipeline, screen, options, FIRST_USER).await
}
