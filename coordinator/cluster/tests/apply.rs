//! What `apply` refuses, and properties over random histories.
use std::collections::BTreeSet;

use crate::fixture::{
    Fixture,
    invariant::{check, transition},
    node_in, slot, spec,
};
use proptest::{prelude::*, test_runner::RngSeed};
use vp_cluster::{
    Action, ClusterState, Command, EventKind, Fencing, Generation, Lifecycle, Node, NodeId, Phase,
    Plan, Proof, RoleSpec, Session, Slot, Zone, apply, failure_detector, planner,
};

#[test]
fn the_invariants_notice_a_wrong_state() {
    let before = Fixture::healthy().state;
    let broken = |id: &str, change: fn(&mut Slot)| {
        let mut after = before.clone();
        change(after.slots.get_mut(&slot(id)).unwrap());
        after
    };
    assert!(check(&before).is_ok() && transition(&before, &before).is_ok());
    assert!(check(&broken("kafka-1", |slot| slot.member_id = 2)).is_err());
    let moved = broken("vault-1", |slot| slot.holder = Some("i-4".into()));
    assert!(transition(&before, &moved).is_err());
    let without_proof = broken("worker-1", |slot| (slot.holder, slot.proof) = (None, None));
    assert!(transition(&before, &without_proof).is_err());
}

#[test]
fn the_revision_never_decreases() {
    let mut state = Fixture::healthy().state;
    let before = state.clone();
    assert!(apply(&mut state, 1, 0, &node_in("i-9", "a")).is_err());
    assert_eq!(state, before);
}

#[test]
fn unusable_specs_are_refused() {
    let with = |role: &str, change: fn(&mut RoleSpec)| {
        let mut changed = spec();
        change(changed.roles.get_mut(&role.into()).expect("a role"));
        changed
    };
    let mut without_evictions = spec();
    without_evictions.policy.max_evictions_per_minute = 0;
    let mut s = Fixture::healthy();
    for (spec, reason) in [
        (with("zookeeper", |role| role.pref = 4), "EvenVoters"),
        (with("kafka", |role| role.min = 4), "Bounds"),
        (with("kafka", |role| role.pref = 0), "Bounds"),
        (with("zookeeper", |role| role.after = vec!["kafka".into()]), "DependencyCycle"),
        (with("zookeeper", |role| role.after = vec!["etcd".into()]), "UnknownDependency"),
        (with("vault", |role| role.fencing = Fencing::Disposable), "FixedFields"),
        (with("worker", |role| (role.pref, role.max) = (u32::MAX, u32::MAX)), "TooManySlots"),
        // Half of ZooKeeper's ids stay free for replacements.
        (with("zookeeper", |role| (role.pref, role.max) = (129, 255)), "TooManySlots"),
        (without_evictions, "NoEvictions"),
    ] {
        s.refuses(Command::SetSpec { spec }, &format!("BadSpec({reason}"));
    }
}

#[test]
fn a_role_scales_within_its_bounds_and_an_ensemble_only_to_odd_numbers() {
    let mut s = Fixture::healthy();
    s.state.spec.roles.get_mut(&"zookeeper".into()).expect("a role").min = 3;
    for (role, pref) in [("worker", 9), ("worker", 1), ("zookeeper", 5), ("kafka", 2)] {
        s.clone().scale(role, pref);
    }
    for (role, pref, reason) in [
        ("worker", 10, "Bounds"),
        ("worker", 0, "Bounds"),
        ("worker", 2, "Unchanged"),
        ("zookeeper", 4, "EvenVoters"),
        ("zookeeper", 1, "Bounds"),
        ("etcd", 3, "NoSuchRole"),
    ] {
        s.refuses(Command::Scale { role: role.into(), pref }, &format!("BadSpec({reason}"));
    }
}

#[test]
fn a_node_that_registers_again_keeps_its_slots_zone_and_cordon_in_a_new_session() {
    let mut s = Fixture::healthy();
    s.cordon("i-1");
    let held = s.state.slots.clone();
    let session = s.node_mut("i-1").session;
    s.ok(node_in("i-1", "a"));
    assert_eq!(s.state.slots, held);
    assert!(s.node_mut("i-1").cordoned);
    s.refuses(Command::NodeLost { node: "i-1".into(), session, silent_ms: 1 }, "OtherSession");
    s.refuses(node_in("i-1", "b"), "NodeChangedZone");
    s.lose("i-1");
    s.refuses(node_in("i-1", "a"), "NodeState");
}

fn assign(id: &str, node: &str, member_id: u32) -> Action {
    Action::Assign { slot: slot(id), node: node.into(), member_id }
}

