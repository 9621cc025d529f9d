//! Disaster recovery: the first state of a new group of coordinators that starts from a snapshot.
//!
//! The old group may have continued after the snapshot. So the Raft index, the term and all
//! generations are raised beyond the values that it can have reached.

use std::collections::BTreeMap;

use crate::{
    apply::Events,
    model::{
        COORDINATORS, ClusterState, CoordinatorSlot, Coordinators, EventKind, Generation, Revision,
    },
};

/// How far index and term are raised. The old group would need four months for it at 100,000
/// entries a second.
pub const INDEX_STEP: u64 = 1 << 40;
pub const TERM_STEP: u64 = 1 << 20;

/// Builds the first state of the new group. `index` is the snapshot's index plus [`INDEX_STEP`].
/// Each holder keeps its slots under a new generation, so agents and sinks refuse any other holder
/// of a slot.
pub fn restored(
    mut state: ClusterState,
    index: u64,
    slots: BTreeMap<u32, CoordinatorSlot>,
    unix_ms: u64,
) -> ClusterState {
    state.revision = Revision(index);
    let last_member = state.coordinators.last_member;
    state.coordinators = Coordinators::founded(slots, state.apply_version);
    state.coordinators.last_member = state.coordinators.last_member.max(last_member);
    let mut moved = 0;
    for slot in state.slots.values_mut().filter(|slot| slot.holder.is_some()) {
        slot.generation = Generation(index);
        moved += 1;
    }
    let mut events = Events::new(state.revision, unix_ms);
    events.record(COORDINATORS, EventKind::ClusterRestored { slots: moved });
    events.commit(&mut state);
    state
}
