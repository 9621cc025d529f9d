//! Machine mode: an instance is a systemd-nspawn machine that boots the image's systemd and has an
//! address on the region's bridge.
//!
//! ```text
//! manager --spawns--> machine-init: control groups; mount and network namespaces; root file system
//!                      └─ becomes systemd-nspawn ──> PID 1: waits for "go"; becomes systemd
//! manager: finds PID 1, connects its network, writes the record on the disk, sends "go"
//! ```
//!
//! Mounts and network links belong to the machine's namespaces, so the kernel removes them after
//! the machine's last process. The instance manager or `dev down` removes its control groups.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::cgroup::Cgroup;
use super::config::Config;
use super::devices;
use super::disk::Disk;
use super::launcher::Listed;
use super::mode::Mode;
use super::processes::enter_cgroup;
use crate::network::{Network, ip};
use crate::process;

/// Directory of the image with the overlay's layer above its root file system (`ami/install`).
pub const LAYER: &str = "system";
/// How long PID 1 may take to appear.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(5);
/// The first binary of a machine. It waits for the instance manager's "go" and then starts
/// systemd.
const PRE_INIT: &str = "read -r go && exec </dev/null && ip link set lo up \
    && ip address add \"$1\" dev eth0 && ip link set eth0 up \
    && { [ ! -d /var/block ] || mount --bind /var/block /sys/block; } && exec /sbin/init";

/// Arguments of `machine-init`, in `instances/ID/machine.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Machine {
    /// Files to which the pid is written to join the machine's control groups.
    cgroup_procs_paths: Vec<PathBuf>,
    /// Where the root file system is mounted.
    root: PathBuf,
    /// Options of that overlay mount.
    overlay: String,
    /// Arguments of systemd-nspawn.
    arguments: Vec<String>,
}

/// The instances of one region, as machines.
pub(super) struct Machines<'a> {
    pub state: &'a Path,
    pub config: &'a Config,
    /// The root file system that they boot.
    pub image: &'a Path,
}

