//! A coordinator's start: the real `bootstrap` over a simulated S3 and join service. The process
//! may die before or after each call, and a write that it has given up on may still happen.

use std::collections::BTreeMap;

use tokio::sync::oneshot;
use vp_cluster::apply::version;
use vp_common::{snapshot::sha256, with_causes};
use vp_coordinator::{
    api::coordinators::admit,
    bootstrap::{
        Bootstrap, BootstrapError, InstanceInfo,
        join_client::{Join, Joined},
        record::{RecordError, RecordStore},
    },
};
use vp_proto::v1::JoinRequest;

use super::settings;
use crate::{
    clock::{MS, SECOND},
    disk::SimStore,
    network::Machine,
    region::SimRegion,
    tasks::{Effects, Tasks},
    world::World,
};

/// A process that has no identity yet.
#[derive(Default)]
pub struct Starting {
    tasks: Tasks,
    effects: Effects,
}

impl SimRegion {
    /// Executes a call to S3 after some time.
    async fn call_s3<T: Send + 'static>(
        &self,
        execute: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> Result<T, RecordError> {
        let (reply, answer) = oneshot::channel();
        let id = self.coordinator;
        self.effects.push(move |world| {
            let at = world.now + world.random.range(5 * MS, 80 * MS);
            world.queue.push(at, move |world| {
                if !world.does_step_fail() {
                    let _ = reply.send(execute(world));
                } else if world.random.chance(600) {
                    let late = world.now + *world.random.pick(&[0, 0, SECOND, 10 * SECOND]);
                    world.queue.push(late, move |world| drop(execute(world)));
                }
                world.end_call(id);
            });
        });
        answer.await.map_err(|error| RecordError::Store(error.into()))
    }
}

/// As in S3, equal content has an equal ETag.
impl RecordStore for SimRegion {
    async fn get(&self, key: &str) -> Result<Option<(Vec<u8>, String)>, RecordError> {
        let key = key.to_owned();
        self.call_s3(move |world| world.bucket.get(&key).map(|body| (body.clone(), sha256(body))))
            .await
    }

    async fn put(&self, key: &str, body: Vec<u8>, etag: Option<&str>) -> Result<(), RecordError> {
        let key = key.to_owned();
        let etag = etag.map(str::to_owned);
        let put = move |world: &mut World| {
            if world.bucket.get(&key).map(|body| sha256(body)) == etag {
                world.trace(|| format!("{key} is {}", String::from_utf8_lossy(&body)));
                world.bucket.insert(key, body);
            }
        };
        self.call_s3(put).await
    }
}

impl Join for SimRegion {
    async fn join(&self, cluster_id: &str) -> Result<Joined, String> {
        let (reply, answer) = oneshot::channel();
        let id = self.coordinator;
        let cluster_id = cluster_id.to_owned();
        self.effects.push(move |world| world.ask_to_join(id, &cluster_id, reply));

        let member = answer.await.map_err(|error| error.to_string())?;
        Ok(Joined { member, members: BTreeMap::new() })
    }
}

impl World {
    /// Starts the process, unless it runs or has no instance.
    pub fn start_coordinator(&mut self, id: Machine) {
        let crash_in = self.does_step_fail().then(|| self.random.below(6));
        let nonce = self.random.draw();
        let Some(coordinator) = self.coordinators.get_mut(&id) else { return };
        if coordinator.process.is_some() || coordinator.starting.is_some() || coordinator.is_gone {
            return;
        }
        coordinator.has_power = true;
        coordinator.disk.borrow_mut().prepare_start(nonce, crash_in);

        let disk = SimStore(coordinator.disk.clone());
        let settings = settings(id, coordinator.instance_id(id), &self.plan);
        let starting = coordinator.starting.insert(Starting::default());
        let region = SimRegion { coordinator: id, effects: starting.effects.clone() };
        starting.tasks.spawn(async move {
            let me = InstanceInfo::new(&settings);
            let bootstrap = Bootstrap::new(&region, &region, &disk, &me);
            let acquired = bootstrap.acquire_identity(region.timer()).await;
            region.effects.push(move |world| match acquired {
                Ok(identity) => world.serve(id, settings, &identity),
                Err(BootstrapError::Disk(_)) => world.restart_coordinator(id),
                Err(error) => world.violation("a coordinator cannot start", with_causes(&error)),
            });
        });
        self.wake_coordinator(id);
    }

    pub(super) fn run_bootstrap(&mut self, id: Machine) {
        let coordinator = self.coordinators.get_mut(&id);
        let Some(starting) = coordinator.and_then(|c| c.starting.as_mut()) else { return };
        while starting.tasks.run() {}
        starting.effects.take().into_iter().for_each(|effect| effect(self));
    }

    pub fn does_step_fail(&mut self) -> bool {
        self.random.chance(self.failing_steps_permille)
    }

    /// The caller gets its answer, unless it is still starting and dies.
    fn end_call(&mut self, id: Machine) {
        // A start takes many calls, so with more frequent crashes it would rarely get far.
        if self.coordinators[&id].starting.is_some()
            && self.does_step_fail()
            && self.random.chance(300)
        {
            self.restart_coordinator(id);
        }
        self.wake_coordinator(id);
    }

    /// The call times out after a second, but the leader may still commit it.
    fn ask_to_join(&mut self, id: Machine, cluster_id: &str, reply: oneshot::Sender<u64>) {
        let (admitted, mut answer) = oneshot::channel();
        let leader = self.leader_machine().filter(|leader| {
            self.reach(id, *leader).is_some_and(|leader| leader.cluster_id == cluster_id)
        });
        let coordinator = &self.coordinators[&id];
        if let Some(leader) = leader.filter(|_| !coordinator.is_gone) {
            let request = JoinRequest {
                coordinator: id,
                instance_id: coordinator.instance_id(id),
                max_apply_version: version::LATEST,
                ..JoinRequest::default()
            };
            self.request(leader, |leader| async move {
                let _ = admitted.send(admit(&leader, &request).await);
            });
        }

        self.queue.push(self.now + SECOND, move |world| {
            if let Ok(Ok(joined)) = answer.try_recv()
                && !world.does_step_fail()
            {
                let _ = reply.send(joined.member);
            }
            world.end_call(id);
        });
    }
}
