//! The group of coordinators: member ids that are never reused, replacement after proof, and the
//! order of membership changes.
mod checks;
mod resize;

use std::collections::BTreeSet;

use crate::fixture::{apply_next, coordinators as slots, entry};
use vp_cluster::{
    ClusterState, Command, CoordinatorChange, MemberId, MemberState, Rejection,
    apply::{coordinators, version::LATEST},
    coordinators::{
        membership::{self, GONE_AFTER_MS, ObservedGroup, ObservedPeer, Step},
        restore,
    },
};

/// The state, and what is observed of the Raft group.
struct Group {
    state: ClusterState,
    observed: ObservedGroup,
}

fn ids<const N: usize>(list: [u64; N]) -> BTreeSet<MemberId> {
    list.into_iter().map(MemberId).collect()
}

fn change(promote: BTreeSet<MemberId>, remove: BTreeSet<MemberId>) -> Step {
    Step::Change { promote, remove }
}

fn identified(member: u64, instance: &str, max_apply_version: u32) -> CoordinatorChange {
    CoordinatorChange::Identified {
        member: MemberId(member),
        instance: instance.into(),
        max_apply_version,
    }
}

impl Group {
    /// Member 1 leads, and all members answer.
    fn of(count: u32) -> Self {
        let state = coordinators::build_first_state(slots(1..=count), LATEST);
        let observed = ObservedGroup { leader: MemberId(1), ..ObservedGroup::default() };
        let mut group = Self { state, observed };
        for member in 1..=u64::from(count) {
            group.observed.voters.insert(MemberId(member));
            group.observe(member, true, 0);
            group.ok(identified(member, &format!("i-{member}"), LATEST));
        }
        group
    }

    fn apply(&mut self, change: CoordinatorChange) -> Result<(), Rejection> {
        apply_next(&mut self.state, &Command::Coordinators(change))
    }

    fn ok(&mut self, change: CoordinatorChange) {
        self.apply(change).expect("accepted");
    }

    /// An instance with an empty disk asks for a member id.
    fn join(&mut self, slot: u32, instance: &str) -> Result<u64, Rejection> {
        let instance = instance.into();
        let max_apply_version = LATEST;
        self.apply(CoordinatorChange::Join { slot, instance, max_apply_version })?;
        Ok(self.state.coordinators.last_member.0)
    }

    fn observe(&mut self, member: u64, active: bool, behind: u64) {
        let silent_ms = if active { 0 } else { GONE_AFTER_MS };
        self.observed.peers.insert(MemberId(member), ObservedPeer { active, behind, silent_ms });
    }

    /// EC2 reports the member's instance as terminated.
    fn terminated(&mut self, member: u64) {
        self.observe(member, false, 0);
        self.ok(CoordinatorChange::Fenced { member: MemberId(member) });
    }

    fn members(&self) -> BTreeSet<MemberId> {
        self.state.coordinators.members.keys().copied().collect()
    }

    /// What the leader observes. It is not among its own peers.
    fn seen_by_leader(&self) -> ObservedGroup {
        let mut observed = self.observed.clone();
        observed.peers.remove(&observed.leader);
        observed
    }

    fn next(&self) -> Option<Step> {
        membership::next(&self.state.coordinators, &self.seen_by_leader()).0
    }

    /// The gates, if no step is due.
    fn gates(&self) -> String {
        let (step, gates) = membership::next(&self.state.coordinators, &self.seen_by_leader());
        assert_eq!(step, None);
        let gates = gates.iter().map(|gate| format!("{}: {:?}", gate.subject, gate.reason));
        gates.collect::<Vec<_>>().join("; ")
    }