#[test]
fn a_plan_is_applied_completely_and_only_to_its_revision() {
    let mut s = Fixture::of(spec(), "a");
    let actions = vec![assign("vault-1", "i-1", 1), assign("vault-1", "i-1", 1)];
    s.refuses(Command::Plan(Plan { based_on: s.state.revision, actions }), "RoleOnNode");
    let plan = planner::plan(&s.state, &s.obs).0;
    s.ok(Command::RecordEvent { subject: "x".into(), event: EventKind::BrakeOff });
    s.refuses(Command::Plan(plan), "Stale");
}

#[test]
fn a_slot_is_assigned_only_to_a_node_that_can_take_it_and_removed_only_if_it_is_surplus() {
    let mut s = Fixture::with_spares();
    s.stop("worker-2");
    s.stop("kafka-1");
    s.lose("i-8");
    for (action, reason) in [
        (assign("worker-1", "i-7", 1), "Held"),
        (assign("worker-2", "i-1", 2), "RoleOnNode"),
        (assign("worker-2", "i-8", 2), "NodeState"),
        (assign("worker-2", "i-99", 2), "NoSuchNode"),
        (assign("worker-7", "i-7", 7), "NoSuchSlot"),
        (assign("worker-2", "i-7", 1), "MemberIdInUse"),
        (assign("worker-2", "i-7", 0), "MemberIdInUse"),
        (assign("kafka-1", "i-7", 1), "VolumeInOtherZone"),
        (Action::RemoveSlot { slot: slot("worker-1") }, "Held"),
        (Action::RemoveSlot { slot: slot("worker-2") }, "SlotWanted"),
    ] {
        s.refuses(s.plan_of(action), reason);
    }
    s.ok(s.plan_of(assign("worker-2", "i-7", 2)));
}

#[test]
fn a_generation_is_the_revision_of_the_assignment() {
    let mut s = Fixture::healthy();
    let first = s.slot("spark-driver-1").generation;
    s.fence(&s.holder("spark-driver-1").0);
    s.apply_plan();
    let second = s.slot("spark-driver-1").generation;
    assert!(second > first && second.0 == s.state.revision.0);
}

#[test]
fn only_the_holder_at_the_current_generation_can_report_a_stop() {
    let mut s = Fixture::healthy();
    let node = s.holder("vault-1");
    let generation = s.slot("vault-1").generation;
    for (node, generation, reason) in
        [(node, Generation(0), "OtherGeneration"), ("i-99".into(), generation, "NotHolder")]
    {
        s.refuses(Command::SlotReleased { slot: slot("vault-1"), generation, node }, reason);
    }
}

#[test]
fn a_slot_is_taken_from_its_holder_only_with_a_true_proof_that_is_enough_for_its_class() {
    for (id, lease_is_proof) in
        [("worker-1", true), ("spark-driver-1", true), ("vault-1", false), ("kafka-1", false)]
    {
        let mut s = Fixture::healthy();
        let unassign = |proof| Action::Unassign { slot: slot(id), proof };
        let node = s.holder(id);
        let lease_expired = unassign(Proof::LeaseExpired { node: node.clone() });
        let terminated = unassign(Proof::InstanceTerminated { node: node.clone() });
        s.refuses(s.plan_of(lease_expired.clone()), "NoProof");
        s.lose(&node.0);
        for proof in [
            Proof::LeaseExpired { node: "i-99".into() },
            Proof::InstanceTerminated { node: node.clone() }, // lost is not terminated
            Proof::StoppedByAgent { node: node.clone() },     // only the agent can report this
        ] {
            s.refuses(s.plan_of(unassign(proof)), "NoProof");
        }
        assert_eq!(s.clone().apply(s.plan_of(lease_expired)).is_ok(), lease_is_proof, "{id}");
        s.fence(&node.0);
        s.refuses(
            s.plan_of(unassign(Proof::InstanceTerminated { node: "i-99".into() })),
            "NoProof",
        );
        s.ok(s.plan_of(terminated));
    }
}

