//! A group of coordinators in one thread: real Raft nodes with real disks, and the leader's changes
//! of the group. Their network is a queue of messages, and the leader can die after any of them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use raft::eraftpb::{Message, MessageType};
use tempfile::TempDir;
use tokio::sync::watch;
use vp_cluster::{
    ClusterState, Command, CoordinatorChange, CoordinatorSlot, Coordinators, EventKind, MemberId,
    NodeId,
    apply::{coordinators, version::LATEST},
    coordinators::membership::{self, ObservedGroup, ObservedPeer},
};
use vp_coordinator::{
    controllers::membership::entry,
    raft::{Config, Node, Outbox, storage::disk::DiskStore},
    state_machine::{ClusterMachine, Entry},
};

use crate::ledger::{founded, open_disk};

pub fn slots(numbers: &[u64]) -> BTreeMap<u32, CoordinatorSlot> {
    let slot = |number: &u64| CoordinatorSlot {
        address: format!("127.37.8.{number}"),
        zone: "a".into(),
        group: format!("coordinator-{number}"),
    };
    numbers.iter().map(|number| (*number as u32, slot(number))).collect()
}

/// The command of a client's write: an event that nothing else in these tests records.
pub fn write(subject: &str) -> Command {
    Command::RecordEvent { subject: subject.to_owned(), event: EventKind::BrakeOff }
}

/// A member, and the state that it has applied.
pub type Running = (Node<DiskStore, ClusterMachine>, watch::Receiver<Arc<ClusterState>>);

#[derive(Default)]
pub struct Wire {
    pub queue: VecDeque<Message>,
    /// The next snapshots are dropped, this many, and the sender is notified.
    pub drop_snapshots: usize,
}

impl Outbox for Wire {
    fn send(&mut self, message: Message) -> bool {
        if self.drop_snapshots > 0 && message.get_msg_type() == MessageType::MsgSnapshot {
            self.drop_snapshots -= 1;
            return false;
        }
        self.queue.push_back(message);
        true
    }
}

pub struct Cluster {
    directory: TempDir,
    founders: Vec<u64>,
    pub nodes: BTreeMap<u64, Running>,
    pub wire: Wire,
    /// The leader dies after this many more messages.
    pub fuse: Option<usize>,
    acknowledged: BTreeSet<String>,
}

