//! Confines ffmpeg, ffprobe and the recognizer of speech, because a video may exploit them.
//!
//! ```text
//! user          root becomes `nobody`
//! environment   empty, so it has no credentials
//! Landlock      it reads the system's programs and libraries, and writes files in one directory
//! seccomp       only what a decoder needs: no sockets, no new processes, no signals
//! ```
//!
//! No process stays between the caller and the program. So the caller sees the signal that ended
//! it, and can tell a crash from a bad video. None of this needs privileges or user namespaces.

mod system_calls;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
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
use nix::sys::{prctl, signal::Signal};
use nix::unistd::{fchdir, geteuid};
use vp_config::files::change_owner;
use vp_config::process::{NOBODY, find_program};

/// What the dynamic linker and the libraries read.
const SYSTEM: [&str; 4] = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache"];

/// A command that runs `program` from `PATH` in the sandbox. It works in `directory`, and must get
/// paths relative to it, because `nobody` may not search the directories above. It is killed when the
/// thread that started it ends.
///
/// If the caller is root, `directory` and its content are given to `nobody`.
///
/// # Errors
/// The program or the directory is missing, or the kernel has no Landlock.
pub fn command(program: &str, directory: &Path) -> anyhow::Result<Command> {
    confined(program, directory, None)
}

/// As [`command`], but the program can also read the directory `shared`. It finds it at the returned
/// path, whoever may search the directories above.
///
/// # Errors
/// Also if `shared` is missing.
pub fn command_reading(
    program: &str,
    directory: &Path,
    shared: &Path,
) -> anyhow::Result<(Command, PathBuf)> {
    let opened = File::open(shared).with_context(|| format!("opening {}", shared.display()))?;
    let path = format!("/proc/self/fd/{}", opened.as_raw_fd());
    Ok((confined(program, directory, Some(opened))?, path.into()))
}

fn confined(program: &str, directory: &Path, shared: Option<File>) -> anyhow::Result<Command> {
    let path = find_program(program).with_context(|| format!("{program} is not installed"))?;
    let opened =
        File::open(directory).with_context(|| format!("opening {}", directory.display()))?;
    let mut files = Some(file_rules(&path, &opened, shared.as_ref()).context(
        "the sandbox needs Landlock: Linux 5.13 or newer, with `landlock` in the boot option `lsm`",
    )?);
    let filter = system_calls::filter().context("building the filter of system calls")?;
    let mut command = Command::new(path);
    command.env_clear();
    if geteuid().is_root() {
        change_owner(directory, NOBODY, NOBODY)
            .with_context(|| format!("giving {} away", directory.display()))?;
        command.uid(NOBODY).gid(NOBODY);
    }
    let confine = move || {
        fchdir(&opened)?;
        // SAFETY: this only marks descriptors, so that the program inherits no file or socket.
        Errno::result(unsafe { libc::syscall(SYS_close_range, 3, u32::MAX, CLOSE_RANGE_CLOEXEC) })?;
        if let Some(shared) = &shared {
            fcntl(shared, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        // After the change of the user, which clears this setting.
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        let files = files.take().ok_or(io::ErrorKind::InvalidInput)?;
        files.restrict_self().map_err(|_| io::Error::last_os_error())?;
        seccompiler::apply_filter(&filter).map_err(|_| io::Error::last_os_error())
    };
    // SAFETY: rules and filter are built before the fork. The closure only makes system calls.
    unsafe { command.pre_exec(confine) };
    Ok(command)
}

fn file_rules(
    program: &Path,
    directory: &File,
    shared: Option<&File>,
) -> Result<RulesetCreated, landlock::RulesetError> {
    // A program outside /usr has its libraries in PREFIX/lib.
    let libraries = program.ancestors().nth(2).map(|prefix| prefix.join("lib"));
    let readable = SYSTEM.map(PathBuf::from).into_iter().chain([program.into()]).chain(libraries);
    // No links and no pipes: the caller reads the outputs with its own rights.
    let writable = AccessFs::ReadFile
        | AccessFs::ReadDir
        | AccessFs::WriteFile
        | AccessFs::Truncate
        | AccessFs::MakeReg
        | AccessFs::RemoveFile;
    let shared = shared.map(|shared| PathBeneath::new(shared, AccessFs::from_read(ABI::V1)));
    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(ABI::V1))?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(ABI::V3))?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::from_read(ABI::V1)))?
        .add_rules(shared.map(Ok::<_, landlock::RulesetError>))?
        .add_rule(PathBeneath::new(directory, writable))
}
