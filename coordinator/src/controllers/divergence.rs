//! Detects diverged replicas. Each member compares the hash of its state with the others' at the
//! same log index. A member that a majority contradicts stops, logs an error and reports it in
//! `Identify`, so that `vpctl status` shows it. A diverged member is replaced, not repaired.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tracing::{error, warn};
use vp_cluster::{
    COORDINATORS, Command, CoordinatorChange, EventKind, MemberId, MemberState, Revision,
};
use vp_proto::v1::IdentifyResponse;

use crate::{
    leader::{Leader, doubts::parse_doubts},
    raft::peers::{StateHash, identify},
    state_machine::state_hash::{Agreement, ByIndex, by_index, compare, hashes_by_index},
    trust::Trust,
};

const INTERVAL: Duration = Duration::from_secs(5);

/// Compares for ever, and returns the index at which this member has diverged.
pub async fn run(leader: Arc<Leader>, trust: Arc<Trust>, own: StateHash) -> u64 {
    let leader = &*leader;
    let trust = &*trust;
    let mut alarmed = Vec::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let own = own.clone();
        let Ok(own_hashes) = tokio::task::spawn_blocking(move || own()).await else { continue };
        let state = leader.state();
        let members = &state.coordinators.members;
        // Only voters count, each once and under its own id, because a learner answers at its
        // predecessor's address.
        let voting = members
            .iter()
            .filter(|(id, member)| **id != leader.member && member.state == MemberState::Voter);
        let requests = voting.map(|(id, member)| async move {
            identify(trust, &member.address, &leader.cluster_id)
                .await
                .filter(|answer| answer.id == id.0)
        });
        let answers: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        leader.external.lock().answering =
            Some(answers.iter().map(|answer| MemberId(answer.id)).collect());
        leader.external.lock().coordinator_doubts = answers
            .iter()
            .map(|answer| (MemberId(answer.id), parse_doubts(&answer.doubts)))
            .collect();
        let voters = members.values().filter(|member| member.state == MemberState::Voter).count();
        // A diverged member that has stopped still reports its checkpoints, also those from before
        // it diverged.
        let (stopped, others): (Vec<&IdentifyResponse>, Vec<&IdentifyResponse>) =
            answers.iter().partition(|answer| answer.diverged_at != 0);
        for stopped in stopped {
            record(leader, stopped.id, true, stopped.diverged_at).await;
        }
        let others: Vec<(u64, ByIndex)> =
            others.into_iter().map(|answer| (answer.id, hashes_by_index(answer))).collect();
        let (index, result) = compare(&by_index(&own_hashes), &others, voters);
        match result {
            Agreement::Consistent(agreeing) => {
                alarmed.clear();
                for id in agreeing {
                    record(leader, id, false, index).await;
                }
            }
            Agreement::PeersDiverged(ids) => {
                error!(
                    index, members = ?ids,
                    "coordinators have another state than the majority at the same index"
                );
                for id in ids {
                    record(leader, id, true, index).await;
                }
            }
            Agreement::SelfDiverged(ids) => {
                error!(
                    index, members = ?ids,
                    "this member's state differs from the majority's at the same index"
                );
                record(leader, leader.member.0, true, index).await;
                return index;
            }
            Agreement::Inconclusive(ids) => {
                error!(
                    index, members = ?ids,
                    "coordinators have different states at the same index"
                );
                if alarmed != ids && leader.leads() {
                    let members = ids.iter().copied().map(MemberId).collect();
                    leader
                        .record_event(
                            COORDINATORS,
                            EventKind::StateMismatch { members, index: Revision(index) },
                        )
                        .await;
                    alarmed = ids;
                }
            }
        }
    }
}

/// Records in the log that a member `has_diverged` at `index`, or agrees there. Only the leader
/// does so, and only for changes. An index before the one at which it diverged proves nothing about
/// its current state.
async fn record(leader: &Leader, id: u64, has_diverged: bool, index: u64) {
    let member = MemberId(id);
    let state = leader.state();
    let Some(known) = state.coordinators.members.get(&member) else { return };
    let change = match known.diverged_at {
        None if has_diverged => CoordinatorChange::StateDiverged { member, at: Revision(index) },
        Some(at) if !has_diverged && at.0 < index => CoordinatorChange::StateConsistent { member },
        _ => return,
    };
    if !leader.leads() {
        return;
    }
    if let Err(error) = leader.propose(Command::Coordinators(change)).await {
        warn!(%error, "event not recorded");
    }
}
