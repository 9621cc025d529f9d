//! The system calls that a decoder needs. Landlock checks those that open a path.

use std::collections::BTreeMap;

use nix::libc::{self, c_long};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// The kinds of confined processes, which differ in what they need.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// It reads and writes plain files, as ffmpeg and the receiver of RTMP do.
    Plain,
    /// It can also create directories, lock files, read the CPU's features and receive descriptors.
    Python,
    /// It can also use a UDP socket that it has inherited.
    Srt,
}

#[rustfmt::skip]
const ALLOWED: &[c_long] = &[
    // It reads and writes files.
    libc::SYS_openat, libc::SYS_close, libc::SYS_read, libc::SYS_readv, libc::SYS_pread64,
    libc::SYS_write, libc::SYS_writev, libc::SYS_pwrite64, libc::SYS_lseek, libc::SYS_ftruncate,
    libc::SYS_fstat, libc::SYS_newfstatat, libc::SYS_statx, libc::SYS_faccessat,
    libc::SYS_faccessat2, libc::SYS_getdents64, libc::SYS_getcwd, libc::SYS_readlinkat,
    libc::SYS_renameat, libc::SYS_unlinkat, libc::SYS_ppoll, libc::SYS_pselect6, libc::SYS_dup,
    // It manages its memory.
    libc::SYS_brk, libc::SYS_mmap, libc::SYS_mprotect, libc::SYS_mremap, libc::SYS_munmap,
    libc::SYS_madvise, libc::SYS_mlock,
    // It starts, runs threads, handles its own signals, and exits.
    libc::SYS_execve, libc::SYS_exit, libc::SYS_exit_group, libc::SYS_futex, libc::SYS_rseq,
    libc::SYS_set_robust_list, libc::SYS_set_tid_address, libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield, libc::SYS_rt_sigaction, libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn, libc::SYS_restart_syscall, libc::SYS_getpid, libc::SYS_gettid,
    libc::SYS_getuid, libc::SYS_geteuid, libc::SYS_getgid, libc::SYS_getegid,
    // It asks about the time and the machine.
    libc::SYS_clock_gettime, libc::SYS_clock_getres, libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep, libc::SYS_gettimeofday, libc::SYS_getrusage, libc::SYS_getrandom,
    libc::SYS_sysinfo, libc::SYS_uname,
];

#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ALLOWED_ON_ARCHITECTURE: &[c_long] = &[
    libc::SYS_arch_prctl, libc::SYS_access, libc::SYS_readlink, libc::SYS_rename,
    libc::SYS_unlink, libc::SYS_poll, libc::SYS_stat, libc::SYS_lstat,
    // Static builds often have musl, which prefers this to `openat`.
    libc::SYS_open,
];
#[cfg(not(target_arch = "x86_64"))]
const ALLOWED_ON_ARCHITECTURE: &[c_long] = &[];

/// Libraries keep caches in directories, and a function's process gets its pipes over a socket.
#[rustfmt::skip]
const FOR_PYTHON: &[c_long] = &[
    libc::SYS_mkdirat, libc::SYS_flock, libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_recvmsg,
    #[cfg(target_arch = "x86_64")] libc::SYS_mkdir,
    #[cfg(target_arch = "x86_64")] libc::SYS_rmdir,
];

/// Each has the index of its argument `mode`.
const MKDIR_CALLS: &[(c_long, u8)] = &[
    (libc::SYS_mkdirat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, 1),
];

/// None of these creates or connects a socket.
#[rustfmt::skip]
const FOR_SRT: &[c_long] = &[
    libc::SYS_recvmsg, libc::SYS_sendmsg, libc::SYS_getsockname, libc::SYS_getsockopt,
    libc::SYS_setsockopt,
];

/// Builds a filter under which every other call fails with ENOSYS. That makes glibc use `clone`
/// instead of `clone3`, whose flags a filter cannot read, and makes `abort` end with SIGSEGV.
pub fn build_filter(profile: Profile) -> Result<BpfProgram, BackendError> {
    let further_calls = match profile {
        Profile::Plain => &[],
        Profile::Python => FOR_PYTHON,
        Profile::Srt => FOR_SRT,
    };

    // A call with an empty list of rules is allowed with any arguments.
    let mut rules = BTreeMap::new();
    for call in ALLOWED.iter().chain(ALLOWED_ON_ARCHITECTURE).chain(further_calls) {
        rules.insert(*call, Vec::new());
    }

    // It may start threads, but no process, because that could outlive the task.
    let thread_flag = libc::CLONE_THREAD as u64;
    let starts_thread = match_argument(0, SeccompCmpOp::MaskedEq(thread_flag), thread_flag)?;
    rules.insert(libc::SYS_clone, vec![starts_thread]);

    // It may access only its own resource limits, for which the process id is 0.
    rules.insert(libc::SYS_prlimit64, vec![match_argument(0, SeccompCmpOp::Eq, 0)?]);

    // These commands exclude F_SETOWN, with which it could send signals to another process.
    // The three after F_SETFL lock files, which SQLite needs.
    let last_command = if profile == Profile::Python { libc::F_SETLKW } else { libc::F_SETFL };
    let fcntl_commands = vec![
        match_argument(1, SeccompCmpOp::Le, last_command as u64)?,
        match_argument(1, SeccompCmpOp::Eq, libc::F_DUPFD_CLOEXEC as u64)?,
    ];
    rules.insert(libc::SYS_fcntl, fcntl_commands);

    // The caller must be able to measure and delete each directory.
    let owner_rights = u64::from(libc::S_IRWXU);
    for (call, mode_index) in MKDIR_CALLS {
        if let Some(call_rules) = rules.get_mut(call) {
            let has_rights = SeccompCmpOp::MaskedEq(owner_rights);
            call_rules.push(match_argument(*mode_index, has_rights, owner_rights)?);
        }
    }

    // With such a program, a receiver could take the datagrams of all sockets on its port.
    if let Some(call_rules) = rules.get_mut(&libc::SYS_setsockopt) {
        let exclude = |option: libc::c_int| {
            SeccompCondition::new(2, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, option as u64)
        };
        call_rules.push(SeccompRule::new(vec![
            exclude(libc::SO_ATTACH_REUSEPORT_CBPF)?,
            exclude(libc::SO_ATTACH_REUSEPORT_EBPF)?,
        ])?);
    }

    // Python marks a temporary file as close-on-exec in this way.
    rules.insert(libc::SYS_ioctl, vec![match_argument(1, SeccompCmpOp::Eq, libc::FIOCLEX as _)?]);

    let on_mismatch = SeccompAction::Errno(libc::ENOSYS as u32);
    let architecture = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(rules, on_mismatch, SeccompAction::Allow, architecture)?.try_into()
}

fn match_argument(
    index: u8,
    operator: SeccompCmpOp,
    value: u64,
) -> Result<SeccompRule, BackendError> {
    let condition = SeccompCondition::new(index, SeccompCmpArgLen::Dword, operator, value)?;
    SeccompRule::new(vec![condition])
}
