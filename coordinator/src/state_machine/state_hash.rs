//! Hashes of a member's state at log indexes, and their comparison with the others'. Under load
//! members are rarely at the same index, so each also keeps the hashes at checkpoints that all of
//! them pass. `controllers::divergence` compares from time to time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, PoisonError},
};

use serde::Serialize;
use tokio::sync::watch;
use vp_cluster::ClusterState;
use vp_proto::v1::IdentifyResponse;

use crate::raft::peers::{Hashed, StateHash};

/// Encodes plain values, which cannot fail. If it failed nevertheless, the panic would stop the
/// member: an empty snapshot must not replace the cluster's state.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_else(|error| panic!("the state cannot be encoded: {error}"))
}

/// The number of log entries between checkpoints, which must be the same in all binaries.
const CHECKPOINT_INTERVAL: u64 = 256;
/// How many checkpoints are kept. Two members have one in common unless they are further apart.
const MAX_CHECKPOINTS: usize = 8;

/// A log index, the state at it, and the checkpoints passed on the way.
pub type Reached = (u64, Arc<ClusterState>, HashHistory);

/// Returns the first 8 bytes of the SHA-256 of the state's snapshot.
pub fn hash(state: &ClusterState) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, &encode(state));
    digest.as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// The hashes at the newest checkpoints.
#[derive(Clone, Default)]
pub struct HashHistory {
    /// Checkpoints up to this index are known. It is `None` if the state came from a snapshot.
    known_to: Option<u64>,
    kept: VecDeque<(u64, u64)>,
}

impl HashHistory {
    /// Records that the state at `index` is `state`, and that it has not changed since the last
    /// call (entries in between were empty).
    pub fn pass(&mut self, index: u64, state: &ClusterState) {
        let checkpoint = index - index % CHECKPOINT_INTERVAL;
        if checkpoint > self.known_to.unwrap_or(index.saturating_sub(1)) {
            if self.kept.len() == MAX_CHECKPOINTS {
                self.kept.pop_front();
            }
            self.kept.push_back((checkpoint, hash(state)));
        }
        self.known_to = Some(index);
    }
}

/// Returns a closure that hashes the latest published state on demand, once for each index.
pub fn latest(reached: watch::Receiver<Reached>) -> StateHash {
    let last = Mutex::new((0, 0));
    Arc::new(move || {
        // `reached` is not borrowed while hashing, because the Raft thread would wait.
        let (index, state, checkpoints) = reached.borrow().clone();
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        if index != last.0 || index == 0 {
            *last = (index, hash(&state));
        }
        Hashed { last: *last, checkpoints: checkpoints.kept.into() }
    })
}

/// The result of a comparison, ordered by severity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreement {
    /// Nobody at the same index differs, and these members agree.
    Consistent(Vec<u64>),
    /// These members differ from this one, without a majority for either state.
    Inconclusive(Vec<u64>),
    /// A majority that includes this member contradicts these.
    PeersDiverged(Vec<u64>),
    /// A majority agrees on another state than this member's.
    SelfDiverged(Vec<u64>),
}

/// Compares this member's (index, hash) with the others' (id, index, hash), of `members` in all.
/// Other indexes are ignored.
pub fn compare_at(own: (u64, u64), others: &[(u64, u64, u64)], members: usize) -> Agreement {
    let (same, differ): (Vec<_>, Vec<_>) = others
        .iter()
        .filter(|(_, index, _)| *index == own.0)
        .partition(|(_, _, hash)| *hash == own.1);
    let ids = |of: &[&(u64, u64, u64)]| of.iter().map(|(id, ..)| *id).collect::<Vec<u64>>();
    if differ.is_empty() {
        return Agreement::Consistent(ids(&same));
    }
    if same.len() + 1 > members / 2 {
        return Agreement::PeersDiverged(ids(&differ));
    }
    for (_, _, hash) in &differ {
        let allies: Vec<_> = differ.iter().copied().filter(|other| other.2 == *hash).collect();
        if allies.len() > members / 2 {
            return Agreement::SelfDiverged(ids(&allies));
        }
    }
    Agreement::Inconclusive(ids(&differ))
}

/// One member's hashes by log index.
pub type ByIndex = BTreeMap<u64, u64>;

