//! The system calls that a decoder needs. Landlock checks those that open a path.

use nix::libc::{self, c_long};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

#[rustfmt::skip]
const ALLOWED: &[c_long] = &[
    // Files.
    libc::SYS_openat, libc::SYS_close, libc::SYS_read, libc::SYS_readv, libc::SYS_pread64,
    libc::SYS_write, libc::SYS_writev, libc::SYS_pwrite64, libc::SYS_lseek, libc::SYS_ftruncate,
    libc::SYS_fstat, libc::SYS_newfstatat, libc::SYS_statx, libc::SYS_faccessat,
    libc::SYS_faccessat2, libc::SYS_getdents64, libc::SYS_getcwd, libc::SYS_readlinkat,
    libc::SYS_renameat, libc::SYS_unlinkat, libc::SYS_ppoll, libc::SYS_pselect6, libc::SYS_dup,
    // Memory.
    libc::SYS_brk, libc::SYS_mmap, libc::SYS_mprotect, libc::SYS_mremap, libc::SYS_munmap,
    libc::SYS_madvise, libc::SYS_mlock,
    // The process and its threads.
    libc::SYS_execve, libc::SYS_exit, libc::SYS_exit_group, libc::SYS_futex, libc::SYS_rseq,
    libc::SYS_set_robust_list, libc::SYS_set_tid_address, libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield, libc::SYS_rt_sigaction, libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn, libc::SYS_restart_syscall, libc::SYS_getpid, libc::SYS_gettid,
    libc::SYS_getuid, libc::SYS_geteuid, libc::SYS_getgid, libc::SYS_getegid,
    // Time and the machine.
    libc::SYS_clock_gettime, libc::SYS_clock_getres, libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep, libc::SYS_gettimeofday, libc::SYS_getrusage, libc::SYS_getrandom,
    libc::SYS_sysinfo, libc::SYS_uname,
];

#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ALLOWED_ON_ARCHITECTURE: &[c_long] = &[
    libc::SYS_arch_prctl, libc::SYS_access, libc::SYS_readlink, libc::SYS_rename,
    libc::SYS_unlink, libc::SYS_poll,
];
#[cfg(not(target_arch = "x86_64"))]
const ALLOWED_ON_ARCHITECTURE: &[c_long] = &[];

/// Every other call fails with ENOSYS. Then glibc uses `clone` instead of `clone3`, whose flags a
/// filter cannot read, and `abort` ends with SIGSEGV.
pub fn filter() -> Result<BpfProgram, BackendError> {
    let only_if = |index, operator, value| {
        let condition = SeccompCondition::new(index, SeccompCmpArgLen::Dword, operator, value)?;
        Ok::<_, BackendError>(vec![SeccompRule::new(vec![condition])?])
    };
    let thread = libc::CLONE_THREAD as u64;
    let mut file_controls = only_if(1, SeccompCmpOp::Le, libc::F_SETFL as u64)?;
    file_controls.extend(only_if(1, SeccompCmpOp::Eq, libc::F_DUPFD_CLOEXEC as u64)?);
    let conditional = [
        // No process that could outlive the task.
        (libc::SYS_clone, only_if(0, SeccompCmpOp::MaskedEq(thread), thread)?),
        // Only its own limits.
        (libc::SYS_prlimit64, only_if(0, SeccompCmpOp::Eq, 0)?),
        // Not F_SETOWN, which sends signals to another process.
        (libc::SYS_fcntl, file_controls),
    ];
    let always = ALLOWED.iter().chain(ALLOWED_ON_ARCHITECTURE).map(|call| (*call, Vec::new()));
    SeccompFilter::new(
        always.chain(conditional).collect(),
        SeccompAction::Errno(libc::ENOSYS as u32),
        SeccompAction::Allow,
        std::env::consts::ARCH.try_into()?,
    )?
    .try_into()
}
