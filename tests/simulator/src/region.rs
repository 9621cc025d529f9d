//! EC2: instances start and end, a group replaces them, and a volume is attached to one instance at
//! a time. Calls are slow, fail, return old answers or none. A call that failed may have been
//! executed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::sync::oneshot;
use vp_aws::{
    autoscaling::AutoScalingGroup,
    ec2::{self, Instance, InstanceState, InstanceType, Launch, VolumeState},
    error::CloudError,
    s3::StoreError,
};
use vp_coordinator::controllers::region::Region;

use crate::{
    agent::{Host, machine},
    clock::{MS, MachineClock, SECOND, Time},
    gray_failures::Defect,
    network::Machine,
    scaling::plan::TYPES,
    tasks::{Effects, LocalFuture},
    world::World,
};

/// How much longer than usual a slow boot or termination takes at most.
const LONGEST_DELAY: Time = 110 * SECOND;

/// The faults of EC2.
#[derive(Default)]
pub struct Ec2Faults {
    pub silent_until: Time,
    /// How old its answers are, and until when.
    pub stale: (Time, Time),
    /// A zone without instances, and until when.
    pub lost_zone: (Machine, Time),
    /// Attachments and detachments that begin before this time do not end by themselves.
    pub volumes_stick_until: Time,
    /// No volume ever attaches to the next instance in this zone that is to get one.
    pub breaks_attachments_in: Option<Machine>,
    /// Boots and terminations that begin now may take two minutes.
    pub is_slow: bool,
    /// When the coordinator made the call that is being executed.
    pub call_began: Time,
}

#[derive(Default)]
pub struct Volume {
    zone: String,
    /// The instance to which it is attached.
    pub host: Option<Machine>,
    /// Whether it is being attached or detached.
    pub is_in_transition: bool,
    /// Only a forced detachment ends the transition, even after its instance's termination.
    is_stuck: bool,
    pub has_failed: bool,
    /// The ZooKeeper or Kafka member whose data is on it.
    pub member: Option<u32>,
}

/// AWS as a coordinator sees it.
#[derive(Clone)]
pub struct SimRegion {
    pub coordinator: Machine,
    pub effects: Effects,
}

impl SimRegion {
    /// The coordinator's `sleep`.
    pub fn timer(&self) -> impl Fn(Duration) -> LocalFuture + use<> {
        let Self { coordinator, effects } = self.clone();
        move |duration| {
            let (ring, alarm) = oneshot::channel::<()>();
            effects.push(move |world| {
                let end = world.now + duration.as_micros() as Time;
                world.queue.push_on(coordinator, end, move |world| {
                    drop(ring);
                    world.run_coordinator(coordinator);
                });
            });
            Box::pin(async { alarm.await.unwrap_or_default() })
        }
    }

    /// Executes a call after some time.
    pub async fn call<T: Send + 'static>(
        &self,
        operation: &'static str,
        execute: impl FnOnce(&mut World) -> Result<T, CloudError> + Send + 'static,
    ) -> Result<T, CloudError> {
        let (reply, answer) = oneshot::channel();
        let coordinator = self.coordinator;
        self.effects.push(move |world| {
            let is_silent = world.now < world.ec2.silent_until;
            let (low, high) =
                if is_silent { (2 * SECOND, 8 * SECOND) } else { (10 * MS, 120 * MS) };
            let began = world.now;
            let at = began + world.random.range(low, high);
            world.queue.push(at, move |world| {
                world.ec2.call_began = began;
                let is_silent = world.now < world.ec2.silent_until;
                let result = (!is_silent || world.random.chance(400)).then(|| execute(world));
                if let Some(result) = result.filter(|_| !is_silent) {
                    let _ = reply.send(result);
                }
                world.wake_coordinator(coordinator);
            });
        });
        let reason = "no answer".to_owned();
        answer.await.unwrap_or(Err(CloudError::Unreachable { operation, reason }))
    }
}

