//! How long a node may send no heartbeat.

/// How much slower an agent's clock may run than the leader's, per thousand. A slow agent ends its
/// lease late, so the leader waits longer. NTP keeps clocks well below 0.5; 10 allows for a bad
/// oscillator.
pub const DRIFT_PERMILLE: u64 = 10;
/// The time between reading the leader's clock and sending an acknowledgement.
pub const MARGIN_MS: u64 = 250;

/// A node is expired after this time without a heartbeat, because all its leases have ended.
pub fn expired_after_ms(lease_ms: u64) -> u64 {
    let drift_ms = lease_ms.saturating_mul(DRIFT_PERMILLE) / 1000;
    lease_ms.saturating_add(drift_ms).saturating_add(MARGIN_MS)
}

/// After this time without a heartbeat a node is suspect and counts for the brake. It is shorter
/// than [`expired_after_ms`], so that nodes that fail together are counted together.
pub fn suspected_after_ms(lease_ms: u64) -> u64 {
    lease_ms / 2
}
