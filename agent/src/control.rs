//! The control thread: observe, reconcile, execute steps, report. Events wake it, but it acts only
//! on the newest desired set and the current state. If the disk is full, the agent continues and
//! retries its writes (`disk`).

use std::sync::Arc;
use std::time::Duration;

use fail::fail_point;
use prost::Message;
use sd_notify::NotifyState;
use vp_log_shipper::Shipper;
use vp_proto::v1;

use crate::catalogue;
use crate::clock::Instant;
use crate::disk::{Disk, PersistError};
use crate::durable::{FileError, read_if_exists, replace};
use crate::executor::Executor;
use crate::generations::GenerationsError;
use crate::log_shipping::FinalFlush;
use crate::reconcile::{Action, reconcile};
use crate::sample::Sampler;
use crate::settings::Settings;
use crate::shared::Shared;
use crate::supervisor::Supervisor;
use crate::supervisor::process::Processes;
use crate::supervisor::systemd::Units;

/// Why the agent must end. After a restart it continues with the state on its disk.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("the catalogue of roles cannot be used")]
    Catalogue(#[from] catalogue::CatalogueError),
    #[error("the accepted generations cannot be stored")]
    Generations(#[from] GenerationsError),
    #[error("the agent's own state cannot be stored")]
    File(#[from] FileError),
    #[error("running processes cannot be adopted")]
    Adoption(#[source] FileError),
}

const IDLE_POLL: Duration = Duration::from_secs(1);
const FAST_POLL: Duration = Duration::from_millis(100);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(
    settings: Arc<Settings>,
    shared: Arc<Shared>,
    shipper: Shipper,
) -> Result<(), ControlError> {
    let wake = shared.wake.clone();
    if settings.has_role_units {
        run_with(Units::adopt(wake).map_err(ControlError::Adoption)?, settings, shared, shipper)
            .await
    } else {
        let processes = Processes::adopt(settings.layout.clone(), wake);
        run_with(processes.map_err(ControlError::Adoption)?, settings, shared, shipper).await
    }
}

async fn run_with(
    supervisor: impl Supervisor,
    settings: Arc<Settings>,
    shared: Arc<Shared>,
    shipper: Shipper,
) -> Result<(), ControlError> {
    let catalogue = catalogue::load(&settings.layout.image.join("roles"))?;
    let mut control =
        Control::new(Executor::new(settings.clone(), catalogue, supervisor, shared.clone())?);
    control.final_flush = Some(FinalFlush::new(shipper, shared.wake.clone()));
    // With the last desired set, the agent can restart crashed quorum roles even while no
    // coordinator is reachable. A damaged file is ignored.
    let last = read_if_exists(&settings.layout.desired_set())?
        .and_then(|bytes| v1::Desired::decode(&bytes[..]).ok())
        .map(Arc::new);
    if let Some(last) = &last {
        control.resume(last, Instant::now());
    }
    let mut desired = shared.desired.subscribe();
    let mut last_housekeeping = Instant::now();
    notify_systemd(NotifyState::Ready);
    loop {
        notify_systemd(NotifyState::Watchdog);
        let newest = desired.borrow_and_update().clone().or_else(|| last.clone());
        let pause = control.run_round(newest.as_deref(), Instant::now());
        if Instant::now().since(last_housekeeping) > HOUSEKEEPING_INTERVAL {
            control.executor.supervisor.housekeeping();
            last_housekeeping = Instant::now();
        }
        tokio::select! {
            () = shared.wake.notified() => {}
            _ = desired.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Reports to systemd, if the agent is its service; otherwise it does nothing.
fn notify_systemd(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

struct Control<S> {
    executor: Executor<S>,
    /// The last accepted desired set. Until the first one arrives, the agent stops nothing.
    last: Option<v1::Desired>,
    disk: Disk,
    sampler: Sampler,
    final_flush: Option<FinalFlush>,
}

impl<S: Supervisor> Control<S> {
    fn new(executor: Executor<S>) -> Self {
        Self {
            executor,
            last: None,
            disk: Disk::default(),
            sampler: Sampler::default(),
            final_flush: None,
        }
    }

    /// Returns the term and revision of the last accepted desired set.
    fn accepted_version(&self) -> (u64, u64) {
        self.last.as_ref().map_or((0, 0), |last| (last.term, last.revision))
    }

    /// Continues with the desired set that was stored before the agent started.
    fn resume(&mut self, last: &v1::Desired, now: Instant) {
        let write_error =
            self.accept(last).err().map(|error| PersistError::new(&error, Some(last)));
        self.disk.record_write(write_error, now);
    }

    /// Accepts the newest set, acts on it and reports. Returns the time until the next round,
    /// unless an event wakes the loop earlier. If a write fails, a later round repeats it; roles,
    /// leases and heartbeats are not affected.
    fn run_round(&mut self, newest: Option<&v1::Desired>, now: Instant) -> Duration {
        let may_write = self.disk.is_due(now);
        let mut write_error = None;
        if let Some(newest) = newest.filter(|_| may_write) {
            write_error = self
                .accept_if_newer(newest)
                .err()
                .map(|error| PersistError::new(&error, Some(newest)));
        }
        let needs_fast_poll = self.run_pass(may_write, &mut write_error);
        if may_write {
            self.disk.record_write(write_error, now);
        }
        self.report();
        if needs_fast_poll { FAST_POLL } else { IDLE_POLL }
    }

    /// Accepts a desired set from the leader, unless it is the last one or older.
    fn accept_if_newer(&mut self, newest: &v1::Desired) -> Result<(), FileError> {
        fail_point!("agent_control::consider");
        let v1::Desired { term, revision, .. } = *newest;
        if (term, revision) < self.accepted_version() {
            tracing::debug!(term, revision, "older desired set ignored");
            return Ok(());
        }
        // When a gate opens, the leader sends a new set with the same revision. So of two sets with
        // equal term and revision the later one counts.
        if self.last.as_ref() == Some(newest) {
            return Ok(());
        }
        // Stores the set before its revision. If the power fails between the two writes, the agent
        // accepts it again.
        fail_point!("agent_control::keep_desired");
        replace(&self.executor.settings.layout.desired_set(), &newest.encode_to_vec())?;
        fail_point!("agent_control::desired_kept");
        self.accept(newest)
    }

    fn accept(&mut self, desired: &v1::Desired) -> Result<(), FileError> {
        if self.executor.accept(desired)? {
            self.last = Some(desired.clone());
        }
        Ok(())
    }

    /// Returns whether another pass should follow soon. Claims and releases are stored before they
    /// are reported.
    fn run_pass(&mut self, may_write: bool, write_error: &mut Option<PersistError>) -> bool {
        fail_point!("agent_control::turn");
        let now = Instant::now();
        let observed = self.executor.observe();
        let mut steps = match self.last {
            Some(_) => reconcile(&self.executor.wanted.assignments, &observed, now),
            None => Vec::new(),
        };
        steps.retain(|step| may_write || !matches!(step.action, Action::Release { .. }));
        for step in &steps {
            if let Err(error) = self.executor.perform(step, now) {
                write_error.get_or_insert_with(|| PersistError::new(&error, None));
            }
        }
        self.executor.needs_fast_poll(&observed)
            || steps.iter().any(|step| !matches!(step.action, Action::Wait(_)))
    }

    fn report(&mut self) {
        fail_point!("agent_control::report");
        let mut report = self.executor.report(Instant::now());
        if self.final_flush.as_mut().is_some_and(|flush| flush.delays(&report)) {
            return;
        }
        let Executor { settings, shared, .. } = &self.executor;
        report.measures = self.sampler.measures(&settings.layout);
        if self.disk.is_unwritable() {
            report.measures.set_root_disk(v1::RootDisk::Unwritable);
        }
        self.disk.annotate(&mut report.slots);
        let changed = has_news(&shared.report().slots, &report.slots);
        *shared.report() = report;
        if changed {
            shared.reported.notify_one();
        }
    }
}

/// Whether a change is sent at once, in an early heartbeat. That of a message is not.
fn has_news(before: &[v1::SlotObservation], after: &[v1::SlotObservation]) -> bool {
    let differ = |(old, new): (&v1::SlotObservation, &v1::SlotObservation)| {
        (&old.slot, old.generation, old.phase, &old.facts)
            != (&new.slot, new.generation, new.phase, &new.facts)
    };
    before.len() != after.len() || before.iter().zip(after).any(differ)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use crate::layout::Layout;
    use crate::settings::{Aws, Node};
    use crate::slot::Slot;
    use crate::supervisor::{Exit, Status, Unit};

    #[test]
    fn a_changed_fact_is_sent_at_once_and_a_changed_message_is_not() {
        let report = |tasks: &str, message: &str| {
            let facts = [("tasks".to_owned(), tasks.to_owned())].into();
            [v1::SlotObservation { facts, message: message.into(), ..Default::default() }]
        };
        assert!(has_news(&report("0", "a"), &report("5", "a")));
        assert!(!has_news(&report("0", "a"), &report("0", "b")));
    }

    struct EmptySupervisor;

    impl Supervisor for EmptySupervisor {
        fn start(&mut self, _: &Unit) -> Result<(), FileError> {
            Ok(())
        }
        fn stop(&mut self, _: &Slot, _: nix::sys::signal::Signal, _: Instant) {}
        fn kill(&mut self, _: &Slot, _: Instant) {}
        fn status(&mut self, _: &Slot) -> Status {
            Status::default()
        }
        fn wants_processor(&self, _: &Slot) -> bool {
            false
        }
        fn slots(&self) -> Vec<Slot> {
            vec!["kafka-1".to_owned().try_into().unwrap()]
        }
        fn exits(&mut self) -> Vec<Exit> {
            Vec::new()
        }
    }

    fn settings(root: PathBuf) -> Settings {
        Settings {
            cluster: "t".into(),
            region: "us-east-1".into(),
            coordinators: Vec::new(),
            roots: Vec::new(),
            lease: Duration::from_secs(4),
            aws: Aws::default(),
            buckets: vp_common::user_data::Buckets::default(),
            node: Node {
                instance_id: "i-1".into(),
                address: std::net::IpAddr::from([127, 35, 1, 20]),
                zone: "us-east-1a".into(),
                instance_type: "t3.small".into(),
                vcpus: 2,
                memory_mib: 2048,
            },
            layout: Layout {
                volumes: root.clone(),
                image: root.clone(),
                components: root.clone(),
                root,
            },
            has_role_units: false,
            environment: BTreeMap::new(),
        }
    }

    struct Bench {
        dir: tempfile::TempDir,
        control: Control<EmptySupervisor>,
        now: Instant,
    }

    impl Bench {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let control = begin(dir.path());
            Self { dir, control, now: Instant(1_000_000_000) }
        }

        /// Makes writes of a file fail, even for root: a directory takes the place of its temporary
        /// file.
        fn refuse(&self, file: &str) -> PathBuf {
            let directory = self.dir.path().join("agent").join(format!("{file}.tmp"));
            fs::create_dir(&directory).unwrap();
            directory
        }

        /// Runs one round, a second after the previous one.
        fn run_round(&mut self, newest: &v1::Desired) {
            self.now = self.now.after(Duration::from_secs(1));
            self.control.run_round(Some(newest), self.now);
        }

        fn message(&self) -> String {
            self.control
                .executor
                .shared
                .report()
                .slots
                .first()
                .map(|slot| slot.message.clone())
                .unwrap_or_default()
        }

        fn released(&self) -> usize {
            self.control.executor.shared.report().released.len()
        }
    }

    fn begin(root: &std::path::Path) -> Control<EmptySupervisor> {
        let settings = Arc::new(settings(root.to_owned()));
        let shared = Arc::new(Shared::default());
        Control::new(
            Executor::new(settings, catalogue::Catalogue::new(), EmptySupervisor, shared).unwrap(),
        )
    }

    fn set(revision: u64, stop: bool) -> v1::Desired {
        let slot = Some(v1::SlotRef { role: "kafka".into(), index: 1 });
        let assignment = v1::Assignment {
            slot,
            generation: 7,
            fencing: v1::Fencing::Quorum.into(),
            stop,
            ..v1::Assignment::default()
        };
        v1::Desired { term: 1, revision, assignments: vec![assignment], ..v1::Desired::default() }
    }

    #[test]
    fn a_set_that_cannot_be_kept_is_not_taken_until_it_can() {
        for file in ["desired.pb", "generations.json"] {
            let mut bench = Bench::new();
            let obstacle = bench.refuse(file);
            bench.run_round(&set(1, false));
            assert!(bench.control.last.is_none(), "{file}");
            assert!(
                bench.message().starts_with("the agent's state cannot be stored"),
                "{file}: {}",
                bench.message()
            );
            assert!(
                bench.control.executor.shared.report().pairs.is_empty(),
                "{file}: it claims nothing that it has not stored"
            );
            fs::remove_dir(obstacle).unwrap();
            bench.run_round(&set(1, false));
            assert_eq!(bench.control.accepted_version(), (1, 1), "{file}");
            assert_eq!(bench.message(), "this image has no such role", "{file}");
        }
    }

    #[test]
    fn what_was_taken_before_holds_while_a_later_set_cannot_be_kept() {
        let mut bench = Bench::new();
        bench.run_round(&set(1, false));
        bench.refuse("desired.pb");
        bench.run_round(&set(2, true));
        let pairs = bench.control.executor.shared.report().pairs.len();
        assert_eq!((bench.control.accepted_version(), pairs, bench.released()), ((1, 1), 1, 0));
    }

    #[test]
    fn renewed_certificates_are_written_while_their_role_runs() {
        let mut bench = Bench::new();
        let config = bench.dir.path().join("slots/kafka-1/config");
        fs::create_dir_all(&config).unwrap();
        for text in ["first", "renewed"] {
            let mut set = set(1, false);
            set.assignments[0].params.insert("file:client.crt".into(), text.into());
            bench.run_round(&set);
            assert_eq!(fs::read_to_string(config.join("client.crt")).unwrap(), text);
        }
    }

    #[test]
    fn a_slot_is_not_given_back_while_that_cannot_be_kept() {
        let mut bench = Bench::new();
        bench.control.accept_if_newer(&set(1, true)).unwrap();
        let obstacle = bench.refuse("generations.json");
        bench.run_round(&set(1, true));
        assert_eq!(bench.released(), 0);
        assert!(
            bench.message().starts_with("the agent's state cannot be stored"),
            "{}",
            bench.message()
        );
        fs::remove_dir(obstacle).unwrap();
        bench.run_round(&set(1, true));
        assert_eq!((bench.released(), bench.message()), (1, String::new()));
    }

    #[test]
    fn an_agent_that_starts_on_a_full_disk_takes_what_it_has_kept() {
        let mut bench = Bench::new();
        bench.run_round(&set(1, false));
        bench.refuse("desired.pb");
        bench.refuse("generations.json");
        let mut again = begin(bench.dir.path());
        again.resume(&set(1, false), bench.now);
        assert_eq!(again.accepted_version(), (1, 1));
    }
}