    /// Executes all steps that are due and returns them.
    fn settle(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(step) = self.next() {
            let ObservedGroup { voters, learners, peers, .. } = &mut self.observed;
            match &step {
                Step::AddLearner(id) => {
                    learners.insert(*id);
                    peers.entry(*id).or_insert(ObservedPeer { active: true, ..Default::default() });
                }
                Step::Change { promote, remove } => {
                    voters.extend(promote);
                    voters.retain(|id| !remove.contains(id));
                    learners.retain(|id| !promote.contains(id) && !remove.contains(id));
                    assert!(voters.len() % 2 == 1, "an even number of voters after {step:?}");
                }
                Step::LeaveJoint => {}
            }
            entry(&mut self.state, |state, index| {
                coordinators::record_membership(state, index, voters, learners);
            });
            steps.push(step);
            assert!(steps.len() < 20, "it never settles: {steps:?}");
        }
        steps
    }
}

#[test]
fn a_terminated_coordinator_is_replaced_by_a_learner_in_one_change() {
    let mut group = Group::of(3);
    assert_eq!(group.gates(), "");
    group.terminated(2);
    assert_eq!(group.gates(), "coordinator 2: ReplacementMissing { member: MemberId(2) }");
    assert_eq!(group.join(2, "i-new"), Ok(4));
    assert_eq!(group.settle(), [Step::AddLearner(MemberId(4)), change(ids([4]), ids([2]))]);
    assert_eq!(group.observed.voters, ids([1, 3, 4]));
    assert_eq!(group.members(), group.observed.voters);
    let mut members = group.state.coordinators.members.values();
    assert!(members.all(|member| member.state == MemberState::Voter));
}

#[test]
fn a_coordinator_is_not_replaced_before_its_instance_is_terminated() {
    let mut group = Group::of(3);
    group.observe(2, false, 0);
    let slot = 2;
    let member = MemberId(2);
    let instance = Some("i-2".into());
    let refused = Err(Rejection::MemberAlive { slot, member, instance });
    assert_eq!(group.join(2, "i-new"), refused);
    assert_eq!(group.join(2, "i-2"), refused, "a voter with an empty disk would vote twice");
    group.terminated(2);
    assert_eq!(group.join(2, "i-new"), Ok(4));
}

#[test]
fn a_member_id_is_given_to_one_instance_with_one_disk() {
    let mut group = Group::of(3);
    assert_eq!(
        group.apply(identified(2, "i-other", LATEST)),
        Err(Rejection::OtherInstance { member: MemberId(2) })
    );
    group.ok(identified(2, "i-2", LATEST));
    group.terminated(2);
    assert_eq!(group.join(2, "i-new"), Ok(4));
    // It loses its disk before it is in the group, and again when it is a learner.
    assert_eq!(group.join(2, "i-new"), Ok(5));
    group.observe(5, true, 1000);
    assert_eq!(group.settle(), [Step::AddLearner(MemberId(5))]);
    assert_eq!(group.join(2, "i-new"), Ok(6));
    assert_eq!(group.next(), Some(change(ids([]), ids([5]))));
    group.settle();
    assert_eq!(group.observed.voters, ids([1, 3, 6]));
    // A group that is restored from a snapshot gives no id of before.
    group.state = restore::restored(group.state, restore::INDEX_STEP, slots(1..=3), 5);
    assert_eq!(group.members(), ids([1, 2, 3]));
    group.terminated(2);
    assert_eq!(group.join(2, "i-newer"), Ok(7));
}

#[test]
fn a_learner_that_never_catches_up_is_replaced_when_it_is_terminated() {
    let mut group = Group::of(3);
    group.terminated(2);
    assert_eq!(group.join(2, "i-a"), Ok(4));
    group.observe(4, true, 1000);
    assert_eq!(group.settle(), [Step::AddLearner(MemberId(4))]);
    assert_eq!(group.gates(), "coordinator 2: MemberBehind { member: MemberId(4) }");
    assert!(matches!(group.join(2, "i-b"), Err(Rejection::MemberAlive { .. })));
    group.terminated(4);
    assert_eq!(group.settle(), [change(ids([]), ids([4]))]);
    assert_eq!(group.join(2, "i-b"), Ok(5));
    // This one is terminated before the group has added it.
    group.terminated(5);
    assert_eq!(group.next(), None);
    // The entry of an earlier leader has added it.
    group.observed.learners.insert(MemberId(5));
    assert_eq!(group.next(), Some(change(ids([]), ids([5]))));
}

