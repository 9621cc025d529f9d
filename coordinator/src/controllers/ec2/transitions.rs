//! Finds the volumes that stay `attaching` or `detaching` for too long.

use std::collections::BTreeMap;

use vp_aws::ec2::Volume;
use vp_cluster::NodeId;

/// The time for each step. An attachment or a detachment normally takes seconds.
const TRANSITION_TIMEOUT_MS: u64 = 60_000;

/// The attachments and detachments that are in progress.
#[derive(Default)]
pub(super) struct Transitions {
    by_volume: BTreeMap<String, Transition>,
    /// How often any of them has missed a deadline.
    pub timeouts: usize,
}

struct Transition {
    instance: String,
    deadline_ms: u64,
    has_timed_out: bool,
}

pub(super) struct StuckVolume {
    pub id: String,
    pub instance: NodeId,
    pub needs_force: bool,
}

impl Transitions {
    /// Takes EC2's latest answer, and returns the volumes for which the next step is due.
    pub fn find_stuck(&mut self, volumes: &[Volume], now_ms: u64) -> Vec<StuckVolume> {
        let mut previous = std::mem::take(&mut self.by_volume);
        let deadline_ms = now_ms + TRANSITION_TIMEOUT_MS;

        let mut stuck = Vec::new();
        for volume in volumes.iter().filter(|volume| !volume.settled) {
            let Some(instance) = &volume.attached_to else { continue };
            let mut transition = match previous.remove(&volume.id) {
                Some(known) if known.instance == *instance => known,
                _ => Transition { instance: instance.clone(), deadline_ms, has_timed_out: false },
            };
            if now_ms >= transition.deadline_ms {
                stuck.push(StuckVolume {
                    id: volume.id.clone(),
                    instance: NodeId(instance.clone()),
                    needs_force: transition.has_timed_out,
                });
                transition.deadline_ms = deadline_ms;
                transition.has_timed_out = true;
                self.timeouts += 1;
            }
            self.by_volume.insert(volume.id.clone(), transition);
        }
        stuck
    }
}
