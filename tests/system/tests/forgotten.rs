//! An instance that EC2 no longer lists: an admin can confirm its termination, but only after the
//! cluster has lost the node and EC2 has been asked.

use std::{net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use vp_common::ports::METRICS_PORT;
use vp_system_tests::{
    cluster::{Cluster, Session},
    operator::refused,
    wait_until,
};

const GONE: &str = "i-forgotten";
const DEADLINE: Duration = Duration::from_secs(60);

/// Checks the leader's metrics while one of three nodes is lost.
fn check_metrics(cluster: &Cluster) {
    let served = vp_testkit::scrape(SocketAddr::new(cluster.leader.ip(), METRICS_PORT)).unwrap();
    for (name, value) in [
        ("vp_raft_is_leader", 1.0),
        ("vp_connected_agents", 2.0),
        (r#"vp_nodes{lifecycle="ready"}"#, 2.0),
        (r#"vp_nodes{lifecycle="lost"}"#, 1.0),
        (r#"vp_slots{role="idle",health="healthy"}"#, 0.0),
        (r#"vp_slots{role="idle",health="unhealthy"}"#, 64.0),
        ("vp_evictions_total", 1.0),
    ] {
        assert_eq!(served.get(name), Some(&value), "{name}: {served:?}");
    }
    for name in [
        "vp_raft_term",
        "vp_raft_applied_index",
        "vp_raft_proposal_duration_seconds_count",
        r#"vp_gates{reason="no_room"}"#,
    ] {
        assert!(served.get(name).is_some_and(|value| *value > 0.0), "{name}: {served:?}");
    }
    assert!(served.contains_key("vp_ec2_errors_total"), "{served:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries in bin/: run make test"]
async fn process_an_admin_confirms_the_termination_of_an_instance_that_ec2_has_forgotten() {
    let cluster = Cluster::start().await;
    let lifecycle = || {
        let nodes = cluster.admin.json(&["nodes"]).unwrap();
        let node = nodes.as_array().unwrap().iter().find(|node| node["instance"] == GONE)?;
        Some(node["lifecycle"].as_str().unwrap().to_owned())
    };
    let confirm = || cluster.admin.call(&["gone", GONE, "--by", "ada"]).unwrap();

    // With two other nodes, one silent node does not switch the brake on.
    let mut others = Vec::new();
    for id in ["i-other1", "i-other2"] {
        others.push(tokio::spawn(Session::of_new_agent(&cluster, id).await.keep_alive()));
    }
    let mut session = Session::of_new_agent(&cluster, GONE).await;
    session.heartbeat(Vec::new()).await.unwrap();
    let heartbeats = tokio::spawn(session.keep_alive());
    let output = confirm();
    assert!(refused(&output, "is not lost"), "{output:?}");

    heartbeats.abort();
    wait_until("the node is lost", DEADLINE, || {
        Ok((lifecycle().as_deref() == Some("lost")).then_some(()))
    })
    .unwrap();
    check_metrics(&cluster);
    let output = confirm();
    assert!(refused(&output, "EC2 may still know"), "{output:?}");

    cluster.region.forget(GONE);
    let accepted = wait_until("the confirmation is accepted", DEADLINE, || {
        Ok(Some(confirm()).filter(|output| output.status.success()))
    });
    assert!(String::from_utf8_lossy(&accepted.unwrap().stdout).contains("confirmed by ada"));
    wait_until("the node is removed", DEADLINE, || Ok(lifecycle().is_none().then_some(())))
        .unwrap();
    let events = cluster.admin.must_succeed(&["-o", "json", "events"]).unwrap();
    let mut events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let fenced = events.find(|event| event["kind"] == "node_fenced" && event["subject"] == GONE);
    assert_eq!(fenced.unwrap()["fields"], json!({"confirmed_by": "ada"}));
    assert!(others.iter().all(|agent| !agent.is_finished()), "another agent was disconnected");
}
