//! The checks that each instance runs on itself (`vp_common::checks`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{external_text::ExternalText, fault::Symptom, ids::VolumeId};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    RootDisk,
    Volume(VolumeId),
    Reach(Need),
}

impl Check {
    pub fn symptom(&self) -> Symptom {
        match self {
            Self::RootDisk => Symptom::RootDiskFails,
            Self::Volume(_) => Symptom::VolumeFails,
            Self::Reach(Need::S3) => Symptom::S3Unreachable,
            Self::Reach(Need::Kafka) => Symptom::KafkaUnreachable,
        }
    }

    /// Whether one cause can make both fail. All disks are volumes of EBS.
    pub fn resembles(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Reach(_), _) | (_, Self::Reach(_)) => self == other,
            _ => true,
        }
    }
}

/// A service that a role's node must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    S3,
    Kafka,
}

/// A check that fails, has failed within the last 30 s, or has no result yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The number of rounds of 2 s in a row in which it has not passed, up to now.
    pub failures: u32,
    /// Whether it has passed since the daemon started.
    pub has_passed: bool,
    pub error: ExternalText,
}

/// All other checks of the instance pass.
pub type Doubts = BTreeMap<Check, Doubt>;
