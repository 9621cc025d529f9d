//! Decides what happens on a kernel without Landlock.

use std::{env, ptr};

use anyhow::ensure;
use nix::libc::{self, SYS_landlock_create_ruleset};

/// With the value 1, this variable accepts a kernel without Landlock. It has no effect on others.
pub const OPT_IN_VARIABLE: &str = "VP_ALLOW_NO_LANDLOCK";

/// How much of the sandbox applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confinement {
    Complete,
    /// A confined process can use all files that its user can.
    WithoutLandlock,
}

impl Confinement {
    /// Finds out what this kernel offers.
    ///
    /// # Errors
    /// It has no Landlock, and the user has not accepted that through [`OPT_IN_VARIABLE`].
    pub fn check() -> anyhow::Result<Self> {
        if has_landlock() {
            return Ok(Self::Complete);
        }

        ensure!(
            env::var_os(OPT_IN_VARIABLE).is_some_and(|value| value == "1"),
            "Landlock is not available, so a malicious video or function could read and change \
             your files. It needs Linux 5.13 or newer with `landlock` in the boot option `lsm`, \
             and in a container a runtime that allows it. To process only files that you trust, \
             on your own computer, run: export {OPT_IN_VARIABLE}=1"
        );
        Ok(Self::WithoutLandlock)
    }

    /// What a command should tell its user before it starts.
    pub fn notice(self) -> Option<&'static str> {
        match self {
            Self::Complete => None,
            Self::WithoutLandlock => Some(
                "note: without Landlock, the sandbox does not protect your files from a malicious \
                 video or function",
            ),
        }
    }
}

/// Whether the kernel has Landlock, and no container's seccomp profile denies it.
pub fn has_landlock() -> bool {
    const GET_VERSION: u32 = 1;

    let no_rules = ptr::null::<u8>();
    // SAFETY: with this flag, the call reads no memory and only returns Landlock's version.
    unsafe { libc::syscall(SYS_landlock_create_ruleset, no_rules, 0_usize, GET_VERSION) >= 1 }
}
