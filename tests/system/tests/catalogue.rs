//! The shipped roles load and render, and the tutorial in `docs/operating/adding-a-role.md` matches
//! the code. Starting the roles is tested in real regions.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use serde_json::json;
use vp_agent::{
    catalogue::{self, Catalogue},
    render::{Context, Member, Rendered, Renderer, SlotContext},
    settings::{Aws, Node},
};
use vp_cluster::{Fencing, RoleName, health::LOW_DISK_BYTES};
use vp_common::ports::{
    KAFKA_PORT, KUBE_APISERVER_PORT, REDIS_NODE_PORT, REDIS_PORT, RTMP_PORT, SPARK_MASTER_PORT,
    SRT_PORT, WEB_PORT, ZOOKEEPER_PORT,
};
use vp_common::user_data::Buckets;
use vp_coordinator::controllers::region::VOLUME_GIB;
use vp_pki::SealingKey;
use vp_system_tests::example::{self, ROLE};

const ROLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../roles");

pub fn shipped() -> Catalogue {
    catalogue::load(Path::new(ROLES)).unwrap()
}

/// Derives a password as the leader does, from a key of zeros.
pub fn derive_password(name: &str) -> String {
    let key = format!("{}=", "A".repeat(43));
    SealingKey::from_base64(&key).unwrap().derive_password(name)
}

/// Renders the second slot of a role on an instance of this size, with `initialize` as a parameter.
fn render_with(
    catalogue: &Catalogue,
    role: &str,
    vcpus: u32,
    memory_mib: u32,
    initialize: &str,
) -> Rendered {
    let context = build_context(catalogue, role, vcpus, memory_mib, initialize);
    let role = &catalogue[role];
    Renderer::new(&context, &role.ports).role(role).unwrap()
}

