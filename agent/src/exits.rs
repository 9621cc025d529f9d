//! Reports of processes that ended although nobody stopped them. The leader makes events of them.

use vp_config::clock::unix_ms;
use vp_proto::v1::{self, exit};

use crate::logs::last_lines;
use crate::settings::Settings;
use crate::slot::Slot;
use crate::supervisor::End;

/// Enough for an error with a short stack trace, and for what systemd logs after it.
const LOG_LINES: usize = 15;

/// The report of an exit that happened just now. `before` is the report of the previous one.
pub fn report(settings: &Settings, slot: &Slot, end: &End, before: Option<&v1::Exit>) -> v1::Exit {
    v1::Exit {
        number: before.map_or(0, |before| before.number).saturating_add(1),
        unix_ms: unix_ms(),
        log: last_lines(settings, slot, LOG_LINES),
        end: match end {
            End::Exited(code) => Some(exit::End::Code(code.cast_unsigned())),
            End::Killed(signal) => Some(exit::End::Signal(signal.to_string())),
            End::LeaseExpired => Some(exit::End::LeaseExpired(true)),
            End::NotStarted(error) => Some(exit::End::NotStarted(error.clone())),
            End::Unknown => None,
        },
    }
}
