//! Notices of the metadata service reach the leader.

use vp_proto::v1::Notice;

use crate::cluster::{Node, quorum};

/// The metadata service of every test node has this notice, and none of the more urgent ones.
#[test]
fn a_rebalance_recommendation_is_reported_in_heartbeats() {
    let node = Node::new(&[("calm", &quorum())]);
    node.eventually("the notice is reported", || {
        (node.coordinator.reports().notice == i32::from(Notice::Rebalance)).then_some(())
    });
}