/// EC2 lists a terminated instance only for an hour.
#[test]
fn an_admin_can_confirm_that_a_lost_node_is_terminated_and_this_is_the_proof_for_its_slots() {
    let confirm = |node: &str, session| Command::ConfirmNodeTerminated {
        node: node.into(),
        session,
        by: "ada".to_owned(),
    };
    let proof =
        |node: &str, by: &str| Proof::ConfirmedByOperator { node: node.into(), by: by.into() };
    let unassign = |proof| Action::Unassign { slot: slot("kafka-1"), proof };
    let mut s = Fixture::healthy();
    let session = s.node_mut("i-1").session;
    s.refuses(confirm("i-1", session), "NodeState");
    s.lose("i-1");
    s.refuses(confirm("i-99", session), "NoSuchNode");
    s.refuses(confirm("i-1", Session(9_999)), "OtherSession");
    s.refuses(s.plan_of(unassign(proof("i-1", "ada"))), "NoProof");
    s.assert_gate("HolderNotFenced { node: NodeId(\"i-1\"), fencing: Quorum }");
    s.ok(confirm("i-1", session));
    s.refuses(confirm("i-1", session), "NodeState");
    for wrong in
        [proof("i-1", "bob"), proof("i-2", "ada"), Proof::InstanceTerminated { node: "i-1".into() }]
    {
        s.refuses(s.plan_of(unassign(wrong)), "NoProof");
    }
    s.apply_plan();
    for id in ["kafka-1", "worker-1"] {
        assert_ne!(s.holder(id).0, "i-1");
        assert_eq!(s.slot(id).proof, Some(proof("i-1", "ada")));
    }
}

#[test]
fn a_slot_has_one_volume_in_the_zone_of_its_holder_and_needs_it_before_its_first_start() {
    let mut s = Fixture::of(spec(), "abcab");
    s.apply_plan();
    let generation = s.slot("zookeeper-1").generation;
    let create = |id: &str, volume: &str, zone: &Zone| Command::VolumeCreated {
        slot: slot(id),
        generation,
        volume: volume.into(),
        zone: zone.clone(),
    };
    let started = Command::SlotInitialized { slot: slot("zookeeper-1"), generation };
    let zone = s.zone_of("zookeeper-1");
    let other = s.zone_of("zookeeper-2");
    s.refuses(started.clone(), "NoHolder");
    s.ok(create("zookeeper-1", "v-1", &zone));
    s.refuses(create("zookeeper-2", "v-1", &other), "OtherOwner");
    s.refuses(create("zookeeper-2", "v-2", &zone), "VolumeInOtherZone");
    s.refuses(create("worker-1", "v-3", &zone), "RoleWithoutVolumes");
    s.refuses(create("zookeeper-1", "v-4", &zone), "HasVolume");
    s.ok(started);
    s.lose_disk("zookeeper-1");
    s.refuses(create("zookeeper-1", "v-5", &zone), "VolumeLost");
}

/// Takes one step of a random history.
fn step(s: &mut Fixture, what: u8, pick: u8) {
    let node: NodeId = format!("i-{}", pick % 8 + 1).as_str().into();
    let zone = ["a", "b", "c"][usize::from(pick % 3)];
    let ids: Vec<_> = s.state.slots.keys().cloned().collect();
    let id = ids[usize::from(pick) % ids.len()].clone();
    let Slot { generation, holder, volume, .. } = s.state.slots[&id].clone();
    let session = s.state.nodes.get(&node).map(|node| node.session).unwrap_or_default();
    let by = "ada".to_owned();
    let command = match what % 17 {
        0 | 1 => {
            s.heartbeat(&node.0, s.obs.now_ms);
            node_in(&node.0, zone)
        }
        2 => Command::NodeLost { node, session, silent_ms: 1 },
        3 => Command::NodeFenced { node },
        4 => Command::SetDraining { node, draining: !pick.is_multiple_of(3) },
        5 => Command::SlotReleased { slot: id, generation, node: holder.unwrap_or(node) },
        6 => {
            let volume = format!("v-{pick}").as_str().into();
            Command::VolumeCreated { slot: id, generation, volume, zone: zone.into() }
        }
        7 => match volume {
            Some(volume) => Command::VolumeLost { slot: id, volume: volume.id },
            None => Command::SlotInitialized { slot: id, generation },
        },
        8 => {
            s.wait(30_000);
            s.set_phase(&id.to_string(), Phase::Healthy);
            Command::SlotInitialized { slot: id, generation }
        }
        9 => Command::SetCordoned { node, cordoned: pick.is_multiple_of(2) },
        10 => {
            let to = pick.is_multiple_of(3).then_some(node);
            Command::MoveSlot { slot: id, to, empty_disk: pick.is_multiple_of(5) }
        }
        11 => Command::CancelMove { slot: id },
        12 => Command::Scale { role: id.role, pref: u32::from(pick % 6) },
        13 => {
            s.heartbeat(&node.0, 0);
            let nodes = failure_detector::silent_nodes(&s.state, &s.obs);
            Command::ReleaseBrake { by, nodes }
        }
        14 => Command::ConfirmNodeTerminated { node, session, by },
        15 => return drop(s.reconfigure()),
        _ => return s.settle(),
    };
    // A command may be refused.
    let _ = s.apply(command);
}

