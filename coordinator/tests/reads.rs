//! Three members that the test runs step by step: rounds of reads, the age of a state, and the
//! answer to a proposal when leadership is lost.

use std::{
    path::Path,
    pin::pin,
    sync::{Arc, Mutex},
    time::Instant,
};

use futures::FutureExt;
use raft::eraftpb::{Message, MessageType};
use vp_coordinator::raft::{
    Node, Outbox, RaftHandle, RequestError, Task, storage::disk::DiskStore,
};

use crate::ledger::{Ledger, command, config, founded, open_disk};

#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Vec<Message>>>);

impl Outbox for Sent {
    fn send(&mut self, message: Message) -> bool {
        self.0.lock().unwrap().push(message);
        true
    }
}

struct Member {
    handle: RaftHandle,
    task: Task<DiskStore, Ledger, Sent>,
    sent: Sent,
}

fn start(directory: &Path) -> Vec<Member> {
    let member = |id: u64| {
        let disk = open_disk(&directory.join(id.to_string()), id);
        let disk = founded(disk, &[1, 2, 3], Vec::new());
        let node = Node::new(config(id), disk, Ledger::default()).unwrap();
        let sent = Sent::default();
        let (handle, task) = Task::new(node, sent.clone());
        Member { handle, task, sent }
    };
    (1..=3).map(member).collect()
}

fn run_once(member: &mut Member, tick: bool) {
    assert!(member.task.run_once(tick).unwrap());
}

/// The second member receives what the first has sent to it, or the reverse. All other messages are
/// lost. Returns how many it received.
fn deliver(members: &mut [Member], from: usize, to: usize) -> usize {
    let mut messages = std::mem::take(&mut *members[from].sent.0.lock().unwrap());
    messages.retain(|message| message.to == to as u64 + 1);
    let count = messages.len();
    for message in messages {
        members[to].handle.step(message);
    }
    run_once(&mut members[to], false);
    count
}

fn deliver_all(members: &mut [Member]) {
    while deliver(members, 0, 1) + deliver(members, 1, 0) > 0 {}
}

/// The first member leads; the third never receives anything.
fn start_led(directory: &Path) -> Vec<Member> {
    let mut members = start(directory);
    while !members[0].handle.status().leads() {
        run_once(&mut members[0], true);
        deliver_all(&mut members);
    }
    members
}

#[tokio::test]
async fn a_read_that_came_during_a_round_gets_a_round_of_its_own_as_soon_as_that_ends() {
    let directory = tempfile::tempdir().unwrap();
    let mut members = start_led(directory.path());
    let leader = members[0].handle.clone();
    let mut first = pin!(leader.read_index());
    let mut second = pin!(leader.read_index());
    assert!((&mut first).now_or_never().is_none());
    run_once(&mut members[0], false);
    assert!((&mut second).now_or_never().is_none());
    run_once(&mut members[0], false);
    assert!(deliver(&mut members, 0, 1) > 0 && deliver(&mut members, 1, 0) > 0);
    assert!((&mut first).now_or_never().unwrap().is_ok());
    assert!((&mut second).now_or_never().is_none(), "its round began before the read");
    // Without a tick or another message.
    assert!(deliver(&mut members, 0, 1) > 0 && deliver(&mut members, 1, 0) > 0);
    assert!((&mut second).now_or_never().unwrap().is_ok());
}

#[tokio::test]
async fn a_read_that_is_refused_while_its_member_is_elected_does_not_block_later_ones() {
    let directory = tempfile::tempdir().unwrap();
    let mut members = start(directory.path());
    let leader = members[0].handle.clone();
    let mut reads = Vec::new();
    while !leader.status().leads() {
        run_once(&mut members[0], true);
        deliver(&mut members, 0, 1);
        // The member receives the read together with the votes.
        let mut read = Box::pin(leader.read_index());
        assert!((&mut read).now_or_never().is_none_or(|read| read.is_ok()));
        reads.push(read);
        deliver(&mut members, 1, 0);
    }
    deliver_all(&mut members);
    assert!(reads.iter_mut().any(|read| matches!(read.now_or_never(), Some(Err(_)))));
    let mut read = pin!(leader.read_index());
    assert!((&mut read).now_or_never().is_none());
    run_once(&mut members[0], false);
    deliver_all(&mut members);
    assert!(matches!((&mut read).now_or_never(), Some(Ok(_))));
}

