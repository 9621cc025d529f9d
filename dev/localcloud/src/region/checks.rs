//! Checks before anything is started: tools, components, free ports, disk, memory, the spec.
//! Reports everything that is missing at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::process::Stdio;

use anyhow::Context;
use tokio::io::AsyncWriteExt;
use vp_common::ports::{ADDRESS_PROOF_PORT, COORDINATOR_PORT, ENROLMENT_PORT};
use vp_common::user_data::SpecFile;

use super::error::RegionError;
use super::options::{UpOptions, has_privileges};
use super::roles;
use super::services::{CONTROL_API_PORT, LAMBDA_PORT, LOAD_BALANCER_PORT, S3_PORT};
use super::spec::check_type;
use crate::instance_manager::processes::SYSTEM_PATH;
use crate::instance_manager::{disk::Disk, imds};
use crate::process;

const FIRST_NETWORK: u8 = 20;
const LAST_NETWORK: u8 = 254;
const MIN_DISK_MIB: u64 = 3 * 1024;
const MIN_MEMORY_MIB: u64 = 4 * 1024;
/// The binary that validates a spec.
const COORDINATOR: &str = "vp-coordinator";
/// Begin of its errors about the lease.
const LEASE: &str = "lease_ms ";
const INCOMPLETE_ADVICE: &str = "run make build in a clone, or unpack the whole package";
/// The Debian packages that instances need, each with one of its binaries or files.
const DEBIAN_PACKAGES: [(&str, &str); 5] = [
    ("ca-certificates", "/etc/ssl/certs/ca-certificates.crt"),
    ("curl", "curl"),
    ("ffmpeg", "ffprobe"),
    ("libsrt1.5-gnutls", "/usr/lib/x86_64-linux-gnu/libsrt-gnutls.so.1.5"),
    ("redis-tools", "/usr/bin/redis-check-rdb"),
];

pub(super) fn options(options: &UpOptions) -> Result<(), RegionError> {
    let UpOptions { name, state, instance_type, .. } = options;
    let network = options.network.unwrap_or(FIRST_NETWORK);
    let problem = if let Err(refusal) = vp_deploy::Names::validate(name) {
        format!("region {refusal}")
    } else if !state.is_absolute() {
        format!("state directory {}: give an absolute path", state.display())
    } else if !(FIRST_NETWORK..=LAST_NETWORK).contains(&network) {
        format!("network {network}: {FIRST_NETWORK} to {LAST_NETWORK} are allowed (127.N.0.0/16)")
    } else {
        return instance_type.as_deref().map_or(Ok(()), check_type);
    };
    Err(RegionError::Invalid(problem))
}

