//! Handles a disk that refuses the agent's state, for example because it is full: when to retry,
//! when to warn, and what the heartbeat reports. Until a write succeeds, the agent accepts no new
//! assignments and releases no slots. `control` does the writing.

use std::time::Duration;

use vp_proto::v1;

use crate::clock::Instant;
use crate::durable::FileError;
use crate::slot::Slot;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct PersistError {
    message: String,
    /// The slots of the desired set that the agent could not accept because of the error.
    slots: Vec<v1::SlotGeneration>,
}

impl PersistError {
    /// `set` is the desired set that could not be stored, if there was one.
    pub fn new(error: &FileError, set: Option<&v1::Desired>) -> Self {
        let named = |wanted: &v1::Assignment| {
            Some(Slot::try_from(wanted.slot.as_ref()?).ok()?.at(wanted.generation))
        };
        let slots = set.iter().flat_map(|set| &set.assignments).filter_map(named).collect();
        Self {
            message: format!("the agent's state cannot be stored: {} ({error})", error.source),
            slots,
        }
    }
}

#[derive(Debug)]
struct Refusal {
    error: PersistError,
    tried: Instant,
    warned: Instant,
}

#[derive(Debug, Default)]
pub struct Disk {
    refusal: Option<Refusal>,
}

impl Disk {
    /// Whether the agent may write at `now`. While writes fail, it tries only once a second.
    pub fn is_due(&self, now: Instant) -> bool {
        self.refusal.as_ref().is_none_or(|refusal| now.since(refusal.tried) >= RETRY_INTERVAL)
    }

    /// Whether the last write has failed.
    pub fn is_unwritable(&self) -> bool {
        self.refusal.is_some()
    }

    /// Records the result of a write at `now`.
    pub fn record_write(&mut self, error: Option<PersistError>, now: Instant) {
        let before = self.refusal.take();
        let Some(error) = error else {
            if before.is_some() {
                tracing::info!("the agent's state can be stored again");
            }
            return;
        };
        let warned = before
            .map(|before| before.warned)
            .filter(|warned| now.since(*warned) < WARNING_INTERVAL);
        if warned.is_none() {
            tracing::warn!(
                reason = error.message,
                "the agent continues with the state it has stored before"
            );
        }
        self.refusal = Some(Refusal { error, tried: now, warned: warned.unwrap_or(now) });
    }

    /// Adds the failure to the report of every slot, including slots that the agent could not
    /// accept.
    pub fn annotate(&self, slots: &mut Vec<v1::SlotObservation>) {
        let Some(Refusal { error, .. }) = &self.refusal else { return };
        for wanted in &error.slots {
            if !slots.iter().any(|slot| slot.slot == wanted.slot) {
                let slot = wanted.slot.clone();
                let generation = wanted.generation;
                slots.push(v1::SlotObservation {
                    slot,
                    generation,
                    phase: v1::Phase::Waiting as i32,
                    ..v1::SlotObservation::default()
                });
            }
        }
        for slot in slots {
            let rest =
                if slot.message.is_empty() { String::new() } else { format!("; {}", slot.message) };
            slot.message = format!("{}{rest}", error.message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> FileError {
        FileError {
            what: "write",
            path: "/agent/desired.pb".into(),
            source: std::io::Error::from_raw_os_error(28),
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    #[test]
    fn a_disk_that_refuses_is_tried_again_a_second_later_and_a_good_one_always() {
        let mut disk = Disk::default();
        assert!(disk.is_due(at(5)));
        disk.record_write(Some(PersistError::new(&full(), None)), at(5));
        assert!(!disk.is_due(at(5)) && disk.is_due(at(6)));
        disk.record_write(None, at(6));
        assert!(disk.is_due(at(6)));
    }
}