impl Machines<'_> {
    fn network(&self) -> Network {
        Network { number: self.config.network, machines: true }
    }

    /// Writes the host name, the resolver and the address of the metadata service.
    fn write_settings(&self, upper: &Path, instance: &Listed) -> std::io::Result<()> {
        std::fs::create_dir_all(upper.join("etc/vp"))?;
        std::fs::write(upper.join("etc/hostname"), format!("{}\n", hostname(instance)))?;
        // Only a strict region has a DNS server, but CoreDNS always needs the address of one.
        let resolver =
            if self.config.is_strict { self.network().services() } else { "127.0.0.1".to_owned() };
        std::fs::write(upper.join("etc/resolv.conf"), format!("nameserver {resolver}\n"))?;
        let region = &self.config.aws_region;
        let endpoint = format!("http://{}", self.metadata(instance));
        let environment =
            format!("AWS_REGION={region}\nAWS_EC2_METADATA_SERVICE_ENDPOINT={endpoint}\n");
        std::fs::write(upper.join("etc/vp/environment"), environment)
    }

    fn machine(&self, disk: &Disk, instance: &Listed, cgroup: &Cgroup) -> std::io::Result<Machine> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let root = disk.directory.join("mount");
        let system = disk.directory.join("system");
        let upper = system.join("upper");
        let work = system.join("work");
        for directory in [&root, &upper, &work] {
            std::fs::create_dir_all(directory)?;
        }
        self.write_settings(&upper, instance)?;
        let layer = instance.image_directory(self.state).join(LAYER);
        let volumes = self.state.join("volumes");
        // The agent is not root, and must see whether a volume is there.
        std::fs::set_permissions(&volumes, std::fs::Permissions::from_mode(0o711))?;
        let mut command: Vec<String> = [
            "--quiet",
            // Without machined or a unit, because the instance manager created the control groups.
            "--register=no",
            "--keep-unit",
            "--console=pipe",
            // Containers on the machine need most capabilities.
            "--capability=all",
            "--network-namespace-path=/proc/self/ns/net",
            "--resolv-conf=off",
            "--timezone=off",
            "--bind=/dev/kmsg",
        ]
        .map(str::to_owned)
        .into();
        // A separate argument: `dev down` finds processes by the paths among their arguments.
        command.extend(["--directory".to_owned(), text(&root)]);
        command.push(format!("--machine={}", hostname(instance)));
        command.push(format!("--bind={}:/var/lib/vp", text(&disk.root())));
        command.push(format!("--bind={}:/var/lib/vp/volumes", text(&disk.volumes())));
        if self.config.is_strict {
            // `PRE_INIT` mounts it again, because systemd-nspawn makes /sys after these mounts.
            std::fs::create_dir_all(disk.block_devices())?;
            command.push(format!("--bind-ro={}:/var/block", text(&disk.block_devices())));
        } else {
            // The links in the directory above point here (`Disk::link_volumes`).
            command.push(format!("--bind={}:/var/volumes", text(&volumes)));
        }
        command.extend(cgroup.binds());
        let address = format!("{}/16", instance.address);
        command.extend(["--", "/bin/sh", "-c", PRE_INIT, "pre-init", &address].map(str::to_owned));
        Ok(Machine {
            cgroup_procs_paths: cgroup.cgroup_procs_paths(),
            overlay: format!(
                "lowerdir={}:{},upperdir={},workdir={}",
                text(&layer),
                text(self.image),
                text(&upper),
                text(&work)
            ),
            root,
            arguments: command,
        })
    }

    /// Connects the machine whose PID 1 is `init` to the bridge.
    async fn connect(&self, instance: &Listed, init: i32) -> anyhow::Result<()> {
        let link = link_name(&instance.address);
        // A machine with the same address may have just ended and left its link.
        let _ = ip(&["link", "delete", &link]).await;
        // A coordinator's successor has the same interface, so its peers' ARP tables stay valid.
        let hardware = octets(&instance.address).map(|byte| format!(":{byte:02x}")).concat();
        let hardware = format!("02:00{hardware}");
        let peer = ["peer", "name", "eth0", "address", &hardware, "netns", &init.to_string()];
        ip(&[&["link", "add", &link, "type", "veth"][..], &peer[..]].concat()).await?;
        ip(&["link", "set", &link, "master", &self.network().bridge(), "up"]).await
    }
}