#[tonic::async_trait]
impl Region for SimRegion {
    async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        let ids = ids.to_vec();
        let describe = move |world: &mut World| {
            let at = world.described_at();
            let hosts = ids.iter().filter_map(|id| world.host(id));
            Ok(hosts.filter_map(|host| host.description(at)).collect())
        };
        self.call("DescribeInstances", describe).await
    }

    async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError> {
        let instance = instance.to_owned();
        let terminate = move |world: &mut World| {
            world.check_brake(&instance);
            world.check_termination(&instance);
            world.terminate_in_group(&instance);
            Ok(())
        };
        self.call("TerminateInstanceInAutoScalingGroup", terminate).await
    }

    async fn describe_groups(&self, names: &[String]) -> Result<Vec<AutoScalingGroup>, CloudError> {
        let names = names.to_vec();
        let describe = move |world: &mut World| {
            let at = world.described_at();
            Ok(names.iter().filter_map(|name| world.describe_group(name, at)).collect())
        };
        self.call("DescribeAutoScalingGroups", describe).await
    }

    async fn last_error(&self, group: &str) -> Result<Option<String>, CloudError> {
        let group = group.to_owned();
        let read = move |world: &mut World| Ok(world.auto_scaling(&group)?.error.clone());
        self.call("DescribeScalingActivities", read).await
    }

    async fn set_capacity(&self, group: &str, desired: u32, max: u32) -> Result<(), CloudError> {
        let group = group.to_owned();
        let set = move |world: &mut World| world.set_capacity(&group, desired, max);
        self.call("UpdateAutoScalingGroup", set).await
    }

    async fn protect(&self, _: &str, instances: &[String]) -> Result<(), CloudError> {
        let machines: Vec<Machine> = instances.iter().filter_map(|id| machine(id)).collect();
        let protect = move |world: &mut World| {
            for host in world.hosts.values_mut().filter(|host| machines.contains(&host.number)) {
                host.is_protected = true;
            }
            Ok(())
        };
        self.call("SetInstanceProtection", protect).await
    }

    async fn complete_termination(&self, _: &str, instance: &str) -> Result<(), CloudError> {
        let instance = instance.to_owned();
        let complete = move |world: &mut World| {
            world.complete_termination(&instance);
            Ok(())
        };
        self.call("CompleteLifecycleAction", complete).await
    }

    async fn launch_template(&self, name: &str) -> Result<Launch, CloudError> {
        let name = name.to_owned();
        let read = move |world: &mut World| Ok(world.auto_scaling(&name)?.template.clone());
        self.call("DescribeLaunchTemplateVersions", read).await
    }

    async fn instance_type(&self, name: &str) -> Result<Option<InstanceType>, CloudError> {
        let found = TYPES.iter().find(|(known, _)| *known == name).map(|(_, vcpus)| InstanceType {
            vcpus: *vcpus,
            memory_mib: 2000,
            architectures: vec!["x86_64".to_owned()],
            supports_uefi: true,
        });
        self.call("DescribeInstanceTypes", move |_| Ok(found)).await
    }

    async fn describe_volumes(&self, ids: &[String]) -> Result<Vec<ec2::Volume>, CloudError> {
        let ids = ids.to_vec();
        let describe = move |world: &mut World| {
            Ok(ids.into_iter().filter_map(|id| world.describe_volume(id)).collect())
        };
        self.call("DescribeVolumes", describe).await
    }

    async fn create_volume(
        &self,
        zone: &str,
        _: &BTreeMap<String, String>,
        token: &str,
    ) -> Result<String, CloudError> {
        let zone = zone.to_owned();
        let id = format!("vol-{}", token.replace('/', "-"));
        let create = move |world: &mut World| {
            let volume = Volume { zone, ..Volume::default() };
            world.volumes.entry(id.clone()).or_insert(volume);
            Ok(id)
        };
        self.call("CreateVolume", create).await
    }

    async fn attach_volume(&self, volume: &str, instance: &str, _: &str) -> Result<(), CloudError> {
        let volume = volume.to_owned();
        let instance = instance.to_owned();
        self.call("AttachVolume", move |world| world.attach(&volume, &instance)).await
    }

    async fn detach_volume(
        &self,
        volume: &str,
        instance: &str,
        force: bool,
    ) -> Result<(), CloudError> {
        let volume = volume.to_owned();
        let instance = instance.to_owned();
        let detach = move |world: &mut World| {
            world.detach(volume, &instance, force);
            Ok(())
        };
        self.call("DetachVolume", detach).await
    }

    async fn publish_brokers(&self, _: u64, _: String) -> Result<(), StoreError> {
        Ok(())
    }
}

