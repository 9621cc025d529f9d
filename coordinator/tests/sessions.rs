//! How a coordinator that leads alone answers an agent's hello.

use tonic::Code;
use vp_cluster::{NodeId, Session};
use vp_coordinator::api::agents::open_session;
use vp_proto::v1::Hello;

use crate::region::{Coordinator, running, state_with};

#[tokio::test]
async fn an_agent_may_try_again_while_its_loss_is_only_proposed() {
    let coordinator = Coordinator::start(state_with(&["i-1"])).await;
    assert!(coordinator.leader.sessions.fence(&NodeId::from("i-1"), Session(1), None));

    let hello = Hello {
        instance_id: "i-1".to_owned(),
        address: "10.0.1.20".to_owned(),
        agent_version: "0".to_owned(),
        ..Hello::default()
    };
    let opened = open_session(&coordinator.leader, &hello, async { Ok(running("i-1")) }).await;

    assert_eq!(opened.err().map(|status| status.code()), Some(Code::Unavailable));
    coordinator.stop().await;
}
