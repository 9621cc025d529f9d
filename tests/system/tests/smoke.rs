//! One life of a small region of processes. It needs no privileges and no optional component.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, ensure};
use vp_cluster::history::History;
use vp_jobs::trace::{Span, SpanKind, SpanStatus, Trace};
use vp_system_tests::{
    Region,
    alarms::AlarmReceiver,
    barrier::Barrier,
    fixture::{Fixture, run_alone},
    get,
    jobs::{CLIP, Hashes, JOB_LIMIT, RECIPE},
    prometheus::Prometheus,
    region::sample,
    wait_until,
};
use vp_testkit::processes;

/// Starting JVMs takes most of the test's time, so there are as few as possible. Kafka needs three
/// brokers for its replicas.
const SPEC: &str = "groups:
  core: {min: 3, max: 3}
  workers: {min: 1, max: 1}
roles:
  zookeeper: {min: 1, pref: 1}
  kafka: {min: 3, pref: 3}
  spark-master: {pref: 1}
  spark-worker: {}
  driver: {pref: 1}
  web: {pref: 1}
  redis: {pref: 1}
";

#[test]
#[ignore = "needs a region: run make test"]
fn a_clip_has_the_same_bytes_without_a_cluster_and_when_its_worker_dies() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, .. }| {
        let prometheus = Prometheus::start(region)?;
        let receiver = AlarmReceiver::start(region)?;
        region.must_succeed(&["alarms", "test"])?;

        let undisturbed = region.transcode_once(CLIP, RECIPE)?;
        ensure!(undisturbed.keys().eq(["360p.mp4"]), "{undisturbed:?}");
        ensure_jvms_use_their_archives(region)?;
        let share_link = share(region, &region.submit_once(CLIP, RECIPE)?)?;

        let local = transcode_locally()?;
        ensure!(local == undisturbed, "vp-transcode wrote {local:?}, not {undisturbed:?}");

        let mut barrier = Barrier::close(region)?;
        let job = submit_with_removed_recipe(region)?;
        barrier.hold_midway(&job)?;

        let worker = region.members("workers")?.pop().context("there is no worker")?;
        region.kill_instance(&worker.id)?;
        region.wait_dead(&worker.id)?;
        barrier.open();

        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        ensure!(hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
        ensure_trace_shows_the_loss(region, &job, &worker.id)?;

        receiver.wait_for("test", "firing")?;
        receiver.wait_for("test", "resolved")?;
        region.wait_for_email("vpctl alarms runbook test")?;

        ensure_logs_are_archived(region, &worker.id)?;
        ensure_changes_are_audited(region)?;
        region.ensure_bundle_has_no_secret(&share_link)?;
        ensure_history_is_saved(region)?;
        ensure_expired_certificate_is_renewed(region)?;
        ensure_web_app_answers(region)?;
        ensure_monitoring_works(region, &prometheus)
    })
}

/// Submits the clip with a copy of the usual recipe, which is removed at once.
fn submit_with_removed_recipe(region: &Region) -> anyhow::Result<String> {
    let recipe = region.json(&["recipes", "show", RECIPE])?;
    let file = region.scratch().join("copy.yaml");
    fs::write(&file, recipe["yaml"].as_str().context("the recipe has no YAML")?)?;

    region.must_succeed(&["recipes", "add", &file.to_string_lossy()])?;
    let job = region.submit(CLIP, "copy")?;
    region.must_succeed(&["recipes", "remove", "copy"])?;
    Ok(job)
}

fn ensure_trace_shows_the_loss(region: &Region, job: &str, worker: &str) -> anyhow::Result<()> {
    let key = vp_jobs::keys::trace(&job.parse()?);
    let saved = region.block_on(region.store().read::<Trace>(&region.bucket("results"), &key))?;
    let trace = saved.context("`publish` has not saved the trace")?;

    for kind in [SpanKind::Upload, SpanKind::Ingest, SpanKind::Wait, SpanKind::Publish] {
        ensure!(trace.spans.iter().any(|span| span.kind == kind), "no {kind:?} in {trace:?}");
    }
    let has_failed_there =
        |span: &Span| span.status == SpanStatus::Failed && span.worker.as_deref() == Some(worker);
    ensure!(trace.spans.iter().any(has_failed_there), "{trace:?}");
    ensure!(trace.events.iter().any(|event| event.subject == worker), "{trace:?}");
    region.must_succeed(&["jobs", "trace", job])
}

/// Runs `vp-transcode` on the clip, which is long enough for chunks, and hashes its files.
fn transcode_locally() -> anyhow::Result<Hashes> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(vp_testkit::binaries().join("vp-transcode"));
    command.arg("run").arg(sample(CLIP));
    command.args(["--recipe", RECIPE, "--output"]).arg(directory.path());
    // The bytes depend on ffmpeg's version, so it must be the one that the instances find.
    let output = command.env("PATH", "/usr/local/bin:/usr/bin:/bin").output()?;
    ensure!(output.status.success(), "{output:?}");

    let mut hashes = Hashes::new();
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        let sha256 = vp_jobs::hash::digest_file(&entry.path(), None)?;
        hashes.insert(entry.file_name().display().to_string(), sha256);
    }
    Ok(hashes)
}

