//! Decides when a slot may start on an empty disk. If its volume exists, it first waits
//! `volume_wait_ms` for a node in the zone of the volume. A move requested with `--empty-disk` and
//! a rebuild skip this wait. A member of a quorum also waits until the others have the data,
//! and any other slot until an operator gives its data up.

use super::{
    builder::PlanBuilder,
    capacity::{PlacementRequest, VacantSlot},
    rebuilds::{check_rebuild, check_session_ended},
};
use crate::{
    health::{is_healthy, serving},
    model::{Action, GateReason, Membership, SlotId},
};

impl<'a> PlanBuilder<'a> {
    /// Whether the slot's volume is abandoned now.
    ///
    /// # Errors
    /// The slot cannot be placed yet, neither with its volume nor without it.
    pub(super) fn abandons_volume(&self, vacant: &VacantSlot<'a>) -> Result<bool, GateReason> {
        let Some(volume) = &vacant.slot.volume else { return Ok(false) };
        let requested = vacant.slot.is_empty_disk_requested();
        if !requested && !self.is_rebuilt(vacant)? {
            if self.capacity.best_node(&vacant.request).is_some() {
                return Ok(false);
            }
            if self.state.is_sole_server(vacant.id) {
                return Err(GateReason::NoOtherNode { zone: Some(volume.zone.clone()) });
            }
            if !self.state.has_peers(vacant.id) {
                let slot = vacant.id.clone();
                return Err(GateReason::OnlyCopy { slot, zone: volume.zone.clone() });
            }
            if let Some(remaining_ms) = self.remaining_disk_wait_ms(vacant) {
                return Err(GateReason::VolumeZoneFull { zone: volume.zone.clone(), remaining_ms });
            }
        }
        self.check_abandon(vacant)?;
        Ok(true)
    }

    /// Whether a slot that was released for a rebuild may still be rebuilt. A broker that ran until
    /// its release first waits for its session to end.
    fn is_rebuilt(&self, vacant: &VacantSlot<'a>) -> Result<bool, GateReason> {
        if !vacant.slot.rebuilding {
            return Ok(false);
        }
        match check_rebuild(self.state, self.obs, vacant.id, vacant.slot) {
            Err(reason @ GateReason::BrokerSessionActive { .. }) => Err(reason),
            outcome => Ok(outcome.is_ok()),
        }
    }

    fn remaining_disk_wait_ms(&self, vacant: &VacantSlot<'a>) -> Option<u64> {
        let since_ms = self.obs.waiting_for_disk_since_ms.get(vacant.id);
        let waited_ms = since_ms.map_or(0, |since_ms| self.obs.elapsed_ms(*since_ms));
        self.state
            .spec
            .volume_wait_ms
            .checked_sub(waited_ms)
            .filter(|remaining_ms| *remaining_ms > 0)
    }

    /// A volume is abandoned only if another node can take the slot, and for a quorum only while
    /// the other members have the data.
    fn check_abandon(&self, vacant: &VacantSlot<'a>) -> Result<(), GateReason> {
        let request = &vacant.request;
        if self.capacity.best_node(&PlacementRequest { zone: None, ..*request }).is_none() {
            return Err(request.no_room());
        }
        let has_data =
            request.spec.membership != Membership::ZooKeeper || self.state.is_founded(request.role);
        let needs_peers = self.state.has_peers(vacant.id) || self.state.is_sole_server(vacant.id);
        if needs_peers && has_data {
            if !serving(self.state, self.obs, request.role) {
                return Err(GateReason::RoleWithoutMajority { role: request.role.clone() });
            }
            let abandoned = |action: &Action| {
                matches!(
                    action,
                    Action::AbandonVolume { slot } if slot.role == *request.role
                )
            };
            if self.actions.iter().any(abandoned) {
                return Err(GateReason::OtherVolumeReplaced { role: request.role.clone() });
            }
        }
        Ok(())
    }

    /// Kafka rules 2 to 4: a broker keeps its id on an empty disk only if no partition counts the
    /// id as in sync, its old session has ended, and no other broker is down. An id that stays in
    /// sync is replaced by a new one after the wait.
    pub(super) fn check_empty_disk(&self, vacant: &VacantSlot<'a>) -> Result<(), GateReason> {
        let VacantSlot { slot, request, .. } = vacant;
        let had_data = slot.initialized || slot.volume.is_some();
        if request.spec.membership != Membership::Kafka || slot.member_id == 0 || !had_data {
            return Ok(());
        }
        let kafka = self.obs.kafka.as_ref().ok_or(GateReason::KafkaUnreadable)?;
        check_session_ended(kafka, slot.member_id)?;
        if let Some(other) = self.other_broker_down(vacant) {
            return Err(GateReason::OtherBrokerDown { slot: other.clone() });
        }
        if !kafka.in_sync.contains(&slot.member_id) {
            return Ok(());
        }
        // A volume that still exists may have the only copy of the data.
        let remaining_ms =
            if slot.volume.is_some() { None } else { self.remaining_disk_wait_ms(vacant) };
        if slot.volume.is_none() && remaining_ms.is_none() {
            return Ok(());
        }
        Err(GateReason::BrokerInSync { broker: slot.member_id, remaining_ms })
    }

    /// Finds another broker that has data, or will have it, and is not healthy. Brokers that also
    /// wait for an empty disk do not count.
    fn other_broker_down(&self, vacant: &VacantSlot<'a>) -> Option<&'a SlotId> {
        let others = self.state.slots_of(vacant.request.role).filter(|(id, slot)| {
            *id != vacant.id && (slot.holder.is_some() || slot.volume.is_some())
        });
        let mut down = others.filter(|(id, slot)| !is_healthy(self.state, self.obs, id, slot));
        down.next().map(|(id, _)| id)
    }
}
