//! The initial state of a cluster, which may be restored from a saved snapshot.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfState, Snapshot};
use vp_cluster::{
    ClusterState, CoordinatorSlot, NodeId,
    apply::coordinators,
    coordinators::restore::{self, INDEX_STEP, TERM_STEP},
};
use vp_common::snapshot::{parse, sha256};

use super::record::{ClusterRecord, RecordError, RecordStore, Restored};
use crate::{raft::storage::Applied, state_machine::encode};

#[derive(Debug, thiserror::Error)]
pub enum SavedSnapshotError {
    #[error(transparent)]
    Store(#[from] RecordError),
    #[error("there is no snapshot {0}")]
    Missing(String),
    #[error("the snapshot {key} is damaged: {reason}")]
    Damaged { key: String, reason: String },
    #[error("the snapshot belongs to cluster '{found}', not to '{wanted}'")]
    OtherCluster { found: String, wanted: String },
}

/// Builds the initial state, which has the same bytes for every founder of an incarnation.
pub async fn build_first(
    store: &impl RecordStore,
    cluster: &str,
    record: &ClusterRecord,
) -> Result<Snapshot, SavedSnapshotError> {
    let slots: BTreeMap<u32, CoordinatorSlot> = record.founders.clone();
    let (index, term, mut state) = match &record.restored {
        None => (1, 1, coordinators::build_first_state(slots, record.apply_version)),
        Some(restored) => load(store, cluster, restored, slots).await?,
    };

    for member in state.coordinators.members.values_mut() {
        let disk = record.disks.get(&member.slot);
        member.instance = disk.map(|disk| NodeId(disk.instance_id.clone()));
        // No disk can ever have the id of an absent founder, so its successor needs no other proof.
        member.fenced = disk.is_none();
    }

    let voters = record.founders.keys().map(|number| u64::from(*number));
    Ok(initial(voters, index, term, encode(&state)))
}

/// Builds the snapshot with which the logs of a group's first `voters` begin.
pub fn initial(
    voters: impl IntoIterator<Item = u64>,
    index: u64,
    term: u64,
    state: Vec<u8>,
) -> Snapshot {
    let conf = ConfState { voters: voters.into_iter().collect(), ..ConfState::default() };
    Applied { index, term, conf, state }.into()
}

async fn load(
    store: &impl RecordStore,
    cluster: &str,
    restored: &Restored,
    slots: BTreeMap<u32, CoordinatorSlot>,
) -> Result<(u64, u64, ClusterState), SavedSnapshotError> {
    let key = &restored.key;
    let (bytes, _) =
        store.get(key).await?.ok_or_else(|| SavedSnapshotError::Missing(key.clone()))?;
    let damaged =
        |reason: &str| SavedSnapshotError::Damaged { key: key.clone(), reason: reason.to_owned() };
    if sha256(&bytes) != restored.sha256 {
        return Err(damaged("its hash differs from the one in the cluster record"));
    }
    let (header, state) = parse(&bytes).map_err(|reason| damaged(&reason))?;
    if header.cluster != cluster {
        return Err(SavedSnapshotError::OtherCluster {
            found: header.cluster,
            wanted: cluster.to_owned(),
        });
    }
    let state: ClusterState =
        serde_json::from_slice(state).map_err(|error| damaged(&error.to_string()))?;
    let index = raise(header.index, INDEX_STEP, restored.times);
    let term = raise(header.term, TERM_STEP, restored.times);
    Ok((index, term, restore::restored(state, index, slots, restored.unix_ms)))
}

/// Raises an index or a term by one step for each restore. The steps that it already contains are
/// not added again, because it would otherwise double with every restore and soon overflow.
fn raise(value: u64, step: u64, restores: u64) -> u64 {
    let missing_steps = restores.saturating_sub(value / step).max(1);
    value.saturating_add(step.saturating_mul(missing_steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restore_is_one_step_above_the_last_whichever_snapshot_it_uses() {
        for (saved, restores, raised) in [(7, 1, 107), (107, 2, 207), (7, 3, 307), (2907, 30, 3007)]
        {
            assert_eq!(raise(saved, 100, restores), raised);
        }
    }
}
