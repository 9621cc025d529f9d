//! State shared by the agent's two threads: the control thread writes the report, the session
//! thread sends it; both use the leases. Locks are held only to copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::sync::{Notify, watch};
use vp_proto::v1;

use crate::lease::Leases;
use crate::slot::Slot;

/// Content of the next heartbeat.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub slots: Vec<v1::SlotObservation>,
    /// (slot, generation) pairs held by this agent, without released ones.
    pub pairs: BTreeSet<(Slot, u64)>,
    /// Released slots, stored on disk; repeated with each heartbeat.
    pub released: Vec<v1::SlotGeneration>,
    /// Slots with a watchdog to renew, and its generation.
    pub watchdogs: BTreeMap<Slot, u64>,
    pub measures: v1::NodeMeasures,
}

#[derive(Default)]
pub struct Shared {
    report: Mutex<Report>,
    leases: Mutex<Leases>,
    /// Starts of a slot's process after the first, by role.
    pub restarts: Family<[(&'static str, String); 1], Counter>,
    /// Liveness probes without a good answer.
    pub failed_liveness_probes: Counter,
    /// The newest desired set; written by the session thread, read by the control thread.
    pub desired: watch::Sender<Option<Arc<v1::Desired>>>,
    /// What the metadata service announces for this instance.
    pub notice: watch::Sender<v1::Notice>,
    pub wake: Arc<Notify>,
    /// Wakes the session thread: the report changed.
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
