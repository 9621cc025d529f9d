//! The events through which one leader passes the brake on to the next.

use std::sync::atomic::Ordering::Relaxed;

use vp_cluster::{CLUSTER, EventKind, Group, failure_detector::expired_after_ms};
use vp_coordinator::leader::control::LoopState;

use crate::region::{Coordinator, state_with_kafka};

#[tokio::test]
async fn a_new_leader_records_the_end_of_an_inherited_brake_once() {
    let coordinator = Coordinator::start(state_with_kafka(&[])).await;
    let leader = &coordinator.leader;
    let engaged = EventKind::BrakeOn { group: Group::Core, silent: 3, of: 3, zones: Vec::new() };
    leader.record_event(CLUSTER, engaged).await;

    let lease_ms = leader.settings.user_data.lease_ms;
    let elected_ms = coordinator.now_ms.load(Relaxed);
    let detection_ms = expired_after_ms(lease_ms);
    let control = coordinator.control();
    let mut loop_state = LoopState::default();

    for elapsed_ms in (0..2 * detection_ms).step_by(100) {
        coordinator.now_ms.store(elected_ms + elapsed_ms, Relaxed);
        leader.sessions.record_tick(lease_ms);
        loop_state = control.run_once(loop_state).await;

        let state = leader.state();
        let recorded = state.events.iter().filter(|event| event.kind == EventKind::BrakeOff);
        let expected = usize::from(elapsed_ms > detection_ms);
        assert_eq!(recorded.count(), expected, "after {elapsed_ms} ms");
    }
    coordinator.stop().await;
}
