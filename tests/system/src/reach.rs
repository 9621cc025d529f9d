//! Compares what each process of a strict region can reach with the table in `SECURITY.md`.
//!
//! Processes and ports are taken from the running machines, so a new role needs a row, and a new
//! port counts as one of the "Other ports".

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::SocketAddrV4,
    thread,
};

use anyhow::{Context, anyhow, bail, ensure};
use vp_common::ports::{
    ADDRESS_PROOF_PORT, COORDINATOR_PORT, ENROLMENT_PORT, KAFKA_PORT, KUBE_APISERVER_PORT,
    REDIS_NODE_PORT, REDIS_PORT, SPARK_MASTER_PORT, WEB_PORT,
};
use vp_testkit::repository;

use crate::{Region, hostile, kubernetes::objects, machine::Machine, slots::Slot};

const HEADING: &str = "## What a compromised process reaches";
const SPARK_MASTER_UI_PORT: u16 = 8080;

/// Whether a process reaches the targets of each column, by the column's title.
type Row = BTreeMap<String, bool>;

/// A running process, in whose place the hostile binary runs.
struct Victim {
    /// Its name in the table: a role, the service of a pod, or the group of an agent.
    name: String,
    pid: i32,
    slot: Option<String>,
}

#[derive(Clone)]
struct Target {
    column: &'static str,
    /// A path, or `ADDRESS:PORT`.
    location: String,
}

/// Fails unless every "yes" of the table holds for all targets of its column, and every "no" too.
pub fn check_table(region: &Region) -> anyhow::Result<()> {
    let table = parse_table(&fs::read_to_string(repository().join("SECURITY.md"))?)?;
    let slots = region.slots()?;
    let listeners = list_listeners(region)?;

    let mut tested = BTreeSet::new();
    let mut differences = Vec::new();
    for group in ["core", "workers"] {
        for node in region.members(group)? {
            let machine = Machine::of(region, &node.id)?;
            hostile::install(&machine, &[])?;
            let targets = [listeners.clone(), list_credentials(&machine)?].concat();

            let victims = list_victims(region, &machine, group, &slots)?;
            let reports = attack(&machine, &victims, &targets)?;

            for (victim, reached) in victims.into_iter().zip(reports) {
                let name = &victim.name;
                let row = table.get(name).with_context(|| format!("`{name}` has no row"))?;
                let mut targets = targets.clone();
                targets.retain(|target| !is_exempt(target, &victim, &machine, group));

                for difference in compare(row, &targets, &reached) {
                    differences.push(format!("{name} on {}: {difference}", machine.address));
                }
                tested.insert(victim.name);
            }
        }
    }

    let untested = table.keys().filter(|name| !tested.contains(*name));
    differences.extend(untested.map(|name| format!("{name} does not run")));
    ensure!(differences.is_empty(), "SECURITY.md is not true:\n{}", differences.join("\n"));
    Ok(())
}

/// Returns what each victim reaches. They try at once, because each waits for the silent ports.
fn attack(
    machine: &Machine,
    victims: &[Victim],
    targets: &[Target],
) -> anyhow::Result<Vec<Vec<String>>> {
    let locations: Vec<_> = targets.iter().map(|target| target.location.clone()).collect();
    thread::scope(|scope| {
        let runs: Vec<_> = victims
            .iter()
            .map(|victim| scope.spawn(|| hostile::run_as(machine, victim.pid, &locations)))
            .collect();
        runs.into_iter().map(|run| run.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
    })
}

/// Returns the row of each name that the first column has in backticks.
fn parse_table(page: &str) -> anyhow::Result<BTreeMap<String, Row>> {
    let (_, section) = page.split_once(HEADING).context("the table's heading is missing")?;
    let mut lines = section
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'))
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>());
    let titles = lines.next().context("the table is missing")?;

    let mut table = BTreeMap::new();
    for cells in lines.skip(1) {
        ensure!(cells.len() == titles.len() && cells[0].contains('`'), "malformed row: {cells:?}");
        let mut row = Row::new();
        for (&title, &cell) in titles.iter().zip(&cells).skip(1) {
            ensure!(["yes", "no"].contains(&cell), "{cell:?} is neither yes nor no");
            row.insert(title.to_owned(), cell == "yes");
        }
        for name in cells[0].split('`').skip(1).step_by(2) {
            ensure!(table.insert(name.to_owned(), row.clone()).is_none(), "`{name}` has two rows");
        }
    }
    Ok(table)
}

fn compare(row: &Row, targets: &[Target], reached: &[String]) -> Vec<String> {
    let mut differences = Vec::new();
    for column in row.keys() {
        if !targets.iter().any(|target| target.column == column) {
            differences.push(format!("{column} has no target"));
        }
    }

    for Target { column, location } in targets {
        let expected = row.get(*column).copied();
        match (expected, reached.contains(location)) {
            (None, _) => differences.push(format!("the column {column} is missing")),
            (Some(false), true) => differences.push(format!("reaches {location} ({column})")),
            (Some(true), false) => differences.push(format!("misses {location} ({column})")),
            _ => {}
        }
    }
    differences
}

