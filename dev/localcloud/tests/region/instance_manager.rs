//! Instances start and end as the control API says, and it reports `terminated` only when no
//! process is left.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    process::Command,
};

use vp_localcloud::{
    instance_manager::{
        disk::Disk,
        processes::{has_namespaces, kill_instance},
    },
    process,
    region::{InstanceStatus, RecordedProcess, Region},
};
use vp_testkit::processes::{Signal, signal};

use crate::fixture::{BOOT, Fixture, sleepers, until};

fn all_ended(processes: &[RecordedProcess]) -> bool {
    !processes.iter().any(process::alive)
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_an_instance_boots_once_in_its_zone_with_the_agreed_environment() {
    let fixture = Fixture::up(3).await;
    let booted = fixture.booted(3).await;
    let zones: BTreeSet<_> = booted.iter().map(|one| &one.zone).collect();
    assert_eq!(zones.len(), 3, "one instance in each zone");
    for one in &booted {
        let read = |name| fs::read_to_string(fixture.root(&one.id).join(name)).unwrap();
        assert_eq!(read("boots"), "booted\n");
        let environment = read("environment");
        let names = environment.lines().filter_map(|line| Some(line.split_once('=')?.0));
        // The shell adds these.
        let names: Vec<_> = names.filter(|name| !matches!(*name, "PWD" | "SHLVL" | "_")).collect();
        let mut agreed = vec![
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            "AWS_REGION",
            "HOME",
            "PATH",
            "VP_COMPONENTS",
            "VP_IMAGE",
            "VP_INSTANCE_ROOT",
            "VP_VOLUMES",
        ];
        if std::env::var_os(vp_sandbox::OPT_IN_VARIABLE).is_some() {
            agreed.push(vp_sandbox::OPT_IN_VARIABLE);
            agreed.sort_unstable();
        }
        assert_eq!(names, agreed);
        let endpoint = format!("AWS_EC2_METADATA_SERVICE_ENDPOINT=http://{}:1338\n", one.address);
        assert!(environment.contains(&endpoint), "{environment}");
        let pid: u32 = read("boot-pid").trim().parse().unwrap();
        assert!(pid < 100 || !has_namespaces(), "pid {pid} is not in a PID namespace of its own");
    }
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_an_instance_whose_pid_1_is_killed_has_no_process_left_and_ec2_shows_it_as_running() {
    let fixture = Fixture::up(1).await;
    let one = fixture.booted(1).await.remove(0);
    let root = fixture.root(&one.id);
    let processes = sleepers(&root);
    let init = process::record(one.pid.unwrap()).unwrap();
    assert!(process::kill(&init).await.unwrap());
    // A subreaper needs a moment, but the kernel ends PID 1 of a namespace last.
    assert!(all_ended(&processes) || !has_namespaces());
    until("no process is left", async || all_ended(&processes).then_some(())).await;
    let log = fixture.state().join("logs/instance-manager.log");
    until("the instance manager has noticed it", async || {
        fs::read_to_string(&log).unwrap().contains("ended by itself").then_some(())
    })
    .await;
    let now = fixture.instances().await;
    assert_eq!(now.len(), 1);
    assert_eq!((now[0].state.as_str(), now[0].alive), ("running", false));
    assert_eq!(fs::read_to_string(root.join("boots")).unwrap(), "booted\n");
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn an_instance_is_terminated_only_when_no_process_is_left_and_then_replaced() {
    let fixture = Fixture::up(3).await;
    let victim = fixture.booted(3).await.remove(1).id;
    let processes = sleepers(&fixture.root(&victim));
    let instance_manager = fixture.instance_manager();
    signal(instance_manager.pid, Signal::SIGSTOP);
    fixture.compute.terminate(&victim).await.unwrap();
    for _ in 0..50 {
        assert_eq!(fixture.state_of(&victim).await, "shutting-down");
    }
    assert!(processes.iter().all(process::alive));
    signal(instance_manager.pid, Signal::SIGCONT);
    until("terminated", async || {
        let terminated = fixture.state_of(&victim).await == "terminated";
        assert!(!terminated || all_ended(&processes));
        terminated.then_some(())
    })
    .await;
    let after = fixture.booted(3).await;
    assert!(after.iter().all(|one| one.id != victim));
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_a_instance_manager_that_was_killed_and_restarted_adopts_its_instances() {
    let fixture = Fixture::up(2).await;
    let pids = |instances: &[InstanceStatus]| {
        instances.iter().map(|one| (one.id.clone(), one.pid)).collect::<BTreeSet<_>>()
    };
    let before = fixture.booted(2).await;
    assert!(process::kill(&fixture.instance_manager()).await.unwrap());
    let region = Region::up(&fixture.options, &mut |_| ()).await.unwrap();
    assert!(region.status().await.healthy());
    assert_eq!(pids(&before), pids(&fixture.booted(2).await));
    let processes = sleepers(&fixture.root(&before[0].id));
    fixture.compute.terminate(&before[0].id).await.unwrap();
    until("the new instance manager has terminated an instance", async || {
        (fixture.state_of(&before[0].id).await == "terminated").then_some(())
    })
    .await;
    assert!(all_ended(&processes));
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_a_volume_of_a_terminated_instance_is_attached_to_another_with_its_data() {
    let fixture = Fixture::up(4).await;
    let mut booted = fixture.booted(4).await;
    // Four instances in three zones: two are in the same zone.
    booted.sort_by_key(|one| one.zone.clone());
    let pair = booted.windows(2).find(|pair| pair[0].zone == pair[1].zone).unwrap();
    let first = &pair[0].id;
    let second = &pair[1].id;
    let compute = &fixture.compute;
    let zone = &pair[0].zone;
    let volume = compute.create_volume(zone, 1, &BTreeMap::new(), "token-1").await.unwrap();
    let link = |id: &str| fixture.root(id).with_file_name("volumes").join(&volume);
    compute.attach_volume(&volume, first, "/dev/sdf").await.unwrap();
    until("linked", async || link(first).exists().then_some(())).await;
    fs::write(link(first).join("data"), "kept").unwrap();
    compute.terminate(first).await.unwrap();
    until("attached to the other", async || {
        compute.attach_volume(&volume, second, "/dev/sdf").await.ok()
    })
    .await;
    assert_eq!(fixture.state_of(first).await, "terminated");
    assert!(sleepers(&fixture.root(first)).is_empty());
    until("linked again", async || link(second).exists().then_some(())).await;
    assert_eq!(fs::read_to_string(link(second).join("data")).unwrap(), "kept");
    assert!(!link(first).exists());
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn with_namespaces_a_user_without_root_gets_isolated_instances_too() {
    boot_and_kill(true).await;
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn without_namespaces_a_killed_instance_leaves_no_process_not_even_in_another_session() {
    boot_and_kill(false).await;
}

async fn boot_and_kill(has_namespaces: bool) {
    let directory = tempfile::tempdir().unwrap();
    let [disk, program, boot] =
        ["disk", "vp-localcloud", "boot"].map(|name| directory.path().join(name));
    let root = disk.join("root");
    fs::create_dir_all(&root).unwrap();
    fs::copy(env!("CARGO_BIN_EXE_vp-localcloud"), &program).unwrap();
    fs::write(&boot, BOOT).unwrap();
    let environment = serde_json::json!({"PATH": "/usr/bin:/bin", "VP_INSTANCE_ROOT": root});
    let birth = serde_json::json!({
        "boot": boot,
        "environment": environment,
        "cgroup_procs_paths": [],
        "has_namespaces": has_namespaces,
    });
    fs::write(disk.join("birth.json"), birth.to_string()).unwrap();
    for path in [directory.path(), &disk, &root, &program, &boot] {
        fs::set_permissions(path, PermissionsExt::from_mode(0o777)).unwrap();
    }
    let mut command = Command::new(&program);
    command.arg("instance-init").arg(&disk).current_dir(&disk);
    // Root in a container may not read the environment of another user's processes.
    if has_namespaces && nix::unistd::geteuid().is_root() {
        command.uid(65534).gid(65534);
    }
    // A process that another test forks may still have the copied binary open for writing.
    let status = until("the program can be executed", async || command.status().ok()).await;
    assert!(status.success());
    let processes =
        until("booted", async || Some(sleepers(&root)).filter(|found| found.len() == 3)).await;
    let again = command.status().unwrap().code();
    assert!(kill_instance(&Disk { directory: disk }).await.unwrap());
    assert!(all_ended(&processes));
    assert_eq!(again, Some(3), "booted a second time");
    assert_eq!(fs::read_to_string(root.join("boots")).unwrap(), "booted\n");
}
