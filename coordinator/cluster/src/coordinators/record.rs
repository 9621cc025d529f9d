//! The cluster record, which is the only object in S3 that says who may vote. It begins as a draft,
//! in which the founders enter their disks, and never changes once it is sealed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::CoordinatorSlot;

/// The cluster as it was founded or restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// The hash of the final draft, or `None` in a draft. Members of different incarnations refuse
    /// each other, even with equal names and addresses.
    pub incarnation: Option<String>,
    /// The first voters, whose Raft ids are these numbers.
    pub founders: BTreeMap<u32, CoordinatorSlot>,
    /// The only disk that may vote under each of these ids.
    pub disks: BTreeMap<u32, FounderDisk>,
    /// The version of the `apply` rules that the founders start with.
    pub apply_version: u32,
    pub restored: Option<Restored>,
}

/// Identifies the disk of a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FounderDisk {
    pub instance_id: String,
    /// A random number that the disk stores only until it has a log.
    pub nonce: u64,
}

/// The snapshot that a cluster is restored from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The snapshot's key in the same bucket.
    pub key: String,
    pub sha256: String,
    /// When the operator asked for it. A later restore supersedes an earlier one.
    pub unix_ms: u64,
    /// How often the cluster was restored, this time included. Each restore raises index and term
    /// above the earlier ones.
    pub times: u64,
}

impl ClusterRecord {
    /// Whether this record is of a later restore than `other`. Nothing else ends a cluster.
    pub fn supersedes(&self, other: &Self) -> bool {
        let restored_ms = |record: &Self| record.restored.as_ref().map(|restored| restored.unix_ms);
        restored_ms(self) > restored_ms(other)
    }

    /// Whether this draft may be sealed. A new cluster needs all founders, so a single disk of an
    /// existing cluster prevents it. A restore must work without a zone, so it needs only a
    /// majority, but it waits for the leases of the earlier incarnation.
    pub fn is_complete(&self, have_leases_expired: bool) -> bool {
        let present = self.founders.keys().filter(|number| self.disks.contains_key(number)).count();
        match self.restored {
            None => present == self.founders.len(),
            Some(_) => have_leases_expired && 2 * present > self.founders.len(),
        }
    }
}
