//! Runs `vpctl` against fake coordinators, and checks what it sends to whom and what it prints.

mod fake_coordinator;
mod groups;

use std::process::Command;

use serde_json::{Value, json};
use vp_proto::status::*;

use self::fake_coordinator::{FakeCoordinator, TRUST, serve};
use crate::run;

/// A leader that reports this health.
fn leader(health: Health) -> FakeCoordinator {
    let node = |id: &str| NodeStatus {
        instance: id.into(),
        address: format!("127.38.1.{}", id.len()),
        lifecycle: Lifecycle::Ready,
        ..Default::default()
    };
    let nodes = vec![node("i-0ab"), node("i-0cde")];
    let status = ClusterStatus { revision: 9, health, nodes, ..Default::default() };
    FakeCoordinator { status, ..Default::default() }
}

/// Starts a healthy leader, and returns the options that reach it.
pub fn serve_healthy() -> [String; 4] {
    let (address, _) = serve(leader(Health::Healthy));
    let certificate = TRUST.certificates.path().join("valid").display().to_string();
    ["--coordinators".to_owned(), address, "--certificate".to_owned(), certificate]
}

fn vpctl(coordinators: &str, arguments: &str) -> Command {
    vpctl_as("valid", coordinators, arguments)
}

fn vpctl_as(certificate: &str, coordinators: &str, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
    command
        .env_remove("VP_STATE")
        .args(["--coordinators", coordinators, "--certificate"])
        .arg(TRUST.certificates.path().join(certificate))
        .args(arguments.split(' '));
    command
}

fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_of_status_is_the_health() {
    for (health, code, name) in [
        (Health::Healthy, 0, "healthy"),
        (Health::Degraded, 2, "degraded"),
        (Health::NoTolerance, 3, "no_tolerance"),
        (Health::QuorumLost, 4, "quorum_lost"),
        (Health::Unknown, 2, "unknown"),
    ] {
        let (address, _) = serve(leader(health));
        let status = parse_json(&run(&mut vpctl(&address, "status -o json"), code, &[]));
        assert_eq!(status["health"], name);
        assert_eq!(status["nodes"][1]["instance"], "i-0cde");
        assert_eq!(status["nodes"][1]["silent_ms"], Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_says_who_has_paused_repairs_and_until_when() {
    let mut coordinator = leader(Health::Healthy);
    let pause = vp_proto::status::RepairPause { by: "ada".into(), until_unix_ms: 3_600_000 };
    coordinator.status.repair_pause = Some(pause);

    let status = run(&mut vpctl(&serve(coordinator).0, "status"), 0, &[]);
    assert!(status.contains("ada has paused repairs until 1970-01-01 01:00:00"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_comes_from_the_leader_even_when_only_a_follower_is_named() {
    let mut healthy = leader(Health::Healthy);
    healthy.status.leader = Some(2);
    let (address, _) = serve(healthy);

    let mut follower = leader(Health::Degraded);
    follower.status.leader = Some(2);
    let other = CoordinatorStatus { id: 2, address, leader: true, ..Default::default() };
    follower.status.coordinators = vec![other];
    run(&mut vpctl(&serve(follower).0, "status"), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_calls_find_the_leader_past_a_dead_coordinator_and_a_follower() {
    let (address, calls) = serve(leader(Health::Healthy));
    let follower = FakeCoordinator { leader: Some(address), ..leader(Health::Healthy) };
    let addresses = format!("127.38.9.9:1,{}", serve(follower).0);

    let output = |arguments| run(&mut vpctl(&addresses, arguments), 0, &[]);
    assert_eq!(
        output("plan"),
        "PLAN  at revision 9\n  grant kafka-1 to i-2\n\n\
         REPLACEMENTS\n  INSTANCE  PHASE      DEADLINE (UTC)           REASON\n\
         \x20 i-3       launching  1970-01-01 00:05:00.000  its root disk stays full\n\n\
         WAITING\n  BLOCKED  BY                       UNTIL\n\
         \x20 kafka-2  nodes are still joining  no node has joined for two seconds\n"
    );
    assert!(output("explain kafka-2").contains("It waits for its volume."));
    assert_eq!(output("drain i-0a"), "accepted at revision 12\n");
    assert_eq!(
        parse_json(&output("-o json drain i-0a --undo")),
        json!({"order": "drain", "subject": "i-0ab", "revision": 12, "note": null})
    );
    assert_eq!(
        *calls.lock().unwrap(),
        ["plan", "explain kafka-2", "drain i-0ab false", "drain i-0ab true"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_found_if_followers_name_an_address_that_cannot_be_reached() {
    let private = "127.38.9.9:1".to_owned();
    let (follower, _) = serve(FakeCoordinator { leader: Some(private), ..leader(Health::Healthy) });
    let (address, _) = serve(leader(Health::Healthy));
    let plan = run(&mut vpctl(&format!("{follower},{address}"), "plan"), 0, &[]);
    assert!(plan.contains("grant kafka-1 to i-2"), "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_until_the_node_has_no_slots() {
    let mut coordinator = leader(Health::Healthy);
    coordinator.status.nodes[1].slots = vec!["kafka-1".into()];
    let (address, _) = serve(coordinator);
    run(&mut vpctl(&address, "drain i-0a --wait"), 0, &["i-0ab has no slots any more"]);
    let error = "i-0cde still has kafka-1 after 0 s";
    run(&mut vpctl(&address, "drain i-0c --wait --timeout 0"), 2, &[error]);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_lines_for_people_and_objects_for_scripts() {
    let (address, _) = serve(leader(Health::Healthy));
    let lines = run(&mut vpctl(&address, "events"), 0, &[]);
    let last = "1970-01-01 00:00:00.000      8  slot_released        kafka-1              ";
    assert_eq!(lines.lines().count(), 3);
    assert!(lines.lines().last().unwrap().starts_with(last), "{lines}");

    let mut event = parse_json(&run(&mut vpctl(&address, "events --after 3 -o json"), 0, &[]));
    assert!(event["detail"].take().as_str().unwrap().contains("i-2"));
    assert_eq!(
        event,
        json!({
            "revision": 8,
            "unix_ms": 0,
            "kind": "slot_released",
            "subject": "kafka-1",
            "fields": {"node": "i-2"},
            "detail": null,
        })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_lines_of_a_log_are_printed() {
    let (address, calls) = serve(leader(Health::Healthy));
    assert_eq!(run(&mut vpctl(&address, "logs kafka-2 -n 2"), 0, &[]), "second\nthird\n");
    assert_eq!(*calls.lock().unwrap(), ["logs kafka-2 None"]);
}

/// A leader with `kafka-1` and `driver-1` on `i-0ab`, and `kafka-2` on `i-0cde`.
fn leader_with_slots() -> FakeCoordinator {
    let mut coordinator = leader(Health::Healthy);
    for (role, index, instance) in
        [("kafka", 1, "i-0ab"), ("kafka", 2, "i-0cde"), ("driver", 1, "i-0ab")]
    {
        coordinator.status.slots.push(SlotStatus {
            slot: format!("{role}-{index}"),
            role: role.into(),
            instance: Some(instance.into()),
            ..Default::default()
        });
    }
    coordinator.status.services.push(ServiceStatus { role: "kafka".into(), ..Default::default() });
    coordinator
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_take_a_role_if_it_has_one_slot() {
    let (address, calls) = serve(leader_with_slots());
    run(&mut vpctl(&address, "logs driver"), 0, &[]);
    run(&mut vpctl(&address, "logs kafka"), 64, &["kafka-1, kafka-2"]);
    assert_eq!(*calls.lock().unwrap(), ["logs driver-1 None"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_or_an_instance_is_explained_with_its_own_slots_and_gates() {
    let (address, _) = serve(leader_with_slots());
    for (name, shown, hidden) in [
        ("kafka", ["kafka-1", "nodes are still joining"], "driver-1"),
        ("i-0a", ["kafka-1", "driver-1"], "nodes are still joining"),
        ("i-0cde", ["kafka-2", "nodes are still joining"], "kafka-1"),
    ] {
        let text = run(&mut vpctl(&address, &format!("explain {name}")), 0, &[]);
        assert!(shown.iter().all(|part| text.contains(part)) && !text.contains(hidden), "{text}");
    }
    run(&mut vpctl(&address, "explain kafak"), 1, &["no slot, role, instance, group or job"]);
}

fn write_spec(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn mutations_reach_the_leader_as_they_were_given() {
    let (address, calls) = serve(leader(Health::Healthy));
    let spec = write_spec("roles: {}\n");
    let apply: &str = &format!("apply -f {}", spec.path().display());
    for (arguments, call) in [
        ("cordon i-0a", "cordon i-0ab false"),
        ("cordon i-0a --undo", "cordon i-0ab true"),
        ("move kafka-2", "move kafka-2 to \"\" false false"),
        ("move kafka-2 --to i-0c --empty-disk", "move kafka-2 to \"i-0cde\" true false"),
        ("move kafka-2 --undo", "move kafka-2 to \"\" false true"),
        ("scale zookeeper 5", "scale zookeeper 5"),
        ("scale core 5", "scale core Some(5) Some(5)"),
        ("scale workers --min 0 --max 8", "scale workers Some(0) Some(8)"),
        ("scale workers --max 2", "scale workers None Some(2)"),
        (apply, "apply roles: {}"),
        ("repair pause 1h30m", "pause for 5400 s"),
        ("repair resume", "resume"),
        ("brake release --by ada", "release brake by ada"),
        ("gone i-0ab --by ada", "i-0ab is gone, says ada"),
        ("brake show", "show brake"),
    ] {
        run(&mut vpctl(&address, arguments), 0, &[]);
        assert_eq!(calls.lock().unwrap().pop().as_deref(), Some(call), "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_printed_and_the_call_not_repeated() {
    let (address, calls) = serve(leader(Health::NoTolerance));
    run(&mut vpctl(&address, "explain redis-1"), 1, &["slot redis-1 does not exist"]);
    assert_eq!(*calls.lock().unwrap(), ["explain redis-1"]);
    run(&mut vpctl(&address, "drill i-0ab"), 1, &["--force"]);
    let spec = write_spec("roles:\n  kafka: {perf: 3}\n");
    let file = spec.path().display();
    let error = format!("{file}: apply: line 2, column 11");
    run(&mut vpctl(&address, &format!("apply -f {file}")), 1, &[&error]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_the_search_ends_with_an_error() {
    let follower = FakeCoordinator { leader: Some(String::new()), ..leader(Health::QuorumLost) };
    run(&mut vpctl(&serve(follower).0, "plan"), 1, &["no coordinator leads"]);
}

#[test]
fn a_coordinator_that_accepts_a_connection_and_stays_silent_is_given_up() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    run(&mut vpctl(&address, "plan"), 1, &[&address]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mutation_without_a_response_is_repeated_with_the_same_id_and_reported_as_unknown() {
    let (address, calls) = serve(leader(Health::Healthy));
    run(&mut vpctl(&address, "cordon i-0cde"), 1, &["outcome unknown"]);
    let ids = calls.lock().unwrap();
    assert!(ids.len() > 1 && !ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_certificate_is_reported_with_the_next_step() {
    let (address, _) = serve(leader(Health::Healthy));
    for (certificate, error) in [
        ("expired", "has expired or is not valid yet"),
        ("foreign", "not a coordinator of this cluster"),
        ("nowhere", "certificate.pem"),
    ] {
        for command in ["plan", "status"] {
            run(&mut vpctl_as(certificate, &address, command), 1, &[error, "--certificate"]);
        }
    }
}
