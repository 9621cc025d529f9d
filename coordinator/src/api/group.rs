//! The status of the coordinators' group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::{sync::Mutex, time::Instant};
use vp_cluster::{ClusterState, CoordinatorSlot, MemberId, MemberState};
use vp_proto::{status::CoordinatorStatus, v1};

use super::{limits::ASKED_EVERY, wire::wire_code};
use crate::{leader::Leader, raft::peers::identify, trust::Trust};

/// Cached answers of the other coordinators: concurrent callers share one request to each, and its
/// answers are reused for [`ASKED_EVERY`].
pub struct Others {
    trust: Arc<Trust>,
    last: Mutex<Option<(Instant, Answers)>>,
}

type Answers = BTreeMap<String, Option<v1::IdentifyResponse>>;

impl Others {
    pub fn new(trust: Arc<Trust>) -> Self {
        Self { trust, last: Mutex::default() }
    }

    async fn ask(&self, cluster_id: &str, addresses: &BTreeSet<String>) -> Answers {
        // The lock is held during the requests, so that concurrent callers share the answers.
        let mut last = self.last.lock().await;
        if let Some((asked_at, answers)) = &*last
            && asked_at.elapsed() < ASKED_EVERY
            && answers.keys().eq(addresses)
        {
            return answers.clone();
        }
        let requests = addresses.iter().map(|address| async {
            (address.clone(), identify(&self.trust, address, cluster_id).await)
        });
        let answers = futures::future::join_all(requests).await.into_iter().collect::<Answers>();
        *last = Some((Instant::now(), answers.clone()));
        answers
    }
}

pub async fn coordinators(
    leader: &Leader,
    others: &Others,
    state: &ClusterState,
) -> Vec<CoordinatorStatus> {
    let group = &state.coordinators;
    let other_slots = group
        .slots
        .iter()
        .filter(|(number, _)| group.of_slot(**number).is_some_and(|(id, _)| id != leader.member));
    let answers = others
        .ask(&leader.cluster_id, &other_slots.map(|(_, slot)| slot.address.clone()).collect())
        .await;
    group
        .slots
        .iter()
        .map(|(number, slot)| describe_coordinator(leader, &answers, state, *number, slot))
        .collect()
}

/// Returns the number of the coordinator that a member serves as.
pub fn find_number(state: &ClusterState, member: u64) -> Option<u64> {
    state.coordinators.members.get(&MemberId(member)).map(|member| u64::from(member.slot))
}

fn describe_coordinator(
    leader: &Leader,
    answers: &Answers,
    state: &ClusterState,
    number: u32,
    slot: &CoordinatorSlot,
) -> CoordinatorStatus {
    let mut status = CoordinatorStatus {
        id: u64::from(number),
        address: slot.address.clone(),
        zone: slot.zone.0.clone(),
        ..CoordinatorStatus::default()
    };
    let Some((id, member)) = state.coordinators.of_slot(number) else { return status };
    status.member = Some(id.0);
    status.state = Some(wire_code(member.state));
    status.leader = id.0 == leader.raft.status().leader;
    status.instance = member.instance.as_ref().map(ToString::to_string);
    if id == leader.member {
        status.reachable = true;
        status.applied = Some(leader.raft.status().applied);
        status.instance = Some(leader.settings.instance_id.clone());
    } else if let Some(Some(answer)) = answers.get(&slot.address) {
        // A successor with another id may already answer at this address. A learner does not count
        // yet.
        status.reachable =
            answer.id == id.0 && answer.diverged_at == 0 && member.state == MemberState::Voter;
        status.applied = (answer.applied != 0).then_some(answer.applied);
    }
    status
}
