//! The brake stops the leader from declaring nodes lost when many stop sending heartbeats together.
//! The cause is then more likely on the coordinators' side. Silent nodes (suspect, expired or lost)
//! are counted for each group alone, in all zones together and in each:
//!
//! ```text
//! most nodes of the group        on for the whole group
//! most nodes of a zone           on for that zone
//! all nodes of a zone            the zone is lost, if its coordinators do not answer either and no
//!                                other zone is over the limit; otherwise on for that zone
//! ```
//!
//! A confirmed termination and a stop that the agent reports move slots also while the brake is on:
//! they do not depend on missing heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use super::lease_timing::expired_after_ms;
use crate::model::{BrakeHistory, Group, NodeId, Observations, Zone, place};

/// The brake is on when at least this many nodes, and more than [`BRAKE_PERCENT`] of a group or
/// of its nodes in a zone, are silent.
pub const BRAKE_NODES: usize = 3;
pub const BRAKE_PERCENT: usize = 55;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Brake {
    #[default]
    Off,
    /// In these zones a node is declared lost or terminated only if an operator confirmed that it
    /// is down.
    On {
        group: Group,
        silent: usize,
        of: usize,
        /// This is empty if the brake is on for the whole group.
        zones: Vec<Zone>,
    },
}

impl Brake {
    /// Explains why the brake is on, if it is.
    pub fn reason(&self) -> Option<String> {
        let Self::On { group, silent, of, zones } = self else { return None };
        Some(format!("{silent} of {of} nodes of {} became suspect together", place(group, zones)))
    }
}

/// The silent nodes of each zone. Nodes that an operator confirmed as down are not counted.
#[derive(Debug, Default)]
pub(crate) struct ZoneCounts<'a> {
    group: Group,
    zones: BTreeMap<&'a Zone, ZoneCount<'a>>,
}

#[derive(Debug, Default)]
struct ZoneCount<'a> {
    silent: Vec<&'a NodeId>,
    of: usize,
}

impl ZoneCount<'_> {
    fn too_many(&self) -> bool {
        too_many(self.silent.len(), self.of)
    }

    fn all(&self) -> bool {
        self.silent.len() == self.of
    }
}

fn too_many(silent: usize, of: usize) -> bool {
    silent >= BRAKE_NODES && silent * 100 > of * BRAKE_PERCENT
}

/// The brake stays on for one full detection time after the limit was last exceeded, because
/// nodes return one after another. Otherwise the last ones would be evicted.
fn in_cooldown(exceeded_ms: Option<u64>, obs: &Observations) -> bool {
    exceeded_ms.is_some_and(|at| obs.elapsed_ms(at) <= expired_after_ms(obs.lease_ms))
}

/// Where the brake is on, and which zones are lost as a whole.
#[derive(Debug, Default)]
pub(crate) struct BlockedZones<'a> {
    everywhere: bool,
    zones: BTreeSet<&'a Zone>,
    pub lost: BTreeSet<&'a Zone>,
}

impl BlockedZones<'_> {
    pub fn contains(&self, zone: &Zone) -> bool {
        self.everywhere || self.zones.contains(zone)
    }
}

impl<'a> ZoneCounts<'a> {
    pub fn of(group: Group) -> Self {
        Self { group, zones: BTreeMap::new() }
    }

    pub fn count(&mut self, node: &'a NodeId, zone: &'a Zone, silent: bool) {
        let count = self.zones.entry(zone).or_default();
        count.of += 1;
        if silent {
            count.silent.push(node);
        }
    }

    /// Lists the silent nodes, in order of zone and id.
    pub fn silent(&self) -> impl Iterator<Item = (&'a Zone, &'a NodeId)> + '_ {
        self.zones
            .iter()
            .flat_map(|(zone, count)| count.silent.iter().map(move |node| (*zone, *node)))
    }

    /// Returns where the brake is on now, with the cool-down.
    pub fn brake(&self, obs: &Observations) -> (BlockedZones<'a>, Brake) {
        let (silent, of) = self.sum(self.zones.keys());
        let mut blocked = self.blocked_now(obs);
        let group = self.group;
        let empty = BrakeHistory::default();
        let history = obs.brake_history.get(&group).unwrap_or(&empty);
        if blocked.everywhere || (silent > 0 && in_cooldown(history.cluster_exceeded_ms, obs)) {
            let brake = Brake::On { group, silent, of, zones: Vec::new() };
            return (BlockedZones { everywhere: true, ..BlockedZones::default() }, brake);
        }
        for (zone, count) in &self.zones {
            let cooling_down = in_cooldown(history.zones_exceeded_ms.get(zone).copied(), obs);
            if cooling_down && !count.silent.is_empty() && !blocked.lost.contains(zone) {
                blocked.zones.insert(*zone);
            }
        }
        if blocked.zones.is_empty() {
            return (blocked, Brake::Off);
        }
        let (silent, of) = self.sum(blocked.zones.iter());
        let zones = blocked.zones.iter().copied().cloned().collect();
        (blocked, Brake::On { group, silent, of, zones })
    }

    /// Returns where the limits are exceeded now.
    fn blocked_now(&self, obs: &Observations) -> BlockedZones<'a> {
        let (silent, of) = self.sum(self.zones.keys());
        let mut blocked =
            BlockedZones { everywhere: too_many(silent, of), ..BlockedZones::default() };
        if blocked.everywhere {
            return blocked;
        }
        for (zone, count) in self.zones.iter().filter(|(_, count)| count.too_many()) {
            if count.all() && self.is_zone_lost(zone, obs) {
                blocked.lost.insert(*zone);
            } else {
                blocked.zones.insert(*zone);
            }
        }
        blocked
    }

    /// Records where the limits are exceeded now, for the cool-down.
    pub fn record(&self, obs: &Observations, history: &mut BrakeHistory) {
        let blocked = self.blocked_now(obs);
        if blocked.everywhere {
            history.cluster_exceeded_ms = Some(obs.now_ms);
        }
        history
            .zones_exceeded_ms
            .extend(blocked.zones.iter().map(|zone| ((*zone).clone(), obs.now_ms)));
    }

    /// Returns the numbers of silent nodes and of all nodes of some zones.
    fn sum<'z>(&self, zones: impl Iterator<Item = &'z &'a Zone>) -> (usize, usize)
    where
        'a: 'z,
    {
        let counts = zones.filter_map(|zone| self.zones.get(*zone));
        counts.fold((0, 0), |(silent, of), count| (silent + count.silent.len(), of + count.of))
    }

    /// Whether a zone with only silent nodes is lost. If a coordinator there answers, the
    /// zone is alive and the network between is broken.
    fn is_zone_lost(&self, zone: &Zone, obs: &Observations) -> bool {
        let answers = obs
            .coordinators
            .iter()
            .any(|coordinator| coordinator.zone == *zone && coordinator.answers);
        let others_are_well =
            self.zones.iter().all(|(other, count)| *other == zone || !count.too_many());
        !answers && others_are_well
    }
}
