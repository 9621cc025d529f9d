//! Clients of one cluster. Each one reads, writes and repeats writes, also during faults. The
//! coordinators answer with revisions, which are positions in the replicated log. So the order of
//! all operations is known, and each answer is checked when it arrives.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use rustls::ClientConfig;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use vp_chaos::connect;
use vp_proto::status::ClusterStatus;
use vp_proto::v1::{ApplyRequest, StatusRequest, operators_client::OperatorsClient};
use vp_testkit::random::Random;

const CLIENTS: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
/// The coordinators remember the answers to 1024 requests. Some of those requests were never
/// acknowledged, so fewer can be repeated.
const REPEATABLE: usize = 200;

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// Must return at least this revision.
    Read(u64),
    /// A request id, and the revision that the write must exceed.
    Write(u64, u64),
    /// An acknowledged write is sent again: its request id, and the revision that it must return.
    Repeat(u64, u64),
}

#[derive(Default)]
pub struct History {
    operations: u64,
    /// The newest revision in any answer.
    newest: u64,
    /// The last acknowledged writes, as they are repeated.
    repeatable: Vec<Operation>,
    violations: Vec<String>,
}

impl History {
    fn add(&mut self, operation: Operation, revision: u64) {
        let is_correct = match operation {
            Operation::Read(known) => revision >= known,
            Operation::Write(_, known) => revision > known,
            Operation::Repeat(_, first) => revision == first,
        };
        if !is_correct {
            self.violations.push(format!("{operation:?} returned revision {revision}"));
        }
        if let Operation::Write(id, _) = operation {
            self.repeatable.push(Operation::Repeat(id, revision));
            self.repeatable.drain(..self.repeatable.len().saturating_sub(REPEATABLE));
        }
        self.newest = self.newest.max(revision);
        self.operations += 1;
    }
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone)]
pub struct Client {
    pub coordinators: Vec<SocketAddr>,
    pub admin: Arc<ClientConfig>,
    /// The spec that the cluster has already, so that writes change nothing.
    pub spec: String,
    pub history: Arc<Mutex<History>>,
    pub random: Random,
}

impl Client {
    /// Starts several clients with the same history, which run until the binary ends.
    pub fn start(&self) {
        for number in 0..CLIENTS {
            tokio::spawn(Self { random: self.random.fork(number), ..self.clone() }.run());
        }
    }

    /// The number of operations of all clients, if all answers were correct.
    pub fn check(&self) -> anyhow::Result<u64> {
        let history = lock(&self.history);
        ensure!(history.violations.is_empty(), "{}", history.violations.join("\n"));
        ensure!(!history.repeatable.is_empty(), "no write was acknowledged");
        Ok(history.operations)
    }

    async fn run(mut self) {
        loop {
            // Only the leader answers. After an error the client tries any coordinator.
            if let Ok(channel) = connect(*self.random.pick(&self.coordinators), &self.admin).await {
                let mut leader = OperatorsClient::new(channel);
                while let Ok(Some(())) = timeout(TIMEOUT, self.operate(&mut leader)).await {
                    sleep(PAUSE).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// None: the outcome is unknown. The request id of such a write is not used again.
    async fn operate(&mut self, leader: &mut OperatorsClient<Channel>) -> Option<()> {
        let operation = self.next_operation();
        let revision = match operation {
            Operation::Read(_) => {
                let response = leader.status(StatusRequest { stale: false }).await.ok()?;
                let status: ClusterStatus = response.into_inner().parse().ok()?;
                // Without a leader, a coordinator answers from a copy that may be old.
                status.leader.is_some().then_some(status.revision)?
            }
            Operation::Write(id, _) | Operation::Repeat(id, _) => {
                let request = ApplyRequest { yaml: self.spec.clone(), request_id: id.to_string() };
                leader.apply(request).await.ok()?.into_inner().revision
            }
        };
        lock(&self.history).add(operation, revision);
        Some(())
    }

    fn next_operation(&mut self) -> Operation {
        let history = lock(&self.history);
        match self.random.below(3) {
            0 => Operation::Read(history.newest),
            1 if !history.repeatable.is_empty() => *self.random.pick(&history.repeatable),
            _ => Operation::Write(self.random.draw(), history.newest),
        }
    }
}

#[test]
fn a_stale_read_a_lost_write_and_a_write_applied_twice_are_violations() {
    for (operation, correct, wrong) in [
        (Operation::Read(7), 7, 6),
        (Operation::Write(2, 7), 8, 7),
        (Operation::Repeat(1, 7), 7, 8),
    ] {
        let mut history = History::default();
        history.add(operation, correct);
        assert!(history.violations.is_empty(), "{operation:?}");
        history.add(operation, wrong);
        assert_eq!(history.violations.len(), 1, "{operation:?}");
    }
}
