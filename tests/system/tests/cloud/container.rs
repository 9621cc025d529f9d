//! The whole life of a cluster, with the `vpctl`, the zips and the daemons of a real release.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use vp_system_tests::{Region, strict::Holders, wait_until};
use vp_testkit::repository;

use crate::{CHANGE_LIMIT, JOB_LIMIT, Operator, restore, succeed, verify};

/// `tests/container/build` has copied the release here, and the binaries of its disk to `bin`.
fn release_directory() -> PathBuf {
    vp_testkit::build().join("container")
}

/// Replaces the clone's binaries in the region's image, which no machine may have booted yet.
fn install_release_binaries(region: &Region) {
    let layer = region.state().join("images/default/system");
    let binaries = release_directory().join("bin");
    succeed(Command::new(repository().join("ami/install")).arg(layer).arg(binaries));
}

fn ensure_release_runs(region: &Region) -> anyhow::Result<()> {
    for (group, daemon) in [("coordinators", "vp-coordinator"), ("core", "vp-agent")] {
        let init = region.members(group)?[0].pid.context("the machine does not run")?;
        let installed = fs::read(format!("/proc/{init}/root/usr/lib/vp/bin/{daemon}"))?;
        let released = fs::read(release_directory().join("bin").join(daemon))?;
        ensure!(installed == released, "{group} have another {daemon}");
    }
    Ok(())
}

/// Runs a step in the life of a cluster as soon as it is healthy. Each builds on those before it.
fn run_step(region: &Region, name: &str, step: impl FnOnce() -> anyhow::Result<()>) {
    println!("-- {name}");
    region.wait_healthy(CHANGE_LIMIT).expect(name);
    step().expect(name);
}

#[test]
#[ignore = "needs root, and the container of tests/container/build: run make test-all"]
fn with_machines_the_container_runs_the_whole_life_of_a_cluster_in_a_strict_region() {
    let operator = Operator::new(true);
    let region = &operator.region;
    install_release_binaries(region);
    operator.configure("workers: {idle_s: 30}");
    let holders = Holders::watch(region);
    operator.sign_in(20);
    operator.refused("up --yes", "", "the keys have expired");
    operator.sign_in(24 * 3600);
    restore::deploy_with_blocked_port(&operator).unwrap();
    // `up` ends with a video, so the zips have run.
    let up = operator.run("up --yes");
    operator.share_certificate();
    let submit = || region.submit("clip-10s.mp4", "web");
    let mut jobs = Vec::new();

    run_step(region, "the daemons are those of the release", || ensure_release_runs(region));

    run_step(region, "kubectl is ready, and a video goes through the web app", || {
        let nodes = operator.run("shell kubectl get nodes -o json");
        assert_eq!(nodes["items"].as_array().unwrap().len(), 3);
        let password = up["password"].as_str().unwrap();
        let user = [("VP_WEB_USER", "admin"), ("VP_WEB_PASSWORD", password)];
        region.run_browser_test("tests/upload.test.ts", &user)
    });

    run_step(region, "cloud verify passes", || {
        verify::check(&operator);
        Ok(())
    });

    run_step(region, "workers are added and removed during jobs", || {
        for workers in [2, 1] {
            jobs.push(submit()?);
            region.scale_workers(workers, workers)?;
            region.wait_size("workers", workers, CHANGE_LIMIT)?;
        }
        Ok(())
    });
    // Otherwise the next `up` would undo the last `vpctl scale`.
    operator.configure("workers: {idle_s: 30, min: 1, max: 1}");
    let volumes = region.volumes().unwrap();

    run_step(region, "a new image replaces all instances", || {
        jobs.push(submit()?);
        let old = operator.of_instances("image");
        operator.release("second");
        for zip in ["ingest.zip", "publish.zip"] {
            fs::copy(release_directory().join(zip), operator.directory.join(zip))?;
        }

        operator.run("up --yes");
        let new = operator.of_instances("image");
        assert!(new.len() == 1 && new != old, "{old:?} became {new:?}");
        ensure_release_runs(region)
    });

    run_step(region, "a video is transcoded while the driver's zone is lost", || {
        let zone = region.instance(&region.holder("driver-1")?)?.zone;
        region.control("POST", &format!("zones/{zone}?seconds=3600"))?;
        let is_empty = || Ok(region.instances()?.iter().all(|one| one.zone != zone).then_some(()));
        wait_until("the zone has no instance", CHANGE_LIMIT, is_empty)?;
        let job = submit()?;
        let transcoded = region.wait_job(&job, CHANGE_LIMIT);
        jobs.push(job);
        region.control("POST", &format!("zones/{zone}?seconds=0"))?;
        region.wait_healthy(CHANGE_LIMIT)?;
        assert_eq!(region.volumes()?, volumes);
        transcoded.map(drop)
    });

    run_step(region, "up restores the cluster after all instances were stopped", || {
        jobs.push(submit()?);
        restore::replace_all_instances(region)?;
        operator.run("up --yes");
        assert_eq!(region.volumes()?, volumes);
        Ok(())
    });

    run_step(region, "after down and up, each video has the same result", || {
        jobs.push(submit()?);
        operator.down();
        assert_eq!(operator.run("up --yes")["password"], up["password"]);
        jobs.push(submit()?);
        let first = region.wait_job(&jobs[0], JOB_LIMIT)?;
        for job in &jobs {
            assert_eq!(region.wait_job(job, JOB_LIMIT)?, first);
        }
        // The others are the web app's video, and the samples of four `up`.
        let listed = region.json(&["jobs", "list"])?;
        assert_eq!(listed.as_array().map(Vec::len), Some(jobs.len() + 5), "{listed:#}");
        Ok(())
    });
    operator.down();
    holders.end().unwrap();
    region.ensure_rights_sufficed().unwrap();
}
