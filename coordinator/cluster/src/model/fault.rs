//! Slots and nodes that cannot do their work, although their agents send heartbeats.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::{Generation, NodeId, Revision, SlotId};

/// What is wrong with a slot or a node. `Display` speaks of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    #[error("its root disk stays full")]
    DiskFull,
    #[error("a role is in a crash loop on it")]
    CrashLoop,
    #[error("a role keeps hanging on it")]
    HangLoop,
    #[error("its tasks fail")]
    TasksFail,
    #[error("its tasks hang or crawl")]
    TasksHang,
    #[error("its tasks are far too slow")]
    TasksCrawl,
    #[error("a role stays unhealthy on it")]
    Unhealthy,
    #[error("a volume does not attach to it")]
    VolumeStuck,
    #[error("it cannot write to its root disk")]
    RootDiskFails,
    #[error("it cannot write to a volume")]
    VolumeFails,
    #[error("it cannot reach S3")]
    S3Unreachable,
    #[error("it cannot reach Kafka")]
    KafkaUnreachable,
}

impl Symptom {
    /// Returns how long a slot or a new node must work to show that a repair has helped.
    pub fn repaired_after_ms(self) -> u64 {
        // Hangs can be minutes apart (`vp_agent::liveness::WINDOW`).
        if self == Self::HangLoop { 600_000 } else { 120_000 }
    }

    /// Describes the symptom as a clause about a slot.
    pub fn describe_slot(self) -> &'static str {
        match self {
            Self::CrashLoop => "its process keeps exiting",
            Self::HangLoop => "its process keeps hanging",
            Self::VolumeStuck => "its volume does not attach",
            Self::RootDiskFails => "its node's disk takes no writes",
            Self::VolumeFails => "its volume takes no writes",
            Self::S3Unreachable => "it cannot reach S3",
            Self::KafkaUnreachable => "it cannot reach Kafka",
            _ => "it does not serve",
        }
    }
}

/// A generation of a slot that was not healthy by its deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub node: NodeId,
    pub generation: Generation,
    pub symptom: Symptom,
    pub unix_ms: u64,
}

/// Why a node is faulty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub symptom: Symptom,
    /// The slot that failed on the node, if the symptom is a slot's.
    pub slot: Option<SlotId>,
}

/// The replacements of a group's faulty nodes, until a new node has stayed sound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairSeries {
    /// When the first one began. Nodes that joined later are the new ones.
    pub since: Revision,
    /// The number of new nodes that were replaced in turn.
    pub failed: u32,
    /// Why and when the latest one began.
    pub symptom: Symptom,
    pub last_unix_ms: u64,
}

/// An operator has stopped all voluntary disruption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairPause {
    pub by: String,
    pub since_unix_ms: u64,
    pub until_unix_ms: u64,
}

impl RepairPause {
    /// A pause that seems to begin far in the future is over too, because a wrong clock has set it.
    pub fn is_over(&self, unix_ms: u64) -> bool {
        unix_ms.abs_diff(self.since_unix_ms) >= self.until_unix_ms.abs_diff(self.since_unix_ms)
    }
}

/// For how long a slot has not served, although it waits for nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// A new generation and a release each begin a new outage.
    pub generation: Generation,
    pub is_releasing: bool,
    pub since_ms: u64,
    /// When the slot last had a reason to be slow, or else `since_ms`.
    pub slow_ms: u64,
}

/// The leader's timers for repairs. A new leader starts them again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairTimers {
    pub outages: BTreeMap<SlotId, Outage>,
    /// Since when the slots that have failed before have been serving steadily.
    pub steady_since_ms: BTreeMap<SlotId, u64>,
    pub disk_full_since_ms: BTreeMap<NodeId, u64>,
    /// Since when each broker has been passing its probe.
    pub broker_since_ms: BTreeMap<SlotId, u64>,
    pub progress: ProgressTimer,
}

/// For how long work has been waiting without progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProgressTimer {
    /// The driver's count of advances in its latest report.
    pub advances: u64,
    /// When there last was no work, or a worker was booting for it.
    pub excused_ms: u64,
    pub stalled_since_ms: Option<u64>,
}
