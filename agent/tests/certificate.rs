//! The agent's certificate is requested, stored, renewed, and replaced after it has expired.

use std::sync::atomic::Ordering::Relaxed;

use vp_pki::{Credentials, Name};

use crate::cluster::{CLUSTER, INSTANCE, Node};

fn stored(node: &Node) -> Option<Credentials> {
    Credentials::load(&node.path("root/agent/certificate")).ok()
}

#[test]
fn an_agent_enrols_once_and_uses_its_certificate_again_after_a_restart() {
    let mut node = Node::new(&[]);
    let certificate = node.eventually("a certificate on disk", || stored(&node)).certificate();
    assert_eq!(certificate.unwrap().name, Name::node(CLUSTER, INSTANCE));
    node.eventually("a session", || (node.sessions() > 0).then_some(()));
    node.kill_agent();
    let before = node.sessions();
    node.start_agent();
    node.eventually("another session", || (node.sessions() > before).then_some(()));
    assert_eq!(node.enroller.issued.load(Relaxed), 1);
}

#[test]
fn a_certificate_is_renewed_at_half_its_lifetime_and_the_session_continues() {
    let mut node = Node::without_agent(&[]);
    node.enroller.lifetime_s.store(4, Relaxed);
    node.start_agent();
    // After three renewals the first certificate has expired.
    node.eventually("three renewals", || (node.enroller.issued.load(Relaxed) >= 4).then_some(()));
    assert_eq!(node.sessions(), 1);
}

#[test]
fn an_agent_whose_certificate_has_expired_enrols_again() {
    let mut node = Node::without_agent(&[]);
    node.enroller.age_s.store(25 * 3600, Relaxed);
    node.start_agent();
    let expired = node.eventually("an expired certificate on disk", || stored(&node));
    node.enroller.age_s.store(0, Relaxed);
    node.eventually("another certificate", || {
        stored(&node).filter(|stored| stored.leaf() != expired.leaf())
    });
    node.eventually("a session", || (node.sessions() > 0).then_some(()));
}