pub fn build_context(
    catalogue: &Catalogue,
    role: &str,
    vcpus: u32,
    memory_mib: u32,
    initialize: &str,
) -> Context {
    let members = |role: &String| {
        let member = |index| Member {
            name: format!("{role}-{index}"),
            index,
            member_id: index,
            address: format!("127.36.{index}.20"),
            zone: "us-east-1a".into(),
            generation: 7,
        };
        (role.clone(), (1..=3).map(member).collect())
    };
    let params = [
        ("join", "founder"),
        ("initialize", initialize),
        ("epoch", "1"),
        ("ensemble", "server.1=127.36.1.20:2888:3888:participant;127.36.1.20:2181"),
    ];
    let mut params =
        BTreeMap::from(params.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for name in &catalogue[role].passwords {
        params.insert(format!("{name}_password"), derive_password(name));
    }

    Context {
        slot: SlotContext {
            role: role.into(),
            index: 2,
            name: format!("{role}-2"),
            generation: 42,
            member_id: 2,
        },
        node: Node {
            instance_id: "i-1".into(),
            address: [127, 36, 2, 20].into(),
            zone: "us-east-1b".into(),
            instance_type: "t3.small".into(),
            vcpus,
            memory_mib,
        },
        cluster: "dev".into(),
        region: "us-east-1".into(),
        aws: Aws::default(),
        buckets: Buckets::default(),
        config_dir: "/c".into(),
        data_dir: "/d".into(),
        run_dir: "/r".into(),
        log_dir: "/l".into(),
        temp_dir: "/t".into(),
        hosts_file: "/h".into(),
        is_system_hosts_file: false,
        components: "/components".into(),
        image: "/image".into(),
        java: Some("/java".into()),
        members: catalogue.keys().map(members).collect(),
        params,
        catalogue: Arc::new(catalogue.clone()),
    }
}

pub fn render(catalogue: &Catalogue, role: &str) -> Rendered {
    render_with(catalogue, role, 2, 2048, "true")
}

#[test]
fn every_shipped_role_loads_and_renders() {
    let catalogue = shipped();
    for role in catalogue.keys() {
        let rendered = render(&catalogue, role);
        assert!(!rendered.command.concat().contains("{{"), "{role}: {:?}", rendered.command);
        // A JVM must not write into the machine's /tmp.
        if let Some(options) = rendered.environment.get("JDK_JAVA_OPTIONS") {
            assert!(options.contains("\"-Djava.io.tmpdir=/t\""), "{role}: {options}");
            assert!(options.contains("-XX:-UsePerfData"), "{role}: {options}");
        }
    }
    for role in ["kafka", "spark-master", "spark-worker", "driver", "zookeeper"] {
        let environment = render(&catalogue, role).environment;
        assert!(environment.contains_key("JDK_JAVA_OPTIONS"), "{role}");
    }
}

#[test]
fn no_password_is_on_a_command_line_or_among_the_options_that_java_logs() {
    let catalogue = shipped();
    for (name, role) in &catalogue {
        let mut rendered = render(&catalogue, name);
        rendered.command.extend(rendered.environment.remove("JDK_JAVA_OPTIONS"));
        for password in &role.passwords {
            assert!(!rendered.command.concat().contains(&derive_password(password)), "{name}");
        }
    }
}

#[test]
fn kafka_and_the_streaming_job_find_other_roles_by_the_names_of_their_slots() {
    let catalogue = shipped();
    let properties = &render(&catalogue, "kafka").files["server.properties"];
    for expected in [
        "zookeeper.connect=zookeeper-1:2181,zookeeper-2:2181,zookeeper-3:2181",
        "broker.id=2",
        "broker.rack=us-east-1b",
    ] {
        assert!(properties.lines().any(|line| line == expected), "{expected}: {properties}");
    }
    let environment = render(&catalogue, "driver").environment;
    assert!(environment.contains_key("VP_HOSTS_FILE"), "the driver finds the brokers there");
    let master = &environment["VP_SPARK_MASTER"];
    assert!(master.starts_with("spark://spark-master-1:7077"), "{master}");
}

#[test]
fn the_probe_of_the_driver_reads_the_signal_and_an_unknown_one() {
    let pattern = shipped()["driver"].probe.file.clone().unwrap().expect;
    let expect = vp_agent::probes::Expect::new(&pattern.replace("{{ slot.generation }}", "4"));
    let expect = expect.unwrap();
    for values in [["90", "7", "7f3", "10.0.0.1=2:7f3,10.0.0.2=1", "10.0.0.3=fails"], [""; 5]] {
        let [work_s, tasks, stuck, busy, faulty] = values;
        let file = format!(
            "{{\"generation\": 4, \"counts\": \"open=1\", \
             \"events\": \"a|b\", \"alarm\": \"\", \"progress\": \"3,0,task\", \
             \"work_s\": \"{work_s}\", \
             \"tasks\": \"{tasks}\", \"stuck\": \"{stuck}\", \"busy\": \"{busy}\", \
             \"faulty\": \"{faulty}\"}}"
        );
        let facts = expect.facts(&file).unwrap();
        let names = ["work_s", "tasks", "stuck", "busy", "faulty"];
        assert_eq!(names.map(|name| facts[name].as_str()), values);
        assert_eq!(facts["events"], "a|b");
    }
}

#[test]
fn videos_cannot_fill_the_volume_of_a_broker_and_leave_it_after_a_day() {
    let properties = &render(&shipped(), "kafka").files["server.properties"];
    let setting = |name: &str| -> u64 {
        let value = properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("{name} is not set")).parse().unwrap()
    };
    // Kafka deletes a file only if the others still have `log.retention.bytes`.
    let partition = setting("log.retention.bytes") + 2 * setting("log.segment.bytes");
    let until_deleted_s = (setting("log.retention.check.interval.ms")
        + setting("log.segment.delete.delay.ms"))
        / 1000;
    // An EBS volume of the type gp3 writes 125 MiB/s.
    let most = setting("num.partitions") * partition + until_deleted_s * (125 << 20);
    let volume = u64::try_from(VOLUME_GIB).unwrap() << 30;
    assert!(most + LOW_DISK_BYTES < volume, "{most} bytes");
    assert!(setting("log.retention.hours") + setting("log.roll.hours") <= 25);
}

#[test]
fn only_a_first_creation_lets_an_empty_zookeeper_disk_vote() {
    let catalogue = shipped();
    let start = |initialize| {
        render_with(&catalogue, "zookeeper", 2, 2048, initialize).files["start.sh"].clone()
    };
    let creates_file = ": >\"$data/initialize\"";
    assert!(start("true").contains(creates_file));
    assert!(!start("false").contains(creates_file));
    assert!(start("false").contains("-Dzookeeper.db.autocreate=false"));
}

