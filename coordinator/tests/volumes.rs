//! A coordinator that leads alone in a simulated region: it detaches a volume, queries EC2,
//! registers nodes, assigns slots, and reports the results of failed commands.

use std::{cell::Cell, collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use tonic::Code;
use vp_aws::ec2::VolumeState;
use vp_cluster::{
    ClusterState, Lifecycle, NodeId, ObservedVolume, Rejection, Session, SlotId, VolumeId,
};
use vp_coordinator::{
    api::{self, agents},
    controllers::ec2,
    leader::{CommandError, control, sessions::HeartbeatResult},
    raft::RequestError,
};
use vp_proto::v1;

use crate::region::{Coordinator, running, state_with, state_with_kafka};

/// Between the check for users and EC2's detach, the slot may be assigned to the same node again.
/// If the volume were still in the observations, the process would start and lose its disk. If the
/// volume is already attached to another node, a late detach does nothing.
#[tokio::test]
async fn the_leader_forgets_a_volume_before_it_detaches_it_from_the_node_that_had_it() {
    let coordinator = Coordinator::start(state_with_kafka(&["i-1"])).await;
    let _session = coordinator.leader.sessions.open(&"i-1".into(), Session(1)).unwrap();
    let (region, controller) = coordinator.ec2();
    controller.run_once(ec2::LoopState::default()).await;
    let detached = std::mem::take(&mut *region.detached.lock().unwrap());
    assert!(matches!(&detached[..], [(node, None)] if node == "i-1"), "{detached:?}");
    coordinator.stop().await;
}

#[tokio::test]
async fn a_volume_is_gone_when_ec2_reports_it_as_deleted_and_not_when_ec2_fails() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let (region, controller) = coordinator.ec2();
    let attached = ObservedVolume::AttachedTo("i-1".into());
    for (fails, is_deleted, expected) in
        [(false, false, &attached), (true, true, &attached), (false, true, &ObservedVolume::Gone)]
    {
        region.fails.store(fails, Relaxed);
        region.volume.lock().unwrap().state =
            if is_deleted { VolumeState::Deleted } else { VolumeState::InUse };
        controller.run_once(ec2::LoopState::default()).await;
        let observed = coordinator.leader.external.lock().observed.volumes.clone();
        assert_eq!(observed.get(&VolumeId::from("vol-1")), Some(expected));
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_volume_is_gone_when_it_stays_failed_or_unfinished() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let (region, controller) = coordinator.ec2();
    for (state, limit_ms) in [(VolumeState::Error, 60_000), (VolumeState::Creating, 300_000)] {
        region.volume.lock().unwrap().state = state;
        let mut memory = ec2::LoopState::default();
        for (elapsed_ms, is_gone) in [(0, false), (limit_ms - 1000, false), (1000, true)] {
            coordinator.now_ms.fetch_add(elapsed_ms, Relaxed);
            memory = controller.run_once(memory).await;
            let volumes = coordinator.leader.observations().volumes;
            assert_eq!(volumes.values().any(|volume| *volume == ObservedVolume::Gone), is_gone);
        }
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_stuck_volume_is_detached_and_then_forced_unless_it_may_be_in_use() {
    let node = NodeId::from("i-1");
    let slot = SlotId::new("kafka", 1);
    for (lifecycle, holds_slot, phase, is_freed) in [
        (Lifecycle::Ready, true, v1::Phase::Waiting, true),
        (Lifecycle::Ready, false, v1::Phase::Stopped, true),
        (Lifecycle::Ready, true, v1::Phase::Healthy, false),
        (Lifecycle::Ready, true, v1::Phase::Backoff, false),
        (Lifecycle::Ready, false, v1::Phase::Stopping, false),
        (Lifecycle::Lost, true, v1::Phase::Waiting, false),
    ] {
        let mut state = state_with_kafka(&["i-1"]);
        state.nodes.get_mut(&node).unwrap().lifecycle = lifecycle;
        state.slots.get_mut(&slot).unwrap().holder = holds_slot.then(|| node.clone());
        let coordinator = Coordinator::start(state).await;
        let sessions = &coordinator.leader.sessions;
        let session = sessions.open(&node, Session(1)).unwrap();
        let (region, controller) = coordinator.ec2();
        region.volume.lock().unwrap().settled = false;

        let report = v1::SlotObservation { phase: phase.into(), ..Default::default() };
        let mut memory = ec2::LoopState::default();
        for (now_s, step) in [(1, ""), (60, ""), (61, "detach"), (120, ""), (121, "force")] {
            coordinator.now_ms.store(now_s * 1000, Relaxed);
            let reports = [(slot.clone(), report.clone())].into();
            let result = sessions.record_heartbeat(&node, session.stream, reports, None);
            assert_ne!(result, HeartbeatResult::Replaced);
            memory = controller.run_once(memory).await;

            let mut calls = std::mem::take(&mut *region.calls.lock().unwrap());
            calls.retain(|call| call != "terminate i-1");
            assert_eq!(calls.join(", "), if is_freed { step } else { "" }, "{phase:?}, {now_s} s");
        }

        if holds_slot && is_freed {
            region.volume.lock().unwrap().attached_to = None;
            region.volume.lock().unwrap().state = VolumeState::Available;
            coordinator.now_ms.fetch_add(1000, Relaxed);
            controller.run_once(memory).await;
            assert_eq!(*region.calls.lock().unwrap(), ["attach /dev/sdh"], "not the first name");
        }
        coordinator.stop().await;
    }
}

/// The control loop also runs between a node's registration and its stream. The node has not sent a
/// heartbeat yet, but does not count as silent since the leader's start.
#[tokio::test]
async fn a_node_that_registers_is_not_lost_before_its_stream_is_open() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let leader = &coordinator.leader;
    let control = coordinator.control();
    let mut memory = control.run_once(control::LoopState::default()).await;
    for now_ms in (1_000..20_000).step_by(100) {
        coordinator.now_ms.store(now_ms, Relaxed);
        leader.sessions.record_tick(4000);
    }
    for number in 2..60 {
        let hello = v1::Hello {
            instance_id: format!("i-{number}"),
            address: format!("10.0.1.{number}"),
            ..v1::Hello::default()
        };
        let instance = running(&hello.instance_id);
        let is_open = Cell::new(false);
        let open = async {
            let session = agents::open_session(leader, &hello, async { Ok(instance) }).await;
            is_open.set(true);
            session.unwrap()
        };
        let reconcile = async {
            while !is_open.get() {
                memory = control.run_once(std::mem::take(&mut memory)).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::join!(open, reconcile);
        memory = control.run_once(memory).await;
        let node = &leader.state().nodes[&NodeId(hello.instance_id)];
        assert_eq!(node.lifecycle, Lifecycle::Ready, "{number}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_new_stream_gets_its_assignments_though_nothing_has_changed() {
    let coordinator = Coordinator::start(state_with_kafka(&["i-1"])).await;
    let leader = &coordinator.leader;
    let control = coordinator.control();
    let mut memory = control.run_once(control::LoopState::default()).await;
    for is_second in [false, true] {
        let session = leader.sessions.open(&"i-1".into(), Session(1)).unwrap();
        let before = leader.state().revision;
        memory = control.run_once(memory).await;
        assert!(session.desired.has_changed().unwrap());
        assert!(!is_second || leader.state().revision == before, "the state has changed");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn the_outcome_is_unknown_only_if_the_command_may_still_take_effect() {
    let coordinator = Coordinator::start(ClusterState::default()).await;
    let unreadable = serde_json::from_str::<u64>("no number").unwrap_err();
    for (error, code) in [
        (CommandError::Log(RequestError::UnknownOutcome), Code::Unknown),
        (CommandError::Reply(unreadable), Code::Unknown),
        (CommandError::Log(RequestError::Dropped), Code::Unavailable),
        (CommandError::Log(RequestError::Shutdown), Code::Unavailable),
        (CommandError::Log(RequestError::NotLeader), Code::FailedPrecondition),
        (CommandError::Log(RequestError::TooLarge { bytes: 2, limit: 1 }), Code::InvalidArgument),
        (CommandError::Rejected(Rejection::NoSuchNode("i-9".into())), Code::FailedPrecondition),
    ] {
        let what = error.to_string();
        assert_eq!(api::not_done(&coordinator.leader, error).code(), code, "{what}");
    }
    coordinator.stop().await;
}

/// With a lease of 4 s an agent sends a heartbeat every second.
#[tokio::test]
async fn ec2_is_queried_every_second_while_a_node_is_silent_or_ec2_fails_and_else_every_ten() {
    let coordinator = Coordinator::start(state_with(&["i-1", "i-2"])).await;
    let sessions = &coordinator.leader.sessions;
    let nodes = ["i-1", "i-2"].map(NodeId::from);
    let streams = nodes.each_ref().map(|node| sessions.open(node, Session(1)).unwrap());
    let (region, controller) = coordinator.ec2();
    let mut memory = ec2::LoopState::default();
    // The time, how many nodes send a heartbeat, and whether EC2 fails and is queried.
    for (now_ms, alive, fails, is_queried) in [
        (1_000, 2, false, true),
        (2_500, 2, false, false),
        (3_900, 1, false, false),
        (4_100, 1, false, true),
        (4_900, 1, false, false),
        (5_100, 1, false, true),
        (6_100, 2, false, false),
        (15_000, 2, false, false),
        (15_100, 2, false, true),
        (26_000, 2, true, true),
        (27_000, 2, true, true),
        (28_000, 2, false, true),
    ] {
        coordinator.now_ms.store(now_ms, Relaxed);
        for (node, stream) in nodes.iter().zip(&streams).take(alive) {
            let result = sessions.record_heartbeat(node, stream.stream, BTreeMap::new(), None);
            assert_ne!(result, HeartbeatResult::Replaced);
        }
        region.fails.store(fails, Relaxed);
        memory = controller.run_once(memory).await;
        let expected = if is_queried { vec!["i-1", "i-2"] } else { Vec::new() };
        let described = std::mem::take(&mut *region.described.lock().unwrap());
        assert_eq!(described, expected, "at {now_ms} ms");
        assert_eq!(coordinator.leader.external.lock().ec2_failing_since.is_some(), fails);
    }
    for (now_ms, has_forgotten) in [(31_000, true), (32_000, false)] {
        coordinator.now_ms.store(now_ms, Relaxed);
        region.has_forgotten.store(has_forgotten, Relaxed);
        memory = controller.run_once(memory).await;
        let is_unlisted = coordinator.leader.external.lock().unlisted.contains(&nodes[1]);
        assert_eq!(is_unlisted, has_forgotten);
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn what_ec2_reported_of_a_removed_node_is_forgotten() {
    let coordinator = Coordinator::start(state_with(&[])).await;
    coordinator.leader.external.lock().observed.nodes.entry("i-1".into()).or_default();
    coordinator.ec2().1.run_once(ec2::LoopState::default()).await;
    assert!(coordinator.leader.observations().nodes.is_empty());
    coordinator.stop().await;
}
