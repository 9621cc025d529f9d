//! The rules of `docs/operating/roles/zookeeper.md`. Each test must fail if its rule is removed.
use std::collections::BTreeMap;

use crate::fixture::{Fixture, slot, spec, spec_with};
use vp_cluster::{
    Action, Alarm, AlarmKind, Command, GateReason, Phase, RoleName,
    alarms::record_unhealthy,
    ensembles::{
        start_gates,
        zookeeper::{self, JoinMode, Reconfig},
    },
    health::serving,
    reconcile,
};

const SEED: &str = include_str!("../../../roles/zookeeper/seed.cfg.j2");
const START: &str = include_str!("../../../roles/zookeeper/start.sh.j2");

fn zookeeper() -> RoleName {
    "zookeeper".into()
}

/// zookeeper-1 lost its disk. Member 4 replaces member 1 and is not healthy yet.
fn replaced() -> Fixture {
    let mut s = Fixture::healthy();
    s.lose_disk("zookeeper-1");
    s.stop_and_plan("zookeeper-1");
    s.attach_volume("zookeeper-1");
    s
}

/// Three members vote, and five are wanted. The two new ones are not healthy yet.
fn growing() -> Fixture {
    let mut s = Fixture::healthy();
    s.join("i-6", "c");
    s.join("i-7", "a");
    s.scale("zookeeper", 5);
    s.apply_plan();
    s.attach_volume("zookeeper-4");
    s.attach_volume("zookeeper-5");
    s
}

/// As [`growing`], and both new members are in sync.
fn grown() -> Fixture {
    let mut s = growing();
    s.start("zookeeper-4");
    s.start("zookeeper-5");
    s
}

/// Five members vote, and three are wanted.
fn shrinking() -> Fixture {
    let mut s = grown();
    s.reconfigure().expect("both are added");
    s.scale("zookeeper", 3);
    s
}

/// zookeeper-4 and zookeeper-5 are stopped one after the other, and removed.
fn remove_surplus(s: &mut Fixture) {
    let [four, five] = ["zookeeper-4", "zookeeper-5"].map(slot);
    assert_eq!(s.apply_plan(), [Action::Release { slot: four.clone() }]);
    let actions = [Action::Release { slot: five.clone() }, Action::RemoveSlot { slot: four }];
    assert_eq!(s.stop_and_plan("zookeeper-4"), actions);
    assert_eq!(s.stop_and_plan("zookeeper-5"), [Action::RemoveSlot { slot: five }]);
}

/// The change of the member list that is due.
fn next(s: &Fixture) -> Option<Reconfig> {
    zookeeper::next(&s.state, &s.obs, &zookeeper())
}

/// The members that the next change removes, and those that it adds.
fn next_ids(s: &Fixture) -> Option<(Vec<u32>, Vec<u32>)> {
    next(s).map(|change| (change.remove, change.add.into_iter().map(|(id, _)| id).collect()))
}

/// Why a change of the member list is blocked. `reconcile` must report it.
fn blocked_by(s: &Fixture) -> GateReason {
    assert_eq!(next(s), None);
    let gate = zookeeper::blocked_change(&s.state, &s.obs, &zookeeper()).expect("a gate");
    assert!(reconcile::reconcile(&s.state, &s.obs).gates.contains(&gate));
    gate.reason
}

/// How a member starts, the voters of its member list, and the observers.
fn start(s: &Fixture, id: &str) -> Option<(JoinMode, Vec<u32>, Vec<u32>)> {
    let (join, list) = zookeeper::start_list(&s.state, &s.obs, &slot(id))?;
    let (voters, observers): (Vec<_>, Vec<_>) = list.into_iter().partition(|(.., votes)| *votes);
    let [voters, observers] =
        [voters, observers].map(|list| list.into_iter().map(|(member, ..)| member).collect());
    Some((join, voters, observers))
}

#[test]
fn rule_1_reconfig_is_enabled_for_an_authenticated_user_and_acls_are_checked() {
    for line in ["reconfigEnabled=true", "standaloneEnabled=false", "superUser=admin"] {
        assert!(SEED.lines().any(|actual| actual == line), "{line}");
    }
    assert!(!SEED.contains("skipACL") && !START.contains("skipACL"));
}

