//! Injects the faults of a run. The seed decides their kind and time (`scenario`); the victim is
//! chosen when a fault begins.

use std::collections::BTreeSet;

use vp_cluster::{Command, Group, Launch, Lifecycle, NodeId, failure_detector};
use vp_common::role::Fencing;
use vp_proto::v1::Notice;

use crate::{
    clock::{MS, SECOND, Time},
    gray_failures::Defect,
    network::{Blocked, Machine},
    process::slot_id,
    scaling::plan::TYPES,
    scenario::{Fault, Kind, Slowness},
    world::World,
};

impl World {
    /// Returns when the faults have ended.
    pub fn schedule_faults(&mut self) -> Time {
        self.checks.has_only_short_failures = self.plan.kind == Kind::ShortFailures;
        self.ec2.is_slow = self.plan.slowness != Slowness::Never;
        if self.plan.kind.disturbs_starts() {
            self.failing_steps_permille = *self.random.pick(&[20, 100, 300]);
        }
        let mut end = self.now;
        for (at, fault, duration) in self.plan.faults.clone() {
            let begin = self.now + at;
            end = end.max(begin + duration + SECOND);
            self.queue.push(begin, move |world| world.inject(fault, duration));
        }
        for (at, tasks) in self.plan.load.clone() {
            end = end.max(self.now + at + SECOND);
            self.queue.push(self.now + at, move |world| {
                world.trace(|| format!("{tasks} tasks wait"));
                world.scaling.tasks = tasks;
            });
        }
        self.queue.push(end, Self::stop_faults);
        end
    }

    fn stop_faults(&mut self) {
        self.trace(|| "no more faults".to_owned());
        self.checks.braked.clear();
        self.network.heal();
        self.failing_steps_permille = 0;
        self.ec2.is_slow = self.plan.slowness == Slowness::UntilHealed;
        self.undo_drains();
    }

