//! Node groups: their settings, their replicated state, and what the leader observes of them.

use std::{collections::BTreeMap, str::FromStr};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    fault::RepairSeries,
    ids::{NodeId, Session, Zone},
};

/// Instances of one type and purpose. It derives `Error` only to get `Display`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// It has a fixed size, and runs everything except the Spark workers.
    #[default]
    #[error("core")]
    Core,
    /// It follows the work that waits.
    #[error("workers")]
    Workers,
    /// Coordinators are not nodes, so they have no `GroupSpec` and can only be resized.
    #[error("coordinators")]
    Coordinators,
}

impl Group {
    pub const OF_NODES: [Self; 2] = [Self::Core, Self::Workers];
}

#[derive(Debug, PartialEq, Eq, Error)]
#[error("'{0}' is not a group: expected core, workers or coordinators")]
pub struct NotAGroup(String);

impl FromStr for Group {
    type Err = NotAGroup;
    fn from_str(text: &str) -> Result<Self, NotAGroup> {
        let mut groups = [Self::Core, Self::Workers, Self::Coordinators].into_iter();
        groups.find(|group| group.to_string() == text).ok_or_else(|| NotAGroup(text.to_owned()))
    }
}

/// The settings of a node group. `docs/operating/scaling.md` explains them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSpec {
    /// It is written as in [`Launch`], and only a resize changes it.
    pub instance_type: String,
    pub min: u32,
    pub max: u32,
    /// Each of these zones has an Auto Scaling group. If there are none, one spans all zones.
    pub zones: Vec<Zone>,
    /// The group gets enough cores to finish the waiting work in this time.
    pub target_s: u32,
    /// It shrinks when it has needed fewer nodes for this time.
    pub idle_s: u32,
    /// An instance must be launched, and must join, within this time. A gate that lasts longer is
    /// an alarm.
    pub timeout_s: u32,
}

impl GroupSpec {
    /// This is about the time in which an instance boots and takes its first task.
    pub const DEFAULT_TARGET_S: u32 = 60;
    pub const DEFAULT_IDLE_S: u32 = 120;
    pub const DEFAULT_TIMEOUT_S: u32 = 300;
    /// The surge of a group that spans all zones. It equals that of a group with three zones.
    pub const EXTRA_INSTANCES: u32 = 3;

    /// Returns how many instances beyond its share of `max` each Auto Scaling group may run for
    /// replacements. Auto Scaling enforces this itself, so no stale answer can exceed it.
    pub fn surge(&self) -> u32 {
        if self.zones.is_empty() { Self::EXTRA_INSTANCES } else { 1 }
    }

    /// Spreads `size` nodes over the zones. The first zones get the remainder.
    pub fn shares(&self, size: u32) -> Vec<(Option<&Zone>, u32)> {
        let count = u32::try_from(self.zones.len()).unwrap_or(u32::MAX);
        if count == 0 {
            return vec![(None, size)];
        }
        let share = |(index, zone)| (Some(zone), size / count + u32::from(index < size % count));
        (0..).zip(&self.zones).map(share).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    /// The number of nodes that stay, from `min` to `max`.
    pub size: u32,
    /// The latest instance did not join. Until one does, only one at a time is launched.
    pub join_failed: bool,
    /// The latest resize.
    pub resize: Option<Resize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repairs: Option<RepairSeries>,
}

/// The instance type and image of a launch template or an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[error("{instance_type} with {image}")]
pub struct Launch {
    /// The workers may launch several types, which are separated by commas.
    pub instance_type: String,
    pub image: String,
}

impl Launch {
    /// Returns the name of each instance type, in order of preference.
    pub fn instance_types(&self) -> impl Iterator<Item = &str> {
        self.instance_type.split(',')
    }

    /// Whether an instance of this type and image could have been launched from here.
    pub fn covers(&self, instance_type: &str, image: &str) -> bool {
        self.image == image && self.instance_types().any(|name| name == instance_type)
    }
}

/// The replacement of a group's instances by ones of another type or image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resize {
    /// What all instances had last. `--undo` goes back to it.
    pub from: Launch,
    pub to: Launch,
    pub status: ResizeStatus,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResizeStatus {
    Running,
    Halted(Halt),
    Done,
}

/// The failure at which a resize has halted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Halt {
    #[error("the new instance {instance} did not join")]
    NotJoined { instance: NodeId },
    #[error("AWS launched no instance in place of {replaced}")]
    NotLaunched { replaced: NodeId },
    #[error("an operator has kept {instance}")]
    NodeKept { instance: NodeId },
    #[error("the instance {instance} failed")]
    NodeFailed { instance: NodeId },
    #[error("the new instance of coordinator {slot} did not become a voter")]
    NoVoter { slot: u32 },
}

/// What the metadata service of an instance announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A spot interruption has become more likely.
    Rebalance,
    Maintenance,
    Spot,
    Terminating,
}

/// An Auto Scaling group, as AWS last reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedAutoScalingGroup {
    pub group: Group,
    /// This is `None` if the group spans all zones.
    pub zone: Option<Zone>,
    pub desired: u32,
    pub max_size: u32,
    pub launch_suspended: bool,
    /// The launch template and the vCPUs of its instance type are `None` until they have been read.
    pub template: Option<Launch>,
    pub vcpus: Option<u32>,
    pub instances: BTreeMap<NodeId, ObservedInstance>,
    /// AWS's text, if the latest launch or the leader's latest call has failed.
    pub error: Option<String>,
}

impl ObservedAutoScalingGroup {
    /// Whether a launch has failed at a quota of the account. Only the text of its activity tells.
    pub fn is_at_quota(&self) -> bool {
        let names_quota = |error: &String| error.contains("vCPU") || error.contains("quota");
        self.active().count() < self.desired as usize
            && self.error.as_ref().is_some_and(names_quota)
    }

    /// Lists the instances that count for the desired capacity.
    pub fn active(&self) -> impl Iterator<Item = (&NodeId, &ObservedInstance)> {
        self.instances.iter().filter(|(_, instance)| instance.is_active())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedInstance {
    pub lifecycle: InstanceLifecycle,
    /// AWS does not choose it when the desired capacity falls.
    pub protected: bool,
    /// This is read only for instances that are not nodes, because nodes report it themselves.
    pub launch: Option<Launch>,
}

impl ObservedInstance {
    pub fn is_active(&self) -> bool {
        matches!(self.lifecycle, InstanceLifecycle::Pending | InstanceLifecycle::InService)
    }
}

/// The state of an instance in its Auto Scaling group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstanceLifecycle {
    #[default]
    Pending,
    InService,
    /// It still runs, until the lifecycle hook is completed.
    TerminatingWait,
    Terminating,
}

/// The leader's timers for scaling (`groups::update_timers`). A new leader starts them again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScalingHistory {
    /// When the driver's report was last current, and since when it has been without a break.
    pub signal_ms: Option<u64>,
    pub signal_since_ms: Option<u64>,
    /// When each number of workers was last wanted.
    pub wanted_ms: BTreeMap<u32, u64>,
    /// Since when these instances run without having joined.
    pub unjoined_since_ms: BTreeMap<NodeId, u64>,
    /// The newest session in each group, and when this leader first saw it.
    pub last_join: BTreeMap<Group, (Session, u64)>,
    /// Since when the subjects of the groups' gates have been blocked.
    pub blocked_since_ms: BTreeMap<String, u64>,
    /// Since when the new nodes of a group with repairs have been sound.
    pub repaired_since_ms: BTreeMap<Group, u64>,
}