#[test]
fn rule_2_a_new_member_starts_with_the_committed_list_and_itself_as_the_only_observer() {
    let voters = vec![1, 2, 3];
    let observer = |id| Some((JoinMode::Observer, voters.clone(), vec![id]));
    assert_eq!(start(&replaced(), "zookeeper-1"), observer(4));
    let mut s = grown();
    assert_eq!(start(&s, "zookeeper-4"), observer(4));
    assert_eq!(start(&s, "zookeeper-5"), observer(5));
    // With one voter the two new members would be a quorum of five.
    s.obs.zookeeper = None;
    assert_eq!(["zookeeper-4", "zookeeper-5"].map(|id| start(&s, id)), [None, None]);
    assert!(start_gates::check(&s.state, &s.obs, &slot("zookeeper-4")).is_some());
    assert_eq!(start(&s, "zookeeper-1"), Some((JoinMode::Member, voters, vec![])));
}

#[test]
fn rule_2_a_new_member_that_restarts_before_it_was_added_gets_the_current_list() {
    let mut s = replaced();
    s.start("zookeeper-1");
    s.set_phase("zookeeper-1", Phase::Starting);
    s.zookeeper().voters.insert(2, "elsewhere".into());
    let (join, list) =
        zookeeper::start_list(&s.state, &s.obs, &slot("zookeeper-1")).expect("a list");
    assert_eq!((join, list[1].1.as_str()), (JoinMode::Observer, "elsewhere"));
    assert!(START.contains("rm -f \"$run\"/zoo.cfg*"), "the list of an earlier start is removed");
}

#[test]
fn rule_3_one_command_replaces_a_voter_when_the_new_member_is_in_sync() {
    let mut s = replaced();
    assert_eq!(next(&s), None, "it is not in sync");
    s.set_phase("zookeeper-1", Phase::Healthy);
    assert_eq!(next_ids(&s), Some((vec![1], vec![4])));
    assert_eq!(next(&s).expect("due").if_version, s.zookeeper().version);
    assert_eq!(zookeeper::find_removed(&s.state, &s.obs), []);
    // The old member is removed even if no slot has its id any more.
    let mut forgotten = s.clone();
    forgotten.slot_mut("zookeeper-1").retired_member = None;
    assert_eq!(next_ids(&forgotten), Some((vec![1], vec![4])));
    s.reconfigure();
    let removed = Command::MemberRemoved { slot: slot("zookeeper-1"), member_id: 1 };
    assert_eq!(zookeeper::find_removed(&s.state, &s.obs), [removed]);
}

#[test]
fn rule_3_three_voters_never_become_four_but_two_become_three() {
    let mut s = growing();
    s.start("zookeeper-4");
    assert_eq!(blocked_by(&s), GateReason::SecondJoinerMissing { voters: 3 });
    let mut s = Fixture::healthy();
    let mut two = s.zookeeper().voters.clone();
    two.remove(&1);
    s.set_voters(two);
    assert_eq!(next_ids(&s), Some((vec![], vec![1])));
}

#[test]
fn rule_3_a_member_keeps_its_id_only_with_its_disk() {
    let mut s = Fixture::healthy();
    s.stop_and_plan("zookeeper-1");
    assert_eq!(s.slot("zookeeper-1").member_id, 1);
    let s = replaced();
    let server = s.slot("zookeeper-1");
    assert_eq!((server.member_id, server.retired_member), (4, Some(1)));
    assert!(START.contains("-Dzookeeper.db.autocreate=false"));
}

#[test]
fn rule_3_a_voter_that_moved_is_listed_with_its_new_address() {
    let mut s = Fixture::healthy();
    s.zookeeper().voters.insert(2, "at-i-99".into());
    let change = next(&s).expect("due");
    assert_eq!((change.remove, change.add), (vec![], vec![(2, "at-i-4".to_owned())]));
    let mut lost = s.clone();
    let mut draining = s.clone();
    lost.lose("i-4");
    draining.drain("i-4");
    assert!(next(&draining).is_some(), "it may have no other node to go to");
    s.set_phase("zookeeper-1", Phase::Unhealthy);
    s.set_phase("zookeeper-3", Phase::Unhealthy);
    assert_eq!([lost, s].map(|s| next(&s)), [None, None]);
}

#[test]
fn rule_4_a_removed_member_is_stopped_only_after_a_write_with_the_new_list() {
    let mut s = shrinking();
    assert_eq!(s.plan(), [], "they vote");
    s.reconfigure().expect("both are removed");
    s.zookeeper().active_version -= 1;
    assert_eq!(s.plan(), [], "the new list is committed and not active");
    s.assert_gate("EnsembleConfigNotActive");
    s.zookeeper().active_version += 1;
    assert!(s.releases("zookeeper-4"));
}

