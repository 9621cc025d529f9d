//! State shared by the agent's two threads: the control thread writes the report, the session
//! thread sends it; both use the leases. Locks are held only to copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::sync::{Notify, watch};
use vp_common::checks::Checks;
use vp_proto::v1;

use crate::lease::Leases;
use crate::slot::Slot;

/// The content of the next heartbeat.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub slots: Vec<v1::SlotObservation>,
    /// The slots that this agent holds and has not released, with their generations.
    pub pairs: BTreeSet<(Slot, u64)>,
    /// These releases are stored on disk, and each heartbeat repeats them.
    pub released: Vec<v1::SlotGeneration>,
    /// The slots with a watchdog to renew, and its generation.
    pub watchdogs: BTreeMap<Slot, u64>,
    pub measures: v1::NodeMeasures,
}

#[derive(Default)]
pub struct Shared {
    report: Mutex<Report>,
    leases: Mutex<Leases>,
    /// Counts the starts of a slot's process after the first, by role.
    pub restarts: Family<[(&'static str, String); 1], Counter>,
    /// Counts the liveness probes without a good answer.
    pub failed_liveness_probes: Counter,
    /// The session thread passes the newest desired set to the control thread here.
    pub desired: watch::Sender<Option<Arc<v1::Desired>>>,
    /// What the metadata service announces for this instance.
    pub notice: watch::Sender<v1::Notice>,
    /// These have threads of their own, because a disk that hangs also stops the control thread.
    pub checks: Checks,
    pub wake: Arc<Notify>,
    /// Wakes the session thread when the report has changed.
    pub reported: Notify,
}

impl Shared {
    pub fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
