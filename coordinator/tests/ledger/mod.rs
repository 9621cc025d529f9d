//! A state machine whose state is the list of all numbers that it was given, and a log with one
//! member.

use std::{
    convert::Infallible,
    fmt::Debug,
    ops::Range,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::task::JoinHandle;
use vp_coordinator::{
    bootstrap::saved_snapshot::initial,
    raft::{
        Config, Machine, Node, NodeError, Outbox, RaftHandle, Status, start,
        storage::{
            Identity, Store as _,
            disk::{DiskStore, StoreOptions},
        },
    },
};

/// The test reads it while the thread of the log writes.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<Vec<u64>>>);

impl Ledger {
    pub fn numbers(&self) -> Vec<u64> {
        self.0.lock().unwrap().clone()
    }
}

impl Machine for Ledger {
    type Error = Infallible;

    fn apply(&mut self, _: u64, command: &[u8]) -> Vec<u8> {
        self.0.lock().unwrap().push(u64::from_le_bytes(*command.first_chunk().unwrap()));
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.numbers().into_iter().flat_map(u64::to_le_bytes).collect()
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        let (numbers, rest) = bytes.as_chunks::<8>();
        assert!(rest.is_empty(), "not a ledger");
        *self.0.lock().unwrap() = numbers.iter().copied().map(u64::from_le_bytes).collect();
        Ok(())
    }
}

/// A command of `size` bytes that adds `number`.
pub fn command(number: u64, size: usize) -> Vec<u8> {
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.resize(size, 7);
    bytes
}

pub fn identity(member: u64) -> Identity {
    Identity { cluster: "test".to_owned(), member }
}

pub fn open_disk(directory: &Path, member: u64) -> DiskStore {
    DiskStore::open(directory, &identity(member), StoreOptions::default()).unwrap()
}

/// Checks that something failed, and that its error contains a text.
#[track_caller]
pub fn assert_refused<T, E: Debug>(result: Result<T, E>, text: &str) {
    let error = format!("{:?}", result.err());
    assert!(error.contains(text), "not {text}, but {error}");
}

pub fn config(id: u64) -> Config {
    Config { id, tick: Duration::from_millis(20), ..Config::default() }
}

/// An empty disk begins with `state` and these voters.
pub fn founded(mut disk: DiskStore, voters: &[u64], state: Vec<u8>) -> DiskStore {
    if disk.is_empty() {
        disk.install(&initial(voters.iter().copied(), 1, 1, state)).unwrap();
    }
    disk
}

struct Nobody;

impl Outbox for Nobody {
    fn send(&mut self, _: raft::eraftpb::Message) -> bool {
        false
    }
}

/// Starts the only member of a group and waits until it leads. The task ends with its thread.
pub async fn lead<M: Machine>(
    disk: DiskStore,
    state: Vec<u8>,
    config: Config,
    machine: M,
) -> (RaftHandle, JoinHandle<Result<(), NodeError>>) {
    let node = Node::new(config, founded(disk, &[1], state), machine).unwrap();
    let (handle, ended) = start(node, Nobody);
    let ended = tokio::spawn(ended);
    let mut status = handle.watch();
    let leads = status.wait_for(Status::leads);
    tokio::time::timeout(Duration::from_secs(60), leads).await.unwrap().unwrap();
    (handle, ended)
}

/// A log with one member, which leads.
pub struct Alone {
    pub handle: RaftHandle,
    pub ledger: Ledger,
    pub ended: JoinHandle<Result<(), NodeError>>,
}

impl Alone {
    pub async fn start(disk: DiskStore, config: Config) -> Self {
        let ledger = Ledger::default();
        let (handle, ended) = lead(disk, Vec::new(), config, ledger.clone()).await;
        Self { handle, ledger, ended }
    }

    /// Adds numbers with commands of `size` bytes.
    pub async fn add(&self, numbers: Range<u64>, size: usize) {
        for number in numbers {
            self.handle.propose(command(number, size)).await.unwrap();
        }
    }

    /// Stops the log and returns all its numbers.
    pub async fn stop(self) -> Vec<u64> {
        self.handle.stop();
        self.ended.await.unwrap().unwrap();
        self.ledger.numbers()
    }
}

/// Adds numbers to the log in a directory and returns all that it then has.
pub async fn fill(directory: &Path, numbers: Range<u64>) -> Vec<u64> {
    let alone = Alone::start(open_disk(directory, 1), config(1)).await;
    alone.add(numbers, 100).await;
    alone.stop().await
}