impl World {
    /// The time whose instances an answer shows.
    pub fn described_at(&self) -> Time {
        let (age, until) = self.ec2.stale;
        if self.now < until { self.now.saturating_sub(age) } else { self.now }
    }

    /// Draws the time that a boot or a termination takes in addition to its usual seconds.
    pub fn draw_aws_delay(&mut self) -> Time {
        if !self.ec2.is_slow {
            return 0;
        }
        let any = self.random.below(LONGEST_DELAY);
        *self.random.pick(&[0, any, any, LONGEST_DELAY])
    }

    fn describe_volume(&self, id: String) -> Option<ec2::Volume> {
        let volume = self.volumes.get(&id)?;
        let state = match volume.host {
            _ if volume.has_failed => VolumeState::Error,
            Some(_) => VolumeState::InUse,
            None => VolumeState::Available,
        };
        Some(ec2::Volume {
            id,
            state,
            settled: !volume.is_in_transition,
            attached_to: volume.host.map(|host| format!("i-{host}")),
        })
    }

    fn attach(&mut self, volume: &str, instance: &str) -> Result<(), CloudError> {
        let host = self.host(instance).filter(|host| host.state() == InstanceState::Running);
        let host = host.map(|host| (host.number, format!("z{}", host.zone)));
        if let Some((machine, _)) = host {
            self.break_attachments_if_due(machine);
        }

        if let (Some((host, zone)), Some(volume)) = (host, self.volumes.get_mut(volume))
            && volume.zone == zone
            && volume.host.is_none_or(|other| other == host)
        {
            let never_attaches = self.hosts[&host].defect == Some(Defect::NeverAttaches);
            let sticks = never_attaches || self.now < self.ec2.volumes_stick_until;
            if volume.host.is_none() && sticks {
                volume.is_in_transition = true;
                volume.is_stuck = true;
            }
            volume.host = Some(host);
            self.wake_agent(host);
            return Ok(());
        }
        Err(CloudError::Invalid {
            operation: "AttachVolume",
            code: "VolumeInUse".to_owned(),
            reason: String::new(),
        })
    }

    /// If `instance` is empty, the volume is detached from the instance that has it.
    fn detach(&mut self, id: String, instance: &str, force: bool) {
        let Some(volume) = self.volumes.get_mut(&id) else { return };
        let Some(host) = volume.host else { return };
        if !instance.is_empty() && machine(instance) != Some(host) {
            return;
        }
        volume.is_in_transition = true;
        volume.is_stuck = !force && (volume.is_stuck || self.now < self.ec2.volumes_stick_until);
        let user = self.processes_on(host).find(|process| process.volume.as_ref() == Some(&id));
        if let Some(process) = user {
            let how = format!("{id} of {} on {host}", process.slot);
            self.violation("a volume was detached from a running process", how);
        }
        let end = self.now + self.random.range(200 * MS, 2 * SECOND);
        self.queue.push(end, move |world| {
            let volume = world
                .volumes
                .get_mut(&id)
                .filter(|volume| volume.host == Some(host) && !volume.is_stuck);
            if let Some(volume) = volume {
                volume.host = None;
                volume.is_in_transition = false;
            }
            world.wake_agent(host);
        });
    }

