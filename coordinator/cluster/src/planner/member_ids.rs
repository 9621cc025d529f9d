//! Chooses the member id that a slot gets in the role's own system. A slot keeps its id as long as
//! its disk exists. An empty disk gets a new id where it must not return as a voter.

use std::collections::BTreeMap;

use super::capacity::VacantSlot;
use crate::{
    apply::{MAX_SLOTS, free_member_id},
    model::{ClusterState, Membership, Observations, RoleName},
};

pub(super) struct MemberIdPool<'a> {
    state: &'a ClusterState,
    obs: &'a Observations,
    /// Ids that this plan uses, in addition to those in the state.
    planned: BTreeMap<&'a RoleName, Vec<u32>>,
}

impl<'a> MemberIdPool<'a> {
    pub fn of(state: &'a ClusterState, obs: &'a Observations) -> Self {
        Self { state, obs, planned: BTreeMap::new() }
    }

    /// Returns `None` if all 255 ids of ZooKeeper are in use.
    pub fn next(&mut self, vacant: &VacantSlot<'a>, empty_disk: bool) -> Option<u32> {
        let id = match vacant.request.spec.membership {
            Membership::ZooKeeper => self.choose_for_zookeeper(vacant, empty_disk)?,
            Membership::Kafka => self.choose_for_kafka(vacant, empty_disk),
            Membership::None => vacant.id.index,
        };
        self.planned.entry(vacant.request.role).or_default().push(id);
        Some(id)
    }

    /// `docs/operating/roles/zookeeper.md`, rules 3, 6 and 7: a `myid` belongs to one disk. A
    /// founder that never had a disk keeps its id, because no other member has seen it, and the
    /// founders' list stays complete.
    fn choose_for_zookeeper(&self, vacant: &VacantSlot<'a>, empty_disk: bool) -> Option<u32> {
        let slot = vacant.slot;
        let founded = self.state.is_founded(vacant.request.role);
        if slot.member_id == 0 {
            return if founded { self.find_free_id(vacant) } else { Some(vacant.id.index) };
        }
        let founder = self
            .state
            .ensembles
            .get(vacant.request.role)
            .is_some_and(|ensemble| ensemble.founders.contains(&slot.member_id));
        let never_started =
            vacant.request.spec.volume && slot.volume.is_none() && !slot.initialized && founder;
        if empty_disk && founded && !never_started {
            self.find_free_id(vacant)
        } else {
            Some(slot.member_id)
        }
    }

    fn find_free_id(&self, vacant: &VacantSlot<'a>) -> Option<u32> {
        let listed = |id: u32| {
            self.obs.zookeeper.as_ref().is_some_and(|config| config.voters.contains_key(&id))
        };
        free_member_id(self.state, vacant.request.role, self.planned(vacant), listed)
    }

    fn planned(&self, vacant: &VacantSlot<'a>) -> &[u32] {
        self.planned.get(vacant.request.role).map_or(&[], Vec::as_slice)
    }

    /// Rule 1: the id is the slot's number. Rule 2: if the disk is gone and the id is still in
    /// sync, the slot gets a new id that is higher than every slot number.
    fn choose_for_kafka(&self, vacant: &VacantSlot<'a>, empty_disk: bool) -> u32 {
        let own_id =
            if vacant.slot.member_id == 0 { vacant.id.index } else { vacant.slot.member_id };
        let had_data = vacant.slot.initialized || vacant.slot.volume.is_some();
        let in_sync = self.obs.kafka.as_ref().is_some_and(|kafka| kafka.in_sync.contains(&own_id));
        if !(empty_disk && had_data && in_sync) {
            return own_id;
        }
        let planned = self.planned(vacant).iter().copied().max().unwrap_or(0);
        let last = self
            .state
            .ensembles
            .get(vacant.request.role)
            .map_or(0, |ensemble| ensemble.last_member);
        last.max(planned).max(MAX_SLOTS).saturating_add(1)
    }
}