fn heartbeat(from: u64, to: u64, term: u64, commit: u64) -> Message {
    let msg_type = MessageType::MsgHeartbeat as i32;
    Message { msg_type, from, to, term, commit, ..Default::default() }
}

#[tokio::test]
async fn the_outcome_of_a_proposal_is_unknown_when_leadership_is_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut members = start_led(directory.path());
    let leader = members[0].handle.clone();
    let mut proposal = pin!(leader.propose(command(1, 10)));
    assert!((&mut proposal).now_or_never().is_none());
    run_once(&mut members[0], false);
    let sent = std::mem::take(&mut *members[0].sent.0.lock().unwrap());
    let to_second = sent.iter().filter(|message| message.to == 2);
    assert_eq!(to_second.map(|message| message.entries.len()).sum::<usize>(), 1);
    leader.step(heartbeat(2, 1, leader.status().term + 1, 0));
    run_once(&mut members[0], false);
    assert!(matches!(proposal.now_or_never(), Some(Err(RequestError::UnknownOutcome))));
}

#[tokio::test]
async fn a_proposal_from_an_earlier_term_is_refused_by_a_member_that_leads_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut members = start_led(directory.path());
    let leader = members[0].handle.clone();
    let first_term = leader.status().term;
    leader.step(heartbeat(2, 1, first_term + 1, 0));
    run_once(&mut members[0], false);
    while !leader.status().leads() {
        run_once(&mut members[0], true);
        deliver_all(&mut members);
    }

    let mut stale = pin!(leader.submit(Some(first_term), command(1, 10)));
    let mut current = pin!(leader.submit(Some(leader.status().term), command(2, 10)));
    assert!((&mut stale).now_or_never().is_none() && (&mut current).now_or_never().is_none());
    run_once(&mut members[0], false);
    deliver_all(&mut members);

    assert!(matches!(stale.now_or_never(), Some(Err(RequestError::NotLeader))));
    assert!(matches!(current.now_or_never(), Some(Ok(_))));
}

#[tokio::test]
async fn only_a_message_of_the_leader_that_leaves_nothing_to_apply_renews_a_state() {
    let directory = tempfile::tempdir().unwrap();
    let members = start_led(directory.path());
    let [leader, follower, outsider] = [0, 1, 2].map(|member| &members[member].handle);
    assert_eq!((leader.age_ms(), outsider.age_ms()), (Some(0), None));
    let known = follower.status();
    assert_eq!((known.leader, known.applied), (1, known.commit));
    for (what, from, term, commit, renews) in [
        ("the leader", 1, known.term, known.commit, true),
        ("the leader of an earlier term", 1, known.term - 1, known.commit, false),
        ("a member that does not lead", 3, known.term, known.commit, false),
        ("the leader of an unknown term", 3, known.term + 1, known.commit, false),
        ("an entry that is not applied here", 1, known.term, known.commit + 1, false),
        ("a late message after it", 1, known.term, known.commit, false),
    ] {
        while follower.age_ms().is_some_and(|age| age < 20) {
            std::hint::spin_loop();
        }
        let since = Instant::now();
        // The age counts from the arrival, before the member processes the message.
        follower.step(heartbeat(from, 2, term, commit));
        let age = follower.age_ms().unwrap();
        let is_new = age <= since.elapsed().as_millis() as u64 + 2;
        assert!(if renews { is_new } else { age >= 20 }, "{what}: {age} ms");
    }
}