impl Mode for Machines<'_> {
    fn metadata(&self, instance: &Listed) -> String {
        // The host cannot listen on the machine's address. So each instance has its own port on the
        // bridge's address.
        let [.., zone, host] = octets(&instance.address);
        let port = 0x4000 + u16::from_be_bytes([zone, host]);
        format!("{}:{port}", self.network().services())
    }

    async fn boot(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
        let cgroup = Cgroup::create_for_machine(&self.config.name, instance);
        let machine = self
            .machine(disk, instance, &cgroup)
            .with_context(|| format!("preparing {}", disk.directory.display()))?;
        crate::write_json(&disk.directory.join("machine.json"), &machine)?;
        let console = crate::open_log(&disk.console())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("machine-init").arg(&disk.directory);
        command.stdin(Stdio::piped()).stdout(console.try_clone()?).stderr(console);
        let mut child = command.spawn().context("starting machine-init")?;
        let mut input = child.stdin.take().context("machine-init has no standard input")?;
        let deadline = Instant::now() + SPAWN_TIMEOUT;
        let init = loop {
            if let Some(init) = child.id().and_then(init_of) {
                break init;
            }
            if let Ok(Some(status)) = child.try_wait() {
                bail!("{status}; see {}", disk.console().display());
            }
            // On an error `input` is closed, and then machine-init ends.
            ensure!(Instant::now() <= deadline, "PID 1 did not appear within {SPAWN_TIMEOUT:?}");
            tokio::time::sleep(POLL).await;
        };
        self.connect(instance, init).await?;
        let init = process::record(init).context("PID 1 ended at once")?;
        if disk.mark_booted(init)? {
            input.write_all(b"go\n").await.context("releasing PID 1")?;
        }
        Ok(())
    }

    async fn set_volumes(&self, state: &Path, disk: &Disk, ids: &[String]) -> anyhow::Result<()> {
        if self.config.is_strict {
            return devices::reconcile(state, disk, ids).await;
        }
        disk.link_volumes(state, ids)
    }

    async fn set_firewall(&self, disk: &Disk, script: &str) -> anyhow::Result<()> {
        let applied = disk.directory.join("firewall.nft");
        let is_new = !std::fs::read_to_string(&applied).is_ok_and(|old| old == script);
        let Some(init) = disk.init()?.filter(|init| is_new && process::alive(init)) else {
            return Ok(());
        };
        // With the machine's own nft, because the host needs none.
        let mut nft = Command::new("nsenter");
        nft.args(["--net", "--mount", "--target", &init.pid.to_string(), "/usr/sbin/nft", script]);
        crate::output_of(&mut nft).await?;
        Ok(std::fs::write(applied, script)?)
    }

    async fn terminate(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
        if let Some(init) = disk.init()? {
            process::kill(&init).await?;
        }
        // Also kills systemd-nspawn, and a machine whose boot was interrupted.
        let cgroup = Cgroup::of(&self.config.name, &instance.id);
        for left in cgroup.processes().into_iter().filter_map(process::record) {
            process::kill(&left).await?;
        }
        cgroup.remove();
        // The kernel may keep the link for minutes, while a connection still has data to send.
        let _ = ip(&["link", "delete", &link_name(&instance.address)]).await;

        // In the background, because the cluster is waiting for the proof of termination.
        let disk = disk.clone();
        tokio::task::spawn_blocking(move || disk.discard_slot_data());
        Ok(())
    }
}

fn octets(address: &str) -> [u8; 4] {
    address.parse::<std::net::Ipv4Addr>().map_or([0; 4], |address| address.octets())
}

/// The host name as on EC2, without the domain.
fn hostname(instance: &Listed) -> String {
    format!("ip-{}", instance.address.replace('.', "-"))
}

/// The host's end of a machine's link. A link's name has at most 15 characters.
fn link_name(address: &str) -> String {
    let [_, network, zone, host] = octets(address);
    format!("vp{network}-{zone}-{host}")
}

/// The child of systemd-nspawn that is PID 1 of a namespace.
fn init_of(nspawn: u32) -> Option<i32> {
    let children =
        std::fs::read_to_string(format!("/proc/{nspawn}/task/{nspawn}/children")).ok()?;
    children.split_whitespace().filter_map(|pid| pid.parse().ok()).find(|pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
        let pids: Vec<&str> = pids.split_whitespace().collect();
        pids.len() > 1 && pids.last() == Some(&"1")
    })
}

/// The binary `machine-init DIRECTORY`: becomes systemd-nspawn in namespaces and control groups of
/// its own. Returns only when it fails.
///
/// # Errors
/// No process of the machine runs then.
pub fn enter(directory: &Path) -> anyhow::Result<std::convert::Infallible> {
    use std::os::unix::process::CommandExt;
    let machine: Machine = crate::read_json(&directory.join("machine.json"))?;
    nix::unistd::setsid().context("starting a session")?;
    enter_cgroup(&machine.cgroup_procs_paths)?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).context("making namespaces")?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .context("making mounts private")?;
    let overlay = Some(machine.overlay.as_str());
    mount(Some("overlay"), &machine.root, Some("overlay"), MsFlags::empty(), overlay)
        .context("mounting the image")?;
    let mut command = std::process::Command::new("systemd-nspawn");
    command.args(machine.arguments).env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "network");
    // systemd-nspawn's filter refuses system calls that containers on the machine need.
    command.env("SYSTEMD_SECCOMP", "0");
    Err(command.exec()).context("starting systemd-nspawn")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_a_name_that_the_kernel_takes() {
        assert_eq!(link_name("10.254.3.254"), "vp254-3-254");
        assert!(link_name("10.254.255.254").len() <= 15);
    }
}
