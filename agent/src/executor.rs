//! Executes steps through the supervisor and collects the input of `reconcile`. What it remembers
//! of a slot (crashes, probe, last failure) may be lost in a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fail::fail_point;
use nix::sys::signal::Signal;
use vp_common::role::{Fencing, Role};
use vp_common::with_causes;
use vp_proto::v1;

use crate::catalogue::{Catalogue, parse_signal};
use crate::clock::Instant;
use crate::durable::{FileError, make_directory, replace_volatile, update_volatile};
use crate::generations::{Generations, GenerationsError};
use crate::liveness::{Hang, is_hung};
use crate::observations::{Facts, SlotState, claim, observation, steady_after};
use crate::probes::{Probes, Watches};
use crate::reconcile::{Action, Observed, Process, Step, Waiting};
use crate::render::{Context, Renderer, SlotContext};
use crate::sample::measure_volume;
use crate::settings::Settings;
use crate::shared::{Report, Shared};
use crate::slot::Slot;
use crate::supervisor::{End, Limits, Supervisor, Unit};
use crate::translate::{Wanted, parse_desired};
use crate::{checks, exits, hosts, machine, volume};

#[derive(Default)]
struct SlotMemory {
    crashed: Option<(Instant, u32)>,
    failure: String,
    starts: u32,
    waiting: Option<Waiting>,
    watches: Option<Watches>,
    /// The last time that this generation's process was killed because it did not respond.
    hang: Option<Hang>,
    last_exit: Option<v1::Exit>,
    generation: u64,
}

impl SlotMemory {
    /// Counts the crashes in a row.
    fn crashes(&self) -> u32 {
        self.crashed.map_or(0, |(_, crashes)| crashes)
    }

    /// Remembers an end that the coordinators did not ask for, for the reports.
    fn note_end(&mut self, settings: &Settings, catalogue: &Catalogue, slot: &Slot, end: &End) {
        let role = catalogue.get(slot.role());
        let exit = exits::report(settings, slot, role, end, self.last_exit.as_ref());
        let cause = if exit.has_damaged_data { "; it cannot load its data" } else { "" };
        self.failure = format!("{end}{cause}");
        self.last_exit = Some(exit);
    }
}

pub struct Executor<S> {
    pub settings: Arc<Settings>,
    pub shared: Arc<Shared>,
    pub supervisor: S,
    /// This comes from the last accepted desired set.
    pub wanted: Wanted,
    catalogue: Arc<Catalogue>,
    generations: Generations,
    memories: BTreeMap<Slot, SlotMemory>,
}

/// Returns how long the slot's role may take to become ready, or zero for an unknown role.
fn start_timeout(catalogue: &Catalogue, slot: &Slot) -> Duration {
    catalogue
        .get(slot.role())
        .map_or(Duration::ZERO, |role| Duration::from_millis(role.start_timeout_ms))
}

impl<S: Supervisor> Executor<S> {
    /// The supervisor must have adopted the running processes.
    pub fn new(
        settings: Arc<Settings>,
        catalogue: Catalogue,
        supervisor: S,
        shared: Arc<Shared>,
    ) -> Result<Self, GenerationsError> {
        let generations = Generations::open(settings.layout.agent())?;
        let catalogue = Arc::new(catalogue);
        let wanted = Wanted::default();
        shared.checks.set_targets(checks::list_targets(&settings, &catalogue, &wanted));
        let memories = BTreeMap::new();
        Ok(Self { settings, shared, supervisor, wanted, catalogue, generations, memories })
    }

    /// Stores the generations of a desired set, and follows it from now on. Returns false if it is
    /// older than the last accepted one.
    pub fn accept(&mut self, desired: &v1::Desired) -> Result<bool, FileError> {
        let v1::Desired { term, revision, .. } = *desired;
        let wanted = parse_desired(desired, self.catalogue.keys());
        let generations: Vec<_> = wanted
            .assignments
            .iter()
            .map(|(slot, assignment)| (slot.clone(), assignment.generation))
            .collect();
        if !self.generations.take(term, revision, &generations)? {
            tracing::debug!(term, revision, "older desired set ignored");
            return Ok(false);
        }
        fail_point!("executor::publish_hosts");
        let address = self.settings.node.address.to_string();
        let hosts = hosts::render(&machine::hostname(), &address, &wanted.members);
        update_volatile(&self.settings.layout.hosts_file(), hosts.as_bytes())?;
        // The leader may have renewed the certificates and keys of running roles.
        for slot in self.supervisor.slots() {
            self.write_issued_files(&slot, &wanted)?;
        }
        tracing::info!(term, revision, slots = generations.len(), "assignments accepted");
        let targets = checks::list_targets(&self.settings, &self.catalogue, &wanted);
        self.shared.checks.set_targets(targets);
        self.wanted = wanted;
        Ok(true)
    }

