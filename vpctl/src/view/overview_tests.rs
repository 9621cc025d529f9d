//! Tests the one-screen status of healthy and troubled clusters.

use vp_proto::status::{
    CoordinatorStatus, Demand, GroupStatus, Health, Launch, PodStatus, ResizePhase, ResizeStatus,
};

use super::*;

const ON_EVERY_NODE: [&str; 5] = ["containerd", "flannel", "kube-proxy", "kubelet", "spark-worker"];
/// The other roles of the default spec, and the nodes of their slots.
const PLACES: [(&str, &[usize]); 9] = [
    ("etcd", &[0, 1, 2]),
    ("kafka", &[0, 1, 2]),
    ("zookeeper", &[0, 1, 2]),
    ("kube-apiserver", &[0, 1]),
    ("kube-controller-manager", &[1, 2]),
    ("kube-scheduler", &[1, 2]),
    ("spark-master", &[0, 1]),
    ("kube-addons", &[1]),
    ("driver", &[1]),
];
const PODS: [(&str, usize); 6] =
    [("coredns", 0), ("coredns", 1), ("redis-1", 1), ("redis-2", 2), ("web", 1), ("web", 2)];

fn instance(node: usize) -> String {
    format!("i-0{node:03}b1f8d23c5e790")
}

fn zone(node: usize) -> String {
    format!("us-east-1{}", ["a", "b", "c"][node % 3])
}

/// Three nodes with the default spec, and `workers` more. The nodes in `lost` have just been lost:
/// slots with a quorum wait there, the others have no node.
fn region(workers: usize, lost: &[usize]) -> ClusterStatus {
    let mut status = ClusterStatus {
        cluster: "demo".to_owned(),
        revision: 412,
        term: 3,
        leader: Some(1),
        health: if lost.is_empty() { Health::Healthy } else { Health::NoTolerance },
        ..Default::default()
    };

    status.coordinators.extend((0..3).map(|position| CoordinatorStatus {
        id: position as u64 + 1,
        address: format!("10.120.{}.10:7400", position + 1),
        zone: zone(position),
        instance: Some(instance(900 + position)),
        leader: position == 0,
        reachable: true,
        ..Default::default()
    }));

    let all_nodes: Vec<usize> = (0..3 + workers).collect();
    status.nodes.extend(all_nodes.iter().map(|position| node(*position, lost.contains(position))));
    for (role, places) in ON_EVERY_NODE.map(|role| (role, &all_nodes[..])).into_iter().chain(PLACES)
    {
        let has_quorum = ["etcd", "kafka", "zookeeper"].contains(&role);
        for (index, position) in (1..).zip(places) {
            let id = format!("{role}-{index}");
            let mut slot =
                SlotStatus { slot: id.clone(), role: role.to_owned(), ..Default::default() };
            if !lost.contains(position) {
                slot.phase = Phase::Healthy;
            }
            if has_quorum || !lost.contains(position) {
                slot.instance = Some(instance(*position));
                status.nodes[*position].slots.push(id);
            } else {
                status.moves.push(format!("{id} waits for a node"));
            }
            status.slots.push(slot);
        }
        add_service(&mut status, role, places, lost, 1 + usize::from(has_quorum));
    }

    for service in ["coredns", "redis", "web"] {
        let pods = PODS.iter().filter(|(app, _)| strip_index(app) == service);
        for (app, position) in pods.clone() {
            status.nodes[*position].pods.push((*app).to_owned());
        }
        status.pods.extend(pods.clone().map(|(app, position)| PodStatus {
            name: format!("{app}-6d4b75cb6d-x7k2{position}"),
            service: service.to_owned(),
            app: (*app).to_owned(),
            instance: Some(instance(*position)),
            healthy: !lost.contains(position),
            ..Default::default()
        }));
        add_service(
            &mut status,
            service,
            &pods.map(|(_, position)| *position).collect::<Vec<_>>(),
            lost,
            1,
        );
    }

    status.reasons.sort_by_key(|text| !text.ends_with("stops it"));
    if let Some(first) = lost.first() {
        status.reasons.insert(0, format!("node {} is lost and being terminated", instance(*first)));
    }
    status
}

