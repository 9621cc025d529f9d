//! The faults: how each one is injected, and how it ends.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use tokio::time::sleep;
use vp_chaos::MEMBERS;
use vp_proto::status::NodeStatus;
use vp_testkit::processes::Signal;
use vp_testkit::proxy::Flow;
use vp_testkit::random::Random;

use crate::cluster::Cluster;
use crate::host::Host;
use crate::instances::Node;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Fault {
    /// One, two or three at once.
    CoordinatorsKilled,
    /// One, two or three at once.
    CoordinatorsPaused,
    /// One, two or three lose their power during a write, and everything that is not synced.
    CoordinatorsPowerCut,
    /// A fail point in the code is slow, returns an error, or panics.
    CoordinatorFailPoint,
    CoordinatorClockJump,
    CoordinatorDiskFull,
    /// In the log, while the coordinator is down.
    CoordinatorBitFlip,
    /// Some coordinators cannot send to some others.
    CoordinatorsCutOff,
    CoordinatorsSlow,
    /// The old leader renews the lease of an exclusive slot, while the other coordinators elect a
    /// leader that does not hear from the slot's node.
    LeaderAndHolderCutOff,
    AgentKilled,
    AgentPaused,
    AgentFailPoint,
    AgentClockJump,
    /// In one direction or in both.
    InstanceCutOff,
    /// EC2 still lists it as running.
    InstanceLost,
    InstanceDrained,
    /// EC2 answers with errors while an instance is lost.
    Ec2Failing,
}

/// Seconds by which a clock is wrong.
const COORDINATOR_JUMPS: [i64; 6] = [-86_400, -200, -1, 1, 3600, 315_360_000];
const AGENT_JUMPS: [i64; 6] = [-86_400, -3600, -1, 1, 3600, 86_400];
/// To a coordinator and back.
const OPEN: (Flow, Flow) = (Flow::Open, Flow::Open);

impl Fault {
    /// How often it is injected, compared with others. There are dozens of fail points.
    pub fn weight(self) -> usize {
        if matches!(self, Self::CoordinatorFailPoint | Self::AgentFailPoint) { 5 } else { 1 }
    }
}

