//! ZooKeeper's own member list: the next change of it, and the list that each member starts with.
//!
//! The rules are in `docs/operating/roles/zookeeper.md`. In short: one conditional `reconfig` at a
//! time; a new member is an observer until it is in sync; a replacement removes the old member and
//! adds the new one in one command; growing and shrinking go by two.

use std::collections::BTreeMap;

use crate::{
    health::{service, serving},
    model::{
        ClusterState, Command, Ensemble, EnsembleMember, EventKind, Gate, GateReason, Lifecycle,
        Membership, Node, Observations, ObservedEnsemble, Phase, RoleName, Slot, SlotId,
    },
};

/// Versions of member lists are transaction ids: an epoch, and a counter in the lower 32 bits.
/// Lists from members without a quorum have counters from here on (`roles/zookeeper/start.sh.j2`).
const FIRST_WITHOUT_QUORUM: u64 = 0xf000_0000;

/// Voters that run and reach each other elect a leader well within this time.
pub const ELECTION_DEADLINE_MS: u64 = 20_000;

/// One `reconfig` command of ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconfig {
    /// The slot that the event of this change belongs to.
    pub slot: SlotId,
    /// The version of the configuration that the change is based on.
    pub if_version: u64,
    pub remove: Vec<u32>,
    /// Ids and addresses of voters to add, or to list with a new address.
    pub add: Vec<(u32, String)>,
}