    /// Returns the current state of every slot that is assigned or runs.
    pub fn observe(&mut self) -> BTreeMap<Slot, Observed> {
        let wanted = &self.wanted;
        let slots: BTreeSet<Slot> =
            wanted.assignments.keys().cloned().chain(self.supervisor.slots()).collect();
        let mut observed = BTreeMap::new();
        for slot in slots {
            let status = self.supervisor.status(&slot);
            let assignment = wanted.assignments.get(&slot);
            let memory = self.memories.entry(slot.clone()).or_default();
            if let Some(assignment) =
                assignment.filter(|assignment| assignment.generation != memory.generation)
            {
                // A new generation starts without the memory of the earlier one.
                *memory = SlotMemory {
                    generation: assignment.generation,
                    watches: memory.watches.take(),
                    ..SlotMemory::default()
                };
            }
            let role = self.catalogue.get(slot.role());
            let known = self.generations.known(&slot);
            let volume = assignment.and_then(|assignment| assignment.volume.as_deref());
            let lease = assignment
                .and_then(|assignment| self.shared.leases().deadline(&slot, assignment.generation));
            let running = matches!(status.process, Process::Running { .. });
            let stop = role.map(|role| role.stop.clone()).unwrap_or_default();
            let is_obstructed = assignment.is_some_and(|assignment| assignment.is_obstructed);
            let stop_timeout_ms = if is_obstructed { Some(0) } else { stop.timeout_ms };
            let stop_timeout = stop_timeout_ms.map(Duration::from_millis);
            // Only its liveness check limits how long such a process takes to stop.
            let finishing =
                stop_timeout.is_none() && matches!(status.process, Process::Stopping { .. });
            if !running && !finishing {
                memory.watches = None;
            } else if let (None, Some(role)) = (&memory.watches, role)
                && (finishing || assignment.is_some())
            {
                // An adopted process has no probes yet.
                let renderer = self::renderer(&self.settings, &self.catalogue, wanted, &slot, role);
                match Probes::new(role, &renderer, self.settings.node.address) {
                    Ok(probes) => memory.watches = Some(probes.begin(&self.shared)),
                    Err(error) => memory.failure = error.to_string(),
                }
            }
            let liveness = role.and_then(|role| role.liveness.as_ref());
            let watch = memory.watches.as_ref().and_then(|watches| watches.liveness.as_ref());
            let ran = Instant::now().since(status.started);
            let wants_processor = || self.supervisor.wants_processor(&slot);
            let state = Observed {
                process: status.process,
                accepted: known.accepted,
                released: known.released,
                lease,
                has_volume: volume.is_some_and(|id| {
                    self.settings.layout.volume(id).is_dir() || volume::device(id).is_some()
                }),
                known_role: role.is_some(),
                crashed: memory.crashed,
                hung: liveness.zip(watch).is_some_and(|(liveness, watch)| {
                    is_hung(liveness, &watch.health(), ran, wants_processor)
                }),
                hang_pause_ends: memory.hang.as_ref().map(Hang::pause_ends),
                stop_timeout,
            };
            observed.insert(slot, state);
        }
        self.note_exits(&mut observed);
        observed
    }

    fn note_exits(&mut self, observed: &mut BTreeMap<Slot, Observed>) {
        for exit in self.supervisor.exits() {
            let memory = self.memories.entry(exit.slot.clone()).or_default();
            memory.note_end(&self.settings, &self.catalogue, &exit.slot, &exit.end);
            if exit.end != End::LeaseExpired {
                let was_steady =
                    exit.ran >= steady_after(start_timeout(&self.catalogue, &exit.slot));
                let before = if was_steady { 0 } else { memory.crashes() };
                memory.crashed = Some((exit.at, before.saturating_add(1)));
            }
            if let Some(state) = observed.get_mut(&exit.slot) {
                state.crashed = memory.crashed;
            }
        }
    }

