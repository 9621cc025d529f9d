//! Reports the steps of starting and stopping a region.

use std::time::{Duration, Instant};

/// Progress of `up` and `down`; the names of steps are stable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Started {
        step: &'static str,
    },
    /// A step has succeeded. `changed` is false if there was nothing to do.
    Done {
        step: &'static str,
        took: Duration,
        changed: bool,
    },
    /// The region starts despite this record.
    Damaged(vp_store::Damaged),
}

/// Receives the progress.
pub type Report<'a> = &'a mut (dyn FnMut(Progress) + Send);

/// A step whose progress is reported.
pub(super) struct Step {
    name: &'static str,
    began: Instant,
}

impl Step {
    pub(super) fn begin(progress: Report<'_>, name: &'static str) -> Self {
        progress(Progress::Started { step: name });
        Self { name, began: Instant::now() }
    }

    pub(super) fn done(self, progress: Report<'_>, changed: bool) {
        progress(Progress::Done { step: self.name, took: self.began.elapsed(), changed });
    }
}