fn start_region() -> anyhow::Result<Fixture> {
    let spec = tempfile::NamedTempFile::new()?;
    fs::write(&spec, SPEC)?;

    let options = ["--instances", "processes", "--spec", &spec.path().to_string_lossy()];
    Region::up("smoke", &options).map(Fixture::new)
}

/// A JVM that rejects its class-data archive still runs, so only a slow recovery would show it.
fn ensure_jvms_use_their_archives(region: &Region) -> anyhow::Result<()> {
    let mut jvms = 0;
    for process in processes::of_slots(&region.state()) {
        let maps = fs::read_to_string(format!("/proc/{}/maps", process.pid)).unwrap_or_default();
        if maps.contains("libjvm.so") {
            let is_archive =
                |line: &str| line.contains("components/java/") && line.ends_with(".jsa");
            ensure!(maps.lines().any(is_archive), "{}", processes::command_line(process.pid));
            jvms += 1;
        }
    }

    // These are ZooKeeper, three brokers, the master, the worker, the driver and its executor.
    ensure!(jvms == 8, "{jvms} JVMs run");
    Ok(())
}

/// It looks for early lines, so that it seldom has to wait for a batch.
fn ensure_logs_are_archived(region: &Region, killed_instance: &str) -> anyhow::Result<()> {
    region.wait_archived(&[killed_instance, "--since", "1h"], "agent started")?;
    region.wait_archived(&["coordinator", "--since", "1h"], "coordinator serving")?;
    region
        .wait_archived(&["events", "--since", "1h"], &format!("node_joined {killed_instance}"))?;

    let first_job = region.submit_once(CLIP, RECIPE)?;
    region.wait_archived(&["--job", &first_job], &first_job)
}

/// Shares a video through the web app, and returns its link.
fn share(region: &Region, job: &str) -> anyhow::Result<String> {
    let shared = vp_system_tests::api::post(
        region,
        &format!("jobs/{job}/share"),
        &serde_json::json!({"days": 1}),
    )?;
    Ok(shared["player_url"].as_str().context("there is no link")?.to_owned())
}

fn ensure_changes_are_audited(region: &Region) -> anyhow::Result<()> {
    region.wait_audited("vpctl", "alarms webhook", "ok")?;
    region.wait_audited("vpctl", "recipes add", "ok")?;
    region.wait_audited("coordinator", "TestAlarm", "ok")?;
    let entry = region.wait_audited("web", "jobs share", "ok")?;
    ensure!(entry["proxy"].is_string(), "{entry} has the load balancer's address");
    Ok(())
}

fn ensure_web_app_answers(region: &Region) -> anyhow::Result<()> {
    let url = region.env("VP_WEB_URL")?;
    let address = url.split('/').nth(2).context("the web app has no address")?;

    let html =
        wait_until("the web app answers", Duration::from_secs(60), || get(address, "/").map(Some))?;
    ensure!(html.contains("<html"), "{html}");
    Ok(())
}

/// This comes last, because it kills the web app.
fn ensure_monitoring_works(region: &Region, prometheus: &Prometheus) -> anyhow::Result<()> {
    prometheus.ensure_targets_match(region)?;
    prometheus.wait_for("vp_jobs_total{state='done'} == 2")?;
    prometheus.wait_for("count(vp_volume_size_bytes{role='kafka'}) == 3")?;
    // The driver is this large only with its JVM, which is a grandchild of its watchdog.
    prometheus.wait_for("vp_slot_resident_memory_bytes{slot='driver-1'} > 250e6")?;

    prometheus.ensure_dashboard_has_data()?;
    prometheus.ensure_rules_work(region)
}

fn ensure_expired_certificate_is_renewed(region: &Region) -> anyhow::Result<()> {
    let deployment = vp_deploy::Deployment::new(region.record().names(), region.session());
    let authority = region.block_on(deployment.load_trust())?.authority;
    let expired = authority.operator(vp_pki::Rank::Admin, "dev", 0)?;
    expired.save(region.env("VP_CERTIFICATE")?.as_ref())?;
    region.must_succeed(&["nodes"])
}

fn ensure_history_is_saved(region: &Region) -> anyhow::Result<()> {
    let bucket = region.bucket("cluster");
    let history: Option<History> =
        region.block_on(region.store().read(&bucket, vp_common::keys::HISTORY))?;
    ensure!(history.is_some_and(|history| !history.samples.is_empty()), "no history is saved");
    Ok(())
}
