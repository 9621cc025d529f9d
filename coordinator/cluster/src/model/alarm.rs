//! A condition that an operator should examine.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    external_text::ExternalText,
    fault::Symptom,
    gate::BRAKE_OFF_WHEN,
    ids::{MemberId, NodeId, SlotId},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// A role, a slot, or something outside.
    pub subject: String,
    pub kind: AlarmKind,
}

/// The subject and the code, which identify an alarm while its numbers change.
pub type AlarmKey = (String, &'static str);

impl Alarm {
    pub fn new(subject: impl ToString, kind: AlarmKind) -> Self {
        Self { subject: subject.to_string(), kind }
    }

    pub fn key(&self) -> AlarmKey {
        (self.subject.clone(), self.kind.code())
    }
}

/// Where alarms are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receiver {
    Webhook,
    Sns,
}

impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Webhook => "the webhook",
            Self::Sns => "SNS",
        })
    }
}

/// An alarm that has outlasted its grace time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedAlarm {
    pub alarm: Alarm,
    pub since_unix_ms: u64,
}

/// What is wrong. Events contain it, so the rules of [`EventKind`](super::EventKind) apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "alarm", rename_all = "snake_case")]
pub enum AlarmKind {
    /// A quorum role has fewer healthy members than its minimum.
    BelowMinimum {
        healthy: u64,
        min: u32,
    },
    /// Slots of a role have not served for a while.
    NotServing {
        /// The first of them, and its node when it has one.
        slot: SlotId,
        node: Option<NodeId>,
        /// How many other slots of the role do not serve either.
        others: u64,
    },
    /// A slot's process exits again and again.
    CrashLoop {
        node: NodeId,
        exits: u32,
    },
    /// A member of a quorum cannot load its data, and cannot be rebuilt now.
    RebuildBlocked {
        gate: ExternalText,
    },
    /// A slot has failed, and no further step of its repair is under way.
    RepairFailed {
        node: NodeId,
        symptom: Symptom,
    },
    /// A slot's process reports a problem through its probe, for example jobs without progress.
    Reported {
        text: ExternalText,
    },
    /// A group cannot get the nodes that it should have.
    GroupBlocked {
        gate: ExternalText,
    },
    /// A faulty node stays, because new instances had the same symptom.
    ReplacementsFail {
        gate: ExternalText,
    },
    Ec2Unavailable {
        seconds: u64,
        error: ExternalText,
    },
    /// The disks of one node or more are nearly full.
    LowDisk {
        /// The node with the least free space.
        node: NodeId,
        free_mib: u64,
        /// How many other nodes are short of space too.
        others: u64,
    },
    LowVolume {
        free_mib: u64,
    },
    BrakeOn {
        reason: ExternalText,
    },
    /// A coordinator's state differs from the majority's at this index of the log.
    CoordinatorDiverged {
        member: MemberId,
        index: u64,
    },
    CoordinatorUnreachable,
    /// A service on Kubernetes has no healthy pod.
    PodsNotServing,
    /// Some of the leader's latest probes have failed, the last one with `error`.
    S3Failing {
        failed: u64,
        requests: u64,
        error: ExternalText,
    },
    /// A snapshot is due, but cannot be saved.
    SnapshotOld {
        error: ExternalText,
    },
    /// A Lambda does not read its queue, or SQS does not answer.
    QueueStalled {
        reason: ExternalText,
    },
    /// This node and so many others have missed the renewal of their certificates.
    CertificateExpiring {
        node: NodeId,
        others: u64,
    },
    ResizeBlocked {
        gate: ExternalText,
    },
    /// A check fails on a coordinator, in a zone or everywhere, for example on this instance.
    CheckFails {
        instance: String,
        symptom: Symptom,
        error: ExternalText,
    },
    /// Work waits, and none of it has advanced for so many seconds.
    WorkStalled {
        seconds: u64,
        waits_for: ExternalText,
    },
    /// An operator tests the delivery.
    Test,
}

struct Policy {
    code: &'static str,
    delay_s: u64,
    grace_s: u64,
}