#[test]
fn rule_4_a_surplus_slot_without_a_holder_is_kept_while_its_member_votes() {
    let mut s = shrinking();
    s.fence(&s.holder("zookeeper-5").0);
    s.apply_plan();
    assert_eq!(s.slot("zookeeper-5").holder, None);
    s.assert_gate("subject: \"zookeeper-5\", reason: MemberVotes { member: 5 }");
}

#[test]
fn rule_5_a_listed_observer_is_removed_first_and_then_added_as_a_voter() {
    let mut s = replaced();
    s.set_phase("zookeeper-1", Phase::Healthy);
    s.zookeeper().observers.insert(4);
    assert_eq!(next_ids(&s), Some((vec![4], vec![])));
    s.zookeeper().observers.clear();
    assert_eq!(next_ids(&s), Some((vec![1], vec![4])));
}

#[test]
fn rule_6_after_255_the_lowest_id_that_is_neither_listed_nor_retired_is_used() {
    let mut s = replaced();
    s.state.ensembles.get_mut(&zookeeper()).expect("bootstrapped").last_member = 255;
    s.lose_disk("zookeeper-2");
    s.stop("zookeeper-2");
    // Only its slot still knows of 1.
    s.set_voters([2, 3, 5].map(|member| (member, "an address".to_owned())).into());
    s.apply_plan();
    assert_eq!(s.slot("zookeeper-2").member_id, 6, "4 is a new member, and the others are listed");
}

#[test]
fn rule_7_only_a_founder_that_never_ran_creates_a_new_database() {
    let mut s = Fixture::of(spec(), "abcab");
    s.apply_plan();
    s.ok(zookeeper::bootstrap(&s.state, &zookeeper()).expect("due"));
    let mode = |s: &Fixture| start(s, "zookeeper-1").expect("a list").0;
    assert_eq!(mode(&s), JoinMode::Founder);
    s.attach_volume("zookeeper-1");
    s.start("zookeeper-1");
    assert_eq!(mode(&s), JoinMode::Member);
    assert_eq!(mode(&replaced()), JoinMode::Observer);
    assert!(START.contains("{% if params.initialize == \"true\" -%}"));
}

#[test]
fn rule_7_a_late_founder_waits_while_another_founder_has_no_node() {
    let mut s = Fixture::healthy();
    s.slot_mut("zookeeper-3").initialized = false;
    for (id, waits) in [("zookeeper-1", false), ("zookeeper-2", true)] {
        s.stop(id);
        let gate = start_gates::check(&s.state, &s.obs, &slot("zookeeper-3"));
        assert_eq!(gate.is_some(), waits, "{id} has no node");
    }
}

#[test]
fn rule_8_an_ensemble_that_the_log_has_exists_even_if_no_member_is_reachable() {
    let mut s = Fixture::healthy();
    s.obs.slots.clear();
    s.obs.zookeeper = None;
    assert_eq!(zookeeper::bootstrap(&s.state, &zookeeper()), None);
    let members = BTreeMap::from([(slot("zookeeper-1"), 9)]);
    s.refuses(Command::EnsembleBootstrapped { role: zookeeper(), members }, "EnsembleFounded");
    let member = Some((JoinMode::Member, vec![1, 2, 3], vec![]));
    assert_eq!(start(&s, "zookeeper-1"), member);
    assert_eq!(start_gates::check(&s.state, &s.obs, &slot("zookeeper-1")), None);
    // The list was never read.
    let ensemble = s.state.ensembles.get_mut(&zookeeper()).expect("bootstrapped");
    ensemble.voters.clear();
    ensemble.addresses.clear();
    assert_eq!(start(&s, "zookeeper-1"), member);
}

