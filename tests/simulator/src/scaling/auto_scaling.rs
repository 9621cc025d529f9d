//! Auto Scaling groups. Each launches instances up to its desired capacity, and terminates
//! unprotected ones beyond it. A termination waits for the lifecycle hook.

use vp_aws::{
    autoscaling::{AutoScalingGroup, GroupInstance, InstanceLifecycle},
    ec2::InstanceState,
    error::CloudError,
};
use vp_cluster::{Group, Launch, Spec};
use vp_proto::v1::Notice;

use super::plan::first_launch;
use crate::{
    agent::{Host, machine},
    clock::{SECOND, Time},
    gray_failures::Defect,
    network::Machine,
    world::World,
};

const HOOK_TIMEOUT: Time = 120 * SECOND;
/// The most instances that a group launches in a second.
const LAUNCHES: usize = 20;

pub struct AutoScaling {
    pub group: Group,
    /// None: it spans all zones.
    pub zone: Option<Machine>,
    pub desired: u32,
    pub max_size: u32,
    pub template: Launch,
    /// Why the newest launch failed.
    pub error: Option<String>,
}

/// The Auto Scaling groups of a spec, by name, as they are created.
pub fn of_spec(spec: &Spec) -> Vec<(String, AutoScaling)> {
    let mut all = Vec::new();
    for (group, spec) in &spec.groups {
        let shares = spec.shares(spec.min).into_iter().zip(spec.shares(spec.max));
        for (number, ((zone, desired), (_, most))) in (1..).zip(shares) {
            let zone = zone.map(|_| number);
            let template = first_launch();
            let group = *group;
            let max_size = most + 1;
            let created = AutoScaling { group, zone, desired, max_size, template, error: None };
            all.push((format!("{group}-{number}"), created));
        }
    }
    all
}

impl Host {
    /// Its state in its group at a time. None: the group does not list it.
    fn lifecycle(&self, at: Time) -> Option<InstanceLifecycle> {
        match self.state_at(at)? {
            InstanceState::Terminated => None,
            InstanceState::ShuttingDown => Some(InstanceLifecycle::Terminating),
            _ if self.hook_since.is_some_and(|since| since <= at) => {
                Some(InstanceLifecycle::TerminatingWait)
            }
            InstanceState::Pending => Some(InstanceLifecycle::Pending),
            _ => Some(InstanceLifecycle::InService),
        }
    }

    /// Whether it counts for the desired capacity.
    pub fn is_active(&self) -> bool {
        matches!(self.state(), InstanceState::Pending | InstanceState::Running)
            && self.hook_since.is_none()
    }
}

impl World {
    pub fn active<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Host> {
        self.hosts.values().filter(move |host| host.group == name && host.is_active())
    }

    /// Runs once a second.
    pub fn run_auto_scaling(&mut self) {
        self.queue.push(self.now + SECOND, Self::run_auto_scaling);
        for name in self.scaling.groups.keys().cloned().collect::<Vec<_>>() {
            let desired = self.scaling.groups[&name].desired as usize;
            let active = self.active(&name).count();
            for _ in (active..desired).take(LAUNCHES) {
                self.launch_in(&name);
            }
            let unprotected = self.active(&name).filter(|host| !host.is_protected);
            let surplus = unprotected.take(active.saturating_sub(desired));
            for machine in surplus.map(|host| host.number).collect::<Vec<_>>() {
                self.terminate_in_group(&format!("i-{machine}"));
            }
        }
    }

    fn launch_in(&mut self, name: &str) {
        let Some(group) = self.scaling.groups.get_mut(name) else { return };
        let zone = group.zone.unwrap_or_else(|| self.random.range(1, 4) as Machine);
        let (lost_zone, lost_until) = self.ec2.lost_zone;
        let is_zone_lost = zone == lost_zone && self.now < lost_until;
        group.error = if self.now < self.scaling.quota_until {
            Some("You have requested more vCPU capacity than your current vCPU limit".to_owned())
        } else if is_zone_lost || self.now < self.scaling.no_capacity_until {
            Some("We currently do not have sufficient capacity".to_owned())
        } else {
            None
        };
        if group.error.is_some() {
            return;
        }
        let (group, template) = (group.group, group.template.clone());
        let boot = self.random.range(2 * SECOND, 12 * SECOND);
        let machine = self.launch(zone, boot);
        if let Some(host) = self.hosts.get_mut(&machine) {
            host.group = name.to_owned();
            host.launch = template;
            host.never_joins = self.now < self.scaling.broken_until;
            if group == Group::Workers && self.now < self.scaling.bad_image_until {
                host.defect = Some(Defect::CrashLoop("worker".to_owned()));
            }
        }
        self.check_instances(group);
    }

    /// The instance runs until the lifecycle hook is completed. Only a managed group has one.
    pub fn terminate_in_group(&mut self, instance: &str) {
        let host = machine(instance).and_then(|machine| self.hosts.get_mut(&machine));
        let Some(host) = host.filter(|host| host.is_active()) else { return };
        if !self.scaling.groups.contains_key(&host.group) {
            return self.terminate(instance);
        }
        host.hook_since = Some(self.now);
        let machine = host.number;
        let instance = instance.to_owned();
        self.trace(|| format!("instance {machine} waits for the lifecycle hook"));
        self.announce(machine, Notice::Terminating);
        self.queue.push(self.now + HOOK_TIMEOUT, move |world| world.terminate(&instance));
    }

    pub fn complete_termination(&mut self, instance: &str) {
        if self.host(instance).is_some_and(|host| host.hook_since.is_some()) {
            self.check_termination(instance);
            self.terminate(instance);
        }
    }

    /// Its capacity now, and its instances at a time.
    pub fn describe_group(&self, name: &str, at: Time) -> Option<AutoScalingGroup> {
        let group = self.scaling.groups.get(name)?;
        let instance = |host: &Host| {
            let id = format!("i-{}", host.number);
            let protected = host.is_protected;
            Some(GroupInstance { id, lifecycle: host.lifecycle(at)?, protected })
        };
        let hosts = self.hosts.values().filter(|host| host.group == name);
        Some(AutoScalingGroup {
            name: name.to_owned(),
            desired: group.desired,
            max_size: group.max_size,
            launch_suspended: false,
            instances: hosts.filter_map(instance).collect(),
        })
    }

    pub fn auto_scaling(&mut self, name: &str) -> Result<&mut AutoScaling, CloudError> {
        self.scaling.groups.get_mut(name).ok_or_else(|| CloudError::NotFound {
            operation: "DescribeAutoScalingGroups",
            code: "ValidationError".to_owned(),
            reason: name.to_owned(),
        })
    }

    pub fn set_capacity(&mut self, name: &str, desired: u32, max: u32) -> Result<(), CloudError> {
        self.trace(|| format!("the capacity of {name} is {desired}, at most {max}"));
        if desired > max {
            self.violation("a capacity that AWS refuses", format!("{desired} of {max} in {name}"));
        }
        let group = self.auto_scaling(name)?;
        group.desired = desired;
        group.max_size = max;
        Ok(())
    }

    /// Somebody removes the protection of an instance, and changes the capacity of the workers.
    pub fn change_by_hand(&mut self, machine: Machine) {
        if let Some(host) = self.hosts.get_mut(&machine) {
            host.is_protected = false;
        }
        for group in self.scaling.groups.values_mut().filter(|a| a.group == Group::Workers) {
            group.desired = self.random.below(u64::from(group.max_size) + 1) as u32;
        }
    }
}