pub fn by_index(hashed: &Hashed) -> ByIndex {
    hashed.checkpoints.iter().copied().chain([hashed.last]).collect()
}

pub fn hashes_by_index(answer: &IdentifyResponse) -> ByIndex {
    let checkpoints =
        answer.checkpoints.iter().map(|checkpoint| (checkpoint.index, checkpoint.hash)).collect();
    by_index(&Hashed { last: (answer.applied, answer.state_hash), checkpoints })
}

/// Compares this member's hashes with the others', each at the newest index that both have. Returns
/// the worst result and its index; if all agree, the oldest index compared.
pub fn compare(own: &ByIndex, others: &[(u64, ByIndex)], members: usize) -> (u64, Agreement) {
    let newest =
        |hashes: &ByIndex| hashes.keys().rev().find(|index| own.contains_key(index)).copied();
    let indexes: BTreeSet<u64> = others.iter().filter_map(|(_, hashes)| newest(hashes)).collect();
    let mut agree = BTreeSet::new();
    let mut worst: Option<(Agreement, u64)> = None;
    for &index in &indexes {
        // Members that were compared at a newer index count here as well, because they may complete
        // the majority.
        let at_index: Vec<(u64, u64, u64)> = others
            .iter()
            .filter_map(|(id, hashes)| Some((*id, index, *hashes.get(&index)?)))
            .collect();
        match compare_at((index, own[&index]), &at_index, members) {
            Agreement::Consistent(ids) => agree.extend(ids),
            result => worst = worst.max(Some((result, index))),
        }
    }
    match worst {
        Some((result, index)) => (index, result),
        None => (
            indexes.first().copied().unwrap_or_default(),
            Agreement::Consistent(agree.into_iter().collect()),
        ),
    }
}

#[cfg(test)]
mod tests {
    use vp_cluster::{Command, EventKind};

    use super::*;
    use crate::{
        raft::Machine,
        state_machine::{ClusterMachine, Entry},
    };

    #[test]
    fn only_equal_indexes_are_compared_and_a_majority_decides_who_is_wrong() {
        type Answers = &'static [(u64, u64, u64)];
        let cases: [(&str, Answers, usize, Agreement); 9] = [
            ("all the same", &[(2, 9, 1), (3, 9, 1)], 3, Agreement::Consistent(vec![2, 3])),
            ("nobody answers", &[], 3, Agreement::Consistent(vec![])),
            ("others are elsewhere", &[(2, 8, 5), (3, 10, 5)], 3, Agreement::Consistent(vec![])),
            ("one differs", &[(2, 9, 5), (3, 9, 1)], 3, Agreement::PeersDiverged(vec![2])),
            (
                "one of five differs",
                &[(2, 9, 5), (3, 9, 1), (4, 9, 1), (5, 8, 1)],
                5,
                Agreement::PeersDiverged(vec![2]),
            ),
            (
                "one differs, one is elsewhere",
                &[(2, 9, 5), (3, 8, 5)],
                3,
                Agreement::Inconclusive(vec![2]),
            ),
            ("both differ, alike", &[(2, 9, 5), (3, 9, 5)], 3, Agreement::SelfDiverged(vec![2, 3])),
            ("all three differ", &[(2, 9, 5), (3, 9, 6)], 3, Agreement::Inconclusive(vec![2, 3])),
            ("two of five", &[(2, 9, 5), (3, 9, 5)], 5, Agreement::Inconclusive(vec![2, 3])),
        ];
        for (name, others, members, wanted) in cases {
            assert_eq!(compare_at((9, 1), others, members), wanted, "{name}");
        }
    }

    fn note(text: &str) -> Vec<u8> {
        let command = Command::RecordEvent { subject: text.to_owned(), event: EventKind::BrakeOff };
        serde_json::to_vec(&Entry { unix_ms: 5, request: None, command }).unwrap()
    }

