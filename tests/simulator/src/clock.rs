//! Inaccurate clocks: each machine's CLOCK_BOOTTIME runs a little fast or slow, and its wall clock
//! may jump. True time, which no machine knows, is in microseconds since the start of the run.

use nix::time::ClockId;
use vp_agent::clock::{Instant, lease_clock};
use vp_testkit::random::Random;

/// True time, µs.
pub type Time = u64;

pub const MS: Time = 1000;
pub const SECOND: Time = 1_000_000;

/// The largest error of a clock, parts per million. Two clocks differ by less than
/// `failure_detector::DRIFT_PERMILLE`.
const MAX_ERROR_PPM: u64 = 4900;

/// The clocks of one machine.
pub struct MachineClock {
    since: Time,
    /// CLOCK_BOOTTIME at `since`.
    boot_ns: u64,
    /// How many microseconds it counts in a true second.
    speed: u64,
    /// The wall clock minus CLOCK_BOOTTIME.
    wall_offset_ns: u64,
}

impl MachineClock {
    pub fn new(now: Time, random: &mut Random) -> Self {
        let boot_ns = random.below(1_000_000) * 1_000_000;
        let mut clock = Self { since: now, boot_ns, speed: 0, wall_offset_ns: 0 };
        clock.disturb(now, random);
        clock
    }

    /// From now on it runs at another speed. The wall clock jumps by up to two hours.
    pub fn disturb(&mut self, now: Time, random: &mut Random) {
        self.boot_ns = self.boot_ns(now);
        self.since = now;
        self.speed = SECOND - MAX_ERROR_PPM + random.below(2 * MAX_ERROR_PPM);
        self.wall_offset_ns = (1_700_000_000_000 + random.below(7_200_000)) * 1_000_000;
    }

    /// CLOCK_BOOTTIME.
    pub fn boot_ns(&self, now: Time) -> u64 {
        self.boot_ns + (now - self.since) * self.speed / 1000
    }

    pub fn wall_ns(&self, now: Time) -> u64 {
        self.boot_ns(now) + self.wall_offset_ns
    }

    /// The time on the clock that the agent uses for leases.
    pub fn instant(&self, now: Time) -> Instant {
        let is_boot_time = lease_clock() == ClockId::CLOCK_BOOTTIME;
        Instant(if is_boot_time { self.boot_ns(now) } else { self.wall_ns(now) })
    }

    /// The true time at which [`Self::instant`] reaches `instant`, or the next microsecond.
    pub fn time_of(&self, now: Time, instant: Instant) -> Time {
        let ahead_ns = instant.since(self.instant(now)).as_nanos() as u64;
        now + ahead_ns * 1000 / self.speed + 1
    }
}
