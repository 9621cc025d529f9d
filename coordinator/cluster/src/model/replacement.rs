//! The record of a node that leaves its group.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::fault::Symptom;

/// How a node leaves. A node that a scale-in removes has such a record too, but no successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub why: Leave,
    pub phase: ReplacementPhase,
    /// When the phase times out. Each slot that is released restarts the time of a drain. It is
    /// wall-clock time, so that it outlasts a leader, and no safety rule depends on it.
    pub deadline_unix_ms: u64,
}

/// The phases are in order, and any but the last can be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplacementPhase {
    /// The node keeps working until its successor is ready.
    #[error("launching")]
    Launching,
    /// Its slots move to other nodes.
    #[error("draining")]
    Draining,
    /// No successor can be launched beside it, so its slots may stop without having another node.
    #[error("vacating")]
    Vacating,
    /// The leader terminates its instance, which can no longer be undone.
    #[error("terminating")]
    Terminating,
}

/// Why a live node leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leave {
    #[error("its group gets another type or image")]
    Resize,
    #[error("AWS has scheduled maintenance")]
    Maintenance,
    #[error("its group has more nodes than it needs")]
    ScaleIn,
    #[error("AWS takes the spot instance back")]
    Spot,
    #[error("its Auto Scaling group terminates it")]
    Terminating,
    /// Its code is that of the symptom.
    #[error("{0}")]
    #[serde(untagged)]
    Faulty(Symptom),
}

impl Leave {
    /// Whether this reason is more urgent than the one that a node has.
    pub fn overrides(self, current: Option<Self>) -> bool {
        match self {
            Self::Terminating => current != Some(Self::Terminating),
            Self::Spot => !current.is_some_and(Self::is_forced),
            _ => current.is_none(),
        }
    }

    /// Whether AWS ends the instance soon, whatever vp or an operator does.
    pub fn is_forced(self) -> bool {
        matches!(self, Self::Spot | Self::Terminating)
    }

    /// Whether the drain starts only when another node is ready to take its place.
    pub fn awaits_replacement(self) -> bool {
        matches!(self, Self::Resize | Self::Maintenance | Self::Faulty(_))
    }
}