/// Validates spec and lease with the coordinator's own binary: a coordinator with an invalid one
/// would fail at every start.
pub(super) async fn spec(options: &UpOptions, spec: &SpecFile) -> Result<(), RegionError> {
    if !options.coordinators {
        return Ok(());
    }
    let program = options.binaries.join(COORDINATOR);
    let doing = || format!("checking the spec with {}", program.display());
    let text = serde_saphyr::to_string(spec).with_context(doing)?;
    let mut command = tokio::process::Command::new(&program);
    command.args(["check-spec", "--roles"]).arg(&options.roles);
    command.args(["--lease-ms", &options.lease_ms.to_string()]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().with_context(doing)?;
    if let Some(mut input) = child.stdin.take() {
        // This fails if the binary ends early. Its output then has the reason.
        let _ = input.write_all(text.as_bytes()).await;
    }
    let output = child.wait_with_output().await.with_context(doing)?;
    let reported = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    match output.status.code() {
        Some(0) => Ok(()),
        Some(1) if reported.starts_with(LEASE) => Err(RegionError::Invalid(reported)),
        Some(1) => Err(RegionError::Spec(reported)),
        _ => Err(RegionError::Unready(vec![format!(
            "{} cannot check a spec ({}): {INCOMPLETE_ADVICE}; output: {reported}",
            program.display(),
            output.status
        )])),
    }
}

/// Binaries, components, tools, disk and memory.
pub(super) fn machine(options: &UpOptions) -> Result<(), RegionError> {
    let mut missing = missing_binaries(options);
    missing.extend(missing_components(options));
    if !missing.is_empty() {
        missing.push(format!("to get these files, {INCOMPLETE_ADVICE}"));
    }
    if options.coordinators {
        missing.extend(missing_packages(Path::exists));
    }
    missing.extend(options.machines.iter().flat_map(|image| missing_for_machines(image)));

    // Instances that still run already have the memory that the region needs.
    let is_running = |disk: &Disk| disk.init().ok().flatten().as_ref().is_some_and(process::alive);
    let has_instances = Disk::all(&options.state).iter().any(is_running);
    let memory_mib = if has_instances { None } else { available_memory_mib() };
    missing.extend(too_little(options, free_disk_mib(&options.state), memory_mib));
    if missing.is_empty() { Ok(()) } else { Err(RegionError::Unready(missing)) }
}

/// Names all missing packages in one command. Instances do not have the user's `PATH`.
fn missing_packages(exists: impl Fn(&Path) -> bool) -> Option<String> {
    let is_installed = |file: &str| {
        std::env::split_paths(SYSTEM_PATH).any(|directory| exists(&directory.join(file)))
    };
    let missing = DEBIAN_PACKAGES.into_iter().filter(|(_, file)| !is_installed(file));
    let names: Vec<_> = missing.map(|(name, _)| name).collect();

    let command = format!("sudo apt-get install {}", names.join(" "));
    (!names.is_empty()).then(|| format!("Debian packages are missing: {command}"))
}

/// Additional requirements if instances are machines.
fn missing_for_machines(image: &Path) -> Vec<String> {
    let mut missing = Vec::new();
    if !has_privileges() {
        missing.push(
            "only root outside a container can boot machines: use --instances processes".to_owned(),
        );
    }
    missing.extend(missing_tool("systemd-nspawn", "systemd-container"));
    missing.extend(missing_tool("ip", "iproute2"));
    if !image.join("sbin/init").exists() {
        missing.push(format!("the image is not in {}: run make image", image.display()));
    }
    missing
}

fn missing_binaries(options: &UpOptions) -> Vec<String> {
    let mut missing = Vec::new();
    let mut binaries = vec!["vp-localcloud"];
    if options.coordinators {
        binaries.extend([COORDINATOR, "vp-agent", "vp-worker", "vp-live", "vp-receiver"]);
    }
    if options.lambda {
        binaries.extend(["vp-ingest", "vp-publish"]);
    }
    let directory = &options.binaries;
    for program in binaries.iter().filter(|program| !directory.join(program).is_file()) {
        missing.push(format!("program {program} is not in {}", directory.display()));
    }
    for (file, what) in [
        (options.launcher.join("launcher.py"), "the control API's launcher"),
        (options.image.join("boot"), "the image's boot script"),
    ] {
        if !file.is_file() {
            missing.push(format!("{what} is not at {}", file.display()));
        }
    }
    missing
}

/// Missing components of the region's services and of the roles.
fn missing_components(options: &UpOptions) -> Vec<String> {
    let mut missing = Vec::new();
    let mut wanted = vec!["moto/bin/python".to_owned(), "bin/versitygw".to_owned()];
    if options.coordinators {
        wanted.extend(["jdk/bin/java", "python/bin/python3"].map(str::to_owned));
        match roles::needs(&options.roles) {
            Ok(needs) => wanted.extend(needs.components),
            Err(error) => {
                let roles = options.roles.display();
                missing.push(format!("the roles in {roles} cannot be read ({error})"));
            }
        }
    }
    let absent =
        wanted.into_iter().filter(|component| !options.components.join(component).exists());
    missing.extend(absent.map(|component| {
        format!("component {component} is not in {}", options.components.display())
    }));
    missing
}

/// What is insufficient; `None` could not be measured.
fn too_little(options: &UpOptions, disk_mib: Option<u64>, memory_mib: Option<u64>) -> Vec<String> {
    let mut missing = Vec::new();
    if let Some(free) = disk_mib.filter(|free| *free < MIN_DISK_MIB) {
        // A region that was killed still has its volumes.
        let has_volumes = options.state.join("volumes").exists();
        let advice = if has_volumes { "; `vpctl dev stop` deletes its volumes" } else { "" };
        missing.push(format!(
            "{free} MiB of disk are free for {}: {MIN_DISK_MIB} MiB are needed{advice}",
            options.state.display()
        ));
    }
    if let Some(free) = memory_mib.filter(|free| options.coordinators && *free < MIN_MEMORY_MIB) {
        missing
            .push(format!("{free} MiB of memory are available: {MIN_MEMORY_MIB} MiB are needed"));
    }
    missing
}

/// Every port that a region uses, with its user. It is not known yet on which address.
fn needed_ports(options: &UpOptions) -> anyhow::Result<BTreeMap<u16, String>> {
    let mut ports: BTreeMap<u16, String> = [
        (CONTROL_API_PORT, "the control API"),
        (S3_PORT, "S3"),
        (LAMBDA_PORT, "the Lambda service"),
        (COORDINATOR_PORT, "a coordinator"),
        (ENROLMENT_PORT, "a coordinator"),
        (imds::PORT, "an instance's metadata service"),
    ]
    .map(|(port, user)| (port, user.to_owned()))
    .into();
    if options.coordinators {
        ports.insert(ADDRESS_PROOF_PORT, "an agent that enrols".to_owned());
        ports.insert(LOAD_BALANCER_PORT, "the load balancer".to_owned());
        let needs = roles::needs(&options.roles)
            .with_context(|| format!("reading the roles in {}", options.roles.display()))?;
        ports.extend(needs.ports.iter().map(|(port, role)| (*port, format!("the role {role}"))));
    }
    Ok(ports)
}

/// The machine's listening IPv4 sockets, from `/proc/net/tcp`.
fn listening() -> std::io::Result<BTreeSet<SocketAddrV4>> {
    const LISTEN: &str = "0A";
    let table = std::fs::read_to_string("/proc/net/tcp")?;
    let sockets = table.lines().skip(1).filter_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let (address, port) = columns.next()?.split_once(':')?;
        let state = columns.nth(1)?;
        // The kernel prints the address as a number in the machine's own byte order.
        let address = u32::from_str_radix(address, 16).ok()?.to_ne_bytes();
        let port = u16::from_str_radix(port, 16).ok()?;
        (state == LISTEN).then(|| SocketAddrV4::new(Ipv4Addr::from(address), port))
    });
    Ok(sockets.collect())
}

