//! `vpctl cloud verify` passes on a sound cluster, finds real faults, and cleans up after itself.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use vp_aws::autoscaling::Groups;
use vp_pki::SealingKey;
use vp_store::web::keys::LIVE_INGEST;
use vp_system_tests::{barrier::Barrier, wait_until};
use vp_testkit::processes::{self, Signal};

use crate::{CHANGE_LIMIT, JOB_LIMIT, Operator, succeed};

/// Presigned URLs, private keys and the command's API token contain these.
const SECRET_MARKS: [&str; 3] = ["X-Amz-", "PRIVATE KEY", "verify~"];

/// Runs all checks, and confirms from outside what they have done. The cluster must be idle.
pub fn check(operator: &Operator) {
    let region = &operator.region;
    let volumes = region.volumes().unwrap();
    let bounds = read_worker_bounds(operator);
    let jobs = region.json(&["jobs", "list"]).unwrap();
    let groups = ["core", "coordinators"].map(|group| (group, region.members(group).unwrap()));

    // Processes have no security groups, so their ports are open.
    let without_ports =
        " --only stack,health,live,probe,backups,video,audit,node,coordinator,video-again,scaling";
    let report = verify(operator, if region.record().machines { "" } else { without_ports }, 0);
    let has_live = region.slot("live-1").is_ok();
    for check in report["checks"].as_array().unwrap() {
        let expected = if check["name"] == "live" && !has_live { "skipped" } else { "passed" };
        assert_eq!(check["outcome"], expected, "{check}");
    }
    assert!(report["events"].to_string().contains("node_fenced"), "{report:#}");

    region.wait_audited("vpctl", "cloud up", "ok").unwrap();
    let scaling = region.wait_audited("coordinator", "ScaleGroup", "ok").unwrap();
    assert_eq!(scaling["details"]["group"], "workers");

    for (group, old_members) in groups {
        let mut members = region.members(group).unwrap();
        members.retain(|member| old_members.iter().all(|old| old.id != member.id));
        assert_eq!(members.len(), 1, "new instances in {group}");
    }
    assert_eq!(region.volumes().unwrap(), volumes);
    assert_eq!(read_worker_bounds(operator), bounds);
    assert_eq!(region.json(&["jobs", "list"]).unwrap(), jobs);
}

/// Runs the command, asserts what must hold however it ends, and returns its report.
fn verify(operator: &Operator, options: &str, exit_code: i32) -> Value {
    let answer = operator.answer(&format!("verify{options}"), "yes\n");
    assert_eq!(answer.code, exit_code, "{}", answer.stdout);

    let text = fs::read_to_string(operator.directory.join("verify-report.json")).unwrap();
    for secret in list_secrets(operator).iter().map(String::as_str).chain(SECRET_MARKS) {
        assert!(!text.contains(secret), "the report contains {secret}");
    }
    let users = operator.region.json(&["user", "list"]).unwrap();
    for user in users.as_array().unwrap() {
        assert!(user["user"] == "admin" || user["removed"] == true, "{user}");
    }

    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(report, answer.json().unwrap());
    assert_eq!(report["passed"], exit_code == 0);
    assert_eq!(report["not_undone"], json!([]));
    report
}

fn list_secrets(operator: &Operator) -> Vec<String> {
    let region = &operator.region;
    let names = region.record().names();
    let encoded_key = region.read_sealing_key().unwrap();
    let sealing_key = SealingKey::from_base64(&encoded_key).unwrap();

    let mut secrets = vec![encoded_key, names.account];
    for service in ["first user", "kafka_producer", "redis", "spark"] {
        secrets.push(sealing_key.derive_password(service)[..24].to_owned());
    }
    for line in fs::read_to_string(operator.directory.join(".env")).unwrap().lines() {
        secrets.push(line.split_once('=').unwrap().1.to_owned());
    }
    secrets
}

fn read_worker_bounds(operator: &Operator) -> Value {
    let group = &operator.region.json(&["explain", "workers"]).unwrap()["group"];
    json!([group["min"], group["max"]])
}

/// Starts one check, and presses Ctrl-C as soon as `wait` returns.
fn interrupt<T>(operator: &Operator, check: &str, wait: impl FnOnce() -> T) -> T {
    let endpoint = Some(operator.region.record().endpoint_url);
    let is_verify = |pid: &i32| {
        processes::command_line(*pid).contains("verify\0--only")
            && processes::variable(*pid, "AWS_ENDPOINT_URL") == endpoint
    };
    std::thread::scope(|scope| {
        scope.spawn(|| verify(operator, &format!(" --only {check}"), 130));
        let value = wait();
        processes::signal(processes::all().find(is_verify).unwrap(), Signal::SIGINT);
        value
    })
}

#[track_caller]
fn assert_failed(check: &Value, reason: &str) {
    assert_eq!(check["outcome"], "failed", "{check}");
    assert!(check["detail"].as_str().unwrap().contains(reason), "{check}");
}

fn suspend_launches(operator: &Operator, group: &str) {
    let groups = Groups::new(operator.region.session().shared());
    operator.region.block_on(groups.suspend(group, "Launch")).unwrap();
}