#[test]
fn a_role_uses_more_of_a_bigger_instance() {
    let catalogue = shipped();
    for (role, vcpus, memory_mib, expected) in [
        ("kafka", 2, 2048, "-Xmx341m"),
        ("kafka", 2, 8192, "-Xmx1365m"),
        // Two cores for each executor of the driver, and one for other applications.
        ("spark-worker", 1, 2048, "--cores 3 --memory 1536m"),
        ("spark-worker", 2, 2048, "--cores 3 --memory 1536m"),
        ("spark-worker", 16, 31_000, "--cores 17 --memory 23250m"),
        ("spark-worker", 16, 8192, "--cores 5 --memory 6144m"),
    ] {
        let command = render_with(&catalogue, role, vcpus, memory_mib, "true").command.join(" ");
        assert!(command.contains(&format!(" {expected} ")), "{expected}: {command}");
    }
}

#[test]
fn only_small_instances_start_jvms_without_the_optimising_compiler() {
    let catalogue = shipped();
    for role in catalogue.keys() {
        let rendered = |vcpus| format!("{:?}", render_with(&catalogue, role, vcpus, 8192, "true"));
        assert!(!rendered(4).contains("TieredStopAtLevel"), "{role}");
        assert_eq!(rendered(2).contains("TieredStopAtLevel"), rendered(2).contains("JDK_JAVA"));
    }
}

/// These roles lose a session or a leadership if they wait too long for the CPU.
#[test]
fn roles_with_heartbeats_have_normal_priority() {
    let catalogue = shipped();
    for role in ["driver", "etcd", "kafka", "kubelet", "spark-master", "zookeeper"] {
        assert_eq!(catalogue[role].nice, 0, "{role}");
    }
}

#[test]
fn agents_and_coordinators_accept_the_role_of_the_tutorial() {
    let directory = tempfile::tempdir().unwrap();
    let roles = directory.path().join("roles");
    example::write_roles(&roles, Path::new(ROLES)).unwrap();
    let catalogue = catalogue::load(&roles).unwrap();
    assert!(shipped().keys().all(|role| catalogue.contains_key(role)));
    let rendered = render(&catalogue, ROLE);
    assert!(rendered.command.join(" ").contains(", 8090)"), "{:?}", rendered.command);
    let page = &rendered.files["index.html"];
    for expected in ["generation 42", "kafka-3: 127.36.3.20 in us-east-1a"] {
        assert!(page.contains(expected), "{page}");
    }

    let spec = json!({"roles": {"zookeeper": {"pref": 3}, (ROLE): {"pref": 1}}});
    let spec = serde_json::from_value(spec).unwrap();
    let spec = vp_coordinator::catalogue::spec(&roles, &spec).unwrap();
    let new = &spec.roles[&RoleName::from(ROLE)];
    assert_eq!(
        (new.pref, new.fencing, new.volume, new.spread_zones, new.memory_mib),
        (1, Fencing::Disposable, false, false, 40)
    );
    assert_eq!(new.after, [RoleName::from("zookeeper")]);
}

/// A part that is missing in the list would have its own entry on every node in `vpctl status`.
#[test]
fn the_roles_that_need_a_machine_are_the_parts_of_kubernetes() {
    let catalogue = shipped();
    let roles = catalogue.iter().filter(|(_, role)| role.machine).map(|(name, _)| name.as_str());
    let mut parts: Vec<&str> = roles.chain(["coredns"]).collect();
    parts.sort_unstable();
    assert_eq!(parts, vp_common::kubernetes::PARTS);
}

#[test]
fn binaries_and_roles_agree_on_ports() {
    let catalogue = shipped();
    for (role, port) in [
        ("kafka", KAFKA_PORT),
        ("kube-apiserver", KUBE_APISERVER_PORT),
        ("live", RTMP_PORT),
        ("live", SRT_PORT),
        ("redis", REDIS_PORT),
        ("spark-master", SPARK_MASTER_PORT),
        ("web", WEB_PORT),
        ("zookeeper", ZOOKEEPER_PORT),
    ] {
        assert!(catalogue[role].ports.values().any(|one| *one == port), "{role}");
    }
    let redis = &render(&catalogue, "kube-addons").files["redis.yaml"];
    assert!(redis.contains(&format!("nodePort: {REDIS_NODE_PORT}")));
}
