//! The state of one session with the leader. It builds heartbeats, applies acknowledgements and
//! decides when to give up, while `session` finds the leader and handles the stream.

use std::time::Duration;

use vp_proto::v1::{Ack, Doubt, Heartbeat, Released, Welcome, agent_message};

use crate::clock::Instant;
use crate::lease::Renewal;
use crate::shared::Shared;
use crate::slot::Slot;

/// The intervals from the welcome, and the times of the last messages.
pub struct HeartbeatState {
    lease: Duration,
    every: Duration,
    sent: Instant,
    last_ack: Instant,
}

impl HeartbeatState {
    /// Creates the state after a welcome at `now`, whose values are clamped here.
    pub fn new(welcome: &Welcome, now: Instant) -> Self {
        let lease = Duration::from_millis(welcome.lease_ms.clamp(500, 60_000));
        let every =
            Duration::from_millis(welcome.heartbeat_ms).clamp(Duration::from_millis(50), lease / 3);
        Self { lease, every, sent: now, last_ack: now }
    }

    pub fn every(&self) -> Duration {
        self.every
    }

    /// Returns how long heartbeats may stay unacknowledged.
    pub fn patience(&self) -> Duration {
        self.lease / 2
    }

    /// Whether acknowledgements are missing for too long. A leader without a quorum sends none, but
    /// keeps the connection open, while another one may lead.
    pub fn is_over(&self, now: Instant) -> bool {
        now.since(self.last_ack) > self.patience()
    }

    /// Changes may be reported early, but at most four times per interval.
    pub fn may_send_early(&self, now: Instant) -> bool {
        now.since(self.sent) >= self.every / 4
    }

    /// Builds the heartbeat to send at `now`, and the released slots.
    pub fn build_heartbeat(
        &mut self,
        sequence: u64,
        shared: &Shared,
        now: Instant,
    ) -> Vec<agent_message::Body> {
        let report = shared.report().clone();
        self.sent = now;
        // This precedes the sending, because a deadline may be too early but never too late.
        shared.leases().sent(sequence, now, report.pairs);
        let notice = (*shared.notice.borrow()).into();
        let doubts = Doubt::list(&shared.checks);
        let measures = Some(report.measures);
        let heartbeat = Heartbeat { sequence, slots: report.slots, measures, notice, doubts };
        let released = report
            .released
            .into_iter()
            .map(|slot| agent_message::Body::Released(Released { slot: Some(slot) }));
        std::iter::once(agent_message::Body::Heartbeat(heartbeat)).chain(released).collect()
    }

    /// Renews leases from an acknowledgement received at `now`.
    pub fn handle_ack(&mut self, ack: &Ack, shared: &Shared, now: Instant) -> Vec<Renewal> {
        self.last_ack = now;
        let renewed: Vec<(Slot, u64)> = ack
            .renewed
            .iter()
            .filter_map(|pair| Some((Slot::try_from(pair.slot.as_ref()?).ok()?, pair.generation)))
            .collect();
        shared.leases().acknowledged(ack.sequence, &renewed, self.lease)
    }
}
