//! The rules of the coordinators' own group, from its first start to each replacement.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use vp_aws::ec2::InstanceState;
use vp_cluster::{MemberState, NodeId};
use vp_coordinator::bootstrap::{MemberIdentity, RECORD_INTERVAL};

use crate::{
    clock::{MS, Time},
    disk::Disk,
    network::Machine,
    world::World,
};

/// What these rules remember.
#[derive(Default)]
pub struct GroupChecks {
    /// The disk that has served under each cluster id and member id.
    disks: BTreeMap<(String, u64), Rc<RefCell<Disk>>>,
    pub restored_at: Option<Time>,
}

impl World {
    /// A coordinator is about to vote under this identity.
    pub(super) fn check_identity(&mut self, id: Machine, identity: &MemberIdentity) {
        let how = format!("coordinator {id} is {}", identity.identity());
        let disk = self.coordinators[&id].disk.clone();
        let disks = &mut self.checks.group.disks;
        let is_new_cluster = disks.keys().all(|(cluster, _)| *cluster != identity.cluster_id);
        let earlier_disk =
            disks.insert((identity.cluster_id.clone(), identity.member), disk.clone());
        self.outcome.successors += u64::from(earlier_disk.is_none() && identity.member > 3);

        // The old members must notice a restore, and then their last leases must end.
        let wait = RECORD_INTERVAL.as_micros() as Time + self.plan.lease_ms * MS;
        let is_early = self.checks.group.restored_at.is_none_or(|at| self.now < at + wait);
        let is_restored = identity.record.restored.is_some();

        if earlier_disk.is_some_and(|earlier| !Rc::ptr_eq(&earlier, &disk)) {
            self.violation("an empty disk votes under an old id", how);
        } else if disk.borrow().owner != Some(identity.identity()) {
            self.violation("a member has no log of its own", how);
        } else if is_restored && is_early {
            self.violation("a restored cluster does not wait for the old leases", how);
        } else if !is_restored && is_new_cluster && self.outcome.elections > 0 {
            self.violation("a second cluster is founded", how);
        }
    }

    /// The voter on this instance may now be replaced.
    pub fn check_fenced_voter(&mut self, instance: &NodeId) {
        if self.coordinator_state(&instance.0, self.now) != InstanceState::Terminated {
            self.violation("a voter is fenced before its termination", instance.to_string());
        }
    }

    /// Whether all three coordinators serve, and each knows them as the voters and only members.
    pub fn is_group_complete(&self) -> bool {
        let present = self.coordinators.values().filter(|coordinator| !coordinator.is_gone);
        let serving: Vec<_> = present.filter_map(|c| Some(&c.process.as_ref()?.leader)).collect();
        serving.len() == 3
            && serving.iter().all(|observer| {
                let state = observer.state();
                let members = &state.coordinators.members;
                observer.cluster_id == serving[0].cluster_id
                    && members.len() == 3
                    && members
                        .values()
                        .all(|member| member.state == MemberState::Voter && !member.fenced)
                    && serving.iter().all(|other| members.contains_key(&other.member))
            })
    }
}
