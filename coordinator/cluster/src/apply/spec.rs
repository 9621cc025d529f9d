//! Commands that change the spec. The whole spec is checked, then missing slots are created.
//!
//! A role that a new spec omits is marked as removed, and forgotten with its last slot.

use std::collections::BTreeSet;

use super::{
    events::Events,
    plan::{LAST_MEMBER_ID, forget_removed_roles},
};
use crate::model::{
    CLUSTER, ClusterState, EventKind, Fencing, Group, GroupSpec, Lifecycle, Membership, Rejection,
    RoleName, RoleSpec, Slot, SlotId, Spec, SpecError,
};

/// The most slots of one role. It limits how much one command can enlarge the state.
pub const MAX_SLOTS: u32 = 1000;
/// The most voters of a ZooKeeper ensemble. With at most half of the 255 ids in use, a replacement
/// always finds a free one.
const MAX_VOTERS: u32 = LAST_MEMBER_ID / 2;

pub fn set(state: &mut ClusterState, spec: &Spec, events: &mut Events) -> Result<(), Rejection> {
    replace(state, spec.clone())?;
    let slots = spec.roles.keys().map(|name| u64::from(state.wanted(name))).sum();
    events.record(CLUSTER, EventKind::SpecChanged { slots });
    Ok(())
}

pub(super) fn replace(state: &mut ClusterState, mut spec: Spec) -> Result<(), SpecError> {
    // A copy of the current spec contains the removed roles, but the rules are for wanted ones.
    spec.roles.retain(|_, role| !role.removed);

    if spec.policy.max_evictions_per_minute == 0 {
        return Err(SpecError::NoEvictions);
    }
    for (name, role) in &spec.roles {
        check_removals(state, &spec, name, role)?;
        check_role(&spec, name, role)?;
        check_fixed_fields(state, name, role)?;
    }
    for (group, old) in &state.spec.groups {
        if spec.groups.get(group).is_none_or(|new| new.instance_type != old.instance_type) {
            let instance_type = old.instance_type.clone();
            return Err(SpecError::GroupChanged { group: *group, instance_type });
        }
    }
    let size = |(group, settings)| Ok((group, checked_size(state, &spec, group, settings)?));
    let groups = spec.groups.iter().map(|(group, settings)| (*group, settings));
    for (group, size) in groups.map(size).collect::<Result<Vec<_>, SpecError>>()? {
        state.groups.entry(group).or_default().size = size;
    }

    for (name, old) in std::mem::replace(&mut state.spec, spec).roles {
        let removed = RoleSpec { min: 0, pref: 0, max: 0, after: Vec::new(), removed: true, ..old };
        state.spec.roles.entry(name).or_insert(removed);
    }
    forget_removed_roles(state);
    create_slots(state);
    Ok(())
}

/// A role must not lose one that it needs. Nor may it return while it is being removed, because its
/// quorum may already have lost the members that would admit new ones.
fn check_removals(
    state: &ClusterState,
    spec: &Spec,
    name: &RoleName,
    role: &RoleSpec,
) -> Result<(), SpecError> {
    let current = &state.spec.roles;
    if current.get(name).is_some_and(|current| current.removed) {
        return Err(SpecError::RoleBeingRemoved(name.clone()));
    }

    for needed in &role.after {
        if current.contains_key(needed) && !spec.roles.contains_key(needed) {
            return Err(SpecError::RoleNeeded { role: name.clone(), needed: needed.clone() });
        }
    }
    Ok(())
}

/// Returns the size of a group under a new spec.
fn checked_size(
    state: &ClusterState,
    spec: &Spec,
    group: Group,
    settings: &GroupSpec,
) -> Result<u32, SpecError> {
    let GroupSpec { min, max, .. } = *settings;
    if group == Group::Coordinators {
        return Err(SpecError::CoordinatorsAsGroup);
    }
    if min > max || max > MAX_SLOTS {
        return Err(SpecError::GroupBounds { group, min, max, limit: MAX_SLOTS });
    }
    if settings.target_s == 0 || settings.timeout_s == 0 {
        return Err(SpecError::GroupTimes(group));
    }
    let old = state.groups.get(&group).map_or(0, |old| old.size);
    let nodes = old.clamp(min, max);
    for (name, role) in spec.roles.iter().filter(|(_, role)| role.group == group) {
        // vp cannot remove a member from a fixed quorum.
        let slots = if role.has_fixed_quorum() { role.pref } else { role.min };
        if role.slots_on(nodes) < slots {
            return Err(SpecError::CoreTooSmall { role: name.clone(), slots, nodes });
        }
    }
    if nodes < old && (nodes as usize) < settings.zones.len() {
        return Err(SpecError::ZoneWithoutNode(settings.zones.len()));
    }
    if nodes < old {
        check_volumes_fit(state, spec, settings, nodes)?;
    }
    Ok(nodes)
}

