//! The replicated state machine: applies log entries with `vp_cluster::apply` and publishes the
//! resulting state.

use std::{collections::BTreeSet, sync::Arc};

use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use vp_cluster::{
    Answer, ClusterState, Command, MemberId, Rejection,
    apply::{coordinators, requests, version},
};

use super::state_hash::{HashHistory, Reached, encode};
use crate::raft::Machine;

/// A command as the log carries it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Entry {
    /// This comes from the proposer's wall clock, and is only for people.
    pub unix_ms: u64,
    /// The client's id of this request, so that it is applied once, however often it is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    pub command: Command,
}

pub struct ClusterMachine {
    state: ClusterState,
    publish: watch::Sender<Arc<ClusterState>>,
    reached: watch::Sender<Reached>,
    checkpoints: HashHistory,
}

#[derive(Debug, thiserror::Error)]
pub enum BadState {
    #[error("the stored state cannot be read: {0}")]
    Unreadable(#[from] serde_json::Error),
    #[error(
        "the state uses `apply` rules of version {found}, \
         but this binary knows only versions up to {known}: start a newer binary"
    )]
    Newer { found: u32, known: u32 },
}

impl ClusterMachine {
    /// Creates an empty machine, and the channels on which its state is published after each batch
    /// of entries, alone and with its index.
    pub fn new() -> (Self, watch::Receiver<Arc<ClusterState>>, watch::Receiver<Reached>) {
        let (publish, state) = watch::channel(Arc::default());
        let (reached, last) = watch::channel(Reached::default());
        let machine = Self {
            state: ClusterState::default(),
            publish,
            reached,
            checkpoints: HashHistory::default(),
        };
        (machine, state, last)
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }
}

impl Machine for ClusterMachine {
    type Error = BadState;

    /// The reply is an [`Answer`] as JSON.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Vec<u8> {
        self.checkpoints.pass(index.saturating_sub(1), &self.state);
        let answer = match serde_json::from_slice::<Entry>(entry) {
            Ok(entry) => requests::apply_idempotent(
                &mut self.state,
                index,
                entry.unix_ms,
                entry.request.as_deref(),
                &entry.command,
            ),
            // A committed entry that this binary cannot parse is refused. Newer binaries refuse it
            // as well until the version of the rules is raised.
            Err(error) => {
                tracing::error!(index, %error, "log entry refused: it cannot be read");
                requests::skip_entry(&mut self.state, index);
                Answer {
                    revision: self.state.revision,
                    rejection: Some(Rejection::UnreadableEntry { index }),
                }
            }
        };
        if let Err(error) = check_version(&self.state) {
            panic!("{error}");
        }
        encode(&answer)
    }

    fn configured(&mut self, index: u64, conf: &ConfState) {
        self.checkpoints.pass(index.saturating_sub(1), &self.state);
        let ids = |lists: [&[u64]; 2]| {
            lists.concat().into_iter().map(MemberId).collect::<BTreeSet<MemberId>>()
        };
        let voters = ids([&conf.voters, &conf.voters_outgoing]);
        let learners = ids([&conf.learners, &conf.learners_next]);
        coordinators::record_membership(&mut self.state, index, &voters, &learners);
    }

    fn batch_done(&mut self, index: u64) {
        self.checkpoints.pass(index, &self.state);
        let state = Arc::new(self.state.clone());
        self.publish.send_replace(state.clone());
        self.reached.send_replace((index, state, self.checkpoints.clone()));
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&self.state)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), BadState> {
        let state = serde_json::from_slice(bytes)?;
        check_version(&state)?;
        self.state = state;
        // The checkpoints describe the state that was replaced.
        self.checkpoints = HashHistory::default();
        Ok(())
    }
}

/// Refuses a state with newer rules than this binary has.
fn check_version(state: &ClusterState) -> Result<(), BadState> {
    if state.apply_version > version::LATEST {
        return Err(BadState::Newer { found: state.apply_version, known: version::LATEST });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "start a newer binary")]
    fn a_program_stops_when_rules_that_it_does_not_know_come_into_force() {
        let (mut machine, ..) = ClusterMachine::new();
        let command = Command::RaiseApplyVersion { to: version::LATEST + 1 };
        machine.apply(1, &encode(&Entry { unix_ms: 0, request: None, command }));
    }
}