    /// Executes one step.
    ///
    /// # Errors
    /// The generations cannot be stored, and without them the agent may not release a slot.
    pub fn perform(&mut self, step: &Step, now: Instant) -> Result<(), FileError> {
        let slot = &step.slot;
        let waiting = match &step.action {
            Action::Wait(waiting) => Some(waiting.clone()),
            _ => None,
        };
        let memory = self.memories.entry(slot.clone()).or_default();
        if waiting.is_some() && waiting != memory.waiting {
            tracing::info!(%slot, reason = waiting.as_ref().map(|w| w.sentence(now)), "slot waits");
        }
        memory.waiting = waiting;
        match &step.action {
            Action::Wait(_) => {}
            Action::Start { generation, deadline } => {
                fail_point!("executor::start");
                // The first start adds 0, so that Prometheus sees the counter before it grows.
                let labels = [("role", slot.role().to_owned())];
                self.shared.restarts.get_or_create(&labels).inc_by(u64::from(memory.starts > 0));
                memory.starts += 1;
                match self.start(slot, *generation, *deadline) {
                    Ok(()) => tracing::info!(%slot, generation, "role started"),
                    Err(error) => {
                        let failure = with_causes(&*error);
                        tracing::warn!(%slot, generation, error = failure, "role not started");
                        let memory = self.memories.entry(slot.clone()).or_default();
                        memory.note_end(
                            &self.settings,
                            &self.catalogue,
                            slot,
                            &End::NotStarted(failure),
                        );
                        memory.crashed = Some((now, memory.crashes().saturating_add(1)));
                    }
                }
            }
            Action::Stop => {
                fail_point!("executor::stop");
                let signal = self
                    .catalogue
                    .get(slot.role())
                    .and_then(|role| parse_signal(&role.stop.signal))
                    .unwrap_or(Signal::SIGTERM);
                tracing::info!(%slot, %signal, "role asked to stop");
                self.supervisor.stop(slot, signal, now);
            }
            Action::Kill => {
                fail_point!("executor::kill");
                tracing::info!(%slot, "role killed");
                // Only an expired lease kills a process that was not asked to stop before.
                let process = self.supervisor.status(slot).process;
                self.supervisor.kill(slot, now);
                if matches!(process, Process::Running { .. }) {
                    memory.note_end(&self.settings, &self.catalogue, slot, &End::LeaseExpired);
                }
            }
            Action::KillHung => {
                let hang = Hang::after(memory.hang.as_ref(), now);
                tracing::warn!(%slot, hangs = hang.count, "role does not respond: killed");
                memory.note_end(&self.settings, &self.catalogue, slot, &End::Hung);
                memory.hang = Some(hang);
                self.supervisor.kill(slot, now);
            }
            Action::Release { generation } => {
                fail_point!("executor::release");
                self.generations.release(slot, *generation)?;
                tracing::info!(%slot, generation, "slot released");
            }
        }
        Ok(())
    }

    /// After an error, the agent retries with the same backoff as after a crash.
    fn start(
        &mut self,
        slot: &Slot,
        generation: u64,
        deadline: Option<Instant>,
    ) -> Result<(), Box<dyn Error>> {
        // `reconcile` starts known roles only.
        let Some(role) = self.catalogue.get(slot.role()) else { return Ok(()) };
        let layout = &self.settings.layout;
        let wanted = &self.wanted;
        let renderer = renderer(&self.settings, &self.catalogue, wanted, slot, role);
        let rendered = renderer.role(role)?;
        let probes = Probes::new(role, &renderer, self.settings.node.address)?;
        let volume =
            wanted.assignments.get(slot).and_then(|assignment| assignment.volume.as_deref());
        let config = layout.config_dir(slot);
        let temporary = layout.temp_dir(slot);
        for directory in [&config, &layout.run_dir(slot), &layout.log_dir(slot)] {
            make_directory(directory)?;
        }
        fs::set_permissions(&config, fs::Permissions::from_mode(0o700))
            .map_err(FileError::of("protect", &config))?;
        probes.forget_answers()?;
        for (name, content) in &rendered.files {
            replace_volatile(&config.join(name), content.as_bytes())?;
        }
        self.write_issued_files(slot, wanted)?;
        let mut environment = self.settings.environment.clone();
        fail_point!("executor::rendered");
        environment.insert("VP_SLOT".into(), slot.to_string());
        environment.insert("VP_GENERATION".into(), generation.to_string());
        environment.insert("TMPDIR".into(), temporary.display().to_string());
        environment.extend(rendered.environment);
        self.supervisor.start(&Unit {
            slot: slot.clone(),
            generation,
            command: rendered.command,
            environment,
            run_dir: layout.run_dir(slot),
            data_dir: layout.data_dir(slot, volume),
            volume: volume.map(str::to_owned),
            nice: role.nice,
            limits: Limits {
                vcpus: self.settings.node.vcpus,
                memory_mib: role.memory_limit_mib(self.settings.node.memory_mib),
            },
            deadline,
        })?;
        let memory = self.memories.entry(slot.clone()).or_default();
        memory.watches = Some(probes.begin(&self.shared));
        Ok(())
    }