impl AlarmKind {
    /// What the replacement of an instance cures has the longest grace time, which is three
    /// minutes. What needs a person anyway has a short one.
    fn policy(&self) -> Policy {
        let (code, delay_s, grace_s) = match self {
            Self::BelowMinimum { .. } => ("below_minimum", 0, 180),
            Self::BrakeOn { .. } => ("brake_on", 0, 60),
            Self::CertificateExpiring { .. } => ("certificate_expiring", 15, 60),
            Self::CheckFails { .. } => ("check_fails", 0, 60),
            Self::CoordinatorDiverged { .. } => ("coordinator_diverged", 0, 0),
            Self::CoordinatorUnreachable => ("coordinator_unreachable", 30, 180),
            Self::CrashLoop { .. } => ("crash_loop", 0, 120),
            Self::Ec2Unavailable { .. } => ("ec2_unavailable", 0, 120),
            Self::GroupBlocked { .. } => ("group_blocked", 0, 0),
            Self::LowDisk { .. } => ("low_disk", 0, 180),
            Self::LowVolume { .. } => ("low_volume", 0, 60),
            Self::NotServing { .. } => ("not_serving", 0, 165),
            Self::PodsNotServing => ("pods_not_serving", 45, 180),
            Self::QueueStalled { .. } => ("queue_stalled", 35, 120),
            Self::RebuildBlocked { .. } => ("rebuild_blocked", 0, 60),
            Self::RepairFailed { .. } => ("repair_failed", 45, 90),
            Self::ReplacementsFail { .. } => ("replacements_fail", 0, 60),
            Self::Reported { .. } => ("reported", 0, 60),
            Self::ResizeBlocked { .. } => ("resize_blocked", 45, 180),
            Self::S3Failing { .. } => ("s3_failing", 0, 60),
            Self::SnapshotOld { .. } => ("snapshot_old", 30, 180),
            Self::Test => ("test", 0, 0),
            Self::WorkStalled { .. } => ("work_stalled", 0, 60),
        };
        Policy { code, delay_s, grace_s }
    }

    /// Returns the name of this kind in JSON, in notifications and in the runbooks.
    pub fn code(&self) -> &'static str {
        self.policy().code
    }

    /// Returns how long the condition must last before the status shows it.
    pub fn delay_ms(&self) -> u64 {
        self.policy().delay_s * 1000
    }

    /// Returns how long the condition must last before a person is notified.
    pub fn grace_ms(&self) -> u64 {
        self.policy().grace_s * 1000
    }
}

impl fmt::Display for AlarmKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BelowMinimum { healthy, min } => {
                write!(f, "the number of healthy slots is {healthy}, below the minimum of {min}")
            }
            Self::NotServing { slot, node, others } => {
                match (node, others) {
                    (_, 1..) => write!(f, "{slot} and {others} more do not serve")?,
                    (Some(node), 0) => write!(f, "{slot} does not serve on {node}")?,
                    (None, 0) => write!(f, "{slot} does not serve")?,
                }
                write!(f, "; see 'vpctl explain {slot}'")
            }
            Self::RepairFailed { node, symptom } => write!(
                f,
                "{} on {node}, and vp cannot repair that; 'vpctl plan' says more",
                symptom.describe_slot()
            ),
            Self::CrashLoop { node, exits } => write!(
                f,
                "its process has exited {exits} times in a row on {node}; 'vpctl explain' says how"
            ),
            Self::RebuildBlocked { gate } => {
                write!(f, "it cannot load its data, and is not rebuilt because {gate}")
            }
            Self::GroupBlocked { gate } | Self::ReplacementsFail { gate } => {
                write!(f, "{gate}; 'vpctl plan' says more")
            }
            Self::Reported { text } => text.fmt(f),
            Self::LowDisk { node, free_mib, others } => {
                write!(f, "the disk of {node} has only {free_mib} MiB free")?;
                if *others > 0 {
                    write!(f, ", and those of {others} more nodes are nearly full")?;
                }
                f.write_str("; delete files, or make the disk larger")
            }
            Self::LowVolume { free_mib } => write!(f, "its volume has only {free_mib} MiB free"),
            Self::BrakeOn { reason } => write!(
                f,
                "brake on: {reason}; silent nodes there are not replaced until {BRAKE_OFF_WHEN}"
            ),
            Self::CoordinatorDiverged { member, index } => write!(
                f,
                "member {member} has stopped, because its state differs from the majority's at \
                 index {index}; terminate its instance"
            ),
            Self::CoordinatorUnreachable => f.write_str("it does not answer the leader"),
            Self::PodsNotServing => f.write_str("none of its pods is healthy"),
            Self::S3Failing { failed, requests, error } => {
                write!(f, "{failed} of the last {requests} requests have failed ({error})")
            }
            Self::SnapshotOld { error } => {
                write!(f, "its snapshot is out of date, because none can be saved ({error})")
            }
            Self::QueueStalled { reason } => write!(f, "its queue is stalled: {reason}"),
            Self::CertificateExpiring { node, others: 0 } => {
                write!(f, "the certificate of {node} is expiring, and was not renewed")
            }
            Self::CertificateExpiring { node, others } => {
                write!(f, "the certificates of {node} and {others} more nodes are expiring")
            }
            Self::ResizeBlocked { gate } => write!(f, "its resize is blocked: {gate}"),
            Self::CheckFails { instance, symptom, error } => {
                write!(f, "a check fails, as on {instance}: {symptom} ({error})")
            }
            Self::WorkStalled { seconds, waits_for } => {
                write!(f, "no work has advanced for {seconds} s; it waits for {waits_for}")
            }
            Self::Test => f.write_str("this is a test of the alarms, and nothing is wrong"),
            Self::Ec2Unavailable { seconds, error } => write!(
                f,
                "no answer for {seconds} s ({error}); lost instances are not replaced meanwhile"
            ),
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.kind)
    }
}
