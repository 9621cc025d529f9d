//! `cloud up` deploys a release, and `cloud finalize` gives up the way back.

use std::path::Path;
use std::time::Duration;

use indicatif::MultiProgress;
use serde_json::json;
use vp_deploy::Release;
use vp_deploy::rollout::up::{self, FIRST_USER};
use vp_deploy::rollout::{Cloud, Plan, finalize};
use vp_store::Store;
use vp_store::jobs::{self, JobState, NewUpload};

use crate::commands::jobs::watch::wait_until_finished;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, confirm};
use crate::view::{self, units::file_name};

/// This leaves enough time for the first worker to boot, and for each Lambda to fail once.
const SAMPLE_TIMEOUT_S: u64 = 900 + vp_deploy::template::REDELIVERY_S;

pub async fn run(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    yes: bool,
    timeout: Duration,
) -> Exit {
    deploy(cloud, release, screen, yes, timeout).await?;
    let password = up::find_first_password(&cloud.deployment).await?;
    show_summary(cloud, screen, password.as_deref()).await
}

/// Plans and makes all changes, and then transcodes a sample.
pub async fn deploy(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    yes: bool,
    timeout: Duration,
) -> Result<(), Failure> {
    let deployment = &cloud.deployment;
    let steps = &screen.for_step();
    let plan = Plan::build(cloud, release).await?;
    screen.note(&super::plan::render(&plan, steps));
    if !yes && !plan.is_empty() {
        confirm(screen, "Deploy this?", "yes").await?;
    }

    up::apply(cloud, release, plan, timeout).await?;
    match deployment.cluster_store().read_catalog().await {
        // The sample would wait until the operator has repaired the catalog.
        Err(error @ (vp_store::Error::Refused { .. } | vp_store::Error::Recipe(_))) => {
            screen.note(&format!("warning: no video can be transcoded, because {error}"));
        }
        _ => transcode_sample(&deployment.records(), &release.sample(), steps).await?,
    }
    if deployment.read_apply_version().await? != Some(release.apply_version) {
        screen.note("Once you trust this release, run `vpctl cloud finalize`.");
    }
    Ok(())
}

async fn transcode_sample(store: &Store, path: &Path, screen: &Screen) -> Result<(), Failure> {
    let name = &file_name(path);
    let key = &jobs::create_key(FIRST_USER, name);
    let bytes = path.metadata().map_err(Failure::file(path))?.len();
    let upload = NewUpload {
        path,
        bytes,
        name,
        key,
        recipe: "web",
        recipe_version: None,
        edits: None,
        subtitles: None,
        metadata: &vp_jobs::records::Metadata::new(),
    };
    let id = jobs::submit(store, upload, &mut |_| ()).await?;

    let bars = MultiProgress::new();
    let finished = wait_until_finished(store, &id, name, &bars, screen);
    let limit = Duration::from_secs(SAMPLE_TIMEOUT_S);
    let problem = match tokio::time::timeout(limit, finished).await.ok().transpose()? {
        Some(job) if job.state == JobState::Done => return Ok(()),
        Some(job) => job.reason.unwrap_or_else(|| job.state.to_string()),
        None => format!("not finished after {SAMPLE_TIMEOUT_S} s"),
    };
    Err(Failure::with_advice(
        format!("the cluster has not transcoded {name}: {problem}"),
        format!("`vpctl cloud shell vpctl jobs show {id}` shows the job"),
    ))
}

async fn show_summary(cloud: &Cloud, screen: &Screen, password: Option<&str>) -> Exit {
    let advice =
        format!("as before; `vpctl cloud shell vpctl user password {FIRST_USER}` replaces it");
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

pub async fn finalize(cloud: &Cloud, release: &Release, screen: &Screen, yes: bool) -> Exit {
    let apply_version = release.apply_version;
    finalize::check_rolled_out(&cloud.deployment, release).await?;
    if !yes && cloud.deployment.read_apply_version().await? != Some(apply_version) {
        confirm(screen, "Finalize the upgrade? It cannot be rolled back then.", "yes").await?;
    }

    let note = finalize::apply(cloud, release).await?;
    view::show(screen, &json!({"apply_version": apply_version}), &format!("{note}\n"))
}