#[test]
fn a_change_needs_a_reachable_majority_afterwards() {
    let mut group = Group::of(3);
    group.terminated(2);
    group.join(2, "i-new").expect("accepted");
    group.observe(3, false, 0);
    assert_eq!(group.settle().len(), 2, "two of 1, 3 and 4 are reachable");
    let mut group = Group::of(5);
    group.terminated(4);
    group.terminated(5);
    group.observe(2, false, 0);
    group.observe(3, false, 0);
    group.join(4, "i-new").expect("accepted");
    group.settle();
    assert_eq!(
        group.gates(),
        "coordinator 4: NoMajorityAfterChange { active: 2, voters: 5 }; \
         coordinator 5: ReplacementMissing { member: MemberId(5) }"
    );
}

#[test]
fn a_joint_configuration_is_left_before_anything_else() {
    let mut group = Group::of(3);
    group.terminated(2);
    group.join(2, "i-new").expect("accepted");
    group.observed.joint = true;
    assert_eq!(group.next(), Some(Step::LeaveJoint));
}

#[test]
fn a_new_apply_version_comes_into_force_when_every_member_supports_it() {
    let mut group = Group::of(3);
    let raise = Command::RaiseApplyVersion { to: LATEST + 1 };
    for member in 1..=3 {
        assert!(apply_next(&mut group.state, &raise).is_err());
        group.ok(identified(member, &format!("i-{member}"), LATEST + 1));
    }
    apply_next(&mut group.state, &raise).expect("accepted");
    assert_eq!(group.state.apply_version, LATEST + 1);

    group.terminated(3);
    let too_old = Rejection::ReleaseTooOld { supports: LATEST, current: LATEST + 1 };
    assert_eq!(group.join(3, "i-old"), Err(too_old));
    let max_apply_version = LATEST + 1;
    group.ok(CoordinatorChange::Join { slot: 3, instance: "i-new".into(), max_apply_version });
}

/// The member whose instance the leader terminates because it does not answer.
fn to_terminate(group: &Group) -> Option<u64> {
    let member = membership::to_terminate(&group.state.coordinators, &group.seen_by_leader());
    member.map(|member| member.0)
}

/// Member 4 is a learner that replaces the terminated member 2. It has never answered.
#[test]
fn a_voter_or_learner_that_does_not_answer_is_terminated_if_all_others_do() {
    let mut learner = Group::of(3);
    learner.terminated(2);
    learner.join(2, "i-a").expect("accepted");
    learner.observe(4, false, 0);
    learner.settle();
    for (mut group, member) in [(Group::of(3), 2), (learner, 4)] {
        group.observe(member, true, 0);
        assert_eq!(to_terminate(&group), None);
        group.observe(member, false, 0);
        assert_eq!(to_terminate(&group), Some(member));
        group.observed.peers.entry(MemberId(member)).or_default().silent_ms -= 1;
        assert_eq!(to_terminate(&group), None, "it may come back");
        group.observe(member, false, 0);
        group.observe(3, false, 0);
        assert_eq!(to_terminate(&group), None, "the fault may be here");
        group.observe(3, true, 0);
        group.terminated(member);
        assert_eq!(to_terminate(&group), None, "it is terminated already");
    }
}

#[test]
fn no_member_is_terminated_in_a_pair_or_in_a_joint_configuration() {
    let changes: [fn(&mut Group); 2] =
        [|group| group.observed.voters = ids([1, 2]), |group| group.observed.joint = true];
    for change in changes {
        let mut group = Group::of(3);
        group.observe(2, false, 0);
        assert_eq!(to_terminate(&group), Some(2));
        change(&mut group);
        assert_eq!(to_terminate(&group), None);
    }
}
