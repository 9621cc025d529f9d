//! All instances are stopped, as a student's lab does at the end of a session.

use std::fs;

use serde_json::{Value, json};
use vp_aws::autoscaling::Groups;
use vp_cluster::coordinators::restore::INDEX_STEP;
use vp_common::keys::LATEST_SNAPSHOT;
use vp_common::snapshot::{self, Header};
use vp_deploy::{DeployError, Deployment, Recovery, Restore};
use vp_pki::SealingKey;
use vp_system_tests::{Region, barrier::Barrier, topics::Topic, wait_until};
use vp_testkit::processes::{Process, Signal};

use crate::{CHANGE_LIMIT, JOB_LIMIT, Operator};

/// Cuts the power of all instances, and returns their ids. EC2 still shows them as running.
fn kill_all_instances(region: &Region) -> anyhow::Result<Vec<String>> {
    let mut instances = region.instances()?;
    instances.retain(|instance| instance.alive);
    for init in instances.iter().filter_map(|instance| Process::of(instance.pid?)) {
        init.signal(Signal::SIGKILL)?;
    }

    for instance in &instances {
        region.wait_dead(&instance.id)?;
    }
    Ok(instances.into_iter().map(|instance| instance.id).collect())
}

fn stop_all_instances(region: &Region) -> anyhow::Result<()> {
    for instance in kill_all_instances(region)? {
        region.control("POST", &format!("instances/{instance}/stopped"))?;
    }
    Ok(())
}

/// Leaves the region as it is hours after a stop: the groups have replaced all instances, and EC2
/// has forgotten the old ones.
pub fn replace_all_instances(region: &Region) -> anyhow::Result<()> {
    let instances = kill_all_instances(region)?;
    for instance in &instances {
        region.kill_instance(instance)?;
    }

    wait_until("EC2 has forgotten the instances", CHANGE_LIMIT, || {
        region.control("POST", "forget")?;
        let listed = region.block_on(region.ec2().describe_instances(&instances))?;
        Ok(listed.is_empty().then_some(()))
    })
}

/// Deploys a new cluster that drops the operator's packets until the next `up`, and checks that
/// this is reported. Only the machines of a strict region enforce security groups.
pub fn deploy_with_blocked_port(operator: &Operator) -> anyhow::Result<()> {
    let file = operator.directory.join("config.yaml");
    let config = fs::read_to_string(&file)?;
    let own_address = operator.region.record().addresses().services();
    fs::write(&file, config.replace(&own_address, "192.0.2.1"))?;

    operator.refused("up --yes", "", "port 7400 is open to 192.0.2.1/32");
    Ok(fs::write(file, config)?)
}

fn plan_recovery(operator: &Operator) -> Value {
    operator.run("diff")["recovery"].take()
}

fn count_restores(region: &Region) -> u64 {
    region.status().unwrap()["revision"].as_u64().unwrap() / INDEX_STEP
}

fn edit_snapshot(region: &Region, edit: fn(&mut Header, &mut String)) -> anyhow::Result<()> {
    let store = region.store();
    let bucket = region.bucket("cluster");
    let (file, _) = region.block_on(store.get(&bucket, LATEST_SNAPSHOT))?;
    let (mut header, state) = snapshot::parse(&file).unwrap();
    let mut state = String::from_utf8(state.to_vec())?;

    edit(&mut header, &mut state);
    header.sha256 = snapshot::sha256(state.as_bytes());
    let file = format!("{}\n{state}", json!(header));
    region.block_on(store.put(&bucket, LATEST_SNAPSHOT, file.into(), "application/json"))?;
    Ok(())
}

/// Lets a [`Topic`] log in. Only `dev up` puts the password into the region's record.
fn share_kafka_password(region: &Region) -> anyhow::Result<()> {
    let sealing_key = SealingKey::from_base64(&region.read_sealing_key()?)?;
    let mut record = region.record();
    record.kafka_password = Some(sealing_key.derive_password("kafka_admin"));
    record.save(&region.state())
}

fn deploy() -> Operator {
    let operator = Operator::new(false);
    operator.configure("workers: {min: 1}");
    operator.release("first");
    operator.run("up --yes");
    operator.share_certificate();
    operator
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn a_stopped_cluster_is_restored_twice_with_its_volumes_users_and_open_job() -> anyhow::Result<()> {
    let operator = deploy();
    let region = &operator.region;
    let volumes = region.volumes()?;
    let users = region.json(&["user", "list"])?;
    let hashes = region.transcode_once("clip-10s.mp4", "web")?;
    share_kafka_password(region)?;
    let topic = Topic { region, name: "before-the-stop" };
    topic.create(&[1, 2, 3])?;
    topic.fill(10, 100)?;

    println!("-- the instances are replaced and forgotten during a job");
    let mut barrier = Barrier::close(region)?;
    let job = region.submit("clip-10s.mp4", "web")?;
    barrier.hold(&job)?;
    replace_all_instances(region)?;
    barrier.open();

    operator.refused("up", "no\n", "restored from their snapshot");
    operator.refused("up --yes --timeout 0", "", "no leader yet");
    operator.run("up");
    assert_eq!(region.wait_job(&job, JOB_LIMIT)?, hashes);
    assert_eq!(count_restores(region), 1);

    println!("-- the instances are still stopped");
    stop_all_instances(region)?;
    operator.run("up --yes");
    assert_eq!(count_restores(region), 2);
    assert_eq!(region.volumes()?, volumes);
    assert_eq!(region.json(&["user", "list"])?, users);
    assert_eq!(topic.count()?, 10);
    Ok(())
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn nothing_is_restored_without_proof_or_from_an_unusable_snapshot() -> anyhow::Result<()> {
    let operator = deploy();
    let region = &operator.region;

    println!("-- the instances are unreachable, and then boot again with their disks");
    let instances = kill_all_instances(region)?;
    assert_eq!(plan_recovery(&operator), json!({"terminate": [], "restore": null}));
    for instance in instances {
        // The instance manager boots every running instance that lacks this file.
        fs::remove_file(region.state().join("instances").join(instance).join("init.json"))?;
    }
    operator.run("up");
    assert_eq!(count_restores(region), 0);

    println!("-- the cluster works, but its snapshot names instances that are gone");
    edit_snapshot(region, |_, state| *state = state.replace("\"i-", "\"i-0"))?;
    assert_eq!(plan_recovery(&operator)["restore"], Value::Null);

    println!("-- the plan is older than the snapshot");
    let names = region.record().names();
    let deployment = Deployment::new(names.clone(), region.session());
    let restore = Some(Restore { lost: Vec::new(), revision: 1, saved_unix_ms: 1 });
    let outcome = region.block_on(deployment.recover(&Recovery { terminate: Vec::new(), restore }));
    assert!(matches!(outcome, Err(DeployError::PlanOutdated)), "{outcome:?}");

    println!("-- the snapshot lacks changes, or is of a cluster before a `down`");
    stop_all_instances(region)?;
    edit_snapshot(region, |header, _| header.index = 1)?;
    operator.refused("up --yes", "", "snapshot is outdated");
    edit_snapshot(region, |header, _| header.cluster_id += "-earlier")?;
    operator.refused("up --yes", "", "no intact snapshot of this cluster");

    println!("-- the instances were stopped on purpose");
    let groups = Groups::new(region.session().shared());
    region.block_on(groups.suspend(&names.coordinator_groups()[0], "HealthCheck"))?;
    operator.refused("up --yes", "", "start the instances");
    Ok(())
}
