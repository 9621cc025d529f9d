//! The handle through which all services reach the log, the state and the leader's memory.

pub mod certificates;
pub mod control;
pub mod counters;
pub mod desired_state;
pub mod doubts;
pub mod external_state;
pub mod role_files;
pub mod sessions;

use std::{sync::Arc, time::Instant};

use fail::fail_point;
use tokio::sync::{Notify, watch};
use tracing::warn;
use vp_cluster::{
    Answer, ClusterState, Command, EventKind, MemberId, Observations, ObservedCoordinator,
    Rejection,
};
use vp_common::checks::Checks;
use vp_proto::v1;

use self::{
    certificates::Certificates,
    counters::Counters,
    external_state::ExternalState,
    sessions::{Clock, SessionTable},
};
use crate::{
    raft::{RaftHandle, RequestError},
    settings::Settings,
    state_machine::Entry,
};

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The command is in the log, but it was rejected and changed nothing.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Log(#[from] RequestError),
    #[error("the answer of the log cannot be read: {0}")]
    Reply(serde_json::Error),
}

/// Nodes of a group that boots join within about a second of each other, so the first assignments
/// wait this long after the latest join.
const JOINING_MS: u64 = 2000;

pub struct Leader {
    pub settings: Settings,
    /// The name and incarnation of the cluster, as members exchange it.
    pub cluster_id: String,
    pub member: MemberId,
    pub certificates: Certificates,
    pub raft: RaftHandle,
    pub state: watch::Receiver<Arc<ClusterState>>,
    pub sessions: SessionTable,
    pub external: ExternalState,
    /// The wall clock's time is stored with commands. No safety rule depends on it.
    pub unix_ms: Clock,
    /// Wakes the control loop after a relevant change.
    pub wake: Notify,
    pub counters: Counters,
    /// What this instance checks on itself.
    pub checks: Checks,
}

impl Leader {
    /// Starts with an empty memory and this machine's clocks.
    pub fn new(
        settings: Settings,
        cluster_id: String,
        member: MemberId,
        raft: RaftHandle,
        state: watch::Receiver<Arc<ClusterState>>,
    ) -> Self {
        Self {
            settings,
            cluster_id,
            member,
            certificates: Certificates::default(),
            raft,
            state,
            sessions: SessionTable::default(),
            external: ExternalState::default(),
            unix_ms: Box::new(vp_common::clock::unix_ms),
            wake: Notify::new(),
            counters: Counters::default(),
            checks: Checks::default(),
        }
    }

    /// Returns the state as of the last applied entry.
    pub fn state(&self) -> Arc<ClusterState> {
        self.state.borrow().clone()
    }

    pub fn leads(&self) -> bool {
        self.raft.status().leads()
    }

    /// Returns everything the leader has observed, at one reading of the clock.
    pub fn observations(&self) -> Observations {
        let mut obs = self.external.lock().observed.clone();
        obs.lease_ms = self.settings.user_data.lease_ms;
        obs.unix_ms = (self.unix_ms)();
        let state = self.state();
        self.sessions.observe(&state, &mut obs);
        let external = self.external.lock();
        obs.is_ec2_failing = external.ec2_failing_since.is_some();
        obs.nodes_joining = external.nodes == 0 || obs.elapsed_ms(external.joined_ms) < JOINING_MS;
        let group = &state.coordinators;
        // Coordinators that were not asked yet count as alive, so that no zone counts as lost.
        let answers = |slot: u32| {
            let member = group.of_slot(slot).map(|(id, _)| id);
            member == Some(self.member)
                || external.answering.as_ref().is_none_or(|answering| {
                    member.is_some_and(|member| answering.contains(&member))
                })
        };
        let find_doubts = |slot: u32| {
            let (member, _) = group.of_slot(slot)?;
            if member == self.member {
                return Some(doubts::parse_doubts(&v1::Doubt::list(&self.checks)));
            }
            external.coordinator_doubts.get(&member).cloned()
        };
        obs.coordinators = group
            .slots
            .iter()
            .map(|(number, slot)| ObservedCoordinator {
                zone: slot.zone.clone(),
                answers: answers(*number),
                doubts: find_doubts(*number),
            })
            .collect();
        drop(external);
        obs
    }

    /// Returns a state that includes everything acknowledged before the call.
    ///
    /// # Errors
    /// This member does not lead, is too busy or is stopping.
    pub async fn current(&self) -> Result<Arc<ClusterState>, RequestError> {
        self.raft.read_index().await?;
        Ok(self.state())
    }

    /// Proposes a command and waits until it is applied here. Returns its log index.
    ///
    /// # Errors
    /// `apply` has rejected the command, this member does not lead, or the outcome is unknown.
    pub async fn propose(&self, command: Command) -> Result<u64, CommandError> {
        self.submit(None, None, command).await
    }

    /// Works like [`Leader::propose`], for a decision that rests on the observations of `term`. It
    /// is refused in a later term, because another leader may have renewed leases in between.
    pub async fn propose_in_term(&self, term: u64, command: Command) -> Result<u64, CommandError> {
        self.submit(Some(term), None, command).await
    }

    /// Works like [`Leader::propose`], for a client that may repeat the request under the same id.
    /// It is applied once and gets the same answer each time.
    pub async fn propose_once(
        &self,
        request: Option<String>,
        command: Command,
    ) -> Result<u64, CommandError> {
        self.submit(None, request, command).await
    }

    async fn submit(
        &self,
        term: Option<u64>,
        request: Option<String>,
        command: Command,
    ) -> Result<u64, CommandError> {
        command.check_rules(self.state().apply_version)?;
        let evicts = matches!(command, Command::NodeLost { .. });
        let bytes = serde_json::to_vec(&Entry { unix_ms: (self.unix_ms)(), request, command })
            .map_err(CommandError::Reply)?;
        fail_point!("leader::propose");
        let proposed = Instant::now();
        let applied = self.raft.submit(term, bytes).await?;
        self.counters.proposals.observe(proposed.elapsed().as_secs_f64());
        fail_point!("leader::proposed");
        let answer: Answer = serde_json::from_slice(&applied.reply).map_err(CommandError::Reply)?;
        match answer.rejection {
            None => {
                self.counters.evictions.inc_by(u64::from(evicts));
                Ok(answer.revision.0)
            }
            Some(rejection) => Err(rejection.into()),
        }
    }

    /// Records an event that changes nothing else. A failure is only logged.
    pub async fn record_event(&self, subject: impl ToString, event: EventKind) {
        let subject = subject.to_string();
        if let Err(error) = self
            .propose(Command::RecordEvent { subject: subject.clone(), event: event.clone() })
            .await
        {
            warn!(subject, ?event, error = &error as &dyn std::error::Error, "event not recorded");
        }
    }
}
