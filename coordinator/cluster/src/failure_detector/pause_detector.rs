//! Detects that this coordinator itself was paused. It received no heartbeats during the pause, so
//! the nodes' silence in that time means nothing.

/// Returns the longest normal gap between two ticks, which is the interval of the heartbeats.
pub fn pause_limit_ms(lease_ms: u64) -> u64 {
    (lease_ms / 4).max(500)
}

/// All times are on the leader's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PauseDetector {
    last_tick_ms: Option<u64>,
    running_since_ms: u64,
}

impl PauseDetector {
    /// Records that the process runs. Call it regularly from the runtime that receives the
    /// heartbeats, and never wait for disk or log there, because only a paused or starved process
    /// may miss a tick.
    pub fn record_tick(&mut self, now_ms: u64, lease_ms: u64) -> u64 {
        self.running_since_ms = self.running_since_ms(now_ms, lease_ms);
        self.last_tick_ms = Some(now_ms);
        self.running_since_ms
    }

    /// Returns since when the process has been running without a pause.
    pub fn running_since_ms(&self, now_ms: u64, lease_ms: u64) -> u64 {
        let gap = self.last_tick_ms.map_or(0, |last| now_ms.saturating_sub(last));
        if gap > pause_limit_ms(lease_ms) { now_ms } else { self.running_since_ms }
    }
}