/// A setting of `FAILPOINTS` for one of the fail points in these directories.
fn fail_point(directories: &[&str], random: &mut Random) -> anyhow::Result<String> {
    let found = Command::new("grep")
        .args(["-rhoP", r#"fail_point!\("\K[a-z_:]+"#])
        .args(directories)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()?;
    let names = String::from_utf8(found.stdout)?;
    let names: Vec<&str> = names.lines().collect();
    ensure!(names.len() > 10, "only {} fail points in {directories:?}", names.len());
    let name = *random.pick(&names);
    let passes = *random.pick(&[0, 1, 2, 3, 5, 10, 20, 50]);
    Ok(match random.below(3) {
        0 => format!("{name}=20%sleep({})", random.below(200)),
        // Where the code cannot return an error, this panics too.
        1 => format!("{name}={passes}*off->1*return->off"),
        _ => format!("{name}={passes}*off->1*panic->off"),
    })
}

fn cut_if(is_cut: bool) -> Flow {
    if is_cut { Flow::Cut } else { Flow::Open }
}

impl Cluster {
    /// Injects a fault and ends it. Returns false if it had no visible effect.
    pub async fn inject(&mut self, fault: Fault) -> anyhow::Result<bool> {
        let member = self.random.index(MEMBERS);
        let several = member..=member + self.random.index(MEMBERS);
        let several: Vec<usize> = several.map(|member| member % MEMBERS).collect();
        let ids: Vec<String> = self.instances.nodes.keys().cloned().collect();
        let id = self.random.pick(&ids).clone();
        match fault {
            Fault::CoordinatorsKilled => self.restart(&several).await?,
            Fault::CoordinatorsPaused => {
                self.signal_coordinators(&several, Signal::SIGSTOP);
                self.wait_ms(100, 4000).await?;
                self.signal_coordinators(&several, Signal::SIGCONT);
            }
            Fault::CoordinatorsPowerCut => {
                for member in &several {
                    let variables = self.hosts[*member].power_cut(self.random.range(1, 100));
                    self.coordinators.start_member_with(*member, variables)?;
                }
                // The requests of the clients cause writes. After the first power cut, `restart`
                // kills the others, which then lose their unsynced data too.
                let has_ended = self.wait_for_end(5).await?;
                self.restart(&several).await?;
                return Ok(has_ended);
            }
            Fault::CoordinatorFailPoint => {
                let setting = fail_point(&["coordinator/src"], &mut self.random)?;
                let variables = vec![("FAILPOINTS".to_owned(), setting)];
                self.coordinators.start_member_with(member, variables)?;
                let has_ended = self.wait_for_end(3).await?;
                self.restart(&[member]).await?;
                return Ok(has_ended);
            }
            Fault::CoordinatorClockJump => {
                let seconds = *self.random.pick(&COORDINATOR_JUMPS);
                self.hosts[member].set_clock(seconds)?;
                self.wait_ms(300, 3000).await?;
                // A small error stays during the next faults. With a large one, no certificate is
                // valid.
                if seconds.abs() > 3600 {
                    self.hosts[member].set_clock(0)?;
                }
            }
            Fault::CoordinatorDiskFull => return self.fill_disk(member).await,
            Fault::CoordinatorBitFlip => self.flip_bit(member).await?,
            Fault::CoordinatorsCutOff => {
                let cut = [(); MEMBERS * MEMBERS].map(|()| self.random.chance(500));
                self.disturb_links(|from, to| cut_if(cut[from * MEMBERS + to])).await?;
            }
            Fault::CoordinatorsSlow => {
                let delay = self.random.between_ms(20, 400);
                self.disturb_links(|_, _| Flow::Slow(delay)).await?;
            }
            Fault::LeaderAndHolderCutOff => return self.cut_off_leader_and_holder().await,
            Fault::AgentKilled => {
                self.on_node(&id, |node| node.agent = None);
                self.wait_ms(0, 3000).await?;
                self.instances.start_agent(&id, None)?;
            }
            Fault::AgentPaused => {
                self.on_node(&id, |node| node.signal(Signal::SIGSTOP));
                self.wait_ms(100, 4500).await?;
                self.on_node(&id, |node| node.signal(Signal::SIGCONT));
            }
            Fault::AgentFailPoint => {
                let setting = fail_point(&["agent/src", "lib/common/src"], &mut self.random)?;
                self.instances.start_agent(&id, Some(&setting))?;
                let has_ended = self.wait_for_end(3).await?;
                self.instances.start_agent(&id, None)?;
                return Ok(has_ended);
            }
            Fault::AgentClockJump => {
                let seconds = *self.random.pick(&AGENT_JUMPS);
                // Half the time, its leases are not renewed meanwhile.
                let flow = cut_if(self.random.chance(500));
                self.disturb_instance(&id, (flow, flow), seconds).await?;
            }
            Fault::InstanceCutOff => {
                let cut = Flow::Cut;
                let open = Flow::Open;
                let flows = *self.random.pick(&[(cut, cut), (cut, open), (open, cut)]);
                self.disturb_instance(&id, flows, 0).await?;
            }
            Fault::InstanceLost => self.lose(id),
            Fault::InstanceDrained => {
                let is_accepted = self.drain(&id, false).await.is_ok();
                self.wait_ms(500, 3000).await?;
                // `wait_healthy` cancels it.
                return Ok(is_accepted);
            }
            Fault::Ec2Failing => {
                self.region.fail(true);
                self.lose(id);
                self.wait_ms(4000, 4000).await?;
                self.region.fail(false);
            }
        }
        Ok(true)
    }

    /// Kills coordinators and starts them again after a moment.
    async fn restart(&mut self, members: &[usize]) -> anyhow::Result<()> {
        members.iter().for_each(|member| self.coordinators.kill(*member));
        self.wait_ms(0, 2500).await?;
        members.iter().try_for_each(|member| self.coordinators.start_member(*member))
    }

    fn signal_coordinators(&self, members: &[usize], signal: Signal) {
        let running = members.iter().filter_map(|member| self.coordinators.process(*member));
        running.for_each(|process| process.signal(signal));
    }

    /// Waits until a daemon ends by itself. Returns false if none does in time.
    async fn wait_for_end(&mut self, seconds: u64) -> anyhow::Result<bool> {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < deadline {
            if self.run_region().await? {
                return Ok(true);
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(false)
    }

    /// Starts a coordinator without free disk space.
    async fn fill_disk(&mut self, member: usize) -> anyhow::Result<bool> {
        let Some(disk) = self.disks[member].take() else { return Ok(false) };
        self.coordinators.kill(member);
        // The log has reserved its space. This cache has not, and must be written again.
        let _ = fs::remove_dir_all(self.coordinators.disk(member).join("coordinator/applied"));
        disk.fill()?;
        self.coordinators.start_member(member)?;
        let has_ended = self.wait_for_end(3).await?;
        disk.empty()?;
        self.disks[member] = Some(disk);
        self.restart(&[member]).await?;
        Ok(has_ended)
    }

    /// Flips a bit in a coordinator's log. The coordinator must refuse the log and say why.
    async fn flip_bit(&mut self, member: usize) -> anyhow::Result<()> {
        self.coordinators.kill(member);
        let files = fs::read_dir(self.coordinators.disk(member).join("coordinator/log"))?;
        let segment = files
            .filter_map(|file| Some(file.ok()?.path()))
            .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
            .min()
            .context("the log has no segment")?;
        let mut bytes = fs::read(&segment)?;
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        // Not at the end, where the kill may have cut a write short.
        let at = self.random.index(end / 2);
        let bit = 1_u8 << self.random.below(8);
        let output = self.coordinators.output_file(member);
        let output_before = fs::read(&output)?.len();

        bytes[at] ^= bit;
        fs::write(&segment, &bytes)?;
        self.coordinators.start_member(member)?;
        let has_ended = self.wait_for_end(20).await?;
        self.coordinators.kill(member);
        let message = String::from_utf8_lossy(&fs::read(&output)?[output_before..]).into_owned();
        ensure!(
            has_ended && (message.contains("damaged") || message.contains("belongs to")),
            "a bit of byte {at} of {} is flipped, and this is not reported: {message}",
            segment.display()
        );

        bytes[at] ^= bit;
        fs::write(&segment, &bytes)?;
        self.coordinators.start_member(member)
    }

    /// Changes for a while what passes from one coordinator to another.
    async fn disturb_links(&mut self, flow: impl Fn(usize, usize) -> Flow) -> anyhow::Result<()> {
        self.set_links(flow);
        self.wait_ms(300, 6000).await?;
        self.set_links(|_, _| Flow::Open);
        if self.random.chance(500) {
            self.hosts.iter().for_each(Host::reset_links);
        }
        Ok(())
    }

    fn set_links(&self, flow: impl Fn(usize, usize) -> Flow) {
        for (from, host) in self.hosts.iter().enumerate() {
            host.set_links(|to| (flow(from, to), flow(to, from)));
        }
    }

    async fn cut_off_leader_and_holder(&mut self) -> anyhow::Result<bool> {
        let leader = self.leader().await?;
        let status = self.status().await?;
        let holds_exclusive_slot =
            |node: &&NodeStatus| node.slots.iter().any(|slot| slot.starts_with("exclusive-"));
        let Some(holder) = status.nodes.iter().find(holds_exclusive_slot) else {
            return Ok(false);
        };
        let to_holder = |member: usize| (cut_if(member != leader), cut_if(member != leader));
        self.on_node(&holder.instance, |node| node.host.set_links(to_holder));
        self.disturb_links(|from, to| cut_if(from == leader || to == leader)).await?;
        self.on_node(&holder.instance, |node| node.host.set_links(|_| OPEN));
        Ok(true)
    }

    /// Changes for a while the clock of an instance, and what passes to the coordinators and back.
    async fn disturb_instance(
        &mut self,
        id: &str,
        flows: (Flow, Flow),
        clock: i64,
    ) -> anyhow::Result<()> {
        self.on_node(id, |node| node.host.set_links(|_| flows));
        self.on_node(id, |node| node.host.set_clock(clock)).transpose()?;
        self.wait_ms(300, 6000).await?;
        self.on_node(id, |node| node.host.set_links(|_| OPEN));
        self.on_node(id, |node| node.host.set_clock(0)).transpose()?;
        if self.random.chance(500) {
            self.on_node(id, |node| node.host.reset_links());
        }
        Ok(())
    }

    /// An instance fails like one without power: its connections are silent, not closed.
    fn lose(&mut self, id: String) {
        self.on_node(&id, |node| {
            node.host.set_links(|_| (Flow::Cut, Flow::Cut));
            node.destroy();
        });
        self.lost = Some(id);
    }

    /// Does nothing if the instance has been replaced meanwhile.
    fn on_node<T>(&mut self, id: &str, action: impl FnOnce(&mut Node) -> T) -> Option<T> {
        self.instances.nodes.get_mut(id).map(action)
    }
}
