//! Limits on speed hold only on a quiet host. So tests have generous deadlines, and
//! `dev/bench/limits.py` runs some of them again with the limits in force.

use std::{env, time::Duration};

use anyhow::ensure;

/// Fails if something took longer than its limit, but only in the benchmark.
pub fn check_limit(what: &str, measured: Duration, limit: Duration) -> anyhow::Result<()> {
    if env::var_os("VP_SPEED_LIMITS").is_none() {
        return Ok(());
    }

    println!("speed: {what}: {} ms of {} ms", measured.as_millis(), limit.as_millis());
    ensure!(measured <= limit, "{what} after {measured:?}, but the limit is {limit:?}");
    Ok(())
}