#[test]
fn rule_8_a_voter_that_moved_replaces_the_list_only_if_no_majority_is_where_it_was() {
    let mut s = Fixture::healthy();
    s.obs.zookeeper = None;
    let moved = |s: &mut Fixture, member| {
        let ensemble = s.state.ensembles.get_mut(&zookeeper()).expect("bootstrapped");
        ensemble.addresses.insert(member, "at-i-99".into());
    };
    moved(&mut s, 1);
    assert_eq!(start(&s, "zookeeper-1"), None, "the other two will list its new address");
    assert_eq!(start(&s, "zookeeper-2").expect("a list").0, JoinMode::Member);
    moved(&mut s, 2);
    assert_eq!(start(&s, "zookeeper-1"), None, "the members still report that they serve");
    s.stop("zookeeper-3");
    ["zookeeper-1", "zookeeper-2"].iter().for_each(|id| s.set_phase(id, Phase::Unhealthy));
    let expected = (JoinMode::MemberWithoutQuorum, vec![1, 2, 3], vec![]);
    assert_eq!(start(&s, "zookeeper-1"), Some(expected));
    assert!(START.contains("{% if params.join == \"member-without-quorum\" %}"));
}

#[test]
fn rule_8_a_voter_that_moved_replaces_the_list_if_those_that_stayed_elect_no_leader_in_time() {
    for stayer in [Phase::Backoff, Phase::Unhealthy] {
        let mut s = Fixture::healthy();
        s.obs.zookeeper = None;
        let ensemble = s.state.ensembles.get_mut(&zookeeper()).expect("bootstrapped");
        ensemble.addresses.insert(1, "at-i-99".into());
        s.set_phase("zookeeper-1", Phase::Waiting);
        s.set_phase("zookeeper-2", stayer);
        s.set_phase("zookeeper-3", Phase::Unhealthy);
        let before = s.obs.clone();
        record_unhealthy(&s.state, &before, &mut s.obs.unhealthy_since_ms);

        s.wait(zookeeper::ELECTION_DEADLINE_MS - 1);
        assert_eq!(start(&s, "zookeeper-1"), None);
        s.wait(1);
        assert_eq!(start(&s, "zookeeper-1").expect("a list").0, JoinMode::MemberWithoutQuorum);

        s.silence([4, 5]);
        assert_eq!(start(&s, "zookeeper-1"), None, "the unknown members may be a quorum");
    }
}

#[test]
fn no_voter_moves_until_the_replacement_of_another_one_votes() {
    let mut s = replaced();
    s.start("zookeeper-1");
    let zone = s.zone_of("zookeeper-2");
    s.join("i-6", &zone.0);
    s.request_move("zookeeper-2", None, false);
    assert!(!s.releases("zookeeper-2"));

    s.reconfigure().expect("the replacement gets its vote");
    assert!(s.releases("zookeeper-2"));
}

#[test]
fn rule_8_the_version_of_a_corrected_list_stays_in_its_epoch_after_a_restore() {
    let generation = vp_cluster::coordinators::restore::INDEX_STEP + 7;
    let line = START.lines().find(|line| line.contains("version=$(")).expect("a version");
    let line = line.replace("{{ slot.generation }}", &generation.to_string());

    let script = format!("epoch=3; {line}; echo $version");
    let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
    assert_eq!(output.stdout, b".3f0000007\n");
}

#[test]
fn rule_8_a_list_from_members_without_a_quorum_is_committed_again() {
    let mut s = Fixture::healthy();
    s.zookeeper().version = 0x3_f000_0007;
    let change = next(&s).expect("due");
    assert_eq!((change.remove, change.add), (vec![], vec![(1, "at-i-3".to_owned())]));
    s.zookeeper().version = 0x4_0000_0007;
    assert_eq!(next(&s), None);
}

#[test]
fn rule_8_the_member_list_has_addresses_and_no_names() {
    let s = Fixture::healthy();
    let (_, list) = zookeeper::start_list(&s.state, &s.obs, &slot("zookeeper-1")).expect("a list");
    let addresses: Vec<_> = list.iter().map(|(_, address, _)| address).collect();
    assert_eq!(addresses, ["at-i-3", "at-i-4", "at-i-5"]);
}

#[test]
fn rule_9_three_voters_become_five_in_one_command_and_five_become_three() {
    let mut s = grown();
    assert_eq!(next_ids(&s), Some((vec![], vec![4, 5])));
    s.reconfigure();
    assert_eq!(next(&s), None);
    s.scale("zookeeper", 3);
    s.set_phase("zookeeper-2", Phase::Unhealthy);
    assert_eq!(blocked_by(&s), GateReason::ExtraVoter { waits_for: slot("zookeeper-2") });
    s.set_phase("zookeeper-2", Phase::Healthy);
    assert_eq!(next_ids(&s), Some((vec![4, 5], vec![])));
    s.reconfigure();
    remove_surplus(&mut s);
    assert_eq!((s.state.slots_of(&zookeeper()).count(), s.plan()), (3, vec![]));
}