fn deploy(operator: &Operator) {
    operator.release("first");
    operator.run("up --yes");
    operator.share_certificate();
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn a_strict_region_passes_after_the_admin_has_changed_the_password() {
    let operator = Operator::with_options(false, &["--strict"]);
    operator.configure("workers: {idle_s: 10}");
    let config = operator.directory.join("config.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap() + "live: true\n").unwrap();
    operator.sign_in(24 * 3600);
    deploy(&operator);

    operator.region.must_succeed(&["user", "password", "admin"]).unwrap();
    check(&operator);
    operator.region.ensure_rights_sufficed().unwrap();
    check_secrets_in_an_error_are_masked(&operator);

    fs::write(&config, fs::read_to_string(&config).unwrap().replace("live: true\n", "")).unwrap();
    operator.run("up --yes");
    wait_until("live ingest has stopped", CHANGE_LIMIT, || {
        Ok(operator.region.slots()?.iter().all(|slot| slot.role != "live").then_some(()))
    })
    .unwrap();
}

/// The error for a malformed record quotes its content, which here consists of all secrets.
fn check_secrets_in_an_error_are_masked(operator: &Operator) {
    let region = &operator.region;
    let record = json!(list_secrets(operator).join(" ")).to_string().into();
    let bucket = region.bucket("cluster");
    region.block_on(region.store().put(&bucket, LIVE_INGEST, record, "application/json")).unwrap();

    let report = verify(operator, " --only live", 1);
    assert_failed(&report["checks"][0], "[masked] [masked]");
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn faults_are_reported_and_changes_are_undone() {
    let operator = Operator::new(false);
    operator.configure("workers: {min: 1, max: 1}");
    deploy(&operator);

    operator.refused("verify", "no\n", "Terminate a core node");
    assert!(!operator.directory.join("verify-report.json").exists());
    assert_eq!(verify(&operator, " --only live", 1)["checks"][0]["outcome"], "skipped");

    check_interrupted_job_is_cancelled(&operator);
    check_worker_bounds_are_restored(&operator);
    check_open_ports_and_missing_cors_are_found(&operator);
    check_missing_replacement_is_found(&operator);
    check_unhealthy_cluster_is_left_alone(&operator);
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn the_report_of_a_failed_deployment_has_the_reason_without_the_account() {
    let operator = Operator::new(false);
    operator.release("first");
    let reason = format!("account {} is new", operator.region.record().names().account);
    fs::write(operator.region.state().join("fail-WebBalancer"), &reason).unwrap();
    operator.refused("up --yes", "", &reason);

    assert_failed(&verify(&operator, "", 1)["checks"][0], "account [masked] is new");
}

fn check_interrupted_job_is_cancelled(operator: &Operator) {
    let region = &operator.region;
    let mut barrier = Barrier::close(region).unwrap();
    let find_job = || {
        let newest = &region.json(&["jobs", "list"])?[0];
        Ok(newest["job"].as_str().filter(|_| newest["owner"] != "admin").map(str::to_owned))
    };
    let job = interrupt(operator, "video", || {
        let job = wait_until("the video is uploaded", JOB_LIMIT, find_job).unwrap();
        barrier.hold(&job).unwrap();
        job
    });
    assert_eq!(region.json(&["jobs", "show", &job]).unwrap()["cancel_requested"], true);
}

fn check_worker_bounds_are_restored(operator: &Operator) {
    // No worker can start, so the bounds stay raised until the check ends.
    suspend_launches(operator, &operator.region.record().names().workers_group());
    let is_raised = || Ok((read_worker_bounds(operator) == json!([2, 2])).then_some(()));
    let wait = || wait_until("the bounds are raised", CHANGE_LIMIT, is_raised).unwrap();
    interrupt(operator, "scaling", wait);
    assert_eq!(read_worker_bounds(operator), json!([1, 1]));

    operator.region.wait_healthy(CHANGE_LIMIT).unwrap();
    let report = verify(operator, " --only scaling --timeout 10", 1);
    assert_failed(&report["checks"][0], "scaling out");
    assert_eq!(read_worker_bounds(operator), json!([1, 1]));
}

fn check_open_ports_and_missing_cors_are_found(operator: &Operator) {
    let record = operator.region.record();
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--noproxy", "*", "--request", "DELETE"]);
    curl.args(["--aws-sigv4", "aws:amz:eu-west-1:s3"]);
    curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl.arg("--user").arg(format!("{}:{}", record.access_key_id, record.secret_access_key));
    curl.arg(format!("{}/{}?cors=", record.s3_endpoint_url, operator.region.bucket("uploads")));
    succeed(&mut curl);

    let checks = &verify(operator, " --only ports,video,node", 1)["checks"];
    assert_failed(&checks[0], ":2181");
    assert_failed(&checks[1], "CORS preflight");
    assert_eq!(checks[2]["outcome"], "skipped");
}

fn check_missing_replacement_is_found(operator: &Operator) {
    operator.region.wait_healthy(CHANGE_LIMIT).unwrap();
    for group in operator.region.record().names().core_groups() {
        suspend_launches(operator, &group);
    }
    let report = verify(operator, " --only node --timeout 10", 1);
    assert_failed(&report["checks"][0], "no recovery from losing");
}

fn check_unhealthy_cluster_is_left_alone(operator: &Operator) {
    let region = &operator.region;
    let has_lost_a_node = || Ok((region.group("core")?.ready == 2).then_some(()));
    wait_until("a core node is lost", CHANGE_LIMIT, has_lost_a_node).unwrap();

    for check in ["node", "coordinator", "scaling"] {
        let report = verify(operator, &format!(" --only {check} --timeout 0"), 1);
        assert_failed(&report["checks"][0], "waiting for a healthy cluster");
    }
}
