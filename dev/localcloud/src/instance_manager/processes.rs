//! Process mode: an instance has its own namespaces with a PID 1, an address in 127.0.0.0/8 and,
//! with root, a control group. It shares the host's network and root file system. PID 1 keeps
//! running after the image's boot script has ended, and ends only by SIGKILL from outside.
//!
//! ```text
//! manager: spawns `outer`
//! outer:  new session, cgroup, unshare; forks PID 1, which waits for "go"
//! outer:  writes init.json (host pid, start time) durably; sends "go"; ends
//! PID 1:  mounts /proc; starts the boot script; reaps orphans
//! ```
//!
//! Where the host forbids namespaces, as in a container, "PID 1" is an ordinary process, and a
//! [`subreaper`] kills the instance's other processes after it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getegid, geteuid, getpid, getppid, pipe, setsid};
use serde::{Deserialize, Serialize};
use vp_sandbox::OPT_IN_VARIABLE;

use super::cgroup::Cgroup;
use super::config::Config;
use super::disk::Disk;
use super::launcher::Listed;
use super::{imds, mode::Mode, subreaper};
use crate::process;

/// Timeout for creating the namespaces and the record.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Exit code of `outer` if the instance was booted before.
const BOOTED_BEFORE: i32 = 3;
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Arguments of `instance-init`, in `instances/ID/birth.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct InitSpec {
    /// The image's boot script.
    boot: PathBuf,
    /// Its complete environment.
    environment: BTreeMap<String, String>,
    /// Files to which the pid is written to join the instance's control group.
    cgroup_procs_paths: Vec<PathBuf>,
    /// The answer of [`has_namespaces`].
    has_namespaces: bool,
}

/// Whether this user can create a PID namespace with its own `/proc`. Another process tries it,
/// because hosts refuse different steps, and those before cannot be undone.
pub fn has_namespaces() -> bool {
    let mut probe = std::process::Command::new("unshare");
    if !geteuid().is_root() {
        probe.arg("--map-current-user");
    }
    probe.args(["--pid", "--fork", "--mount-proc", "true"]).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
}

/// The instances of one region, as processes.
pub(super) struct Processes<'a> {
    pub state: &'a Path,
    pub config: &'a Config,
}

impl Mode for Processes<'_> {
    fn metadata(&self, instance: &Listed) -> String {
        format!("{}:{}", instance.address, imds::PORT)
    }

    async fn boot(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
        let image = instance.image_directory(self.state);
        let boot = image.join("boot");
        ensure!(boot.is_file(), "the image has no boot script at {}", boot.display());
        let components = image.join("components").display().to_string();
        let environment = [
            ("PATH", format!("{components}/python/bin:{components}/jdk/bin:{SYSTEM_PATH}")),
            // The image has this too. Without it, Java cannot open a path that is not ASCII.
            ("LANG", "C.UTF-8".to_owned()),
            ("HOME", disk.root().display().to_string()),
            ("VP_INSTANCE_ROOT", disk.root().display().to_string()),
            ("VP_VOLUMES", disk.volumes().display().to_string()),
            ("VP_IMAGE", image.display().to_string()),
            ("VP_COMPONENTS", components),
            ("AWS_REGION", self.config.aws_region.clone()),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{}", self.metadata(instance))),
        ];
        let opt_in = std::env::var(OPT_IN_VARIABLE).map(|value| (OPT_IN_VARIABLE, value));
        let environment = environment.into_iter().chain(opt_in.ok());

        let spec = InitSpec {
            boot,
            environment: environment.map(|(name, value)| (name.to_owned(), value)).collect(),
            cgroup_procs_paths: Cgroup::create(&self.config.name, instance).cgroup_procs_paths(),
            has_namespaces: has_namespaces(),
        };
        crate::write_json(&disk.directory.join("birth.json"), &spec)?;
        let console = crate::open_log(&disk.console())?;
        let mut command = tokio::process::Command::new(std::env::current_exe()?);
        command.arg("instance-init").arg(&disk.directory).env_clear().current_dir(disk.root());
        command.stdin(Stdio::null()).stdout(console.try_clone()?).stderr(console);
        let mut child = command.spawn().context("starting instance-init")?;
        let ended = tokio::time::timeout(SPAWN_TIMEOUT, child.wait()).await;
        let status = ended
            .with_context(|| format!("not started within {} s", SPAWN_TIMEOUT.as_secs()))??;
        if !status.success() && status.code() != Some(BOOTED_BEFORE) {
            bail!("{status}; see {}", disk.console().display());
        }
        Ok(())
    }

    async fn terminate(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
        kill_instance(disk).await?;
        Cgroup::of(&self.config.name, &instance.id).remove();
        Ok(())
    }
}

/// Kills an instance, and waits until none of its processes is left. Returns whether it ran.
pub async fn kill_instance(disk: &Disk) -> anyhow::Result<bool> {
    let Some(init) = disk.init()? else { return Ok(false) };
    // PID 1 of a namespace ends after all its other processes. A subreaper ends after PID 1.
    let was_running = process::kill(&init).await?;
    subreaper::wait_for_exit(disk).await?;
    Ok(was_running)
}

/// The binary `instance-init DIRECTORY`: returns the exit code of the outer process; PID 1 never
/// returns.
///
/// Must be called while the process has a single thread.
///
/// # Errors
/// No process of the instance runs then. The error is printed on its console.
pub fn spawn_init(directory: &Path) -> anyhow::Result<i32> {
    let spec: InitSpec = crate::read_json(&directory.join("birth.json"))?;
    // A new session: no terminal, and no signals from the instance manager's process group.
    setsid().context("starting a session")?;
    enter_cgroup(&spec.cgroup_procs_paths)?;
    if spec.has_namespaces {
        enter_namespaces()?;
    }

    let disk = Disk { directory: directory.to_path_buf() };
    let _inherited_lock = subreaper::lock(&disk)?;
    let (wait, go) = pipe().context("making a pipe")?;
    // SAFETY: the process has one thread, so the child may continue like an ordinary program.
    match unsafe { fork() }.context("starting PID 1")? {
        ForkResult::Child => {
            drop(go);
            be_init(&spec, wait)
        }
        ForkResult::Parent { child } => {
            drop(wait);
            release(&disk, child, go)
        }
    }
}

/// Moves this process into a control group, by the group's `cgroup.procs` files.
pub(super) fn enter_cgroup(files: &[PathBuf]) -> anyhow::Result<()> {
    files.iter().try_for_each(|file| write(file, std::process::id().to_string()))
}

fn write(file: &Path, content: String) -> anyhow::Result<()> {
    std::fs::write(file, content).with_context(|| format!("writing {}", file.display()))
}

fn enter_namespaces() -> anyhow::Result<()> {
    let user = geteuid();
    let group = getegid();
    if user.is_root() {
        return unshare(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNS)
            .context("making namespaces");
    }
    let all = CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNS;
    unshare(all).context("making namespaces without root")?;
    write(Path::new("/proc/self/setgroups"), "deny".to_owned())?;
    write(Path::new("/proc/self/uid_map"), format!("{user} {user} 1"))?;
    write(Path::new("/proc/self/gid_map"), format!("{group} {group} 1"))
}

/// Records that the instance was booted, and only then lets PID 1 continue. If that fails, the pipe
/// closes and PID 1 ends.
fn release(disk: &Disk, child: Pid, go: OwnedFd) -> anyhow::Result<i32> {
    let process = process::record(child.as_raw()).context("PID 1 ended at once")?;
    if !disk.mark_booted(process)? {
        return Ok(BOOTED_BEFORE);
    }
    std::fs::File::from(go).write_all(b"g").context("releasing PID 1")?;
    Ok(0)
}

/// PID 1 of the instance.
fn be_init(spec: &InitSpec, wait: OwnedFd) -> ! {
    let mut go = [0_u8; 1];
    if !matches!(std::fs::File::from(wait).read(&mut go), Ok(1)) {
        std::process::exit(0);
    }
    let _ = nix::sys::prctl::set_name(c"init");

    if let Err(error) = run_instance(spec) {
        println!("instance: {error:#}");
    }
    std::process::exit(1)
}

/// Starts the boot script, and reaps orphans as long as the instance lives.
fn run_instance(spec: &InitSpec) -> anyhow::Result<()> {
    let init = getpid();
    if spec.has_namespaces {
        prepare_mounts().context("mounting /proc")?;
    } else {
        subreaper::start().context("starting the subreaper")?;
    }
    let boot = start_boot_script(spec);

    // The signal is blocked only now, so that the boot script does not inherit the mask.
    let wake_up = SigSet::from(Signal::SIGCHLD);
    wake_up.thread_block()?;
    while spec.has_namespaces || getppid() == init {
        reap(boot);
        wake_up.wait()?;
    }

    subreaper::kill_descendants();
    Ok(())
}

fn start_boot_script(spec: &InitSpec) -> Option<Pid> {
    println!("instance: starting {}", spec.boot.display());
    let mut command = std::process::Command::new(&spec.boot);
    command.env_clear().envs(&spec.environment).stdin(Stdio::null()).process_group(0);
    match command.spawn() {
        Ok(child) => i32::try_from(child.id()).ok().map(Pid::from_raw),
        Err(error) => {
            println!("instance: boot script could not be started: {error}");
            None
        }
    }
}

/// Makes mounts private to this namespace, and mounts a /proc that shows only its processes.
fn prepare_mounts() -> nix::Result<()> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), flags, none)
}

/// Reaps the children that have ended.
fn reap(boot: Option<Pid>) {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) | Err(_) => return,
            Ok(status) if status.pid() != boot => {}
            Ok(WaitStatus::Exited(_, code)) => {
                println!("instance: boot script ended with code {code}")
            }
            Ok(other) => println!("instance: boot script ended: {other:?}"),
        }
    }
}
