//! A node of the cluster, and why its slots may be assigned to other nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    fault::Fault,
    group::Group,
    ids::{NodeId, Revision, Session, Zone},
    replacement::{Leave, Replacement, ReplacementPhase},
};

/// A node's lifecycle state. A node that was removed is no longer in the cluster state.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    Ready,
    /// It keeps each slot until it can move safely, and gets no new ones.
    Draining,
    /// All its leases have expired. Its session is never acknowledged again, and the leader
    /// terminates its instance.
    Lost,
    /// Its instance is confirmed as terminated, so nothing runs on it.
    Fenced,
}

impl std::fmt::Display for Lifecycle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub address: String,
    pub zone: Zone,
    pub group: Group,
    pub instance_type: String,
    pub image: String,
    pub memory_mib: u32,
    pub cpu_millis: u32,
    pub session: Session,
    pub lifecycle: Lifecycle,
    pub cordoned: bool,
    /// An operator has undone its replacement. This ends with a drain or a resize.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// A faulty node gets no slots, and is replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    /// Its instance is terminated when it is drained.
    pub leaving: Option<Replacement>,
    pub agent_version: String,
    /// This is set only if an admin confirmed the termination.
    pub confirmed_terminated_by: Option<String>,
}

impl Node {
    /// Whether the leader still renews its leases.
    pub fn is_live(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Ready | Lifecycle::Draining)
    }

    /// Whether it counts for the size of its group.
    pub fn stays(&self) -> bool {
        self.is_live() && self.leaving.is_none()
    }

    pub fn why_leaving(&self) -> Option<Leave> {
        self.leaving.map(|replacement| replacement.why)
    }

    /// Whether it has left for good, so that its instance is to be terminated.
    pub fn is_terminating(&self) -> bool {
        self.leaving.is_some_and(|replacement| replacement.phase == ReplacementPhase::Terminating)
    }

    /// Whether it is too late for an operator to keep it.
    pub fn is_bound_to_leave(&self) -> bool {
        self.is_terminating() || self.why_leaving().is_some_and(Leave::is_forced)
    }

    /// Whether an operator wants vp to leave it and its slots alone.
    pub fn is_protected(&self) -> bool {
        self.cordoned || self.kept
    }

    pub fn joined_after(&self, revision: Revision) -> bool {
        self.session.0 > revision.0
    }

    /// Whether it is in `zone`, where `None` stands for any zone.
    pub fn is_in(&self, zone: Option<&Zone>) -> bool {
        zone.is_none_or(|zone| self.zone == *zone)
    }

    /// Returns the proof that nothing runs on this node, if it is fenced.
    pub fn termination_proof(&self, id: &NodeId) -> Option<Proof> {
        let node = id.clone();
        (self.lifecycle == Lifecycle::Fenced).then(|| match &self.confirmed_terminated_by {
            None => Proof::InstanceTerminated { node },
            Some(by) => Proof::ConfirmedByOperator { node, by: by.clone() },
        })
    }
}

/// Why it is safe to assign a slot again. The old process has stopped, its writes are refused, or a
/// second copy does no harm. It derives `Error` only to get `Display`.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(tag = "proof", rename_all = "snake_case")]
pub enum Proof {
    /// The holder's lease has expired, with clock drift and margin included.
    #[error("the lease of {node} has expired")]
    LeaseExpired { node: NodeId },
    #[error("EC2 reports {node} as terminated")]
    InstanceTerminated { node: NodeId },
    /// The agent reports that the slot's processes are gone. It stored this on its disk first.
    #[error("the agent on {node} reported that its processes are gone")]
    StoppedByAgent { node: NodeId },
    /// `by` is the admin.
    #[error("EC2 no longer lists {node}, and {by} confirmed that it is gone")]
    ConfirmedByOperator { node: NodeId, by: String },
}