fn node(position: usize, is_lost: bool) -> NodeStatus {
    NodeStatus {
        instance: instance(position),
        address: format!("10.120.{}.{}", position % 3 + 1, 100 + position / 3),
        zone: zone(position),
        lifecycle: if is_lost { Lifecycle::Lost } else { Lifecycle::Ready },
        silent_ms: Some(if is_lost { 6_500 } else { 40 }),
        cpu_used_permille: Some(if position < 3 { 121 } else { 1_000 }),
        memory_used_bytes: Some(3 << 30),
        memory_total_bytes: Some(8 << 30),
        ..Default::default()
    }
}

fn add_service(
    status: &mut ClusterStatus,
    role: &str,
    nodes: &[usize],
    lost: &[usize],
    needed: usize,
) {
    let wanted = nodes.len();
    let healthy = nodes.iter().filter(|position| !lost.contains(position)).count();
    let consequence = match (healthy, needed) {
        (2, 2) => "; one more failure stops it",
        _ if healthy < needed => "; it does not serve",
        _ => "",
    };
    if healthy < wanted {
        status.reasons.push(format!("{healthy} of {wanted} {role} healthy{consequence}"));
    }
    status.services.push(ServiceStatus {
        role: role.to_owned(),
        wanted,
        healthy: Some(healthy),
        tolerates: Some(healthy.saturating_sub(needed)),
        serving: Some(healthy >= needed),
        fencing: if needed > 1 { "quorum" } else { "disposable" }.to_owned(),
        ..Default::default()
    });
}

fn sort_as_leader(mut status: ClusterStatus) -> ClusterStatus {
    status.nodes.sort_by_key(|node| (node.group.clone(), node.zone.clone()));
    status.nodes.iter_mut().for_each(|node| node.slots.sort());
    status.services.sort_by_key(|service| service.role.clone());
    status.slots.sort_by_key(|slot| slot.role.clone());
    status
}

