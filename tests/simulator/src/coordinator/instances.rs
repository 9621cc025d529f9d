//! The coordinators' instances, and the faults that destroy their disks. Each coordinator has an
//! Auto Scaling group of one instance.

use std::rc::Rc;

use tokio::sync::oneshot;
use vp_aws::{
    ec2::{Instance, InstanceState},
    error::CloudError,
};
use vp_cluster::apply::version;
use vp_common::snapshot::{FORMAT, Header, sha256};
use vp_coordinator::{
    bootstrap::record::{ClusterRecord, RECORD, Restored},
    controllers::coordinator_instances::CoordinatorInstances,
};
use vp_proto::v1::IdentifyResponse;

use super::{Coordinator, address};
use crate::{
    clock::{MS, SECOND, Time},
    network::Machine,
    region::SimRegion,
    world::World,
};

impl Coordinator {
    /// The id of its newest instance. `id` is its own number.
    pub(super) fn instance_id(&self, id: Machine) -> String {
        format!("c{id}-{}", self.terminations.len())
    }
}

#[tonic::async_trait]
impl CoordinatorInstances for SimRegion {
    async fn identify(&self, target: &str, cluster_id: &str) -> Option<IdentifyResponse> {
        let from = self.coordinator;
        let to = (1..=3).find(|id| address(*id) == target)?;
        let (reply, answer) = oneshot::channel();
        self.effects.push(move |world| {
            let member = world.reach(from, to).cloned();
            let delay = if member.is_some() { 5 * MS } else { 700 * MS };
            world.queue.push(world.now + delay, move |world| {
                let _ = reply.send(member);
                world.wake_coordinator(from);
            });
        });

        let member = answer.await.ok()?.filter(|member| member.cluster_id == cluster_id)?;
        Some(IdentifyResponse {
            id: member.member.0,
            instance_id: member.settings.instance_id.clone(),
            max_apply_version: version::LATEST,
            ..IdentifyResponse::default()
        })
    }

    async fn describe(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        let ids = ids.to_vec();
        let describe = move |world: &mut World| {
            let to_instance = |id: String| Instance {
                state: world.coordinator_state(&id, world.described_at()),
                id,
                address: None,
                public_address: None,
                zone: String::new(),
                kind: String::new(),
                image: String::new(),
                group: None,
            };
            Ok(ids.into_iter().map(to_instance).collect())
        };
        self.call("DescribeInstances", describe).await
    }

    async fn terminate(&self, instance: &str) -> Result<(), CloudError> {
        let instance = instance.to_owned();
        let terminate = move |world: &mut World| {
            if let Some(id) = (1..=3).find(|id| world.coordinators[id].instance_id(*id) == instance)
            {
                world.terminate_coordinator(id, 5 * SECOND);
            }
            Ok(())
        };
        self.call("TerminateInstanceInAutoScalingGroup", terminate).await
    }
}

impl World {
    /// The state of a coordinator's instance, as EC2 showed it at a time.
    pub(super) fn coordinator_state(&self, instance: &str, at: Time) -> InstanceState {
        match self.coordinators.values().find_map(|c| c.terminations.get(instance)) {
            Some(shutdown) if shutdown.contains(&at) => InstanceState::ShuttingDown,
            Some(shutdown) if shutdown.end <= at => InstanceState::Terminated,
            _ => InstanceState::Running,
        }
    }

    /// The successor takes `boot` to start, which may be before EC2 shows the termination.
    pub fn terminate_coordinator(&mut self, id: Machine, boot: Time) {
        let end = self.now + self.random.range(10 * MS, 2 * SECOND);
        let shown = end + self.random.range(10 * MS, 6 * SECOND) + self.draw_aws_delay();
        let boot = boot + self.draw_aws_delay();
        let Some(coordinator) = self.coordinators.get_mut(&id).filter(|c| !c.is_gone) else {
            return;
        };
        let instance = coordinator.instance_id(id);
        coordinator.terminations.insert(instance.clone(), self.now..shown);
        coordinator.is_gone = true;
        self.expendable = Some(id);
        self.trace(|| format!("instance {instance} is shutting down"));

        self.queue.push(end, move |world| world.wipe_coordinator(id));
        self.queue.push(end + boot, move |world| {
            world.coordinators.entry(id).or_default().is_gone = false;
            world.start_coordinator(id);
        });
    }

    /// The machine stops, and starts again with an empty disk unless it is terminated.
    pub fn wipe_coordinator(&mut self, id: Machine) {
        self.trace(|| format!("coordinator {id} loses its disk"));
        self.stop_coordinator(id, false);
        self.coordinators.entry(id).or_default().disk = Rc::default();
        self.start_coordinator(id);
    }

    /// Chooses a coordinator whose disk the cluster can lose: any in a complete group, and else
    /// only the one that is being replaced already.
    pub fn choose_expendable(&mut self) -> Option<Machine> {
        if self.is_group_complete() {
            let leader = self.leader_machine().filter(|_| self.random.chance(300));
            self.expendable = Some(leader.unwrap_or_else(|| self.random.range(1, 4) as Machine));
        }

        // The leader terminates the coordinator of a lost zone, and two disks are a majority.
        let (lost_zone, lost_until) = self.ec2.lost_zone;
        self.expendable.filter(|id| *id == lost_zone || self.now >= lost_until)
    }

    /// Spares a restore that no coordinator has seen yet, because its operator would repeat it.
    pub fn delete_record(&mut self) {
        let record = self.bucket.get(RECORD).and_then(|body| serde_json::from_slice(body).ok());
        if record.is_some_and(|record: ClusterRecord| !record.disks.is_empty()) {
            self.trace(|| format!("{RECORD} is deleted"));
            self.bucket.remove(RECORD);
        }
    }

    /// The others are terminated, and one successor may come too late to be a founder.
    pub fn lose_quorum(&mut self, survivor: Machine) {
        let boots = [5 * SECOND, *self.random.pick(&[5, 110]) * SECOND];
        for (id, boot) in (1..=3).filter(|id| *id != survivor).zip(boots) {
            self.terminate_coordinator(id, boot);
        }
        self.expendable = None;
        self.queue.push(self.now + 10 * SECOND, Self::restore);
    }

    /// An operator restores the newest state, as `vpctl snapshot restore` does.
    fn restore(&mut self) {
        let state = self.state();
        let body = serde_json::to_vec(&*state).unwrap_or_default();
        let header = Header {
            format: FORMAT,
            cluster: "sim".to_owned(),
            cluster_id: String::new(),
            index: state.revision.0,
            term: 1,
            saved_unix_ms: 0,
            sha256: sha256(&body),
        };
        let file = [serde_json::to_vec(&header).unwrap_or_default(), body].join(&b'\n');

        let key = "snapshot".to_owned();
        let draft = ClusterRecord {
            founders: state.coordinators.slots.clone(),
            apply_version: state.apply_version,
            restored: Some(Restored {
                key: key.clone(),
                sha256: sha256(&file),
                unix_ms: 1,
                times: 1,
            }),
            ..ClusterRecord::default()
        };
        self.trace(|| "an operator restores the cluster".to_owned());
        self.bucket.insert(key, file);
        self.bucket.insert(RECORD.to_owned(), serde_json::to_vec(&draft).unwrap_or_default());
        self.checks.group.restored_at = Some(self.now);
    }
}
