//! Confines ffmpeg, ffprobe, Python and the receivers of live streams, because a video or a
//! publisher may exploit them.
//!
//! ```text
//! user          root becomes `nobody`
//! environment   empty, so it has no credentials
//! Landlock      it reads the system's files and its own libraries, and writes in one directory
//! seccomp       only what a decoder needs: no sockets, no new processes, no signals
//! ```
//!
//! There is no wrapper process, so the caller sees the signal that ended the confined process, and
//! can tell a crash from a bad video. None of this needs privileges or user namespaces.

mod confinement;
mod launch;
mod libraries;
mod read_only;
mod system_calls;

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use landlock::{
    ABI, Access, AccessFs, CompatLevel, Compatible, PathBeneath, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr, path_beneath_rules,
};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc::{self, CLOSE_RANGE_CLOEXEC, SYS_close_range};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use nix::sys::{prctl, signal::Signal};
use nix::unistd::{fchdir, geteuid};
use vp_common::files::change_owner;
use vp_common::process::{NOBODY, find_binary};

pub use crate::confinement::{Confinement, OPT_IN_VARIABLE, has_landlock};
use crate::launch::Launch;
use crate::libraries::SYSTEM_DIRECTORIES;
pub use crate::read_only::ReadOnly;
pub use crate::system_calls::Profile;

/// The dynamic linker and the shared libraries read these.
const SYSTEM_FILES: [&str; 2] = ["/etc/ld.so.cache", "/dev/urandom"];
const PYTHON_PATHS: [&str; 4] = [
    // Numerical libraries choose their code by these.
    "/proc/cpuinfo",
    "/sys/devices/system/cpu",
    // ONNX Runtime warns unless it can list these links, whose targets stay unreadable.
    "/sys/bus/pci/devices",
    // Python's `mimetypes` needs this.
    "/etc/mime.types",
];
/// A receiver buffers at most 32 MiB of RTMP, and the stacks of libsrt's threads take 40 MiB.
const RECEIVER_MEMORY_BYTES: u64 = 192 << 20;

/// Builds a command that runs `binary` from `PATH` in the sandbox. The process works in
/// `directory` and must get paths relative to it, because `nobody` may be unable to search the
/// directories above. It is killed when the thread that started it ends.
///
/// If the caller is root, `directory` and its content are given to `nobody`.
///
/// # Errors
/// The binary or the directory is missing, or [`Confinement::check`] fails.
pub fn command(binary: &str, directory: &Path) -> anyhow::Result<Command> {
    build_command(binary, Profile::Plain, directory, None)
}

/// Works like [`command`], but the process can also read `shared`, and has this profile.
///
/// # Errors
/// They are those of [`command`].
pub fn command_reading(
    binary: &str,
    profile: Profile,
    directory: &Path,
    shared: &ReadOnly,
) -> anyhow::Result<Command> {
    build_command(binary, profile, directory, Some(shared))
}

/// Builds a command for the receiver of a live stream, which has limited memory and no directory.
/// Like any other confined process, it is killed when the thread that started it ends.
///
/// # Errors
/// [`Confinement::check`] fails.
pub fn receiver_command(binary: &ReadOnly, profile: Profile) -> anyhow::Result<Command> {
    let mut command = confine(Launch::new(&binary.path()), profile, None, Some(binary))?;
    // The allocator would otherwise reserve 64 MiB of addresses for each thread.
    command.env("MALLOC_ARENA_MAX", "1");

    let limit_memory = || {
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        Ok(setrlimit(Resource::RLIMIT_AS, RECEIVER_MEMORY_BYTES, RECEIVER_MEMORY_BYTES)?)
    };
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(limit_memory) };
    Ok(command)
}

/// Sends a short message with open files to a process of [`Profile::Python`], over a Unix socket.
///
/// # Errors
/// The process has ended.
pub fn send_files(socket: impl AsFd, message: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let descriptors: Vec<_> = files.iter().map(AsRawFd::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&descriptors)];
    let socket = socket.as_fd().as_raw_fd();
    sendmsg::<()>(socket, &[IoSlice::new(message)], &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}