/// Renders `vpctl status`, and checks that it fits on the screen.
#[track_caller]
fn render_checked(status: ClusterStatus) -> String {
    let text = render(&sort_as_leader(status), &Screen::plain());
    println!("{text}");
    assert!(text.lines().count() < 40, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    text
}

#[test]
fn a_healthy_cluster_has_one_entry_for_kubernetes_and_one_for_its_workers() {
    let expected = "\
demo  HEALTHY  revision 412, term 3, leader coordinator 1

COORDINATORS  3 of 3 reachable

NODES  63 of 63 ready
  ZONE        INSTANCE             STATE  CPU    MEMORY  RUNS
  us-east-1a  i-0000b1f8d23c5e790  ready  13 %   38 %    kafka-1 spark-master-1 spark-worker-1
                                                         zookeeper-1 kubernetes
  us-east-1b  i-0001b1f8d23c5e790  ready  13 %   38 %    driver-1 kafka-2 spark-master-2
                                                         spark-worker-2 zookeeper-2 redis-1 web
                                                         kubernetes
  us-east-1c  i-0002b1f8d23c5e790  ready  13 %   38 %    kafka-3 spark-worker-3 zookeeper-3 redis-2
                                                         web kubernetes
  3 zones     60 nodes             ready  100 %  38 %    spark-worker kubernetes

SERVICES  8 of 8 serving
  SERVICE       STATE    HEALTHY     TOLERATES
  driver        serving  1 of 1      moves
  kafka         serving  3 of 3      1 failure
  redis         serving  2 of 2      1 failure
  spark-master  serving  2 of 2      1 failure
  spark-worker  serving  63 of 63    62 failures
  web           serving  2 of 2      1 failure
  zookeeper     serving  3 of 3      1 failure
  kubernetes    serving  264 of 264  1 failure
";
    assert_eq!(render_checked(region(60, &[])), expected);
}

#[test]
fn a_lost_instance_is_shown_with_what_ran_on_it() {
    let expected = "\
demo  NO TOLERANCE LEFT: etcd, kafka, zookeeper  revision 412, term 3, leader coordinator 1
  node i-0001b1f8d23c5e790 is lost and being terminated
  2 of 3 etcd healthy; one more failure stops it
  2 of 3 kafka healthy; one more failure stops it
  2 of 3 zookeeper healthy; one more failure stops it
  and 14 more; -o wide shows all

COORDINATORS  3 of 3 reachable

NODES  2 of 3 ready
  ZONE        INSTANCE             STATE  CPU   MEMORY  RUNS
  us-east-1a  i-0000b1f8d23c5e790  ready  13 %  38 %    kafka-1 spark-master-1 spark-worker-1
                                                        zookeeper-1 kubernetes
  us-east-1b  i-0001b1f8d23c5e790  lost                 (no heartbeat for 6.5 s) kafka-2 zookeeper-2
                                                        redis-1 web kubernetes
  us-east-1c  i-0002b1f8d23c5e790  ready  13 %  38 %    kafka-3 spark-worker-3 zookeeper-3 redis-2
                                                        web kubernetes

SERVICES  7 of 8 serving
  SERVICE       STATE        HEALTHY   TOLERATES   DETAILS
  driver        not serving  0 of 1    -           driver-1: waiting for a node
  kafka         serving      2 of 3    no failure  kafka-2: on a lost node
  redis         serving      1 of 2    no failure  redis-1: not ready
  spark-master  serving      1 of 2    no failure  spark-master-2: waiting for a node
  spark-worker  serving      2 of 3    1 failure   spark-worker-2: waiting for a node
  web           serving      1 of 2    no failure  web: not ready
  zookeeper     serving      2 of 3    no failure  zookeeper-2: on a lost node
  kubernetes    serving      14 of 24  no failure  etcd-2: on a lost node; 8 waiting for a node:
                                                   containerd-2 flannel-2 kube-addons-1 and 5 more;
                                                   coredns: not ready
";
    assert_eq!(render_checked(region(0, &[1])), expected);
}

#[test]
fn problems_are_shown_before_what_is_healthy_if_not_everything_fits() {
    let lost: Vec<usize> = (1..63).step_by(3).collect();
    let mut status = region(60, &lost);
    status.coordinators[1].reachable = false;
    let log = "java.lang.OutOfMemoryError: Java heap space | ".repeat(20);
    let alarm = |index| format!("spark-worker-{index}: it hangs; its last log lines: {log}");
    status.alarms.extend((1..30).map(alarm));
    let text = render_checked(status);
    for expected in [
        "2 of 3 etcd healthy; one more failure stops it",
        "coordinator 2 is unreachable",
        &instance(1),
        "20 nodes",
        "40 nodes",
        "kafka-2: on a lost node",
        "zookeeper-2: on a lost node",
        "etcd-2: on a lost",
        "not serving",
        "ALARMS  29\n  spark-worker-1: it hangs",
        "more; -o wide shows all",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

fn group(name: &str, instance_type: &str, min: u32, max: u32, ready: u32) -> GroupStatus {
    let name = name.to_owned();
    let instance_type = instance_type.to_owned();
    GroupStatus { name, instance_type, min, max, ready, ..Default::default() }
}

/// The first three nodes are `core`. The last node leaves.
fn with_groups(mut status: ClusterStatus) -> ClusterStatus {
    for (position, node) in status.nodes.iter_mut().enumerate() {
        node.group = if position < 3 { "core" } else { "workers" }.to_owned();
    }
    let last = status.nodes.last_mut().unwrap();
    last.leaving = Some("scale_in".to_owned());
    last.lifecycle = Lifecycle::Draining;
    let mut workers = group("workers", "c7a.4xlarge", 1, 8, 4);
    workers.booting = 2;
    workers.leaving = 1;
    workers.demand = Some(Demand::default());
    status.groups = vec![group("core", "m7a.large", 3, 3, 3), workers];
    status
}

fn resize(phase: ResizePhase, halt: &str) -> ResizeStatus {
    let launch =
        |instance_type: &str| Launch { instance_type: instance_type.into(), image: "ami-1".into() };
    let from = launch("t3.large");
    let to = launch("m7a.large");
    ResizeStatus { from, to, phase, halt: Some(halt.to_owned()), replaced: 1, of: 3 }
}

#[test]
fn each_group_has_a_line_and_notes_about_a_resize_and_an_unknown_signal() {
    let mut status = with_groups(region(5, &[]));
    status.groups[0].resize = Some(resize(ResizePhase::Done, ""));
    let calm = "
GROUPS
  core     3 ready  (fixed at 3, m7a.large)
  workers  4 ready, 2 booting, 1 leaving  (1..8, c7a.4xlarge)

";
    let text = render_checked(status.clone());
    assert!(text.contains(calm), "{text}");
    let row = text.lines().find(|line| line.contains(&instance(7))).unwrap();
    assert!(row.contains("leaving") && row.contains("(scale-in)"), "{text}");

    status.groups[0].resize = Some(resize(ResizePhase::Running, ""));
    status.groups[1].demand = None;
    status.groups[1].signal_age_ms = Some(42_000);
    let busy = "
  core     3 ready  (fixed at 3, m7a.large)
           resize to m7a.large: 1 of 3 replaced
  workers  4 ready, 2 booting, 1 leaving  (1..8, c7a.4xlarge)
           the waiting work is unknown: the driver's last report is 42.0 s old
";
    assert!(render_checked(status.clone()).contains(busy));
    status.health = Health::Unknown;
    assert!(!render_checked(status).contains("waiting work"), "a follower receives no signal");
}

#[test]
fn all_groups_are_shown_if_not_everything_fits() {
    let lost: Vec<usize> = (1..62).step_by(3).collect();
    let mut status = with_groups(region(60, &lost));
    status.groups.push(group("coordinators", "t3.small", 3, 3, 3));
    status.groups[0].resize = Some(resize(ResizePhase::Halted, &"it did not join; ".repeat(30)));
    status.groups[1].demand = None;
    status.alarms.extend((1..30).map(|index| format!("spark-worker-{index}: it hangs")));
    let text = render_checked(status);
    for expected in [
        "resize to m7a.large has halted, 1 of 3 replaced: it did not join",
        "the driver has not reported yet",
        "coordinators  3 ready",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

/// All instances run, but their CPUs are saturated and many probes fail.
fn overloaded_region() -> ClusterStatus {
    let mut status = region(2, &[]);
    status.health = Health::QuorumLost;
    for (position, node) in status.nodes.iter_mut().enumerate() {
        node.cpu_used_permille = Some(1_000);
        node.unhealthy = position >= 3;
    }
    status.groups = vec![
        group("core", "t3.large", 3, 3, 3),
        GroupStatus { unhealthy: 2, ..group("workers", "c6i.large", 1, 2, 0) },
        group("coordinators", "t3.small", 3, 3, 3),
    ];
    status.reasons.push(format!("node {} and 4 more are at full CPU load", instance(0)));

    for (role, healthy, serving) in [
        ("zookeeper", 1, false),
        ("kafka", 2, true),
        ("spark-master", 0, false),
        ("spark-worker", 3, true),
        ("driver", 0, false),
    ] {
        let service = status.services.iter_mut().find(|service| service.role == role).unwrap();
        *service = ServiceStatus {
            healthy: Some(healthy),
            serving: Some(serving),
            tolerates: Some(0),
            ..service.clone()
        };
        status.reasons.push(format!("{healthy} of {} {role} healthy", service.wanted));

        let slots = status.slots.iter_mut().filter(|slot| slot.role == role);
        for slot in slots.skip(healthy) {
            slot.phase = Phase::Unhealthy;
            slot.message = "no answer within 2000 ms".to_owned();
        }
        let slot = vp_cluster::SlotId::new(role, healthy as u32 + 1);
        let node = Some(vp_cluster::NodeId(instance(1)));
        let alarm = vp_cluster::AlarmKind::NotServing { slot, node, others: 1 };
        status.alarms.push(format!("{role}: {alarm}"));
    }
    status
}

#[test]
fn under_overload_the_lost_quorum_is_named_and_no_alarm_is_hidden() {
    let expected = "\
demo  QUORUM LOST: zookeeper  revision 412, term 3, leader coordinator 1
  node i-0000b1f8d23c5e790 and 4 more are at full CPU load
  1 of 3 zookeeper healthy
  2 of 3 kafka healthy
  0 of 2 spark-master healthy
  and 2 more; -o wide shows all

ALARMS  5
  zookeeper: zookeeper-2 and 1 more do not serve; see 'vpctl explain zookeeper-2'
  kafka: kafka-3 and 1 more do not serve; see 'vpctl explain kafka-3'
  spark-master: spark-master-1 and 1 more do not serve; see 'vpctl explain spark-master-1'
  spark-worker: spark-worker-4 and 1 more do not serve; see 'vpctl explain spark-worker-4'
  driver: driver-1 and 1 more do not serve; see 'vpctl explain driver-1'

COORDINATORS  3 of 3 reachable

GROUPS
  core          3 ready  (fixed at 3, t3.large)
  workers       0 ready, 2 unhealthy  (1..2, c6i.large)
                the waiting work is unknown: the driver has not reported yet
  coordinators  3 ready  (fixed at 3, t3.small)

NODES  3 of 5 ready
  ZONE        INSTANCE             STATE      CPU    MEMORY  RUNS
  us-east-1a  i-0000b1f8d23c5e790  ready      100 %  38 %    kafka-1 spark-master-1 spark-worker-1 …
  us-east-1a  i-0003b1f8d23c5e790  unhealthy  100 %  38 %    spark-worker-4 kubernetes
  us-east-1b  i-0001b1f8d23c5e790  ready      100 %  38 %    driver-1 kafka-2 spark-master-2 …
  us-east-1b  i-0004b1f8d23c5e790  unhealthy  100 %  38 %    spark-worker-5 kubernetes
  us-east-1c  i-0002b1f8d23c5e790  ready      100 %  38 %    kafka-3 spark-worker-3 zookeeper-3 …

SERVICES  5 of 8 serving
  SERVICE       STATE        HEALTHY   TOLERATES   DETAILS
  driver        not serving  0 of 1    -           driver-1: unhealthy (no answer within 2000 ms)
  kafka         serving      2 of 3    no failure  kafka-3: unhealthy (no answer within 2000 ms)
  redis         serving      2 of 2    1 failure
  spark-master  not serving  0 of 2    -           2 unhealthy (no answer within 2000 ms): …
  spark-worker  serving      3 of 5    no failure  2 unhealthy (no answer within 2000 ms): …
  zookeeper     not serving  1 of 3    -           2 unhealthy (no answer within 2000 ms): …
  and 2 more; -o wide shows all
";
    assert_eq!(render_checked(overloaded_region()), expected);
}

#[test]
fn the_message_of_a_probe_is_cut() {
    let mut status = region(0, &[]);
    status.slots[0].phase = Phase::Unhealthy;
    status.slots[0].message = "mismatch ".repeat(30);
    let text = render_checked(status);
    assert_eq!(text.matches("mismatch").count(), 4, "{text}");
}

#[test]
fn without_a_leader_only_the_coordinators_are_blamed() {
    let mut status = ClusterStatus { leader: None, ..overloaded_region() };
    status.services.iter_mut().for_each(|service| service.serving = None);
    let text = render_checked(status);
    assert!(text.starts_with("demo  QUORUM LOST: coordinators  "), "{text}");
    assert!(!text.contains("not serving") && !text.contains("2 unhealthy"), "{text}");
}

#[test]
fn the_list_of_nodes_shows_groups_and_who_leaves() {
    let status = sort_as_leader(with_groups(region(2, &[])));
    let mut screen = Screen::plain();
    let text = render_all_nodes(&status.nodes, &screen);
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    let (core, workers) = text.split_once("\nworkers\n").unwrap();
    assert!(core.contains("\ncore\n") && core.contains(&instance(2)), "{text}");
    assert!(workers.contains(&instance(3)) && workers.contains("(scale-in)"), "{text}");

    screen.format = Format::Wide;
    let wide = render_all_nodes(&status.nodes, &screen);
    let last = wide.lines().last().unwrap();
    assert!(last.starts_with("  workers") && last.contains("leaving (scale-in)"), "{wide}");
}

#[test]
fn a_part_of_kubernetes_is_named_when_it_is_not_healthy() {
    let mut status = region(60, &[]);
    let slot = &mut status.slots[7];
    slot.phase = Phase::Backoff;
    slot.message = "exited with 1".to_owned();
    status.slots.iter_mut().find(|slot| slot.slot == "kafka-3").unwrap().releasing = true;
    let text = render_checked(status);
    assert!(text.contains("containerd-8: backoff (exited with 1)"), "{text}");
    assert!(text.contains("kafka-3: moving"), "{text}");
}

#[test]
fn the_wide_format_has_every_node_slot_and_pod() {
    let status = sort_as_leader(region(60, &[1]));
    let mut wide = Screen::plain();
    wide.format = Format::Wide;
    let text = render(&status, &wide);
    let nodes = status.nodes.iter().map(|node| &node.instance);
    let slots = status.slots.iter().map(|slot| &slot.slot);
    let pods = status.pods.iter().map(|pod| &pod.name);
    for expected in nodes.chain(slots).chain(pods).chain(&status.reasons).chain(&status.moves) {
        assert!(text.contains(expected), "{expected}");
    }
    assert!(text.lines().all(|line| line == line.trim_end()), "{text}");
    assert!(!text.contains('\u{1b}'));
}

#[test]
fn the_list_of_nodes_has_all_of_them_in_100_columns() {
    let status = sort_as_leader(region(60, &[1]));
    let text = render_all_nodes(&status.nodes, &Screen::plain());
    println!("{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    assert!(status.nodes.iter().all(|node| text.contains(&node.address)), "{text}");
    assert!(text.contains("spark-worker-63 kubernetes") && !text.contains("kubelet"), "{text}");
}