    pub fn undo_drains(&mut self) {
        for machine in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.drain(machine, false);
        }
    }

    /// A founding or a membership change takes about a second, so faults at random times would
    /// rarely hit one. This aims at the moment after a coordinator has begun to serve.
    pub fn disturb_new_member(&mut self, id: Machine) {
        if self.failing_steps_permille == 0 || self.expendable != Some(id) {
            return;
        }
        let faults: &[Fault] = match self.random.below(6) {
            0 => &[Fault::DeleteRecord, Fault::WipeCoordinator],
            1 => &[Fault::KillCoordinator],
            2 => &[Fault::IsolateCoordinator],
            _ => return,
        };

        self.network.slow_coordinators = self.now..self.now + *self.random.pick(&[0, 4 * SECOND]);
        let longest_delay = *self.random.pick(&[50 * MS, SECOND, 3 * SECOND]);
        let begin = self.now + self.random.below(longest_delay);
        for fault in faults {
            self.queue.push(begin, |world| world.inject(*fault, 3 * SECOND));
        }
    }

    fn agents(&self) -> Vec<Machine> {
        let hosts = self.hosts.values().filter(|host| host.agent.is_some());
        hosts.map(|host| host.number).filter(|host| !self.is_paused(*host)).collect()
    }

    /// The machine that a fault hits: often the leader, or the holder of the exclusive slot, whose
    /// lease must protect it.
    fn victim(&mut self, fault: Fault) -> Option<Machine> {
        let mut processes = self.processes.values();
        let exclusive = processes.find(|p| p.slot.role() == "driver" && p.is_running());
        let holder = exclusive.map(|process| process.host);
        let hits_coordinator = match fault {
            Fault::LateAcks | Fault::LeaderWithHolder | Fault::LeaseEnd => return holder,
            Fault::WipeCoordinator | Fault::TerminateCoordinator => {
                return self.choose_expendable();
            }
            Fault::ZoneLost
            | Fault::LoseQuorum
            | Fault::DeleteRecord
            | Fault::IsolateCoordinator => return Some(self.random.range(1, 4) as Machine),
            Fault::KillCoordinator | Fault::PauseCoordinator | Fault::FailDisk => true,
            Fault::Clock => self.random.chance(300),
            _ => false,
        };
        let hits_member = self.plan.kind == Kind::Operations
            || matches!(fault, Fault::CrashLoopAndLostNode | Fault::NeverAttaches);
        let (machines, preferred, permille) = if hits_coordinator {
            let is_up =
                |id: &Machine| self.coordinators[id].process.is_some() && !self.is_paused(*id);
            ((1..=3).filter(is_up).collect(), self.leader_machine(), 500)
        } else if hits_member {
            let members = self.processes.values().filter(|p| p.fencing == Fencing::Quorum);
            (members.map(|process| process.host).collect(), None, 0)
        } else {
            (self.agents(), holder, 300)
        };
        // Without a majority of the coordinators only safety is guaranteed, so that is rare.
        let may_lose_majority = self.plan.kind.disturbs_starts()
            || matches!(self.plan.kind, Kind::Mixed | Kind::Everything) && self.random.chance(150);
        if machines.is_empty() || hits_coordinator && machines.len() < 3 && !may_lose_majority {
            return None;
        }
        let preferred = preferred.filter(|machine| machines.contains(machine));
        let preferred = preferred.filter(|_| self.random.chance(permille));
        Some(preferred.unwrap_or_else(|| *self.random.pick(&machines)))
    }

    fn inject(&mut self, fault: Fault, duration: Time) {
        let Some(victim) = self.victim(fault) else { return };
        let now = self.now;
        let end = self.now + duration;
        let seconds = duration as f64 / SECOND as f64;
        self.trace(|| format!("FAULT {fault:?}, victim {victim}, {seconds:.1} s"));
        self.outcome.faults.insert(fault);
        let only_victim = BTreeSet::from([victim]);
        match fault {
            Fault::KillCoordinator => {
                let has_power = self.random.chance(400);
                self.stop_coordinator(victim, has_power);
                self.queue.push(end, move |world| world.start_coordinator(victim));
            }
            Fault::PauseCoordinator | Fault::PauseAgent => drop(self.paused.insert(victim, end)),
            Fault::FailDisk => self.coordinators[&victim].disk.borrow_mut().fail_next = true,
            Fault::WipeCoordinator => self.wipe_coordinator(victim),
            Fault::TerminateCoordinator => self.terminate_coordinator(victim, duration),
            Fault::DeleteRecord => self.delete_record(),
            Fault::LoseQuorum => self.lose_quorum(victim),
            Fault::IsolateCoordinator => {
                let directions = [Blocked::Leaving, Blocked::Entering, Blocked::Both];
                self.network.cut(now..end, only_victim, *self.random.pick(&directions));
            }
            Fault::KillAgent => {
                self.stop_agent(victim);
                self.queue.push(end, move |world| world.start_agent(victim));
            }
            Fault::FillAgentDisk => drop(self.full_disks.insert(victim, end)),
            Fault::KillHost => self.host_dies(victim),
            Fault::TerminateHost => self.terminate(&format!("i-{victim}")),
            Fault::KillRole => {
                let pids: Vec<i32> = self.processes.keys().copied().collect();
                if !pids.is_empty() {
                    let pid = *self.random.pick(&pids);
                    self.crash(pid);
                }
            }
            Fault::Partition => {
                let permille = *self.random.pick(&[100, 250, 500]);
                let machines = self.clocks.keys().copied();
                let inside = machines.filter(|_| self.random.chance(permille)).collect();
                let directions =
                    [Blocked::Leaving, Blocked::Entering, Blocked::Both, Blocked::Both];
                self.network.cut(now..end, inside, *self.random.pick(&directions));
            }
            Fault::OneWay => {
                let blocked = *self.random.pick(&[Blocked::Leaving, Blocked::Entering]);
                self.network.cut(now..end, only_victim, blocked);
            }
            Fault::Clock => {
                if let Some(clock) = self.clocks.get_mut(&victim) {
                    clock.disturb(now, &mut self.random);
                }
            }
            Fault::Ec2Silent => self.ec2.silent_until = end,
            Fault::Ec2Stale => self.ec2.stale = (self.random.range(SECOND, 20 * SECOND), end),
            Fault::ZoneLost => {
                self.ec2.lost_zone = (victim, end);
                self.stop_coordinator(victim, false);
                self.queue.push(end, move |world| world.start_coordinator(victim));
                let hosts = self.hosts.values().filter(|host| host.zone == victim);
                let hosts: Vec<Machine> = hosts.map(|host| host.number).collect();
                hosts.into_iter().for_each(|host| self.host_dies(host));
            }
            Fault::LateAcks => {
                let late = now + duration * self.random.range(10, 48) / 300;
                let cut = late + self.random.range(50, 400) * MS;
                self.network.cut(now..late, only_victim.clone(), Blocked::Entering);
                self.network.cut(cut..end, only_victim, Blocked::Both);
            }
            Fault::LeaderWithHolder => {
                let inside = self.leader_machine().into_iter().chain([victim]).collect();
                self.network.cut(now..end, inside, Blocked::Both);
            }
            Fault::LeaseEnd => {
                self.network.cut(now..end, only_victim, Blocked::Both);
                // The leader may declare the holder lost, and Raft may commit this only after the
                // holder sends heartbeats again.
                if self.random.chance(600) {
                    self.network.slow_coordinators = end - 300 * MS..end + 1500 * MS;
                }
            }
            Fault::MassSilence => {
                let silent = self.most_agents();
                // Among other faults, a node may have been lost before the silence began.
                if self.plan.kind == Kind::Mass {
                    self.checks.braked.clone_from(&silent);
                }
                match self.random.below(3) {
                    0 => self.paused.extend(silent.into_iter().map(|agent| (agent, end))),
                    1 => self.network.cut(now..end, silent, Blocked::Leaving),
                    _ => self.network.cut(now..end, silent, Blocked::Both),
                }
            }
            Fault::Drain => {
                self.drain(victim, true);
                self.queue.push(end, move |world| world.drain(victim, false));
            }
            Fault::Move => self.move_slot(victim, end),
            Fault::PauseRepairs => {
                if let Some(leader) = self.leader_machine() {
                    let seconds = duration / SECOND + 1;
                    self.propose(leader, Command::PauseRepairs { by: "ada".to_owned(), seconds });
                }
            }
            Fault::Spot => self.announce(victim, Notice::Spot),
            Fault::Maintenance => self.announce(victim, Notice::Maintenance),
            Fault::NoCapacity => self.scaling.no_capacity_until = end,
            // This may outlast all other faults, and the deadline of a replacement.
            Fault::Quota => self.scaling.quota_until = now + self.random.range(30, 400) * SECOND,
            Fault::NeverJoins => self.scaling.broken_until = end,
            Fault::DriverBlind => self.scaling.blind_until = end,
            Fault::ByHand => self.change_by_hand(victim),
            Fault::CrashLoop => self.break_role(victim, Defect::CrashLoop),
            Fault::CrashLoopAndLostNode => self.break_member_and_kill_peer(victim, end),
            Fault::NeverServes => self.break_role(victim, Defect::NeverServes),
            Fault::NeverAttaches => {
                self.ec2.breaks_attachments_in = Some(self.hosts[&victim].zone);
                self.terminate(&format!("i-{victim}"));
            }
            Fault::FaultyWorker => self.break_tasks(),
            Fault::BadImage => self.break_image(),
            Fault::StuckVolumes => {
                self.ec2.volumes_stick_until = end;
                self.inject(Fault::Drain, duration);
            }
            Fault::FailVolume => self.fail_volume(),
            Fault::ResizeCore | Fault::ResizeWorkers => {
                let group = if fault == Fault::ResizeCore { Group::Core } else { Group::Workers };
                let instance_type = self.random.pick(&TYPES).0.to_owned();
                let image = format!("ami-{}", self.random.range(1, 4));
                self.start_resize(group, Launch { instance_type, image });
            }
            Fault::Upgrade => self.start_upgrade(),
        }
    }

    /// An operator moves one slot of a machine, and cancels that at `end` if it still waits.
    fn move_slot(&mut self, machine: Machine, end: Time) {
        let slots: Vec<_> = self.processes_on(machine).map(|p| slot_id(&p.slot)).collect();
        let Some(leader) = self.leader_machine().filter(|_| !slots.is_empty()) else { return };
        let slot = self.random.pick(&slots).clone();
        self.propose(leader, Command::MoveSlot { slot: slot.clone(), to: None, empty_disk: false });

        self.queue.push(end, move |world| {
            if let Some(leader) = world.leader_machine() {
                world.propose(leader, Command::CancelMove { slot });
            }
        });
    }

    /// So many agents that the brake must be on when they are silent.
    fn most_agents(&mut self) -> BTreeSet<Machine> {
        let mut agents = self.agents();
        // The brake counts each group by itself, and the workers come and go.
        agents.retain(|agent| !self.is_worker(*agent));
        let percent = failure_detector::BRAKE_PERCENT;
        let least = (agents.len() * percent / 100 + 1).max(failure_detector::BRAKE_NODES);
        while agents.len() > least && self.random.chance(400) {
            agents.swap_remove(self.random.index(agents.len()));
        }
        agents.into_iter().collect()
    }

    fn drain(&mut self, machine: Machine, draining: bool) {
        let node = NodeId(format!("i-{machine}"));
        let lifecycle = self
            .state()
            .nodes
            .get(&node)
            .filter(|node| draining || node.stays())
            .map(|node| node.lifecycle);
        let before = if draining { Lifecycle::Ready } else { Lifecycle::Draining };
        if let (true, Some(leader)) = (lifecycle == Some(before), self.leader_machine()) {
            self.propose(leader, Command::SetDraining { node, draining });
        }
    }
}