/// Why a region cannot use 127.N.0.0/16: one line per port that is in use there.
fn conflicts(
    number: u8,
    ports: &BTreeMap<u16, String>,
    listening: &BTreeSet<SocketAddrV4>,
) -> BTreeSet<String> {
    let mut conflicts = BTreeSet::new();
    for (port, user) in ports {
        // No region uses this address, so if the port is busy here, a program uses it on all
        // addresses.
        if TcpListener::bind((Ipv4Addr::new(127, number, 255, 254), *port)).is_err() {
            conflicts.insert(format!(
                "port {port} is busy on every address (0.0.0.0): \
                 end the program that listens there, {user} needs it"
            ));
        }
    }
    for socket in listening.iter().filter(|socket| socket.ip().octets()[..2] == [127, number]) {
        if let Some(user) = ports.get(&socket.port()) {
            conflicts.insert(format!(
                "{socket} is busy: {user} needs it; \
                 another region may use network {number}, choose one with --network"
            ));
        }
    }
    conflicts
}

/// The network of a new region of machines: a 10.N.0.0/16 to which this machine has no route.
fn machine_network(options: &UpOptions) -> Result<u8, RegionError> {
    let routes = std::fs::read_to_string("/proc/net/route").context("/proc/net/route")?;
    let is_free = |number: &u8| !is_routed(&routes, Ipv4Addr::new(10, *number, 0, 0));
    let found = match options.network {
        Some(number) => Some(number).filter(is_free),
        None => (FIRST_NETWORK..=LAST_NETWORK).find(is_free),
    };
    found.ok_or_else(|| {
        let wanted = options
            .network
            .map_or("10.N.0.0/16 (N from 20)".to_owned(), |number| format!("10.{number}.0.0/16"));
        RegionError::Unready(vec![format!(
            "this machine has a route to {wanted} already: choose another with --network"
        )])
    })
}

/// Whether a route other than the default one leads to a part of `network`/16.
fn is_routed(routes: &str, network: Ipv4Addr) -> bool {
    const SIXTEEN: u32 = 0xffff_0000;
    routes.lines().skip(1).any(|line| {
        let mut columns = line.split_whitespace().skip(1);
        // The kernel prints the numbers in the machine's own byte order.
        let number = |text: Option<&str>| {
            u32::from_str_radix(text?, 16).ok().map(|it| u32::from_be_bytes(it.to_ne_bytes()))
        };
        let (Some(to), Some(mask)) = (number(columns.next()), number(columns.nth(5))) else {
            return false;
        };
        let common = mask & SIXTEEN;
        mask != 0 && to & common == u32::from(network) & common
    })
}