impl Reconfig {
    pub fn event(&self) -> EventKind {
        let added = self
            .add
            .iter()
            .map(|(id, address)| EnsembleMember { id: *id, address: address.clone() });
        EventKind::EnsembleReconfigured { added: added.collect(), removed: self.remove.clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinMode {
    /// It starts as a member of the first configuration.
    Founder,
    /// It starts as a voter that returns with its disk.
    Member,
    /// It starts as a voter that returns with its disk at a new address, while no quorum can
    /// commit that address. Its member list replaces the one that the others know.
    MemberWithoutQuorum,
    /// It starts as a new member, which observes until it is in sync and a `reconfig` makes it a
    /// voter.
    Observer,
}

/// Returns the next change of the member list.
pub fn next(state: &ClusterState, obs: &Observations, role: &RoleName) -> Option<Reconfig> {
    plan_change(state, obs, role).and_then(Result::ok)
}

/// Returns a change of the member list that is wanted and blocked.
pub fn blocked_change(state: &ClusterState, obs: &Observations, role: &RoleName) -> Option<Gate> {
    plan_change(state, obs, role).and_then(Result::err)
}

fn plan_change(
    state: &ClusterState,
    obs: &Observations,
    role: &RoleName,
) -> Option<Result<Reconfig, Gate>> {
    let config = obs.zookeeper.as_ref().filter(|_| serving(state, obs, role))?;
    let list = MemberList { state, obs, role, config };
    let addresses = list.change_address().or_else(|| list.commit_again());
    addresses.map(Ok).or_else(|| list.add_voters()).or_else(|| list.remove_extra())
}

/// The member list, with the slots that it should match.
struct MemberList<'a> {
    state: &'a ClusterState,
    obs: &'a Observations,
    role: &'a RoleName,
    config: &'a ObservedEnsemble,
}

impl<'a> MemberList<'a> {
    /// Lists the wanted slots whose holder is live.
    fn placed(&self) -> impl Iterator<Item = (&'a SlotId, &'a Slot, &'a Node)> {
        let slots = self
            .state
            .slots_of(self.role)
            .filter(|(id, slot)| !slot.releasing && !self.state.is_surplus(id));
        let held = slots.filter_map(|(id, slot)| Some((id, slot, self.state.holder(slot)?.1)));
        held.filter(|(_, _, node)| node.is_live())
    }

    fn change(&self, slot: &SlotId, remove: Vec<u32>, add: Vec<(u32, String)>) -> Reconfig {
        Reconfig { slot: slot.clone(), if_version: self.config.version, remove, add }
    }

    /// A voter that moved with its disk is listed with its new address before it starts there.
    fn change_address(&self) -> Option<Reconfig> {
        let moved = |(_, slot, node): &(&SlotId, &Slot, &Node)| {
            self.config.voters.get(&slot.member_id).is_some_and(|address| *address != node.address)
        };
        let (id, slot, node) = self.placed().find(moved)?;
        Some(self.change(id, Vec::new(), vec![(slot.member_id, node.address.clone())]))
    }

    /// Members that started without a quorum may have different versions of the same list, and a
    /// leader refuses members with a higher version. Writing the list again gives all of them one.
    fn commit_again(&self) -> Option<Reconfig> {
        let is_committed = self.config.version & 0xffff_ffff < FIRST_WITHOUT_QUORUM;
        let listed = |(_, slot, _): &(&SlotId, &Slot, &Node)| {
            self.config.voters.contains_key(&slot.member_id)
        };
        let (id, slot, node) = self.placed().filter(|_| !is_committed).find(listed)?;
        Some(self.change(id, Vec::new(), vec![(slot.member_id, node.address.clone())]))
    }

    /// Makes voters of new members that are in sync. Each one replaces a retired or unknown voter.
    /// If the ensemble grows, as many are added together as keep the number of voters odd.
    fn add_voters(&self) -> Option<Result<Reconfig, Gate>> {
        // A new member answers its probe only when it is in sync.
        let in_sync = |(id, slot, _): &(&SlotId, &Slot, &Node)| {
            self.obs.phase(id, slot.generation) == Phase::Healthy
        };
        let joiners: Vec<_> = self
            .placed()
            .filter(|(_, slot, _)| !self.config.voters.contains_key(&slot.member_id))
            .filter(in_sync)
            .collect();
        let (id, slot, node) = *joiners.first()?;
        // docs/operating/roles/zookeeper.md, rule 5: remove a listed observer first, then add it as
        // a voter.
        if self.config.observers.contains(&slot.member_id) {
            return Some(Ok(self.change(id, vec![slot.member_id], Vec::new())));
        }
        let replaces = |(_, slot, _): &&(&SlotId, &Slot, &Node)| {
            slot.retired_member.is_some_and(|old| self.config.voters.contains_key(&old))
        };
        if let Some((id, slot, node)) = joiners.iter().find(replaces) {
            let old = slot.retired_member;
            return Some(Ok(self.change(
                id,
                old.into_iter().collect(),
                vec![(slot.member_id, node.address.clone())],
            )));
        }
        if let Some(unknown) = self.unknown_voters().next() {
            return Some(Ok(self.change(
                id,
                vec![unknown],
                vec![(slot.member_id, node.address.clone())],
            )));
        }
        let voters = self.config.voters.len();
        let together = if voters.is_multiple_of(2) { 1 } else { 2 };
        if joiners.len() < together {
            return Some(Err(Gate::new(id, GateReason::SecondJoinerMissing { voters })));
        }
        let add = joiners
            .iter()
            .take(together)
            .map(|(_, slot, node)| (slot.member_id, node.address.clone()));
        Some(Ok(self.change(id, Vec::new(), add.collect())))
    }

    /// Lists the voters that belong to no slot, for example because a slot lost its disk twice in a
    /// row.
    fn unknown_voters(&self) -> impl Iterator<Item = u32> {
        let known = move |id: u32| {
            self.state
                .slots_of(self.role)
                .any(|(_, slot)| slot.member_id == id || slot.retired_member == Some(id))
        };
        self.config.voters.keys().copied().filter(move |id| !known(*id))
    }

    /// Removes all surplus voters in one step, after every wanted member votes and is healthy.
    fn remove_extra(&self) -> Option<Result<Reconfig, Gate>> {
        let wanted: Vec<_> =
            self.state.slots_of(self.role).filter(|(id, _)| !self.state.is_surplus(id)).collect();
        let is_wanted = |member: u32| {
            wanted
                .iter()
                .any(|(_, slot)| slot.member_id == member || slot.retired_member == Some(member))
        };
        let extra: Vec<u32> =
            self.config.voters.keys().copied().filter(|member| !is_wanted(*member)).collect();
        let first = extra.first()?;
        let subject = self
            .state
            .slots_of(self.role)
            .find(|(_, slot)| slot.member_id == *first)
            .or(wanted.first().copied())
            .map(|(id, _)| id)?;
        let ready = |(id, slot): &&(&SlotId, &Slot)| {
            self.config.voters.contains_key(&slot.member_id)
                && slot.retired_member.is_none()
                && self.obs.phase(id, slot.generation) == Phase::Healthy
        };
        match wanted.iter().find(|slot| !ready(slot)) {
            Some((id, _)) => {
                Some(Err(Gate::new(subject, GateReason::ExtraVoter { waits_for: (*id).clone() })))
            }
            None => Some(Ok(self.change(subject, extra, Vec::new()))),
        }
    }
}

/// Records a newer member list in the log.
pub fn read_config(state: &ClusterState, obs: &Observations, role: &RoleName) -> Option<Command> {
    let ensemble = state.founded_ensemble(role)?;
    let config = obs
        .zookeeper
        .as_ref()
        .filter(|config| config.version > ensemble.config_version && !config.voters.is_empty())?;
    Some(Command::EnsembleConfigRead {
        role: role.clone(),
        version: config.version,
        voters: config.voters.keys().copied().collect(),
        addresses: config.voters.clone(),
    })
}

/// Returns the commands that remove the retired members that the ensemble no longer lists.
pub fn find_removed(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let Some(config) = &obs.zookeeper else { return Vec::new() };
    let zookeeper =
        state.slots.iter().filter(|(id, _)| state.has_membership(id, Membership::ZooKeeper));
    let removed = zookeeper.filter_map(|(id, slot)| {
        let old = slot.retired_member?;
        let replaced =
            !config.voters.contains_key(&old) && config.voters.contains_key(&slot.member_id);
        replaced.then(|| Command::MemberRemoved { slot: id.clone(), member_id: old })
    });
    removed.collect()
}

/// Records the first configuration. It is decided when every member has a node, and before any of
/// them starts.
pub fn bootstrap(state: &ClusterState, role: &RoleName) -> Option<Command> {
    if state.is_founded(role) {
        return None;
    }
    let held = state.slots_of(role).filter(|(_, slot)| slot.holder.is_some());
    let members: BTreeMap<SlotId, u32> =
        held.map(|(id, slot)| (id.clone(), slot.member_id)).collect();
    // Surplus slots could make the number of members even.
    let complete = !members.is_empty()
        && members.len() == state.slots_of(role).count()
        && !members.keys().any(|id| state.is_surplus(id));
    complete.then(|| Command::EnsembleBootstrapped { role: role.clone(), members })
}

/// The member list that a member starts with: id, address, and whether it votes.
pub type Servers = Vec<(u32, String, bool)>;

/// Returns how the holder of a slot starts it, or `None` if it must not start, because its member
/// list is not known.
///
/// The founders' list may lack one founder that has no node at the moment, but never two. With one
/// of an odd number missing, any two majorities still have a member in common.
pub fn choose_join_mode(state: &ClusterState, obs: &Observations, id: &SlotId) -> Option<JoinMode> {
    let slot = state.slots.get(id)?;
    state.holder(slot)?;
    let ensemble = state.ensembles.get(&id.role)?;
    if !slot.initialized && ensemble.founders.contains(&slot.member_id) {
        let is_placed_founder = |slot: &Slot| {
            ensemble.founders.contains(&slot.member_id) && state.holder(slot).is_some()
        };
        let placed = state.slots_of(&id.role).filter(|(_, slot)| is_placed_founder(slot)).count();
        return (placed + 1 >= ensemble.founders.len()).then_some(JoinMode::Founder);
    }
    match &obs.zookeeper {
        Some(config) if config.voters.contains_key(&slot.member_id) => Some(JoinMode::Member),
        Some(_) => Some(JoinMode::Observer),
        // No quorum can be asked. A member with the disk of a voter returns as a voter.
        None if slot.initialized && voted(ensemble, slot) => {
            returning_voter(state, obs, ensemble, id)
        }
        // Two new members without the list could form a quorum of their own.
        None => None,
    }
}

/// Returns how a voter returns while no quorum can be asked. The other voters know the addresses of
/// the recorded list. As long as a majority is still there, it will elect a leader, which commits
/// the new address of a member that moved. Until then the moved member waits, because it would
/// learn the old list from the others, and listen at its old address. That wait has a deadline,
/// because a voter that is still there may be crashing, hanging or cut off.
fn returning_voter(
    state: &ClusterState,
    obs: &Observations,
    ensemble: &Ensemble,
    id: &SlotId,
) -> Option<JoinMode> {
    let stayed = |slot: &Slot| {
        let holder = state.holder(slot).filter(|(_, node)| node.lifecycle != Lifecycle::Lost);
        let address = holder.map(|(_, node)| &node.address);
        address.is_some() && address == ensemble.addresses.get(&slot.member_id)
    };
    // The list was never read.
    if ensemble.addresses.is_empty() || stayed(state.slots.get(id)?) {
        return Some(JoinMode::Member);
    }
    let voters = state.slots_of(&id.role).filter(|(_, slot)| voted(ensemble, slot));
    let stayed = voters.filter(|(_, slot)| stayed(slot)).count();
    let is_election_overdue = state.slots_of(&id.role).all(|(member, slot)| {
        let since_ms = obs.unhealthy_since_ms.get(member).copied().unwrap_or(obs.now_ms);
        let is_silent = slot.holder.as_ref().is_some_and(|holder| !obs.is_heard(holder));
        is_silent || state.is_surplus(member) || obs.elapsed_ms(since_ms) >= ELECTION_DEADLINE_MS
    });

    let expects_no_leader = stayed <= ensemble.voters.len() / 2 || is_election_overdue;
    let is_lost = expects_no_leader && !may_have_quorum(state, obs, &id.role);
    is_lost.then_some(JoinMode::MemberWithoutQuorum)
}

/// Whether a quorum may exist although its member list could not be read: a member reports that it
/// serves, or the unknown members could be a majority.
fn may_have_quorum(state: &ClusterState, obs: &Observations, role: &RoleName) -> bool {
    service(state, obs, role).is_some_and(|service| service.healthy > 0 || service.may_serve)
}

/// Whether the recorded list has the slot's member as a voter. Before the list is read for the
/// first time, a member votes if it does not replace another one.
fn voted(ensemble: &Ensemble, slot: &Slot) -> bool {
    if ensemble.voters.is_empty() {
        slot.retired_member.is_none()
    } else {
        ensemble.voters.contains(&slot.member_id)
    }
}

/// Whether a slot replaces a voter and does not vote yet, so that it adds nothing to the quorum.
pub(crate) fn awaits_vote(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let is_zookeeper = state.has_membership(id, Membership::ZooKeeper);
    let votes =
        obs.zookeeper.as_ref().is_some_and(|list| list.voters.contains_key(&slot.member_id));
    is_zookeeper && slot.retired_member.is_some() && !votes && !state.is_surplus(id)
}

/// Finds a voter that needs a node in this member's zone to restore the quorum. A member without a
/// vote must leave that node to it, because it cannot even start until then.
pub(crate) fn find_waiting_voter<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    id: &'a SlotId,
    slot: &Slot,
) -> Option<&'a SlotId> {
    let ensemble = state.ensembles.get(&id.role)?;
    let is_zookeeper = state.role(id)?.membership == Membership::ZooKeeper;
    if !is_zookeeper || voted(ensemble, slot) || may_have_quorum(state, obs, &id.role) {
        return None;
    }