    #[test]
    fn equal_logs_give_equal_hashes_and_a_snapshot_keeps_them() {
        let run = |texts: &[&str]| {
            let (mut machine, _, reached) = ClusterMachine::new();
            for (index, text) in (1..).zip(texts) {
                machine.apply(index, &note(text));
                machine.batch_done(index);
            }
            (latest(reached)().last, machine.snapshot())
        };
        let (first, snapshot) = run(&["a", "b"]);
        assert_eq!(run(&["a", "b"]).0, first);
        assert_eq!(first.0, 2);
        assert_ne!(run(&["a", "c"]).0.1, first.1);
        let (mut restored, _, reached) = ClusterMachine::new();
        restored.restore(&snapshot).unwrap();
        restored.batch_done(2);
        assert_eq!(latest(reached)().last, first);
    }

    /// Applies `indexes` in batches of `batch`. The entry at 512 is empty, so no machine has a hash
    /// there; the one at `odd` differs from the other members'.
    fn apply(
        machine: &mut ClusterMachine,
        indexes: std::ops::RangeInclusive<u64>,
        batch: u64,
        odd: u64,
    ) {
        let last = *indexes.end();
        for index in indexes {
            if index != 512 {
                machine.apply(index, &note(if index == odd { "odd" } else { "even" }));
            }
            if index.is_multiple_of(batch) || index == last {
                machine.batch_done(index);
            }
        }
    }

    /// Returns the hashes of a member that has applied everything up to `last`.
    fn member(last: u64, batch: u64, odd: u64) -> ByIndex {
        let (mut machine, _, reached) = ClusterMachine::new();
        apply(&mut machine, 1..=last, batch, odd);
        by_index(&latest(reached)())
    }

    #[test]
    fn members_that_never_stand_at_one_index_when_they_are_asked_are_compared_all_the_same() {
        let own = member(600, 7, 0);
        assert_eq!(own.keys().copied().collect::<Vec<_>>(), [256, 512, 600]);
        let further = member(700, 700, 0);
        let behind = member(530, 9, 0);
        let diverged = member(690, 11, 300);
        assert_eq!(
            compare(&own, &[(2, further.clone()), (3, behind.clone())], 3),
            (512, Agreement::Consistent(vec![2, 3]))
        );
        assert_eq!(
            compare(&own, &[(2, diverged.clone()), (3, behind.clone())], 3),
            (512, Agreement::PeersDiverged(vec![2]))
        );
        assert_eq!(
            compare(&own, &[(2, diverged.clone())], 3),
            (512, Agreement::Inconclusive(vec![2]))
        );
        assert_eq!(
            compare(&diverged, &[(1, own.clone()), (3, behind)], 3),
            (512, Agreement::SelfDiverged(vec![1, 3]))
        );
        // A member that is behind is compared at its own latest index.
        assert_eq!(
            compare(&own, &[(2, member(300, 7, 0)), (3, further)], 3),
            (256, Agreement::Consistent(vec![2, 3]))
        );
        assert_eq!(
            compare(&member(299, 7, 0), &[(2, diverged)], 3),
            (256, Agreement::Consistent(vec![2]))
        );
        // A member without checkpoints is compared at its latest index.
        let old = BTreeMap::from([(512, own[&512])]);
        assert_eq!(
            compare(&own, &[(2, old), (3, BTreeMap::from([(601, 1)]))], 3),
            (512, Agreement::Consistent(vec![2]))
        );
    }

    #[test]
    fn of_several_verdicts_the_gravest_counts() {
        let own = ByIndex::from([(256, 1), (512, 1), (600, 1)]);
        let at = |pairs: &[(u64, u64)]| pairs.iter().copied().collect::<ByIndex>();
        // One member agrees at the latest index; its older checkpoint shows that the third has
        // diverged.
        let others = [(2, at(&[(256, 1), (600, 1)])), (3, at(&[(256, 9)]))];
        assert_eq!(compare(&own, &others, 3), (256, Agreement::PeersDiverged(vec![3])));
        let others = [(2, at(&[(512, 9)])), (3, at(&[(512, 9), (600, 9)]))];
        assert_eq!(compare(&own, &others, 3), (512, Agreement::SelfDiverged(vec![2, 3])));
        // Members that agree at the newest common index agree, whatever differed before.
        assert_eq!(
            compare(&own, &[(2, at(&[(256, 9), (512, 1)]))], 3),
            (512, Agreement::Consistent(vec![2]))
        );
        assert_eq!(compare(&own, &[], 3), (0, Agreement::Consistent(vec![])));
    }
}