/// The network of a new region: the requested one if it is free, otherwise the first free one.
pub(super) fn network(options: &UpOptions) -> Result<u8, RegionError> {
    if options.machines.is_some() {
        return machine_network(options);
    }
    let ports = needed_ports(options)?;
    let listening = listening().context("/proc/net/tcp")?;
    let conflicts = |number: u8| conflicts(number, &ports, &listening);
    if let Some(number) = options.network {
        let found = conflicts(number);
        return if found.is_empty() {
            Ok(number)
        } else {
            Err(RegionError::Unready(found.into_iter().collect()))
        };
    }
    let free = (FIRST_NETWORK..=LAST_NETWORK).find(|number| conflicts(*number).is_empty());
    free.ok_or_else(|| {
        let none = "no network from 127.20.0.0/16 to 127.254.0.0/16 is free".to_owned();
        RegionError::Unready(std::iter::once(none).chain(conflicts(LAST_NETWORK)).collect())
    })
}

fn missing_tool(tool: &str, package: &str) -> Option<String> {
    if vp_common::process::find_binary(tool).is_some() {
        return None;
    }
    Some(format!("tool {tool} is not on the path: apt-get install {package} (or run make image)"))
}

/// Measured at the nearest existing parent directory.
fn free_disk_mib(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find(|directory| directory.exists())?;
    let stat = nix::sys::statvfs::statvfs(existing).ok()?;
    Some(stat.blocks_available() * stat.fragment_size() / (1024 * 1024))
}

