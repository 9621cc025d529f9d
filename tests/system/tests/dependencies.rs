//! Which crates may use each other, checked with `cargo metadata`. Crates in `tests/` may use all.

use std::{collections::BTreeMap, process::Command};

use serde_json::Value;

/// Every other crate, and the crates of this repository that it may use.
const ALLOWED: &str = "
    vp-cluster:
    vp-proto:
    vp-config:
    vp-trust: vp-config
    vp-cloud: vp-config
    vp-agent: vp-config vp-proto vp-trust
    vp-coordinator: vp-cloud vp-cluster vp-config vp-proto vp-trust
    vp-media:
    vp-jobs: vp-media
    vp-sandbox: vp-config
    vp-transcode: vp-cloud vp-config vp-jobs vp-media vp-sandbox
    vp-ingest: vp-cloud vp-config vp-transcode vp-jobs vp-media
    vp-live: vp-cloud vp-config vp-transcode vp-ingest vp-jobs vp-media vp-sandbox
    vp-publish: vp-cloud vp-config vp-jobs
    vp-deploy: vp-cloud vp-config vp-jobs vp-trust
    vp-localcloud: vp-cloud vp-config vp-deploy vp-jobs vp-trust
    vpctl: vp-cloud vp-cluster vp-config vp-deploy vp-jobs vp-localcloud vp-media vp-proto vp-trust
";

/// Why `name` may not use `used`.
fn refusal(name: &str, allowed: &str, used: &str, is_ours: bool) -> Option<&'static str> {
    if is_ours && !allowed.split_whitespace().any(|one| one == used) {
        return Some("not in ALLOWED");
    }
    if used.starts_with("aws-sdk-") && name != "vp-cloud" {
        return Some("only vp-cloud uses the AWS SDKs");
    }
    let is_pure = ["serde", "thiserror"].contains(&used);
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