#[test]
fn rule_9_new_members_that_do_not_start_can_be_removed_again_and_their_ids_are_not_reused() {
    let mut s = growing();
    ["zookeeper-4", "zookeeper-5"].iter().for_each(|id| s.set_phase(id, Phase::Starting));
    s.scale("zookeeper", 3);
    let mut unhealthy = s.clone();
    unhealthy.set_phase("zookeeper-1", Phase::Unhealthy);
    assert_eq!(unhealthy.plan(), [], "they wait for a voter");
    remove_surplus(&mut s);
    s.scale("zookeeper", 5);
    s.apply_plan();
    assert_eq!(["zookeeper-4", "zookeeper-5"].map(|id| s.slot(id).member_id), [6, 7]);
}

#[test]
fn rule_9_too_few_healthy_members_are_an_alarm_and_no_voter_is_removed() {
    let mut s = Fixture::healthy();
    s.state.spec.roles.get_mut(&zookeeper()).expect("a role").min = 3;
    assert_eq!(s.alarms(), []);
    s.set_phase("zookeeper-1", Phase::Unhealthy);
    let kind = AlarmKind::BelowMinimum { healthy: 2, min: 3 };
    assert_eq!(s.alarms(), [Alarm { subject: "zookeeper".to_owned(), kind }]);
    assert_eq!((next(&s), s.plan()), (None, vec![]));
}

// What the rules depend on

#[test]
fn a_quorum_is_a_majority_of_the_voters() {
    let mut s = growing();
    let serves = |s: &Fixture| serving(&s.state, &s.obs, &zookeeper());
    assert!(serves(&s), "new members do not count");
    s.set_phase("zookeeper-1", Phase::Unhealthy);
    assert!(serves(&s));
    s.set_phase("zookeeper-2", Phase::Unhealthy);
    s.start("zookeeper-4");
    s.start("zookeeper-5");
    assert!(!serves(&s), "new members do not count");
}

#[test]
fn a_member_list_is_recorded_only_if_it_is_newer_and_has_voters() {
    let mut s = Fixture::healthy();
    assert_eq!(zookeeper::read_config(&s.state, &s.obs, &zookeeper()), None, "it is recorded");
    let read = |role: &str, version, voters: &[u32]| Command::EnsembleConfigRead {
        role: role.into(),
        version,
        voters: voters.iter().copied().collect(),
        addresses: BTreeMap::new(),
    };
    s.refuses(read("zookeeper", 1, &[9]), "EnsembleConfigOld");
    s.ok(read("zookeeper", 7, &[1, 2, 4]));
    s.refuses(read("zookeeper", 6, &[1, 2, 3]), "EnsembleConfigOld");
    s.refuses(read("zookeeper", 8, &[]), "EnsembleConfigOld");
    s.refuses(read("kafka", 9, &[1]), "EnsembleNotFounded");
}

#[test]
fn an_ensemble_is_bootstrapped_when_all_wanted_slots_have_a_node_and_no_others_exist() {
    let mut s = Fixture::of(spec(), "ab");
    s.apply_plan();
    assert_eq!(zookeeper::bootstrap(&s.state, &zookeeper()), None, "two of three have a node");
    let mut s = Fixture::of(spec_with("zookeeper", 5), "abcab");
    s.apply_plan();
    s.scale("zookeeper", 3);
    assert_eq!(zookeeper::bootstrap(&s.state, &zookeeper()), None, "two are surplus");
}

#[test]
fn without_a_quorum_a_member_that_does_not_vote_leaves_its_node_to_a_voter_of_its_zone() {
    for (has_quorum, is_same_zone) in [(false, true), (false, false), (true, true)] {
        let mut s = replaced();
        if !has_quorum {
            s.set_phase("zookeeper-3", Phase::Unhealthy);
        }

        let zone = s.zone_of(if is_same_zone { "zookeeper-1" } else { "zookeeper-2" });
        s.ok(s.plan_of(Action::Release { slot: slot("zookeeper-2") }));
        s.stop("zookeeper-2");
        s.slot_mut("zookeeper-2").volume.as_mut().expect("a volume").zone = zone;

        assert_eq!(s.releases("zookeeper-1"), is_same_zone && !has_quorum);
    }
}
