//! The replicated state: the spec, the nodes, and which node holds which slot at which generation.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    alarm::{NotifiedAlarm, Receiver},
    coordinators::Coordinators,
    event::Event,
    exit::Exit,
    fault::{Failure, RepairPause},
    group::{Group, GroupState, ResizeStatus},
    ids::{Generation, NodeId, Revision, RoleName, Session, SlotId, VolumeId, Zone},
    node::{Lifecycle, Node, Proof},
    replacement::Leave,
    requests::Requests,
    spec::{Fencing, Membership, RoleSpec, Spec},
};

/// How many events the state keeps; older ones are dropped, first in first out.
pub const EVENT_RING: usize = 512;
/// At most so many of them are exits of processes, so that crash loops leave room for the others.
pub const EXIT_EVENTS: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    pub zone: Zone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The only node that may hold it, if its role is per-node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    pub holder: Option<NodeId>,
    pub generation: Generation,
    /// The holder was asked to stop the slot.
    pub releasing: bool,
    /// The slot's `myid` or `broker.id`, which is 0 before the first assignment.
    pub member_id: u32,
    /// The id that the slot had before its disk was lost, until the role's own system has removed
    /// it.
    pub retired_member: Option<u32>,
    pub volume: Option<Volume>,
    /// The slot may have written data. If its role uses volumes and `volume` is None, that data is
    /// lost.
    pub initialized: bool,
    /// Why it was safe to take the slot from its last holder.
    pub proof: Option<Proof>,
    /// A move that an operator requested. It ends with the next assignment.
    pub requested_move: Option<Move>,
    /// Its failures since it last served steadily, oldest first (`planner::ladder`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<Failure>,
    /// The last recorded exit of its process. It stays when the slot moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<Exit>,
    /// It was released to get an empty disk. This ends with the next assignment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebuilding: bool,
    /// How often it was rebuilt since an operator last gave it an empty disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebuilds: u32,
    /// When an operator gave up its data. This ends when it is healthy, or becomes a new member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<Revision>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Slot {
    /// Whether an operator has requested that it moves without its volume.
    pub fn is_empty_disk_requested(&self) -> bool {
        self.requested_move.as_ref().is_some_and(|requested| requested.empty_disk)
    }

    /// Returns the failure of its current generation, if one is recorded.
    pub fn current_failure(&self) -> Option<&Failure> {
        self.failures.last().filter(|failure| failure.generation == self.generation)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// This is `None` if the slot had no holder.
    pub from: Option<NodeId>,
    /// Without a target, the slot goes to the best node other than `from`.
    pub to: Option<NodeId>,
    /// The slot moves without its volume.
    pub empty_disk: bool,
}

/// An operator's confirmation that these nodes are down. The brake no longer protects them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrakeRelease {
    pub by: String,
    /// This comes from the proposer's wall clock, so no decision reads it.
    pub unix_ms: u64,
    /// Each node with its session then. A node that sends heartbeats again is removed.
    pub nodes: BTreeMap<NodeId, Session>,
}

/// What the log knows of a role's own membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ensemble {
    /// The initial members, of which there are none until the quorum is bootstrapped.
    pub founders: BTreeSet<u32>,
    /// The highest member id ever used.
    pub last_member: u32,
    /// The voters and the version of the member list when it was last read. Members that return
    /// with their disk use them if no quorum can be asked.
    pub voters: BTreeSet<u32>,
    pub config_version: u64,
    /// The voters' addresses in that list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<u32, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    pub revision: Revision,
    /// The version of the rules that `apply` follows ([`crate::apply::version`]).
    pub apply_version: u32,
    pub coordinators: Coordinators,
    pub spec: Spec,
    pub groups: BTreeMap<Group, GroupState>,
    pub nodes: BTreeMap<NodeId, Node>,
    pub slots: BTreeMap<SlotId, Slot>,
    pub ensembles: BTreeMap<RoleName, Ensemble>,
    pub brake_release: Option<BrakeRelease>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_pause: Option<RepairPause>,
    /// The alarms of which each receiver knows the beginning, but not the end.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub notified: BTreeMap<Receiver, Vec<NotifiedAlarm>>,
    /// The last [`EVENT_RING`] events, oldest first. Copies of a state share them.
    #[serde(with = "shared")]
    pub events: VecDeque<Arc<Event>>,
    pub requests: Requests,
}

/// Serializes shared events like plain ones.
mod shared {
    use std::{collections::VecDeque, sync::Arc};

    use serde::{Deserialize, Deserializer, Serializer};

    use crate::model::event::Event;

    pub fn serialize<S: Serializer>(
        events: &VecDeque<Arc<Event>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(events.iter().map(|event| &**event))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<VecDeque<Arc<Event>>, D::Error> {
        Ok(Vec::<Event>::deserialize(from)?.into_iter().map(Arc::new).collect())
    }
}

impl ClusterState {
    /// Copies the state without events and requests, which are large and irrelevant to plans.
    #[must_use]
    pub fn without_history(&self) -> Self {
        Self {
            revision: self.revision,
            spec: self.spec.clone(),
            groups: self.groups.clone(),
            nodes: self.nodes.clone(),
            slots: self.slots.clone(),
            ensembles: self.ensembles.clone(),
            brake_release: self.brake_release.clone(),
            repair_pause: self.repair_pause.clone(),
            apply_version: self.apply_version,
            coordinators: self.coordinators.clone(),
            notified: self.notified.clone(),
            events: VecDeque::new(),
            requests: Requests::default(),
        }
    }

    /// Returns the role of a slot. Every slot has one.
    pub fn role(&self, slot: &SlotId) -> Option<&RoleSpec> {
        self.spec.roles.get(&slot.role)
    }