/// A volume stays in its zone, and a node holds at most one slot of a role.
fn check_volumes_fit(
    state: &ClusterState,
    spec: &Spec,
    settings: &GroupSpec,
    nodes: u32,
) -> Result<(), SpecError> {
    for (zone, share) in settings.shares(nodes) {
        let Some(zone) = zone else { continue };
        for (name, role) in &spec.roles {
            let mut kept = state.slots_of(name).filter(|(id, slot)| {
                id.index <= role.slots_on(nodes)
                    && slot.volume.as_ref().is_some_and(|volume| volume.zone == *zone)
            });
            if let Some((slot, _)) = kept.nth(share as usize) {
                return Err(SpecError::NoNodeForVolume { slot: slot.clone(), zone: zone.clone() });
            }
        }
    }
    Ok(())
}

/// Changes the number of slots of one role. The planner removes surplus slots, the highest first.
pub fn scale(
    state: &mut ClusterState,
    name: &RoleName,
    pref: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let Some(role) = state.spec.roles.get(name).filter(|role| !role.removed) else {
        return Err(SpecError::NoSuchRole(name.clone()).into());
    };
    if role.per_node {
        return Err(SpecError::PerNode(name.clone()).into());
    }
    if role.pref == pref {
        return Err(SpecError::Unchanged { role: name.clone(), pref }.into());
    }
    let previous = role.pref;
    let mut spec = state.spec.clone();
    spec.roles.insert(name.clone(), RoleSpec { pref, ..role.clone() });
    replace(state, spec)?;
    events.record(name, EventKind::RoleScaled { from: previous, to: pref });
    Ok(())
}

pub(super) fn create_slots(state: &mut ClusterState) {
    let mut missing = Vec::new();
    for (name, role) in state.spec.roles.iter().filter(|(_, role)| !role.removed) {
        let id = |index| SlotId { role: name.clone(), index };
        let free = (1..).map(id).filter(|id| !state.slots.contains_key(id));
        if !role.per_node {
            let wanted = state.wanted(name);
            missing.extend(free.take_while(|id| id.index <= wanted).map(|id| (id, None)));
            continue;
        }
        let served: BTreeSet<_> = state.slots_of(name).flat_map(|(_, slot)| &slot.node).collect();
        let nodes = state
            .nodes_of(role.group)
            .filter(|(id, node)| node.lifecycle == Lifecycle::Ready && !served.contains(id));
        missing.extend(nodes.zip(free).map(|((node, _), id)| (id, Some(node.clone()))));
    }
    state
        .slots
        .extend(missing.into_iter().map(|(id, node)| (id, Slot { node, ..Slot::default() })));
}

fn check_role(spec: &Spec, name: &RoleName, role: &RoleSpec) -> Result<(), SpecError> {
    let fits_group = match role.group {
        _ if role.per_node && (role.volume || role.fencing != Fencing::Disposable) => false,
        Group::Core => true,
        Group::Workers => role.per_node,
        Group::Coordinators => false,
    };
    if !fits_group {
        return Err(SpecError::WrongGroup(name.clone()));
    }
    if role.per_node && role.max > 0 {
        return Err(SpecError::PerNode(name.clone()));
    }
    if role.min > role.pref || role.pref > role.max {
        return Err(SpecError::Bounds {
            role: name.clone(),
            min: role.min,
            pref: role.pref,
            max: role.max,
        });
    }
    let has_voters =
        role.membership == Membership::ZooKeeper || (role.has_fixed_quorum() && role.pref > 0);
    if has_voters && role.pref.is_multiple_of(2) {
        return Err(SpecError::EvenVoters { role: name.clone(), pref: role.pref });
    }
    for needed in &role.after {
        if !spec.roles.contains_key(needed) {
            return Err(SpecError::UnknownDependency {
                role: name.clone(),
                needed: needed.clone(),
            });
        }
    }
    let limit = if role.membership == Membership::ZooKeeper { MAX_VOTERS } else { MAX_SLOTS };
    if role.pref > limit {
        return Err(SpecError::TooManySlots { role: name.clone(), pref: role.pref, limit });
    }
    if depends_on(spec, name, name) {
        return Err(SpecError::DependencyCycle(name.clone()));
    }
    Ok(())
}

fn check_fixed_fields(
    state: &ClusterState,
    name: &RoleName,
    role: &RoleSpec,
) -> Result<(), SpecError> {
    let Some(current) = state.spec.roles.get(name) else { return Ok(()) };
    let same_rules = (current.fencing, current.fenced_sinks, current.volume, current.membership)
        == (role.fencing, role.fenced_sinks, role.volume, role.membership);
    let is_used = state.slots_of(name).any(|(_, slot)| slot.generation.0 > 0);
    let same_nodes = (current.group, current.per_node) == (role.group, role.per_node);
    if (!same_rules && is_used) || (!same_nodes && state.slots_of(name).next().is_some()) {
        return Err(SpecError::FixedFields(name.clone()));
    }
    Ok(())
}

/// Whether `role` starts after `sought`, directly or indirectly.
fn depends_on(spec: &Spec, role: &RoleName, sought: &RoleName) -> bool {
    let mut visited = BTreeSet::new();
    let mut pending: Vec<&RoleName> = vec![role];
    while let Some(next) = pending.pop() {
        for needed in spec.roles.get(next).into_iter().flat_map(|role| &role.after) {
            if needed == sought {
                return true;
            }
            if visited.insert(needed) {
                pending.push(needed);
            }
        }
    }
    false
}