fn available_memory_mib() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? / 1024)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::region::{record::MARK, stop};

    #[test]
    fn a_network_of_machines_is_one_that_no_route_leads_to() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\
                      \tMTU\tWindow\tIRTT\n\
                      eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                      vp20\t0000140A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        assert!(is_routed(routes, Ipv4Addr::new(10, 20, 0, 0)));
        assert!(!is_routed(routes, Ipv4Addr::new(10, 21, 0, 0)));
    }

    /// Options whose catalogue is one role with one port.
    fn with_role(directory: &Path, port: u16) -> UpOptions {
        let mut options = UpOptions::new("dev", directory.join("state"));
        options.roles = directory.join("roles");
        std::fs::create_dir_all(options.roles.join("odd")).unwrap();
        std::fs::write(
            options.roles.join("odd/role.yaml"),
            format!("fencing: quorum\nports: {{client: {port}}}\n"),
        )
        .unwrap();
        options
    }

    fn shipped_roles() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../roles")
    }

    #[test]
    fn a_busy_port_is_named_before_anything_starts() {
        let directory = tempfile::tempdir().unwrap();
        let mut wanted = with_role(directory.path(), 1);
        wanted.coordinators = false;
        wanted.network = Some(254);
        let _held = TcpListener::bind(("127.254.0.2", S3_PORT)).unwrap();
        let error = network(&wanted).unwrap_err().to_string();
        assert!(error.contains("127.254.0.2:7070 is busy"), "{error}");
    }

    #[test]
    fn everything_missing_is_listed_at_once_with_how_to_get_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut wanted = UpOptions::new("dev", directory.path().join("state"));
        wanted.binaries = directory.path().to_path_buf();
        wanted.components = directory.path().to_path_buf();
        wanted.roles = shipped_roles();
        let error = machine(&wanted).unwrap_err().to_string();
        for word in ["vp-agent", "make build", "versitygw", "java/zookeeper.jar", "package"] {
            assert!(error.contains(word), "{word} in {error}");
        }
    }

    #[test]
    fn missing_debian_packages_are_named_in_the_command_that_the_guide_prints() {
        let guide = include_str!("../../../../docs/start/package.md");
        let command = guide.lines().find(|line| line.starts_with("sudo apt-get")).unwrap();
        assert!(missing_packages(|_| false).unwrap().ends_with(command));

        let lacks_ffmpeg = missing_packages(|file| !file.ends_with("ffprobe"));
        assert!(lacks_ffmpeg.unwrap().ends_with("apt-get install ffmpeg"));
        assert_eq!(missing_packages(|file| !file.starts_with("/usr/local")), None);
    }

    #[test]
    fn too_little_disk_and_too_little_memory_are_named() {
        let mut wanted = UpOptions::new("dev", "/tmp/x".into());
        assert_eq!(
            too_little(&wanted, Some(MIN_DISK_MIB), Some(MIN_MEMORY_MIB)),
            Vec::<String>::new()
        );
        assert_eq!(too_little(&wanted, None, None), Vec::<String>::new());
        assert_eq!(
            too_little(&wanted, Some(3071), Some(MIN_MEMORY_MIB)),
            ["3071 MiB of disk are free for /tmp/x: 3072 MiB are needed"]
        );
        assert_eq!(
            too_little(&wanted, Some(MIN_DISK_MIB), Some(4095)),
            ["4095 MiB of memory are available: 4096 MiB are needed"]
        );
        wanted.coordinators = false;
        assert_eq!(
            too_little(&wanted, Some(0), Some(0)).len(),
            1,
            "without a cluster, memory is not checked"
        );
    }

    #[tokio::test]
    async fn stop_frees_the_disk_space_of_volumes_and_keeps_the_buckets() {
        let directory = tempfile::tempdir().unwrap();
        let wanted = UpOptions::new("dev", directory.path().into());
        std::fs::write(wanted.state.join(MARK), "").unwrap();
        for data in ["volumes/vol-1", "s3/dev-results"] {
            std::fs::create_dir_all(wanted.state.join(data)).unwrap();
        }
        let advises_stop = || too_little(&wanted, Some(0), None)[0].contains("vpctl dev stop");
        assert!(advises_stop());

        stop(&wanted.state, None, &mut |_| ()).await.unwrap();
        assert!(!wanted.state.join("volumes/vol-1").exists());
        assert!(wanted.state.join("s3/dev-results").exists());
        assert!(!advises_stop());
    }

    #[test]
    fn errors_about_names_and_types_show_what_is_allowed() {
        let with = |name: &str, instance_type: &str| {
            let mut wanted = UpOptions::new(name, "/tmp/x".into());
            wanted.instance_type = Some(instance_type.to_owned());
            options(&wanted).map_err(|error| error.to_string())
        };
        assert!(with("dev", "t3.small").is_ok());
        assert!(with("../dev", "t3.small").unwrap_err().contains("lowercase"));
        assert!(with("dev", "t9.huge").unwrap_err().contains("t3.small"));
    }

    /// Options with this script as coordinator, which finds `$directory` next to itself.
    fn with_coordinator(directory: &Path, script: &str) -> UpOptions {
        let mut options = UpOptions::new("dev", directory.join("state"));
        options.binaries = directory.to_path_buf();
        options.roles = directory.join("roles");
        // Another process writes it: a binary cannot run while this process, or a child that it
        // forked, has the file open for writing.
        let write =
            r#"printf '#!/bin/sh\ndirectory=$(dirname "$0")\n%s\n' "$2" >"$1" && chmod 755 "$1""#;
        let done = std::process::Command::new("sh")
            .args(["-c", write, "sh"])
            .arg(directory.join(COORDINATOR))
            .arg(script)
            .status()
            .unwrap();
        assert!(done.success());
        options
    }

    #[tokio::test]
    async fn the_coordinators_errors_about_spec_and_lease_are_returned() {
        let directory = tempfile::tempdir().unwrap();
        let refuse = |script: &'static str| {
            let wanted = with_coordinator(directory.path(), script);
            async move { spec(&wanted, &SpecFile::default()).await.unwrap_err() }
        };
        let wrong = refuse("echo 'line 2, column 3: unknown field' >&2; exit 1").await;
        assert!(
            matches!(
                &wrong,
                RegionError::Spec(reported) if reported == "line 2, column 3: unknown field"
            ),
            "{wrong:?}"
        );
        let short =
            refuse("cat >/dev/null; echo 'lease_ms is 5; allowed are 2000 to 60000' >&2; exit 1")
                .await;
        assert!(
            matches!(
                &short,
                RegionError::Invalid(reported) if reported.starts_with("lease_ms is 5")
            ),
            "{short:?}"
        );
        let old = refuse("echo \"unexpected argument '$1'\" >&2; exit 2").await;
        assert!(
            matches!(
                &old,
                RegionError::Unready(reported)
                    if reported[0].contains("make build") && reported[0].contains("check-spec")
            ),
            "{old:?}"
        );
    }
}