/// Creates a pipe for raw frames. A confined process can neither create nor enlarge one.
///
/// # Errors
/// The caller has too many open files.
pub fn create_pipe() -> io::Result<(io::PipeReader, io::PipeWriter)> {
    const CAPACITY_BYTES: i32 = 1 << 20;

    let (reader, writer) = io::pipe()?;
    // This fails beyond the user's quota, and a small pipe only costs more context switches.
    let _ = fcntl(&writer, FcntlArg::F_SETPIPE_SZ(CAPACITY_BYTES));
    Ok((reader, writer))
}

fn build_command(
    binary: &str,
    profile: Profile,
    directory: &Path,
    shared: Option<&ReadOnly>,
) -> anyhow::Result<Command> {
    let path = find_binary(binary).with_context(|| format!("{binary} is not installed"))?;
    let working_directory =
        File::open(directory).with_context(|| format!("opening {}", directory.display()))?;
    let launch = Launch::with_libraries(&path, profile)
        .with_context(|| format!("opening {} and its libraries", path.display()))?;
    let command = confine(launch, profile, Some(working_directory), shared)?;

    if geteuid().is_root() {
        change_owner(directory, NOBODY, NOBODY)
            .with_context(|| format!("changing the owner of {}", directory.display()))?;
    }
    Ok(command)
}

fn confine(
    launch: Launch,
    profile: Profile,
    directory: Option<File>,
    shared: Option<&ReadOnly>,
) -> anyhow::Result<Command> {
    let Launch { mut command, readable, mut inherited } = launch;
    inherited.extend(shared.cloned());

    let ruleset = match Confinement::check()? {
        Confinement::Complete => {
            let ruleset = build_ruleset(readable, profile, directory.as_ref(), shared);
            Some(ruleset.context("building the Landlock rules")?)
        }
        Confinement::WithoutLandlock => None,
    };
    let filter = system_calls::build_filter(profile).context("building the seccomp filter")?;

    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }

    let confine = move || {
        if let Some(directory) = &directory {
            fchdir(directory)?;
        }
        // gVisor reads the end of the range as a signed number.
        // SAFETY: this only marks descriptors, so that the process inherits no file or socket.
        Errno::result(unsafe { libc::syscall(SYS_close_range, 3, i32::MAX, CLOSE_RANGE_CLOEXEC) })?;
        for file in &inherited {
            fcntl(file, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        // This must come after the change of the user, which clears the setting.
        prctl::set_pdeathsig(Signal::SIGKILL)?;

        if let Some(ruleset) = &ruleset {
            ruleset.try_clone()?.restrict_self().map_err(|_| io::Error::last_os_error())?;
        }
        seccompiler::apply_filter(&filter).map_err(|_| io::Error::last_os_error())
    };
    // SAFETY: rules and filter are built before the fork. The closure only makes system calls.
    unsafe { command.pre_exec(confine) };
    Ok(command)
}

/// Builds the Landlock rules, which say what the process may do with which files.
fn build_ruleset(
    mut readable: Vec<PathBuf>,
    profile: Profile,
    directory: Option<&File>,
    shared: Option<&ReadOnly>,
) -> Result<RulesetCreated, landlock::RulesetError> {
    readable.extend(SYSTEM_DIRECTORIES.iter().chain(&SYSTEM_FILES).map(PathBuf::from));

    // Links and pipes are not allowed, because the caller reads the outputs with its own rights.
    let mut writable = AccessFs::ReadFile
        | AccessFs::ReadDir
        | AccessFs::WriteFile
        | AccessFs::Truncate
        | AccessFs::MakeReg
        | AccessFs::RemoveFile;
    if profile == Profile::Python {
        readable.extend(PYTHON_PATHS.map(PathBuf::from));
        writable |= AccessFs::MakeDir | AccessFs::RemoveDir | AccessFs::Refer;
    }
    let directory = directory.map(|directory| PathBeneath::new(directory.as_fd(), writable));
    let shared =
        shared.map(|shared| PathBeneath::new(shared.as_fd(), AccessFs::from_read(ABI::V1)));

    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(ABI::V1))?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(ABI::V3))?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::from_read(ABI::V1)))?
        .add_rules(path_beneath_rules(["/dev/null"], AccessFs::ReadFile | AccessFs::WriteFile))?
        .add_rules(shared.into_iter().chain(directory).map(Ok::<_, landlock::RulesetError>))
}
