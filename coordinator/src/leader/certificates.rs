//! Remembers the newest certificate serial of each instance, so that older ones are refused.
//!
//! They are not replicated, because serials are ordered across terms (`vp_pki::Serial`), and a
//! new leader learns them from the first hellos. Until then a stolen older
//! certificate would be accepted, but only from the instance's own address (`api::admission`),
//! where the thief could read the newest one as well.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use vp_cluster::NodeId;
use vp_pki::Serial;

#[derive(Default)]
pub struct Certificates {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    count: u64,
    newest: BTreeMap<NodeId, Serial>,
    expiries_s: BTreeMap<NodeId, u64>,
}

impl Certificates {
    /// Returns the serial for a new certificate of `node`, which supersedes all earlier ones.
    pub fn issue(&self, node: &NodeId, term: u64) -> Serial {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.count += 1;
        let serial = Serial { term, count: inner.count };
        let newest = inner.newest.entry(node.clone()).or_insert(serial);
        *newest = serial.max(*newest);
        serial
    }

    /// Records the Unix time at which the newest certificate of `node` expires.
    pub fn record_expiry(&self, node: NodeId, expiry_s: u64) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.expiries_s.insert(node, expiry_s);
    }

    /// Returns what [`Self::record_expiry`] has recorded for these nodes.
    pub fn list_expiries_s<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeId>,
    ) -> BTreeMap<NodeId, u64> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.filter_map(|node| Some((node.clone(), *inner.expiries_s.get(node)?))).collect()
    }

    /// Whether this is the newest known serial of `node`; if so, it is remembered.
    pub fn admits(&self, node: &NodeId, serial: Serial) -> bool {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = inner.newest.entry(node.clone()).or_insert(serial);
        *newest = serial.max(*newest);
        *newest == serial
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_certificate_makes_the_older_worthless_and_no_other_instances() {
        let certificates = Certificates::default();
        let node = NodeId::from("i-1");
        let other_node = NodeId::from("i-2");
        let first = certificates.issue(&node, 4);
        assert!(
            certificates.admits(&node, first) && certificates.admits(&node, first),
            "it may be shown again and again"
        );
        let other = certificates.issue(&other_node, 4);
        let second = certificates.issue(&node, 4);
        assert!(!certificates.admits(&node, first));
        assert!(certificates.admits(&node, second) && certificates.admits(&other_node, other));
    }

    #[test]
    fn a_leader_that_has_issued_nothing_learns_the_newest_from_whoever_shows_it() {
        let earlier = Certificates::default();
        let node = NodeId::from("i-1");
        let first = earlier.issue(&node, 4);
        let second = earlier.issue(&node, 4);
        let later = Certificates::default();
        assert!(later.admits(&node, second));
        assert!(!later.admits(&node, first));
        assert!(later.admits(&node, later.issue(&node, 5)), "its own are newer");
        assert!(!later.admits(&node, second));
    }
}
