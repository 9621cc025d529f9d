//! A coordinator with scripted responses, which records the calls that it accepts.

use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::Stream;
use serde_json::json;
use tempfile::TempDir;
use tonic::{Request, Response, Status};
use vp_pki::{Authority, Bounds, Listener, Rank, tls};
use vp_proto::status::{
    BrakeStatus, ClusterStatus, Event, Explanation, Gate, GroupExplanation, PlanReport, Replacement,
};
use vp_proto::v1::operators_server::{Operators, OperatorsServer};
use vp_proto::v1::*;

/// One line for each call, in the order of their arrival.
pub type Calls = Arc<Mutex<Vec<String>>>;

type RpcResult<T> = Result<Response<T>, Status>;

/// It leads if `leader` is `None`, and otherwise redirects there. It loses its leadership while it
/// cordons `i-0cde`.
#[derive(Clone, Default)]
pub struct FakeCoordinator {
    pub status: ClusterStatus,
    /// The successive responses to `status` after a resize. The last one is repeated.
    pub after_resize: Arc<Mutex<Vec<ClusterStatus>>>,
    pub leader: Option<String>,
    pub calls: Calls,
}

impl FakeCoordinator {
    fn record(&self, call: String) -> Result<(), Status> {
        if let Some(leader) = &self.leader {
            let mut status = Status::failed_precondition("this coordinator does not lead");
            status.metadata_mut().insert(vp_proto::LEADER_KEY, leader.parse().unwrap());
            return Err(status);
        }
        self.calls.lock().unwrap().push(call);
        Ok(())
    }

    fn accept(&self, call: String) -> RpcResult<Accepted> {
        self.record(call)?;
        Ok(Response::new(Accepted { revision: 12, note: String::new() }))
    }
}

#[tonic::async_trait]
impl Operators for FakeCoordinator {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<Json> {
        let is_resizing = self.calls.lock().unwrap().iter().any(|call| call.starts_with("resize"));
        let mut statuses = self.after_resize.lock().unwrap();
        respond(&match statuses.len() {
            1 if is_resizing => statuses[0].clone(),
            2.. if is_resizing => statuses.remove(0),
            _ => self.status.clone(),
        })
    }

