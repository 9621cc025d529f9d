//! The clock of leases: CLOCK_BOOTTIME, which continues while the machine is suspended and cannot
//! be set.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

pub fn lease_clock() -> ClockId {
    ClockId::CLOCK_BOOTTIME
}

/// An instant on CLOCK_BOOTTIME, in nanoseconds since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the current time. The clock exists on every supported Linux; if reading it failed,
    /// all leases would count as expired.
    pub fn now() -> Self {
        clock_gettime(lease_clock()).map_or(Self(u64::MAX), |time| Self(0).after(time.into()))
    }

    /// Adds `duration`, and saturates on overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time since `earlier`, or zero if that is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn now_is_on_the_clock_that_nobody_sets() {
        let before = Instant::now().0 / 1_000_000_000;
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let seconds: u64 = uptime.split('.').next().unwrap().parse().unwrap();
        let after = Instant::now().0 / 1_000_000_000;
        assert!((before..=after).contains(&seconds));
    }
}
