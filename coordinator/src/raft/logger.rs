//! Forwards raft-rs's slog messages to tracing, without their key-value lists, because the message
//! text contains what matters.

use slog::{Drain, Level, OwnedKVList, Record};

struct Tracing;

impl Drain for Tracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), slog::Never> {
        // This is formatted only if enabled, because raft-rs logs every message at debug level.
        let detail = record.msg();
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(%detail, "raft"),
            Level::Warning => tracing::warn!(%detail, "raft"),
            _ => tracing::debug!(%detail, "raft"),
        }
        Ok(())
    }
}

pub fn logger() -> slog::Logger {
    slog::Logger::root(Tracing, slog::o!())
}