    async fn plan(&self, _: Request<PlanRequest>) -> RpcResult<Json> {
        self.record("plan".to_owned())?;
        let gates = vec![joining_gate("kafka-2")];
        let actions = vec!["grant kafka-1 to i-2".into()];
        let replacements = vec![Replacement {
            instance: "i-3".into(),
            reason: "disk_full".into(),
            detail: "its root disk stays full".into(),
            phase: "launching".into(),
            deadline_unix_ms: 300_000,
        }];
        respond(&PlanReport { revision: 9, actions, replacements, gates })
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> RpcResult<Json> {
        let slot = request.into_inner().slot.unwrap_or_default();
        self.record(format!("explain {slot}"))?;
        if slot.role != "kafka" {
            return Err(Status::not_found(format!("slot {slot} does not exist")));
        }
        let sentences = vec!["It waits for its volume.".into()];
        respond(&Explanation { sentences, ..Default::default() })
    }

    type EventsStream = Pin<Box<dyn Stream<Item = Result<Json, Status>> + Send>>;

    async fn events(&self, request: Request<EventsRequest>) -> RpcResult<Self::EventsStream> {
        let after = request.into_inner().after_revision;
        self.record(format!("events after {after}"))?;
        let event = |revision| {
            Ok(Json::new(&Event {
                revision,
                kind: "slot_released".into(),
                subject: "kafka-1".into(),
                fields: [("node".into(), json!("i-2"))].into_iter().collect(),
                detail: "by i-2".into(),
                ..Event::default()
            }))
        };
        let events = [3, 3, 8].into_iter().filter(move |revision| *revision > after).map(event);
        Ok(Response::new(Box::pin(futures::stream::iter(events))))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> RpcResult<LogPart> {
        let LogsRequest { slot, after } = request.into_inner();
        self.record(format!("logs {} {after:?}", slot.unwrap_or_default()))?;
        let data = b"first\nsecond\nthird\n".to_vec();
        Ok(Response::new(LogPart { data, ..LogPart::default() }))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> RpcResult<Accepted> {
        let request = request.into_inner();
        self.accept(format!("drain {} {}", request.instance_id, request.undo))
    }

    async fn cordon(&self, request: Request<CordonRequest>) -> RpcResult<Accepted> {
        let request = request.into_inner();
        if request.instance_id == "i-0cde" {
            self.record(request.request_id)?;
            return Err(Status::unknown("leadership was lost"));
        }
        self.accept(format!("cordon {} {}", request.instance_id, request.undo))
    }

    async fn move_slot(&self, request: Request<MoveRequest>) -> RpcResult<Accepted> {
        let MoveRequest { slot, instance_id, empty_disk, undo, .. } = request.into_inner();
        let slot = slot.unwrap_or_default();
        self.accept(format!("move {slot} to {instance_id:?} {empty_disk} {undo}"))
    }

    async fn scale(&self, request: Request<ScaleRequest>) -> RpcResult<Accepted> {
        let request = request.into_inner();
        self.accept(format!("scale {} {}", request.role, request.wanted))
    }

    async fn scale_group(&self, request: Request<ScaleGroupRequest>) -> RpcResult<Accepted> {
        let ScaleGroupRequest { group, min, max, .. } = request.into_inner();
        self.accept(format!("scale {group} {min:?} {max:?}"))
    }

    async fn resize(&self, request: Request<ResizeRequest>) -> RpcResult<ResizeAccepted> {
        let ResizeRequest { group, instance_type, image, undo, .. } = request.into_inner();
        if instance_type == "t3.nano" {
            return Err(Status::failed_precondition("t3.nano is too small"));
        }
        if image == "ami-always-throttled" {
            return Err(Status::aborted("Rate exceeded"));
        }

        self.record(format!("resize {group} {instance_type:?} {image:?} {undo}"))?;
        if image == "ami-throttled-once" && self.calls.lock().unwrap().len() == 1 {
            return Err(Status::aborted("Rate exceeded"));
        }
        Ok(Response::new(ResizeAccepted { revision: 12, to: Some(launch("t3.large")) }))
    }

    async fn explain_group(&self, request: Request<ExplainGroupRequest>) -> RpcResult<Json> {
        self.record(format!("explain {}", request.into_inner().group))?;
        let group = self.status.groups[0].clone();
        let sentences = vec!["Its size is fixed.".into()];
        respond(&GroupExplanation { group, sentences, history: Vec::new() })
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> RpcResult<Accepted> {
        let yaml = request.into_inner().yaml;
        if yaml.contains("perf") {
            return Err(Status::invalid_argument("line 2, column 11: unknown field `perf`"));
        }
        self.accept(format!("apply {}", yaml.trim()))
    }

    async fn finalize_upgrade(&self, _: Request<FinalizeUpgradeRequest>) -> RpcResult<Accepted> {
        self.accept("finalize upgrade".to_owned())
    }

    async fn show_brake(&self, _: Request<ShowBrakeRequest>) -> RpcResult<Json> {
        self.record("show brake".to_owned())?;
        respond(&BrakeStatus { closed: true, ..Default::default() })
    }

    async fn pause_repairs(&self, request: Request<PauseRepairsRequest>) -> RpcResult<Accepted> {
        self.accept(format!("pause for {} s", request.into_inner().seconds))
    }

    async fn resume_repairs(&self, _: Request<ResumeRepairsRequest>) -> RpcResult<Accepted> {
        self.accept("resume".to_owned())
    }

    async fn release_brake(&self, request: Request<ReleaseBrakeRequest>) -> RpcResult<Accepted> {
        self.accept(format!("release brake by {}", request.into_inner().by))
    }

    async fn reset_slot(&self, _: Request<ResetSlotRequest>) -> RpcResult<Accepted> {
        self.accept("reset".to_owned())
    }

    async fn test_alarm(&self, _: Request<TestAlarmRequest>) -> RpcResult<Accepted> {
        self.accept("test alarm".to_owned())
    }

    async fn confirm_terminated(
        &self,
        request: Request<ConfirmTerminatedRequest>,
    ) -> RpcResult<Accepted> {
        let request = request.into_inner();
        self.accept(format!("{} is gone, says {}", request.instance_id, request.by))
    }

    async fn list_volumes(&self, _: Request<ListVolumesRequest>) -> RpcResult<KeptVolumes> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn delete_volume(&self, _: Request<DeleteVolumeRequest>) -> RpcResult<VolumeDeletion> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn save_snapshot(&self, _: Request<SaveSnapshotRequest>) -> RpcResult<SavedSnapshot> {
        Err(Status::unimplemented("not in these tests"))
    }
}

pub struct Trust {
    authority: Authority,
    /// It has the operator certificates `valid`, `expired` and `foreign`.
    pub certificates: TempDir,
}

pub static TRUST: LazyLock<Trust> = LazyLock::new(|| {
    let authority = Authority::create("dev").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let other = Authority::create("dev").unwrap();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for (name, issuer, from_s) in [
        ("valid", &authority, now_s),
        ("expired", &authority, now_s - 13 * 3600),
        ("foreign", &other, now_s),
    ] {
        let certificate = issuer.operator(Rank::Admin, "ada", from_s).unwrap();
        certificate.save(&directory.path().join(name)).unwrap();
    }
    Trust { authority, certificates: directory }
});

/// Starts a coordinator. Returns its address and the calls that it accepts.
pub fn serve(coordinator: FakeCoordinator) -> (String, Calls) {
    let bounds = Bounds {
        handshake: Duration::from_secs(5),
        first_request: Duration::from_secs(5),
        life: None,
        handshakes: 64,
        handshakes_per_address: 64,
        connections: 64,
        connections_per_address: 64,
    };
    let authority = &TRUST.authority;
    let credentials = authority.coordinator(1).unwrap();
    let config = tls::members_only(authority, &credentials).unwrap();
    let listener = Listener::bind("127.38.9.1:0".parse().unwrap(), config, bounds).unwrap();
    let address = listener.address().unwrap().to_string();

    let calls = coordinator.calls.clone();
    let server = tonic::transport::Server::builder().add_service(OperatorsServer::new(coordinator));
    tokio::spawn(server.serve_with_incoming(listener.incoming().unwrap()));
    (address, calls)
}

pub fn launch(instance_type: &str) -> Launch {
    Launch { instance_type: instance_type.into(), image: "ami-1".into() }
}

pub fn joining_gate(subject: &str) -> Gate {
    Gate {
        subject: subject.into(),
        reason: "nodes_joining".into(),
        blocked_by: "nodes are still joining".into(),
        unblocked_when: "no node has joined for two seconds".into(),
        ..Gate::default()
    }
}

fn respond(report: &impl serde::Serialize) -> RpcResult<Json> {
    Ok(Response::new(Json::new(report)))
}