impl Cluster {
    pub fn new(founders: Vec<u64>, nodes: BTreeMap<u64, Running>) -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            founders,
            nodes,
            wire: Wire::default(),
            fuse: None,
            acknowledged: BTreeSet::new(),
        }
    }

    /// Members 1 to `count`, which have elected a leader.
    pub fn of(count: u64) -> Self {
        let mut cluster = Self::new((1..=count).collect(), BTreeMap::new());
        (1..=count).for_each(|id| cluster.start(id));
        for member in (1..=count).map(MemberId) {
            let instance = NodeId(format!("i-{member}"));
            let change =
                CoordinatorChange::Identified { member, instance, max_apply_version: LATEST };
            cluster.apply(&change, |group| group.members[&member].instance.is_some());
        }
        cluster
    }

    /// Starts a member on its disk. If that is empty, only a founder knows the group.
    pub fn start(&mut self, id: u64) {
        let mut disk = open_disk(&self.directory.path().join(id.to_string()), id);
        if self.founders.contains(&id) {
            let first = coordinators::build_first_state(slots(&self.founders), LATEST);
            disk = founded(disk, &self.founders, serde_json::to_vec(&first).unwrap());
        }
        let (machine, state, _) = ClusterMachine::new();
        let config = Config { id, snapshot_every: 30, keep_entries: 5, ..Config::default() };
        self.nodes.insert(id, (Node::new(config, disk, machine).unwrap(), state));
    }

    pub fn leader(&self) -> Option<u64> {
        self.nodes.iter().find(|(_, (node, _))| node.may_read()).map(|(id, _)| *id)
    }

    pub fn state(&self, id: u64) -> Arc<ClusterState> {
        self.nodes[&id].1.borrow().clone()
    }

    pub fn deliver(&mut self) {
        while self.deliver_one() {}
    }

    /// Every member does its pending work, then one message arrives. Returns false if none was
    /// sent.
    pub fn deliver_one(&mut self) -> bool {
        for (node, _) in self.nodes.values_mut() {
            node.drive(&mut self.wire).unwrap();
        }
        if self.fuse == Some(0)
            && let Some(leader) = self.leader()
        {
            self.fuse = None;
            self.nodes.remove(&leader);
        }
        let Some(message) = self.wire.queue.pop_front() else { return false };
        self.fuse = self.fuse.map(|left| left.saturating_sub(1));
        if let Some((node, _)) = self.nodes.get_mut(&message.to) {
            let _ = node.raw().step(message);
        }
        true
    }

    pub fn tick(&mut self) {
        for (node, _) in self.nodes.values_mut() {
            node.raw().tick();
        }
    }

    /// The leader takes the next step of a change of the group, as its membership controller does.
    pub fn take_step(&mut self) {
        let Some(leader) = self.leader() else { return };
        let state = self.state(leader);
        let group = self.nodes[&leader].0.group();
        let ids = |list: &[u64]| list.iter().copied().map(MemberId).collect::<BTreeSet<MemberId>>();
        let peers = group.peers.iter().map(|(id, peer)| {
            let active = self.nodes.contains_key(id);
            (MemberId(*id), ObservedPeer { active, behind: peer.behind, silent_ms: 0 })
        });
        let observed = ObservedGroup {
            leader: MemberId(leader),
            voters: ids(&group.conf.voters),
            learners: ids(&group.conf.learners),
            joint: !group.conf.voters_outgoing.is_empty(),
            peers: peers.collect(),
        };
        let node = &mut self.nodes.get_mut(&leader).unwrap().0;
        if let Some(step) = membership::next(&state.coordinators, &observed).0 {
            drop(node.propose_change(entry(&step)));
        }
    }

    pub fn run_until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        for _ in 0..2000 {
            if condition(self) {
                return;
            }
            self.tick();
            self.deliver();
            self.take_step();
            self.deliver();
        }
        let members = self.nodes.iter();
        let groups = members
            .map(|(id, (node, state))| (*id, node.group(), state.borrow().coordinators.clone()));
        panic!("never: {what}: {:?}", groups.collect::<Vec<_>>());
    }

    /// Appends an entry at the leader, and sends nothing yet. Returns false if that fails.
    pub fn append(&mut self, request: Option<&str>, command: Command) -> bool {
        let request = request.map(str::to_owned);
        let entry = serde_json::to_vec(&Entry { unix_ms: 5, request, command }).unwrap();
        self.leader().is_some_and(|id| self.nodes.get_mut(&id).unwrap().0.propose(entry).is_ok())
    }

    /// Proposes a change, again if its leader dies, until the next leader has applied it.
    fn apply(&mut self, change: &CoordinatorChange, is_done: impl Fn(&Coordinators) -> bool) {
        let is_done = |cluster: &Self| {
            cluster.leader().is_some_and(|leader| is_done(&cluster.state(leader).coordinators))
        };
        self.run_until(&format!("{change:?}"), |cluster| {
            if !is_done(cluster) && cluster.append(None, Command::Coordinators(change.clone())) {
                cluster.deliver();
            }
            is_done(cluster)
        });
    }

    /// A new instance of a coordinator gets a member id, which is returned, and starts.
    fn join(&mut self, number: u64) -> u64 {
        let slot = number as u32;
        let instance = NodeId(format!("i-new-{number}"));
        let change =
            CoordinatorChange::Join { slot, instance: instance.clone(), max_apply_version: LATEST };
        self.apply(&change, |group| group.of_instance(&instance).is_some());
        let leader = self.leader().unwrap();
        let member = self.state(leader).coordinators.of_instance(&instance).unwrap().0;
        self.start(member.0);
        member.0
    }

    /// The instance of a founder is terminated, and its successor joins.
    pub fn replace(&mut self, victim: u64) -> u64 {
        self.nodes.remove(&victim);
        let member = MemberId(victim);
        self.apply(&CoordinatorChange::Fenced { member }, |group| group.members[&member].fenced);
        self.join(victim)
    }

    /// A client writes. Returns whether the write was acknowledged.
    pub fn write(&mut self, subject: &str) -> bool {
        let Some(leader) = self.leader() else { return false };
        if !self.append(None, write(subject)) {
            return false;
        }
        self.deliver();
        let is_acknowledged =
            self.nodes.contains_key(&leader) && self.written(leader).contains(subject);
        if is_acknowledged {
            self.acknowledged.insert(subject.to_owned());
        }
        is_acknowledged
    }

    /// So many writes that the log no longer contains the first ones.
    pub fn write_many(&mut self, count: usize) {
        for _ in 0..count {
            let subject = format!("one of many, after {}", self.acknowledged.len());
            self.run_until(&subject, |cluster| cluster.write(&subject));
        }
    }

    /// The subjects of all events that a member has.
    pub fn written(&self, id: u64) -> BTreeSet<String> {
        self.state(id).events.iter().map(|event| event.subject.clone()).collect()
    }

    /// Clients write until these members are the group. None of them then lacks an acknowledged
    /// write.
    pub fn becomes(&mut self, voters: &[u64], what: &str) {
        let mut writes = 0;
        self.run_until(what, |cluster| {
            writes += 1;
            cluster.write(&format!("{what}, write {writes}"));
            cluster.agrees(voters)
        });
        for id in self.nodes.keys().filter(|id| voters.contains(id)) {
            let lost = &self.acknowledged - &self.written(*id);
            assert!(lost.is_empty(), "{what}: member {id} lacks {lost:?}");
        }
    }

    /// Whether these members are the group, and those that run have equal states.
    pub fn agrees(&self, voters: &[u64]) -> bool {
        let Some(leader) = self.leader() else { return false };
        let state = self.state(leader);
        let applied = self.nodes[&leader].0.applied();
        // A removed member that does not know it yet is ignored.
        let mut members = self.nodes.iter().filter(|(id, _)| voters.contains(id));
        let mut conf = self.nodes[&leader].0.group().conf;
        conf.voters.sort_unstable();
        members.all(|(id, (node, _))| node.applied() == applied && self.state(*id) == state)
            && conf.voters_outgoing.is_empty()
            && conf.learners.is_empty()
            && conf.voters == voters
    }
}
