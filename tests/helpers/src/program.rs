//! A running binary: its output goes to a log, and it is killed when dropped.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// One running binary.
pub struct Program {
    child: Child,
}

impl Program {
    /// Starts `command`; what it says is appended to `log`.
    ///
    /// # Errors
    /// The log cannot be written or the binary not started.
    pub fn start(mut command: Command, log: &Path) -> anyhow::Result<Self> {
        let log_file = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("opening {}", log.display()))?;
        let errors = log_file.try_clone()?;
        let child = command.stdin(Stdio::null()).stdout(log_file).stderr(errors).spawn();
        Ok(Self {
            child: child
                .with_context(|| format!("starting {}", command.get_program().display()))?,
        })
    }

    /// Its process number.
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Sends a signal; one that has ended already gets none.
    pub fn signal(&self, signal: Signal) {
        let _ = kill(self.pid(), signal);
    }

    /// Whether it still runs.
    pub fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Its exit status in words once it has ended.
    pub fn ended(&mut self) -> Option<String> {
        self.child.try_wait().ok().flatten().map(|status| status.to_string())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