/// These are the exceptions that the text below the table names.
fn is_exempt(target: &Target, victim: &Victim, machine: &Machine, group: &str) -> bool {
    let Ok(socket) = target.location.parse::<SocketAddrV4>() else {
        let is_in_slot = |slot: &String| target.location.contains(&format!("/slots/{slot}/"));
        return victim.slot.as_ref().is_some_and(is_in_slot);
    };
    if *socket.ip() != machine.address {
        return false;
    }

    // On the victim's own node this port is only another address of a pod.
    let is_node_port = socket.port() == REDIS_NODE_PORT;
    group == "workers" || is_node_port
}

fn list_victims(
    region: &Region,
    machine: &Machine,
    group: &str,
    slots: &[Slot],
) -> anyhow::Result<Vec<Victim>> {
    let find_pid = |script: &str| anyhow::Ok(machine.run(script)?.trim().parse::<i32>()?);
    let agent = find_pid("systemctl show --value --property=MainPID vp-agent")?;
    let mut victims = vec![Victim { name: group.to_owned(), pid: agent, slot: None }];

    for slot in slots.iter().filter(|slot| slot.is_on(&machine.id)) {
        let pid = slot.pid.with_context(|| format!("{} has no process", slot.name))?;
        victims.push(Victim { name: slot.role.clone(), pid, slot: Some(slot.name.clone()) });
    }

    let on_node = format!("--field-selector=spec.nodeName={}", machine.id);
    for pod in objects(region, &["pods", "--all-namespaces", &on_node])? {
        let container = &pod["spec"]["containers"][0];
        let name = container["name"].as_str().context("a container has no name")?.to_owned();
        let user = &container["securityContext"]["runAsUser"];
        let pid = find_pid(&format!("pgrep --oldest --uid {user}"))?;
        victims.push(Victim { name, pid, slot: None });
    }
    Ok(victims)
}

/// Lists the machine's metadata service, and the files in which its agent and slots have secrets.
fn list_credentials(machine: &Machine) -> anyhow::Result<Vec<Target>> {
    let metadata = Target { column: "Metadata service", location: machine.metadata_address()? };
    let files = machine.run(
        "find /var/lib/vp/slots/*/config -type f
        find /var/lib/vp/agent -name desired.pb -o -name '*.key' -o -name '*.pem'",
    )?;
    let files =
        files.lines().map(|path| Target { column: "Others' secrets", location: path.to_owned() });
    Ok(files.chain([metadata]).collect())
}

/// Lists every TCP port on the address of an instance, and those of the web app and Redis.
fn list_listeners(region: &Region) -> anyhow::Result<Vec<Target>> {
    let mut targets = Vec::new();
    for group in ["coordinators", "core", "workers"] {
        for instance in region.members(group)? {
            let machine = Machine::of(region, &instance.id)?;
            let mut ports = list_ports(&machine)?;
            // This one is open only for a moment, while the agent renews its certificate.
            ports.remove(&ADDRESS_PROOF_PORT);
            if group == "core" {
                // Packet filters forward a node port, so it has no socket.
                ports.insert(REDIS_NODE_PORT);
            }
            targets.extend(ports.into_iter().map(|port| Target {
                column: find_column(port),
                location: format!("{}:{port}", machine.address),
            }));
        }
    }

    for (service, port) in [("web", WEB_PORT), ("redis", REDIS_PORT)] {
        for pod in objects(region, &["pods", &format!("--selector=vp/service={service}")])? {
            let address = pod["status"]["podIP"].as_str().context("a pod has no address")?;
            targets.push(Target { column: "Pods", location: format!("{address}:{port}") });
        }
    }
    Ok(targets)
}

fn list_ports(machine: &Machine) -> anyhow::Result<BTreeSet<u16>> {
    let sockets = machine.run("ss --no-header --listening --tcp --numeric | awk '{ print $4 }'")?;
    let mut ports = BTreeSet::new();
    for socket in sockets.lines() {
        let Some((host, port)) = socket.rsplit_once(':') else { bail!("{socket} has no port") };
        if !host.contains("127.0.0.") && host != "[::1]" {
            ports.insert(port.parse()?);
        }
    }
    Ok(ports)
}

fn find_column(port: u16) -> &'static str {
    match port {
        COORDINATOR_PORT | ENROLMENT_PORT => "Coordinators",
        KAFKA_PORT | SPARK_MASTER_PORT | SPARK_MASTER_UI_PORT | 7100..=7299 => "Kafka, Spark",
        KUBE_APISERVER_PORT => "Kubernetes API",
        _ => "Other ports",
    }
}
