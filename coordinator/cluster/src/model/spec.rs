//! The desired state: the roles, and how many slots each has.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    check::Need,
    group::{Group, GroupSpec},
    ids::RoleName,
};

/// What two running copies of a slot would do, and so what is needed to move it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fencing {
    /// Two copies do damage, so the processes are killed at the end of the lease. A machine that
    /// was paused kills them late, so the end of the lease alone is proof only with `fenced_sinks`.
    Exclusive,
    /// The role's own quorum protects it from a member that is cut off, so that member may run on.
    /// A second copy of a member does damage, so an expired lease does not move it.
    Quorum,
    /// Two copies do no harm, so it moves as soon as its holder is lost.
    Disposable,
}

impl std::fmt::Display for Fencing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Exclusive => "exclusive",
            Self::Quorum => "quorum",
            Self::Disposable => "disposable",
        })
    }
}

/// The system whose membership rules apply when a slot moves (`docs/operating/roles/`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    #[default]
    None,
    ZooKeeper,
    Kafka,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSpec {
    /// A quorum role with fewer healthy slots raises an alarm.
    pub min: u32,
    /// The wanted number of slots, from `min` to `max`. It is odd for ZooKeeper.
    pub pref: u32,
    pub max: u32,
    pub fencing: Fencing,
    /// Whether everything that an exclusive role writes to refuses lower generations, so that an
    /// expired lease is proof enough.
    pub fenced_sinks: bool,
    /// Each slot owns a volume, which binds the slot to a zone.
    pub volume: bool,
    pub membership: Membership,
    /// The roles that must serve before this one starts.
    pub after: Vec<RoleName>,
    /// A slot does not serve on a node that cannot reach these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<Need>,
    pub spread_zones: bool,
    /// The memory that a slot needs.
    pub memory_mib: u32,
    /// The nodes that may hold its slots.
    pub group: Group,
    /// It has one slot on each ready node of its group. `min`, `pref` and `max` are 0.
    pub per_node: bool,
    /// The operator has removed the role, which stays in the spec until its last slot is gone.
    /// `min`, `pref` and `max` are 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl RoleSpec {
    /// Whether the role's own quorum has one member for each slot, and a member keeps its disk.
    pub fn has_fixed_quorum(&self) -> bool {
        self.fencing == Fencing::Quorum && self.volume && self.membership == Membership::None
    }

    /// Returns the number of its slots if `core` has this size. A node holds at most one. ZooKeeper
    /// has an odd number.
    pub fn slots_on(&self, nodes: u32) -> u32 {
        let slots = self.pref.min(nodes);
        let is_even = self.membership == Membership::ZooKeeper && slots.is_multiple_of(2);
        slots.saturating_sub(u32::from(is_even))
    }

    /// Whether slots of this role may move as soon as the lease of their node has expired.
    pub fn lease_is_proof(&self) -> bool {
        match self.fencing {
            Fencing::Disposable => true,
            Fencing::Exclusive => self.fenced_sinks,
            Fencing::Quorum => false,
        }
    }
}

/// The desired state of the cluster, as operators set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub roles: BTreeMap<RoleName, RoleSpec>,
    /// The groups whose size the leader manages.
    pub groups: BTreeMap<Group, GroupSpec>,
    /// How long a slot waits for a node in the zone of its volume. Then the role's rules for an
    /// empty disk apply.
    pub volume_wait_ms: u64,
    pub policy: Policy,
}

/// Limits of automatic actions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// At most this many nodes of a group are declared lost within a minute.
    pub max_evictions_per_minute: u32,
}

impl Default for Policy {
    fn default() -> Self {
        // This is twice the rate of Kubernetes, and fast enough for the loss of a rack.
        Self { max_evictions_per_minute: 12 }
    }
}
