//! Which crates may use each other, checked with `cargo metadata`. Crates in `tests/` may use all.

use std::{collections::BTreeMap, process::Command};

use serde_json::Value;

/// Every other crate, and the crates of this repository that it may use.
const ALLOWED: &str = "
    vp-cluster:
    vp-cluster-tests:
    vp-input:
    vp-common: vp-input
    vp-proto: vp-common
    vp-pki: vp-common
    vp-catalogue: vp-cluster vp-common
    vp-aws: vp-cluster vp-common
    vp-log-shipper: vp-common
    vp-agent: vp-common vp-log-shipper vp-pki vp-proto
    vp-coordinator: vp-aws vp-catalogue vp-cluster vp-common vp-log-shipper vp-pki vp-proto
    vp-media: vp-input
    vp-jobs: vp-input vp-media
    vp-sandbox: vp-common
    vp-transcode: vp-common vp-input vp-jobs vp-media vp-sandbox
    vp-store: vp-aws vp-cluster vp-common vp-input vp-jobs vp-log-shipper vp-media vp-transcode
    vp-worker: vp-aws vp-common vp-jobs vp-store vp-transcode
    vp-kafka: vp-aws vp-cluster vp-common vp-jobs
    vp-ingest: vp-aws vp-common vp-jobs vp-kafka vp-media vp-store vp-transcode
    vp-receiver: vp-media
    vp-live: vp-aws vp-common vp-jobs vp-kafka vp-media vp-receiver vp-sandbox vp-store vp-transcode
    vp-trace: vp-aws vp-cluster vp-jobs vp-store
    vp-publish: vp-aws vp-common vp-jobs vp-store vp-trace
    vp-deploy: vp-aws vp-catalogue vp-cluster vp-common vp-input vp-jobs vp-pki vp-proto vp-store
    vp-localcloud: vp-aws vp-common vp-deploy vp-jobs vp-pki vp-sandbox vp-store
    vp-docs: vp-common vp-deploy vp-jobs vp-media vp-store vp-transcode vpctl
    vpctl: vp-aws vp-cluster vp-common vp-deploy vp-input vp-jobs vp-localcloud vp-log-shipper \
        vp-media vp-pki vp-proto vp-store vp-trace vp-transcode
";

/// Why `name` may not use `used`.
fn refusal(name: &str, allowed: &str, used: &str, is_ours: bool) -> Option<&'static str> {
    if is_ours && !allowed.split_whitespace().any(|one| one == used) {
        return Some("not in ALLOWED");
    }
    if used.starts_with("aws-sdk-") && name != "vp-aws" {
        return Some("only vp-aws uses the AWS SDKs");
    }
    let is_pure = ["schemars", "serde", "thiserror"].contains(&used);
    (name == "vp-cluster" && !is_pure).then_some("the decisions do no I/O")
}

#[test]
fn crates_use_only_what_they_may_use() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let tests = text(&metadata["workspace_root"]) + "/tests/";
    let allowed: BTreeMap<_, _> =
        ALLOWED.lines().filter_map(|line| line.trim().split_once(':')).collect();
    let mut wrong = Vec::new();
    for package in metadata["packages"].as_array().unwrap() {
        let name = text(&package["name"]);
        if text(&package["manifest_path"]).starts_with(&tests) {
            continue;
        }
        let allowed = allowed.get(&*name).unwrap_or_else(|| panic!("{name} is not in ALLOWED"));
        for dependency in package["dependencies"].as_array().unwrap() {
            let used = text(&dependency["name"]);
            let is_ours = dependency["source"].is_null();
            if dependency["kind"].is_null()
                && let Some(reason) = refusal(&name, allowed, &used, is_ours)
            {
                wrong.push(format!("{name} uses {used}: {reason}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// `make transcode` builds only this crate, and the SDK would add minutes to that.
#[test]
fn vp_transcode_does_not_link_the_aws_sdk() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--package=vp-transcode", "--edges=no-dev", "--prefix=none", "--offline"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    assert!(tree.lines().any(|line| line.starts_with("vp-media ")), "{tree}");
    assert!(!tree.lines().any(|line| line.starts_with("aws-")), "{tree}");
}
