//! How `cloud up` and `vpctl apply` change the spec of a running cluster.

use std::fs;

use serde_json::{Value, json};
use vp_common::user_data::{Count, SpecFile};
use vp_deploy::Config;
use vp_system_tests::wait_until;

use crate::{CHANGE_LIMIT, Operator};

/// Runs `vpctl apply` with a changed copy of the spec in `config.yaml`.
fn apply(operator: &Operator, change: impl FnOnce(&mut SpecFile)) -> anyhow::Result<()> {
    let config = fs::read_to_string(operator.directory.join("config.yaml"))?;
    let mut spec = Config::parse(&config).unwrap().spec();
    change(&mut spec);

    let file = operator.directory.join("spec.yaml");
    fs::write(&file, serde_json::to_string(&spec)?)?;
    operator.region.must_succeed(&["apply", "--file", file.to_str().unwrap()])
}

fn wait_removed(operator: &Operator, roles: &[&str]) -> anyhow::Result<()> {
    wait_until("the removed roles have no slots", CHANGE_LIMIT, || {
        let slots = operator.region.slots()?;
        Ok(slots.iter().all(|slot| !roles.contains(&slot.role.as_str())).then_some(()))
    })
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn up_shows_what_it_undoes_and_a_removed_role_leaves_its_volumes() -> anyhow::Result<()> {
    let operator = Operator::new(false);
    let region = &operator.region;
    operator.release("first");
    operator.configure("workers: {target_s: 0}");
    operator.refused("up --yes", "", "line 7: groups.workers.target_s");
    assert_eq!(operator.paid_for(), [0; 4]);

    operator.configure("workers: {min: 1}");
    operator.run("up --yes");
    operator.share_certificate();

    println!("-- the cluster is changed, but config.yaml is not");
    let one_slot = Count { pref: Some(1), ..Count::default() };
    apply(&operator, |spec| spec.roles.extend([("live".to_owned(), one_slot)]))?;
    region.scale_workers(1, 1)?;
    let undone = json!([
        {"what": "workers size", "from": "1 to 1", "to": "1 to 2"},
        {"what": "live slots", "from": "min 1, pref 1, max 1", "to": "removed; its volumes stay"},
    ]);
    assert_eq!(operator.run("diff")["changes"], undone);
    operator.refused("up", "no\n", "undoes `vpctl scale`");
    operator.run("up --yes");
    wait_removed(&operator, &["live"])?;
    assert_eq!(operator.run("diff")["changes"], json!([]));

    println!("-- a quorum and a per-node role are removed");
    let needed = apply(&operator, |spec| spec.roles.retain(|name, _| name != "zookeeper"));
    assert!(needed.unwrap_err().to_string().contains("zookeeper cannot be removed"));
    let removed = ["kafka", "spark-worker"];
    apply(&operator, |spec| spec.roles.retain(|name, _| !removed.contains(&name.as_str())))?;
    wait_removed(&operator, &removed)?;

    let kept = region.json(&["volumes", "list"])?;
    let kept = kept.as_array().unwrap().iter();
    let mut slots: Vec<_> = kept.map(|volume| &volume["slot"]).filter_map(Value::as_str).collect();
    slots.sort_unstable();
    assert_eq!(slots, ["kafka-1", "kafka-2", "kafka-3"]);
    Ok(())
}