    /// Writes the certificates and keys that the leader issued to a slot.
    fn write_issued_files(&self, slot: &Slot, wanted: &Wanted) -> Result<(), FileError> {
        let config = self.settings.layout.config_dir(slot);
        for (name, content) in wanted.details.get(slot).into_iter().flat_map(|(_, params)| params) {
            let file = name.strip_prefix(vp_proto::FILE).map(Path::new);
            if let Some(name) = file.and_then(Path::file_name) {
                update_volatile(&config.join(name), content.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Builds the next heartbeat's report, and forgets the slots without process and assignment.
    pub fn report(&mut self, now: Instant) -> Report {
        let wanted = &self.wanted;
        let mut report = Report::default();
        let running: BTreeSet<Slot> = self.supervisor.slots().into_iter().collect();
        self.memories
            .retain(|slot, _| wanted.assignments.contains_key(slot) || running.contains(slot));
        for (slot, memory) in &self.memories {
            let assignment = wanted.assignments.get(slot);
            let known = self.generations.known(slot);
            let generation = assignment.map_or(known.accepted, |assignment| assignment.generation);
            let claim = assignment.and_then(|assignment| claim(assignment, known));
            let status = self.supervisor.status(slot);
            let liveness = memory.watches.as_ref().and_then(|watches| watches.liveness.as_ref());
            let facts = Facts {
                slot,
                generation,
                released: matches!(claim, Some(SlotState::Released { .. })),
                status,
                health: memory.watches.as_ref().map(|watches| watches.readiness.health()),
                is_loading: liveness.is_some_and(|watch| !watch.health().ever_good),
                waiting: memory.waiting.as_ref(),
                failure: &memory.failure,
                restarts: memory.starts.saturating_sub(1),
                ends: memory.crashes(),
                start_timeout: start_timeout(&self.catalogue, slot),
                hang: memory.hang.as_ref(),
                last_exit: memory.last_exit.as_ref(),
            };
            let mut slot_report = observation(&facts, now);
            if let Some(volume) = assignment.and_then(|assignment| assignment.volume.as_ref()) {
                slot_report.volume = measure_volume(&self.settings.layout, volume);
            }
            match claim {
                Some(SlotState::Released { generation }) => {
                    report.released.push(slot.at(generation))
                }
                Some(SlotState::Holds) => {
                    report.pairs.insert((slot.clone(), slot_report.generation));
                    if assignment.is_some_and(|assignment| assignment.fencing == Fencing::Exclusive)
                        && !matches!(status.process, Process::None | Process::Orphans)
                    {
                        report.watchdogs.insert(slot.clone(), slot_report.generation);
                    }
                }
                None => {}
            }
            report.slots.push(slot_report);
        }
        report
    }

    /// Whether to observe again soon, because no event will announce the next change.
    pub fn needs_fast_poll(&self, observed: &BTreeMap<Slot, Observed>) -> bool {
        let ending = observed.values().any(|state| match state.process {
            Process::Stopping { .. } => state.stop_timeout.is_some(),
            Process::Orphans => true,
            Process::None | Process::Running { .. } => false,
        });
        let waits_briefly = |memory: &SlotMemory| {
            matches!(memory.waiting, Some(Waiting::Volume(_) | Waiting::Backoff(_)))
        };
        ending || self.memories.values().any(waits_briefly)
    }
}

fn renderer(
    settings: &Settings,
    catalogue: &Arc<Catalogue>,
    wanted: &Wanted,
    slot: &Slot,
    role: &Role,
) -> Renderer {
    let assignment = wanted.assignments.get(slot);
    let (member_id, params) = wanted.details.get(slot).cloned().unwrap_or_default();
    let layout = &settings.layout;
    let context = Context {
        slot: SlotContext {
            role: slot.role().to_owned(),
            index: slot.index(),
            name: slot.to_string(),
            generation: assignment.map_or(0, |assignment| assignment.generation),
            member_id,
        },
        node: settings.node.clone(),
        cluster: settings.cluster.clone(),
        region: settings.region.clone(),
        aws: settings.aws.clone(),
        buckets: settings.buckets.clone(),
        config_dir: layout.config_dir(slot),
        data_dir: layout
            .data_dir(slot, assignment.and_then(|assignment| assignment.volume.as_deref())),
        run_dir: layout.run_dir(slot),
        log_dir: layout.log_dir(slot),
        temp_dir: layout.temp_dir(slot),
        hosts_file: layout.hosts_file(),
        is_system_hosts_file: settings.has_role_units,
        components: fs::canonicalize(&layout.components)
            .unwrap_or_else(|_| layout.components.clone()),
        image: layout.image.clone(),
        java: machine::java(),
        members: wanted.members.clone(),
        params,
        catalogue: catalogue.clone(),
    };
    Renderer::new(&context, &role.ports)
}
