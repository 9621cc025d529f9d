//! Runs the commands of `docs/operating/credentials.md`, and tries stolen credentials afterwards.

use std::fs;

use serde_json::{Value, json};
use vp_chaos::root::now_s;
use vp_deploy::{Deployment, Trust};
use vp_pki::{Credentials, Rank};
use vp_system_tests::jobs::{CLIP, RECIPE};
use vp_system_tests::region::Answer;
use vp_testkit::{components, repository};

use crate::stack::BackgroundCommand;
use crate::{CHANGE_LIMIT, JOB_LIMIT, Operator};

/// The directory with a certificate that the operator's own commands do not touch.
const STOLEN: &str = "stolen";

/// Returns the arguments of each `vpctl cloud` in the first code block after a heading.
fn read_runbook(heading: &str) -> Vec<String> {
    let page = fs::read_to_string(repository().join("docs/operating/credentials.md")).unwrap();
    let (_, section) = page.split_once(&format!("## {heading}\n")).unwrap();
    let block = section.split("```").nth(1).unwrap();
    let commands = block.lines().skip(1).map(|line| line.split('#').next().unwrap().trim());
    commands.map(|command| command.strip_prefix("vpctl cloud ").unwrap().to_owned()).collect()
}

fn run_confirmed(operator: &Operator, arguments: &str) {
    let answer = operator.answer(arguments, "yes\n");
    assert_eq!(answer.code, 0, "{answer:?}");
}

fn deploy(instances: &str) -> Operator {
    let operator = Operator::with_instances(instances, false, &[]);
    operator.configure("workers: {min: 1, max: 1}");
    operator.release("first");
    operator.run("up --yes");
    operator.share_certificate();
    operator
}

fn load_trust(Operator { region, .. }: &Operator) -> Trust {
    let deployment = Deployment::new(region.record().names(), region.session());
    region.block_on(deployment.load_trust()).unwrap()
}

fn steal_certificate(operator: &Operator, issued_s: u64) {
    let certificate = load_trust(operator).authority.operator(Rank::Admin, "eve", issued_s);
    certificate.unwrap().save(&operator.directory.join(STOLEN)).unwrap();
}

fn kubectl(arguments: &str) -> String {
    format!("shell {} {arguments}", components().join("kubernetes/bin/kubectl").display())
}

/// Calls Kubernetes with these credentials, which are in the format of a kubeconfig.
fn call_kubernetes(operator: &Operator, user: &Value) -> Answer {
    let mut settings = operator.run(&kubectl("config view --output=json"));
    settings["users"][0]["user"] = user.clone();
    fs::write(operator.directory.join("kubeconfig"), settings.to_string()).unwrap();
    operator.answer(&kubectl("--kubeconfig=kubeconfig get --raw=/api"), "")
}

/// Returns the stolen certificate and a token, as users of a kubeconfig.
fn steal_kubernetes_users(operator: &Operator) -> Vec<Value> {
    let request = operator.run(&kubectl("create token default --duration=8760h --output=json"));
    assert_eq!(request["spec"]["expirationSeconds"], 2 * 3600);
    let certificate = json!({
        "client-certificate": format!("{STOLEN}/certificate.pem"),
        "client-key": format!("{STOLEN}/key.pem"),
    });
    vec![certificate, json!({"token": request["status"]["token"]})]
}

fn rotate_root(operator: &Operator) {
    let region = &operator.region;
    let [status, add, switch, retire] = &read_runbook("Replacing the root").try_into().unwrap();
    let volumes = region.volumes().unwrap();
    let hashes = region.transcode_once(CLIP, RECIPE).unwrap();
    let run_during_job = |step| {
        let job = region.submit(CLIP, RECIPE).unwrap();
        run_confirmed(operator, step);
        assert_eq!(region.wait_job(&job, JOB_LIMIT).unwrap(), hashes);
    };

    region.wait_healthy(CHANGE_LIMIT).unwrap();
    operator.run(status);
    operator.refused(switch, "yes\n", "not the next step");
    operator.refused(add, "no\n", "nothing has changed");

    // The first step is killed as the coordinators are being replaced.
    let arguments: Vec<&str> = add.split(' ').chain(["--yes"]).collect();
    BackgroundCommand::start(operator, &arguments).wait_for_text("coordinators: 1 of 3");
    operator.refused(switch, "yes\n", "not rolled out");
    run_during_job(add);

    // The old root has signed this certificate. It comes with both roots, so it is not the client
    // that will end the handshake.
    steal_certificate(operator, now_s());
    let as_thief = &format!("shell vpctl --certificate {STOLEN} -o json nodes");
    let has_kubernetes = region.record().machines;
    let users = if has_kubernetes { steal_kubernetes_users(operator) } else { Vec::new() };

    run_during_job(switch);
    operator.run(as_thief);
    for user in &users {
        assert_eq!(call_kubernetes(operator, user).code, 0);
    }

    run_during_job(retire);
    operator.refused(as_thief, "", "it was signed by another root");
    for user in &users {
        let answer = call_kubernetes(operator, user);
        assert!(answer.stderr.contains("You must be logged in"), "{answer:?}");
    }

    region.wait_healthy(CHANGE_LIMIT).unwrap();
    assert_eq!(region.volumes().unwrap(), volumes);
    let [.., snapshots] = operator.paid_for();
    assert_eq!(snapshots, 1, "the disk was uploaded again");
}

fn renew_only_with_aws_keys(operator: &Operator) {
    steal_certificate(operator, now_s() - 7 * 3600);
    let load = || Credentials::load(&operator.directory.join(STOLEN)).unwrap();
    let stolen = load();
    let shell = format!("shell env VP_CERTIFICATE={STOLEN}");

    let answer = operator.answer(&format!("{shell} AWS_SECRET_ACCESS_KEY=wrong vpctl nodes"), "");
    assert!(answer.code == 0 && answer.stderr.contains("was not renewed"), "{answer:?}");
    assert_eq!(load().leaf(), stolen.leaf());

    operator.run(&format!("{shell} vpctl -o json nodes"));
    assert_ne!(load().leaf(), stolen.leaf());
}

fn reset_keys(operator: &Operator) {
    operator.refused("reset-keys --yes", "", "a running cluster needs its keys");
    let old = load_trust(operator);
    for arguments in read_runbook("Replacing the sealing key") {
        run_confirmed(operator, &arguments);
    }

    let new = load_trust(operator);
    assert_ne!(new.authority.hash(), old.authority.hash());
    assert_ne!(new.redis_password(), old.redis_password());
    assert!(operator.run("up --yes")["password"].is_null(), "the first password no longer works");

    let heartbeats = operator.region.state().join("logs/heartbeats.log");
    let heartbeats = std::fs::read_to_string(heartbeats).unwrap();
    assert!(heartbeats.contains("The cluster is removed."), "`down` would raise cluster_silent");
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn the_runbooks_replace_the_root_and_the_sealing_key() {
    let operator = deploy("processes");
    renew_only_with_aws_keys(&operator);
    rotate_root(&operator);
    reset_keys(&operator);
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_kubernetes_refuses_the_certificates_and_tokens_of_a_retired_root() {
    rotate_root(&deploy("machines"));
}
