//! The operators' service: status, plan, explain, events. Their changes are in `mutations`.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use vp_aws::{autoscaling::Groups, ec2::Compute};
use vp_cluster::{
    Answer, ClusterState, Command, Observations, SlotId,
    failure_detector::{self, Brake},
    groups,
    reconcile::{self, ReconcileResult},
};
use vp_pki::{Caller, Who};
use vp_proto::{
    status::{BrakeStatus, Explanation, PlanReport},
    v1::{self, operators_server::Operators},
};

use super::{
    Reply, audit, explain, group,
    mutations::{self, Mutation},
    not_done, rejected, scaling, status, volumes,
    wire::{respond, wire_event, wire_gate, wire_replacements},
};
use crate::{
    controllers::snapshots::take_snapshot,
    leader::{Leader, control::ClusterReport, desired_state::slot_ref},
    raft::RequestError,
    trust::Trust,
};

/// So many events may be queued for one reader.
const OUTBOX: usize = 64;

pub struct OperatorsApi {
    leader: Arc<Leader>,
    others: group::Others,
    compute: Compute,
    groups: Groups,
    report: watch::Receiver<ClusterReport>,
}

#[tonic::async_trait]
impl Operators for OperatorsApi {
    type EventsStream = ReceiverStream<Result<v1::Json, Status>>;

    async fn status(&self, request: Request<v1::StatusRequest>) -> Reply<v1::Json> {
        let stale = request.into_inner().stale;
        let raft = self.leader.raft.status();
        // A follower has no reports from agents, so it redirects to the leader if there is one.
        let (state, raft) = match self.leader.current().await {
            Ok(state) => (state, self.leader.raft.status()),
            Err(RequestError::NotLeader) if stale || raft.leader == 0 => {
                (self.leader.state(), raft)
            }
            Err(error) => return Err(not_done(&self.leader, error)),
        };
        let coordinators = group::coordinators(&self.leader, &self.others, &state).await;
        let report = self.report.borrow().clone();
        Ok(respond(&status::describe_cluster(&self.leader, &raft, &state, &report, coordinators)))
    }