    let zone = &slot.volume.as_ref()?.zone;
    let mut members = state.slots_of(&id.role).filter(|(member, _)| !state.is_surplus(member));
    let (voter, _) = members.find(|(_, member)| {
        let is_in_zone = member.volume.as_ref().is_some_and(|volume| volume.zone == *zone);
        is_in_zone && member.holder.is_none() && voted(ensemble, member)
    })?;
    Some(voter)
}

/// Returns how the holder of a slot starts it ([`choose_join_mode`]), and the member list that it
/// starts with.
pub fn start_list(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
) -> Option<(JoinMode, Servers)> {
    let join = choose_join_mode(state, obs, id)?;
    let slot = state.slots.get(id)?;
    let (_, node) = state.holder(slot)?;
    let ensemble = state.ensembles.get(&id.role)?;
    let placed = state
        .slots_of(&id.role)
        .filter_map(|(_, slot)| Some((slot, state.holder(slot)?.1.address.clone())));
    let mut list: BTreeMap<u32, (String, bool)> = match (join, &obs.zookeeper) {
        // The others adopt this list, so a voter without a node stays in it with its last address.
        (JoinMode::MemberWithoutQuorum, _) => {
            let known =
                ensemble.addresses.iter().map(|(member, address)| (*member, address.clone()));
            let placed = placed.filter(|(slot, _)| voted(ensemble, slot));
            let current = placed.map(|(slot, address)| (slot.member_id, address));
            known.chain(current).map(|(member, address)| (member, (address, true))).collect()
        }
        (JoinMode::Founder, _) => {
            let founders = placed.filter(|(slot, _)| ensemble.founders.contains(&slot.member_id));
            founders.map(|(slot, address)| (slot.member_id, (address, true))).collect()
        }
        (_, Some(config)) => config
            .voters
            .iter()
            .map(|(member, address)| (*member, (address.clone(), true)))
            .collect(),
        (_, None) => placed
            .filter(|(slot, _)| voted(ensemble, slot))
            .map(|(slot, address)| (slot.member_id, (address, true)))
            .collect(),
    };
    list.insert(slot.member_id, (node.address.clone(), join != JoinMode::Observer));
    Some((
        join,
        list.into_iter().map(|(member, (address, votes))| (member, address, votes)).collect(),
    ))
}