/// Every wanted slot without a holder has a gate.
fn check_gates(s: &Fixture) {
    let gates = planner::plan(&s.state, &s.obs).1;
    let subjects: BTreeSet<String> = gates.into_iter().map(|gate| gate.subject).collect();
    for (id, slot) in &s.state.slots {
        let waits = slot.holder.is_none() && !s.state.is_surplus(id);
        assert!(!waits || subjects.contains(&id.to_string()), "{id} waits without a gate");
    }
}

/// A plan moves no slot that may stay.
fn check_moves(before: &ClusterState, after: &ClusterState) {
    for (id, old) in &before.slots {
        let is_ready =
            before.holder(old).is_some_and(|(_, node)| node.lifecycle == Lifecycle::Ready);
        let lost_disk =
            before.spec.roles[&id.role].volume && old.initialized && old.volume.is_none();
        let may_stay =
            is_ready && !lost_disk && old.requested_move.is_none() && !before.is_surplus(id);
        assert!(!may_stay || after.slots.get(id) == Some(old), "{id}: {:?}", after.slots.get(id));
    }
}

/// Executes a history, and applies a plan after each step. `Fixture::apply` checks the invariants.
fn play(history: &[(u8, u8)]) -> ClusterState {
    let mut s = Fixture::of(spec(), "abcab");
    for (what, pick) in history {
        step(&mut s, *what, *pick);
        let before = s.state.clone();
        let mut waiting = Default::default();
        planner::record_disk_waits(&s.state, &s.obs, &mut waiting);
        s.obs.waiting_for_disk_since_ms = waiting.into_keys().map(|id| (id, 0)).collect();
        s.apply_plan();
        check_moves(&before, &s.state);
        assert_eq!(s.plan(), [], "the first plan is complete");
        check_gates(&s);
        let text = serde_json::to_string(&s.state).expect("written");
        assert_eq!(serde_json::from_str::<ClusterState>(&text).expect("read"), s.state);
        let _ = failure_detector::detect_failures(&s.state, &s.obs);
    }
    s.state
}

/// Regression test: a release that a surplus broker blocked came only with a later plan.
#[test]
fn a_surplus_slot_that_is_unassigned_blocks_no_release_in_the_same_plan() {
    play(&[(77, 0), (80, 215), (0, 183), (15, 0), (108, 100), (76, 157), (0, 0), (211, 23)]);
}

/// Every run plays the same histories, unless `VP_SEED=N` selects others.
fn seed() -> RngSeed {
    RngSeed::Fixed(std::env::var("VP_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 60,
        rng_seed: seed(),
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn any_history_keeps_the_rules(
        history in prop::collection::vec((any::<u8>(), any::<u8>()), 1..60),
    ) {
        prop_assert_eq!(play(&history), play(&history));
    }

    /// Zones differ in how many nodes they have and how large those are. A zone gets a second
    /// member of a role only when no other zone has room for a first one.
    #[test]
    fn members_are_spread_over_zones_before_they_share_one_and_never_share_a_node(
        nodes in prop::collection::vec((0..4_usize, 0..6_u32), 1..12),
        wanted in prop::collection::vec(prop::sample::select(vec![1_u32, 3, 5]), 5),
    ) {
        let mut spec = spec();
        spec.roles.values_mut().zip(&wanted).for_each(|(role, pref)| role.pref = *pref);
        let mut s = Fixture::of(spec, "");
        for (number, (zone, room)) in nodes.iter().enumerate() {
            let id = format!("i-{number}");
            s.join(&id, ["a", "b", "c", "d"][*zone]);
            s.node_mut(&id).memory_mib = 200 * room;
        }
        s.apply_plan();
        for (name, role) in &s.state.spec.roles {
            let holders: Vec<&NodeId> =
                s.state.slots_of(name).filter_map(|(_, slot)| slot.holder.as_ref()).collect();
            let distinct: BTreeSet<_> = holders.iter().collect();
            prop_assert_eq!(distinct.len(), holders.len(), "{} shares a node", name);
            let beside = |node: &Node| {
                holders.iter().filter(|holder| s.state.nodes[**holder].zone == node.zone).count()
            };
            let most = s.state.nodes.values().map(beside).max().unwrap_or(0);
            // Room only shrinks during a plan, so a node with room now had room for every member.
            for (id, node) in &s.state.nodes {
                let used = 200 * s.state.held_by(id).count() as u32;
                let had_room = !holders.contains(&id) && used + role.memory_mib <= node.memory_mib;
                let is_spread = !had_room || beside(node) + 1 >= most;
                prop_assert!(is_spread, "{} could have gone to {}: {:?}", name, id, holders);
            }
        }
    }
}