    pub fn has_membership(&self, slot: &SlotId, membership: Membership) -> bool {
        self.role(slot).is_some_and(|role| role.membership == membership)
    }

    /// Whether a slot is one of several members of a quorum.
    pub fn has_peers(&self, slot: &SlotId) -> bool {
        let is_quorum = self.role(slot).is_some_and(|role| role.fencing == Fencing::Quorum);
        is_quorum && self.slots_of(&slot.role).count() > 1
    }

    /// Whether a slot is the only server of ZooKeeper or Kafka, which cannot begin again.
    pub fn is_sole_server(&self, slot: &SlotId) -> bool {
        !self.has_peers(slot) && !self.has_membership(slot, Membership::None)
    }

    pub fn needs_volume(&self, slot: &SlotId) -> bool {
        self.role(slot).is_some_and(|role| role.volume)
    }

    /// Whether the volume on which a slot may have written data is gone.
    pub fn has_lost_volume(&self, id: &SlotId, slot: &Slot) -> bool {
        self.needs_volume(id) && slot.volume.is_none() && slot.initialized
    }

    /// Returns the role's ensemble, once it has its initial members.
    pub fn founded_ensemble(&self, role: &RoleName) -> Option<&Ensemble> {
        self.ensembles.get(role).filter(|ensemble| !ensemble.founders.is_empty())
    }

    pub fn is_founded(&self, role: &RoleName) -> bool {
        self.founded_ensemble(role).is_some()
    }

    /// Lists the slots of one role, in index order.
    pub fn slots_of<'a>(
        &'a self,
        role: &'a RoleName,
    ) -> impl Iterator<Item = (&'a SlotId, &'a Slot)> {
        let first = SlotId { role: role.clone(), index: 0 };
        self.slots.range(first..).take_while(move |(id, _)| id.role == *role)
    }

    /// Returns the number of slots that a role should have now.
    pub fn wanted(&self, name: &RoleName) -> u32 {
        let Some(role) = self.spec.roles.get(name).filter(|role| !role.removed) else { return 0 };
        if role.per_node {
            let ready =
                self.nodes_of(role.group).filter(|(_, node)| node.lifecycle == Lifecycle::Ready);
            return u32::try_from(ready.count()).unwrap_or(u32::MAX);
        }
        self.groups.get(&role.group).map_or(role.pref, |group| role.slots_on(group.size))
    }

    /// Whether the operator has removed the slot's role, so that no quorum needs the slot.
    pub fn is_role_removed(&self, id: &SlotId) -> bool {
        self.role(id).is_some_and(|role| role.removed)
    }

    /// Whether the slot is to be removed: fewer slots of its role are wanted, or it belongs to a
    /// node that is not ready.
    pub fn is_surplus(&self, id: &SlotId) -> bool {
        match self.slots.get(id).and_then(|slot| slot.node.as_ref()) {
            _ if self.is_role_removed(id) => true,
            Some(own) => self.nodes.get(own).is_none_or(|own| own.lifecycle != Lifecycle::Ready),
            None => self.role(id).is_some() && id.index > self.wanted(&id.role),
        }
    }

    pub fn nodes_of(&self, group: Group) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.iter().filter(move |(_, node)| node.group == group)
    }

    /// Returns the nodes that count for the size of a group, in one zone or in all.
    pub fn staying(&self, group: Group, zone: Option<&Zone>) -> Vec<(&NodeId, &Node)> {
        self.nodes_of(group).filter(|(_, node)| node.stays() && node.is_in(zone)).collect()
    }

    /// Counts the wanted members of a role whose volumes are in a zone. Each needs a node there.
    pub fn count_volumes(&self, role: &RoleName, zone: &Zone) -> usize {
        let members = self.slots_of(role).filter(|(id, _)| !self.is_surplus(id));
        let volumes = members.filter_map(|(_, member)| member.volume.as_ref());
        volumes.filter(|volume| volume.zone == *zone).count()
    }

    /// Spreads the group's size over its zones. An unmanaged group has no shares.
    pub fn shares(&self, group: Group) -> Vec<(Option<&Zone>, u32)> {
        let managed = self.spec.groups.get(&group).zip(self.groups.get(&group));
        managed.map(|(spec, status)| spec.shares(status.size)).unwrap_or_default()
    }

    pub fn is_resizing(&self, group: Group) -> bool {
        let resize = self.groups.get(&group).and_then(|group| group.resize.as_ref());
        resize.is_some_and(|resize| resize.status == ResizeStatus::Running)
    }

    /// Whether a node lacks the type or the image of its group's latest resize.
    pub fn is_outdated(&self, node: &Node) -> bool {
        let resize = self.groups.get(&node.group).and_then(|group| group.resize.as_ref());
        resize.is_some_and(|resize| !resize.to.covers(&node.instance_type, &node.image))
    }

    /// Whether a pause keeps a node's slots and pods where they are. AWS's notices do not wait.
    pub fn is_paused_for(&self, node: &Node) -> bool {
        self.repair_pause.is_some() && !node.why_leaving().is_some_and(Leave::is_forced)
    }

    pub fn holders(&self) -> BTreeSet<&NodeId> {
        self.slots.values().filter_map(|slot| slot.holder.as_ref()).collect()
    }

    pub fn held_by<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = (&'a SlotId, &'a Slot)> {
        self.slots.iter().filter(move |(_, slot)| slot.holder.as_ref() == Some(node))
    }

    pub fn holder(&self, slot: &Slot) -> Option<(&NodeId, &Node)> {
        let id = slot.holder.as_ref()?;
        self.nodes.get_key_value(id)
    }
}