    /// An unmanaged group starts an instance in the zone that has the fewest, if some are missing.
    pub fn boot(&mut self) {
        if !self.scaling.groups.is_empty() {
            return;
        }
        let is_used =
            |host: &&Host| matches!(host.state(), InstanceState::Pending | InstanceState::Running);
        let used: Vec<Machine> =
            self.hosts.values().filter(is_used).map(|host| host.zone).collect();
        let (lost, until) = self.ec2.lost_zone;
        let zones = (1..=3).filter(|zone| *zone != lost || self.now >= until);
        let zone = zones.min_by_key(|zone| used.iter().filter(|other| *other == zone).count());
        let Some(zone) = zone.filter(|_| used.len() < self.plan.nodes) else { return };
        self.launch(zone, 0);
        self.queue.push(self.now + 200 * MS, Self::boot);
    }

    /// Starts an instance. Its agent starts `boot` after EC2 shows it as running.
    pub fn launch(&mut self, zone: Machine, boot: Time) -> Machine {
        let boot = boot + self.draw_aws_delay();
        let number = 100 + self.hosts.len() as Machine;
        self.trace(|| format!("instance {number} is pending in zone {zone}"));
        self.clocks.insert(number, MachineClock::new(self.now, &mut self.random));
        self.hosts.insert(number, Host::new(number, zone, self.free_address(zone), self.now));
        let running = self.now + self.random.range(300 * MS, 2 * SECOND);
        self.queue.push(running, move |world| {
            let host = world.hosts.get_mut(&number);
            if let Some(host) = host.filter(|host| host.state() == InstanceState::Pending) {
                host.states.push((world.now, InstanceState::Running));
                host.is_alive = true;
                world.queue.push(world.now + boot, move |world| world.start_agent(number));
            }
        });
        number
    }

    fn free_address(&self, zone: Machine) -> String {
        let is_taken =
            |host: &&Host| !self.plan.reuses_addresses || host.state() != InstanceState::Terminated;
        let taken: BTreeSet<_> =
            self.hosts.values().filter(is_taken).map(|host| &host.address).collect();
        let mut all =
            (20_u32..).map(|number| format!("10.{}.{zone}.{}", number / 256, number % 256));
        all.find(|address| !taken.contains(address)).unwrap_or_default()
    }

    /// EC2 shows an instance as terminated only after its machine has ended.
    pub fn terminate(&mut self, instance: &str) {
        let host = machine(instance).and_then(|machine| self.hosts.get_mut(&machine));
        let Some(host) = host else { return };
        if !matches!(host.state(), InstanceState::Pending | InstanceState::Running) {
            return;
        }
        host.states.push((self.now, InstanceState::ShuttingDown));
        let machine = host.number;
        self.trace(|| format!("instance {machine} is shutting down"));
        let end = self.now + self.random.range(50 * MS, 3 * SECOND);
        self.queue.push(end, move |world| world.host_dies(machine));
        let shown = end + self.random.range(10 * MS, 6 * SECOND) + self.draw_aws_delay();
        self.queue.push(shown, move |world| {
            if let Some(host) = world.hosts.get_mut(&machine) {
                host.states.push((world.now, InstanceState::Terminated));
            }
            for volume in
                world.volumes.values_mut().filter(|v| v.host == Some(machine) && !v.is_stuck)
            {
                volume.host = None;
                volume.is_in_transition = false;
            }
            world.trace(|| format!("instance {machine} is terminated"));
            let boot = world.now + world.random.range(500 * MS, 3 * SECOND);
            world.queue.push(boot, Self::boot);
        });
    }

    /// The machine ends at once, with everything on it. EC2 may still show it as running.
    pub fn host_dies(&mut self, machine: Machine) {
        let host = self.hosts.get_mut(&machine);
        let Some(host) = host.filter(|host| host.is_alive) else { return };
        host.is_alive = false;
        host.agent = None;
        self.trace(|| format!("machine {machine} is dead"));
        let pids: Vec<i32> = self.processes_on(machine).map(|p| p.status.pid).collect();
        pids.into_iter().for_each(|pid| self.end_process(pid));
        // The group replaces dead instances as well, but too late to rely on.
        self.queue.push(self.now + 60 * SECOND, move |world| {
            world.terminate_in_group(&format!("i-{machine}"));
        });
    }
}
