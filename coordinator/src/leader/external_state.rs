//! What the leader observes of EC2, volumes, ZooKeeper and Kafka within one term. The controllers
//! write it, and the control loop reads it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use vp_cluster::{
    Alarm, AlarmKind, Doubts, ExternalText, Gate, MemberId, NodeId, Observations,
    alarms::{AlarmTracker, S3Probes},
    exits::ExitLimits,
    recovery_events::SlotStarts,
};

/// The leader's memory about alarms, for one term.
#[derive(Default)]
pub struct AlarmMemory {
    pub tracker: AlarmTracker,
    /// Why the last attempt to save a snapshot has failed, if it has.
    pub snapshot_error: Option<ExternalText>,
    /// `vpctl alarms test` raises an alarm for one round, which the tracker then keeps firing.
    pub is_test_requested: bool,
    /// The writes of the status record that have failed in a row.
    pub s3_writes: S3Probes,
    pub s3_reads: S3Probes,
    pub stalled_queues: Vec<Alarm>,
}

/// EC2 calls fail or are throttled now and then, so only a failure that lasts is an alarm.
pub const EC2_ALARM_DELAY_MS: u64 = 15_000;

#[derive(Default)]
pub struct ExternalState {
    inner: Mutex<ExternalSnapshot>,
}

#[derive(Default)]
pub struct ExternalSnapshot {
    /// The input of the decisions. Of each node it contains only EC2's state.
    pub observed: Observations,
    /// Nodes that EC2's latest answer did not list. This is no proof, but only these nodes can be
    /// confirmed as terminated by a person.
    pub unlisted: BTreeSet<NodeId>,
    /// Since when the calls to EC2 have been failing, and the last error.
    pub ec2_failing_since: Option<(u64, String)>,
    /// The number of core nodes in the last round, and when it last grew.
    pub nodes: usize,
    pub joined_ms: u64,
    pub slot_starts: SlotStarts,
    pub exit_limits: ExitLimits,
    pub alarms: AlarmMemory,
    /// The coordinators that answered last time, or `None` before they are first asked.
    pub answering: Option<Vec<MemberId>>,
    /// What those have said about their checks.
    pub coordinator_doubts: BTreeMap<MemberId, Doubts>,
    /// What the change of the coordinators' group waits for.
    pub coordinator_gates: Vec<Gate>,
    /// A new coordinator instance asks to join, so its predecessor is looked up in EC2 at once.
    pub coordinator_waits: bool,
}

impl ExternalState {
    pub fn lock(&self) -> MutexGuard<'_, ExternalSnapshot> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clears everything, because a new term makes its own observations.
    pub fn begin_term(&self) {
        *self.lock() = ExternalSnapshot::default();
    }

    /// Returns the alarm, once EC2 has not answered for [`EC2_ALARM_DELAY_MS`].
    pub fn ec2_alarm(&self, now_ms: u64) -> Option<AlarmKind> {
        let (since_ms, error) = self.lock().ec2_failing_since.clone()?;
        let failing_ms = now_ms.saturating_sub(since_ms);
        let seconds = failing_ms / 1000;
        let error = ExternalText::new(error);
        (failing_ms >= EC2_ALARM_DELAY_MS).then_some(AlarmKind::Ec2Unavailable { seconds, error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_of_ec2_is_an_alarm() {
        let external = ExternalState::default();
        assert_eq!(external.ec2_alarm(90_000), None);
        external.lock().ec2_failing_since = Some((10_000, "connection refused".to_owned()));
        assert_eq!(external.ec2_alarm(24_999), None);
        let error = ExternalText::new("connection refused");
        assert_eq!(
            external.ec2_alarm(52_000),
            Some(AlarmKind::Ec2Unavailable { seconds: 42, error })
        );
        external.begin_term();
        assert_eq!(external.ec2_alarm(90_000), None);
    }
}
