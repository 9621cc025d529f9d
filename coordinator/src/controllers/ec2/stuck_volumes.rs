//! Frees volumes that stay `attaching` or `detaching`, in the steps that AWS recommends: detach the
//! volume, force that if it does not help, and attach it again under another device name.

use tracing::{info, warn};
use vp_aws::ec2::InstanceState;
use vp_cluster::{NodeId, Slot};
use vp_proto::v1::Phase;

use super::{Ec2Controller, transitions::StuckVolume};

impl Ec2Controller {
    pub(super) async fn detach_stuck(&self, stuck: &StuckVolume) {
        let StuckVolume { id, instance, needs_force } = stuck;
        if !self.is_terminated(instance).await && !self.is_unmounted(stuck).await {
            warn!(volume = id, node = %instance, "stuck volume may be in use, so it stays");
            return;
        }
        match self.track_error(self.region.detach_volume(id, &instance.0, *needs_force).await) {
            Ok(()) => info!(volume = id, node = %instance, needs_force, "detaching stuck volume"),
            Err(error) => warn!(volume = id, %error, "stuck volume not detached yet"),
        }
    }

    /// Asks EC2, because the node of a terminated instance is soon removed from the state.
    async fn is_terminated(&self, instance: &NodeId) -> bool {
        let described = self.region.describe_instances(std::slice::from_ref(&instance.0)).await;
        let instances = self.track_error(described).unwrap_or_default();
        instances.iter().any(|instance| instance.state == InstanceState::Terminated)
    }

    /// Whether the volume's slot has left the instance, or still waits there for the volume. Its
    /// start gate stays closed for as long as this coordinator leads, which a quorum confirms.
    async fn is_unmounted(&self, stuck: &StuckVolume) -> bool {
        let Ok(state) = self.leader.current().await else { return false };
        let owns = |slot: &Slot| slot.volume.as_ref().is_some_and(|owned| owned.id.0 == stuck.id);
        let Some((id, slot)) = state.slots.iter().find(|(_, slot)| owns(slot)) else {
            return false;
        };

        // Only its termination proves anything about a lost node.
        let node = &stuck.instance;
        if !state.nodes.get(node).is_some_and(|node| node.is_live()) {
            return false;
        }
        if slot.holder.as_ref() != Some(node) {
            return !self.may_run(id, node);
        }
        let is_heard =
            self.leader.sessions.view(node).silent_ms < self.leader.settings.user_data.lease_ms;
        let report = self.leader.sessions.report(node, id);
        is_heard && report.is_some_and(|report| report.phase() == Phase::Waiting)
    }
}
