//! Runs in which the leader manages node groups.
//!
//! ```text
//! plan          the groups and the load of a seed
//! auto_scaling  the Auto Scaling groups, as AWS runs them
//! rules         what must hold while the groups change, and at the end
//! ```
//!
//! This file has the driver's report, AWS's notices, and the operator who resizes a group.

pub mod auto_scaling;
pub mod plan;
mod rules;

use std::collections::BTreeMap;

use vp_cluster::{Command, Group, Launch, ResizeStatus};
use vp_proto::v1::Notice;

use self::auto_scaling::AutoScaling;
use crate::{
    clock::{SECOND, Time},
    network::Machine,
    process::Process,
    world::World,
};

/// From a spot notice until EC2 takes the instance back.
const SPOT_NOTICE: Time = 120 * SECOND;
/// A new driver needs this long to read the open jobs.
const DRIVER_START: Time = 3 * SECOND;

#[derive(Default)]
pub struct Scaling {
    /// By name. Empty: the spec has no groups.
    pub groups: BTreeMap<String, AutoScaling>,
    /// The tasks that wait now. Each needs one core for `target_s`.
    pub tasks: u32,
    /// Until then the driver cannot read S3, so it does not know its work.
    pub blind_until: Time,
    pub no_capacity_until: Time,
    pub quota_until: Time,
    /// The agents of instances that are launched until then never start.
    pub broken_until: Time,
    /// Workers that are launched until then are in a crash loop.
    pub bad_image_until: Time,
    /// When a coordinator last received the driver's work.
    pub signal_received: Time,
    /// Faults and load have ended.
    pub is_over: bool,
}

impl World {
    /// The facts of the driver's probe.
    pub fn driver_facts(&self, driver: &Process) -> BTreeMap<String, String> {
        let Some(workers) = self.plan.spec.groups.get(&Group::Workers) else {
            return BTreeMap::new();
        };
        let tasks = self.scaling.tasks;
        let has_tasks = |process: &&Process| self.has_tasks(process);
        let busy = self.processes.values().filter(has_tasks);
        let busy: Vec<_> = busy.map(|p| format!("{}=1", self.hosts[&p.host].address)).collect();
        let is_known = self.now >= self.scaling.blind_until.max(driver.ready + DRIVER_START);
        let known = |number: u32| if is_known { number.to_string() } else { String::new() };
        let facts = [
            ("work_s", known(tasks * workers.target_s)),
            ("tasks", known(tasks)),
            ("stuck", String::new()),
            ("busy", busy.join(",")),
            ("faulty", self.list_faulty_workers(driver).join(",")),
        ];
        facts.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// While there is work, two of three workers run tasks.
    fn has_tasks(&self, process: &Process) -> bool {
        let turn = u64::from(process.host) + self.now / (10 * SECOND);
        process.slot.role() == "worker" && self.scaling.tasks > 0 && !turn.is_multiple_of(3)
    }

    /// A worker of a group first finishes its tasks. One may start after the driver's last report.
    pub fn finishes_tasks(&self, role: &str) -> bool {
        role == "worker" && !self.scaling.groups.is_empty()
    }

    /// The metadata service of an instance announces something.
    pub fn announce(&mut self, machine: Machine, notice: Notice) {
        let Some(host) = self.hosts.get_mut(&machine) else { return };
        host.notice = host.notice.max(notice);
        if notice == Notice::Spot {
            self.queue.push(self.now + SPOT_NOTICE, move |world| {
                world.terminate(&format!("i-{machine}"));
            });
        }
    }

    fn template(&self, group: Group) -> Option<Launch> {
        let found = self.scaling.groups.values().find(|found| found.group == group)?;
        Some(found.template.clone())
    }

    /// The first step of `vpctl resize`.
    pub fn start_resize(&mut self, group: Group, to: Launch) {
        if let (Some(from), Some(leader)) = (self.template(group), self.leader_machine()) {
            self.propose(leader, Command::StartResize { group, from, to });
        }
    }

    /// An upgrade resizes the groups to a new image, and keeps their instance types.
    pub fn start_upgrade(&mut self) {
        let image = format!("ami-{}", self.now);
        for group in Group::OF_NODES {
            if let Some(current) = self.template(group) {
                self.start_resize(group, Launch { image: image.clone(), ..current });
            }
        }
    }

    /// The operator changes the launch templates soon after a resize is recorded. After the faults
    /// they continue or undo one that has halted, and undo their drains.
    pub fn operate(&mut self) {
        self.queue.push(self.now + 3 * SECOND, Self::operate);
        if self.scaling.is_over {
            self.undo_drains();
            self.terminate_abandoned_nodes();
        }
        for (group, found) in &self.state().groups {
            let Some(resize) = &found.resize else { continue };
            for auto_scaling in self.scaling.groups.values_mut().filter(|a| a.group == *group) {
                auto_scaling.template = resize.to.clone();
            }
            if self.scaling.is_over && matches!(resize.status, ResizeStatus::Halted(_)) {
                let to = if self.random.chance(500) { &resize.from } else { &resize.to };
                self.start_resize(*group, to.clone());
            }
        }
    }
}