    async fn plan(&self, _: Request<v1::PlanRequest>) -> Reply<v1::Json> {
        let state = self.current().await?;
        let obs = self.leader.observations();
        let ReconcileResult { plan, mut gates, .. } = reconcile::reconcile(&state, &obs);
        let calls = groups::plan_calls(&state, &obs).into_iter().map(|call| call.to_string());
        gates.extend(self.leader.external.lock().coordinator_gates.iter().cloned());
        Ok(respond(&PlanReport {
            revision: plan.based_on.0,
            actions: plan.actions.iter().map(ToString::to_string).chain(calls).collect(),
            replacements: wire_replacements(&state),
            gates: gates.iter().map(wire_gate).collect(),
        }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Reply<v1::Json> {
        let state = self.current().await?;
        let id = find_slot(&state, request.into_inner().slot)?;
        let slot = &state.slots[&id];
        let name = id.to_string();
        let mut gates = self.report.borrow().gates.clone();
        gates.retain(|gate| gate.subject == name);
        let history = state.events.iter().filter(|event| event.subject == name);
        let obs = self.leader.observations();
        let view = status::describe_slot(&self.leader, &state, &obs, &id, slot);
        Ok(respond(&Explanation {
            sentences: explain::describe_slot(&state, &id, slot, &view, &gates),
            last_exit: explain::last_exit(&obs, &id, slot),
            slot: Some(view),
            gates: gates.iter().map(wire_gate).collect(),
            history: history.map(|event| wire_event(event)).collect(),
        }))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> Reply<Self::EventsStream> {
        self.current().await?;
        let v1::EventsRequest { after_revision, follow } = request.into_inner();
        let mut changes = self.leader.state.clone();
        let (outbox, events) = tokio::sync::mpsc::channel(OUTBOX);
        tokio::spawn(async move {
            let mut after = after_revision;
            loop {
                // A client that reads slowly must not keep the whole state in memory.
                let (revision, new): (u64, Vec<_>) = {
                    let state = changes.borrow_and_update();
                    let new = state.events.iter().filter(|event| event.revision.0 > after);
                    (state.revision.0, new.cloned().collect())
                };
                for event in new {
                    if outbox.send(Ok(v1::Json::new(&wire_event(&event)))).await.is_err() {
                        return;
                    }
                }
                after = after.max(revision);
                tokio::select! {
                    () = outbox.closed() => return,
                    changed = changes.changed() => if !follow || changed.is_err() { return },
                    () = std::future::ready(()), if !follow => return,
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(events)))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Reply<v1::LogPart> {
        let v1::LogsRequest { slot, after } = request.into_inner();
        let state = self.current().await?;
        let id = find_slot(&state, slot)?;
        let Some(holder) = &state.slots[&id].holder else {
            return Err(Status::failed_precondition(format!("{id} runs on no node now")));
        };
        match self.leader.sessions.read_log(holder, slot_ref(&id), after).await {
            Some(part) if part.error.is_empty() => {
                let generation = state.slots[&id].generation.0;
                Ok(Response::new(v1::LogPart { generation, ..part }))
            }
            Some(part) => Err(Status::failed_precondition(part.error)),
            None => Err(Status::unavailable(format!("the agent of {holder} does not answer"))),
        }
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        self.mutate(mutations::drain(&self.leader.state(), request.into_inner())).await
    }

    async fn cordon(&self, request: Request<v1::CordonRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        self.mutate(mutations::cordon(&self.leader.state(), request.into_inner())).await
    }

    async fn move_slot(&self, request: Request<v1::MoveRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        self.mutate(mutations::move_slot(request.into_inner())).await
    }

    async fn scale(&self, request: Request<v1::ScaleRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        self.mutate(mutations::scale(request.into_inner())).await
    }

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Reply<v1::Accepted> {
        let state = self.current().await?;
        let mutation = mutations::apply(&self.leader.settings, &state.spec, request.get_ref())?;
        if let Command::SetSpec { spec } = &mutation.command {
            audit::note_spec_change(&request, &state.spec, spec);
        }
        self.mutate(Ok(mutation)).await
    }

    async fn scale_group(&self, request: Request<v1::ScaleGroupRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        let state = self.current().await?;
        self.mutate(scaling::scale(&state, request.get_ref())).await
    }

    async fn resize(&self, request: Request<v1::ResizeRequest>) -> Reply<v1::ResizeAccepted> {
        audit::note_arguments(&request);
        let accepted =
            scaling::resize(&self.leader, &self.compute, &self.groups, request.into_inner());
        Box::pin(accepted).await.map(Response::new)
    }

    async fn explain_group(&self, request: Request<v1::ExplainGroupRequest>) -> Reply<v1::Json> {
        let state = self.current().await?;
        Ok(respond(&scaling::explain(&self.leader, &state, &request.get_ref().group)?))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        let to = request.into_inner().apply_version;
        let note = format!("apply version {to} is in force");
        let state = self.current().await?;
        if state.apply_version == to {
            return Ok(Response::new(v1::Accepted { revision: state.revision.0, note }));
        }

        let command = Command::RaiseApplyVersion { to };
        self.mutate(Ok(Mutation { request: None, command, note })).await
    }

    async fn pause_repairs(
        &self,
        request: Request<v1::PauseRepairsRequest>,
    ) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        let by = requested_by(&request, "");
        self.mutate(mutations::pause_repairs(request.into_inner(), &by)).await
    }

    async fn resume_repairs(
        &self,
        request: Request<v1::ResumeRepairsRequest>,
    ) -> Reply<v1::Accepted> {
        let note = "repairs, drains and resizes continue".to_owned();
        let request_id = request.into_inner().request_id;
        self.mutate(Ok(Mutation::new(request_id, Command::ResumeRepairs, note))).await
    }

    async fn show_brake(&self, _: Request<v1::ShowBrakeRequest>) -> Reply<v1::Json> {
        let state = self.current().await?;
        Ok(respond(&brake_status(&state, &self.leader.observations())))
    }

    async fn release_brake(
        &self,
        request: Request<v1::ReleaseBrakeRequest>,
    ) -> Reply<v1::Accepted> {
        let by = requested_by(&request, &request.get_ref().by);
        let request = v1::ReleaseBrakeRequest { by, ..request.into_inner() };
        self.mutate_once(&request.request_id, |state| {
            mutations::release_brake(state, &self.leader.observations(), &request)
        })
        .await
    }

    async fn confirm_terminated(
        &self,
        request: Request<v1::ConfirmTerminatedRequest>,
    ) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        let by = requested_by(&request, &request.get_ref().by);
        let request = v1::ConfirmTerminatedRequest { by, ..request.into_inner() };
        let unlisted = self.leader.external.lock().unlisted.clone();
        self.mutate_once(&request.request_id, |state| {
            mutations::confirm_terminated(state, &unlisted, &request)
        })
        .await
    }

    async fn reset_slot(&self, request: Request<v1::ResetSlotRequest>) -> Reply<v1::Accepted> {
        audit::note_arguments(&request);
        let by = requested_by(&request, "");
        let request = request.into_inner();
        self.mutate_once(&request.request_id, |state| {
            mutations::reset_slot(state, &self.leader.observations(), &request, &by)
        })
        .await
    }

    async fn test_alarm(&self, _: Request<v1::TestAlarmRequest>) -> Reply<v1::Accepted> {
        let revision = self.current().await?.revision.0;
        self.leader.external.lock().alarms.is_test_requested = true;
        let note = "a test alarm is on its way; if it does not arrive, see 'vpctl events'".into();
        Ok(Response::new(v1::Accepted { revision, note }))
    }

    async fn list_volumes(&self, _: Request<v1::ListVolumesRequest>) -> Reply<v1::KeptVolumes> {
        Box::pin(volumes::list(&self.leader, &self.compute)).await.map(Response::new)
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> Reply<v1::VolumeDeletion> {
        audit::note_arguments(&request);
        let by = requested_by(&request, "");
        let id = request.into_inner().volume_id;
        Box::pin(volumes::delete(&self.leader, &self.compute, &id, &by)).await.map(Response::new)
    }

    async fn save_snapshot(&self, _: Request<v1::SaveSnapshotRequest>) -> Reply<v1::SavedSnapshot> {
        let file = take_snapshot(&self.leader).await;
        let file = file.map_err(|error| not_done(&self.leader, error))?;
        Ok(Response::new(v1::SavedSnapshot { file }))
    }
}

fn find_slot(state: &ClusterState, slot: Option<v1::SlotRef>) -> Result<SlotId, Status> {
    let id = mutations::slot_id(slot)?;
    if state.slots.contains_key(&id) {
        return Ok(id);
    }
    let known = state.slots.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    Err(Status::not_found(format!("there is no slot {id}; there are: {known}")))
}

impl OperatorsApi {
    pub fn new(
        leader: Arc<Leader>,
        trust: Arc<Trust>,
        compute: Compute,
        groups: Groups,
        report: watch::Receiver<ClusterReport>,
    ) -> Self {
        Self { leader, others: group::Others::new(trust), compute, groups, report }
    }

    /// Returns a state that contains every acknowledged change.
    async fn current(&self) -> Result<Arc<ClusterState>, Status> {
        self.leader.current().await.map_err(|error| not_done(&self.leader, error))
    }

    /// Works like [`Self::mutate`], for a change that is computed from the state. A repeated
    /// request gets the first answer, because the state may have changed since.
    async fn mutate_once(
        &self,
        request_id: &str,
        mutation: impl FnOnce(&ClusterState) -> Result<Mutation, Status>,
    ) -> Reply<v1::Accepted> {
        let state = self.current().await?;
        match state.requests.answer(request_id) {
            Some(Answer { revision, rejection: None }) => {
                let note = format!("done at revision {}, when it was first requested", revision.0);
                Ok(Response::new(v1::Accepted { revision: revision.0, note }))
            }
            Some(Answer { rejection: Some(rejection), .. }) => Err(rejected(rejection)),
            None => self.mutate(mutation(&state)).await,
        }
    }

    /// Proposes a change. An error means that it was refused, or that its outcome is unknown.
    async fn mutate(&self, mutation: Result<Mutation, Status>) -> Reply<v1::Accepted> {
        let Mutation { request, command, note } = mutation?;
        mutations::check_name_lengths(&command)?;
        let outcome = self.leader.propose_once(request, command).await;
        self.leader.wake.notify_one();
        let revision = outcome.map_err(|error| not_done(&self.leader, error))?;
        Ok(Response::new(v1::Accepted { revision, note }))
    }
}

/// Returns the name from the certificate. The name in the request is only a remark.
fn requested_by<T>(request: &Request<T>, remark: &str) -> String {
    let name = request.extensions().get::<Caller>().and_then(|caller| {
        match &caller.certificate.as_ref()?.name.who {
            Who::Operator { name, .. } => Some(name.clone()),
            _ => None,
        }
    });
    match name {
        Some(name) if name == remark || remark.is_empty() => name,
        Some(name) => format!("{name} (as {remark})"),
        None => remark.to_owned(),
    }
}

fn brake_status(state: &ClusterState, obs: &Observations) -> BrakeStatus {
    let detected = failure_detector::detect_failures(state, obs);
    let release = state.brake_release.as_ref();
    BrakeStatus {
        closed: detected.brake != Brake::Off,
        reason: detected.brake.reason(),
        silent: failure_detector::silent_nodes(state, obs).into_keys().map(|node| node.0).collect(),
        released_by: release.map(|release| release.by.clone()),
        released_unix_ms: release.map(|release| release.unix_ms),
        released: release.map_or(Vec::new(), |release| {
            release.nodes.keys().map(|node| node.0.clone()).collect()
        }),
        gates: detected.gates.iter().map(wire_gate).collect(),
    }
}
