//! `vpctl` with a scripted coordinator: requests, their recipients and the output.

use std::pin::Pin;
use std::process::Command;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::Stream;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::{Request, Response, Status};
use vp_proto::v1::operators_server::{Operators, OperatorsServer};
use vp_proto::v1::*;
use vp_trust::{Authority, Bounds, Listener, Rank, tls};

use crate::run;

mod groups;

type Answer<T> = Result<Response<T>, Status>;

/// A coordinator. It leads if `leader` is `None`, otherwise it redirects. It loses its leadership
/// while it cordons `i-0cde`.
#[derive(Clone, Default)]
struct Scripted {
    status: ClusterStatus,
    /// The answers to `status` after a resize, in turn. The last one is repeated.
    after_resize: Arc<Mutex<Vec<ClusterStatus>>>,
    leader: Option<String>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    fn record(&self, call: String) -> Result<(), Status> {
        if let Some(leader) = &self.leader {
            let mut status = Status::failed_precondition("this coordinator does not lead");
            status.metadata_mut().insert(vp_proto::LEADER_KEY, leader.parse().unwrap());
            return Err(status);
        }
        self.calls.lock().unwrap().push(call);
        Ok(())
    }

    fn accept(&self, call: String) -> Answer<Accepted> {
        self.record(call)?;
        Ok(Response::new(Accepted { revision: 12, note: String::new() }))
    }
}

#[tonic::async_trait]
impl Operators for Scripted {
    async fn status(&self, _: Request<StatusRequest>) -> Answer<ClusterStatus> {
        let resizes = self.calls.lock().unwrap().iter().any(|call| call.starts_with("resize"));
        let mut later = self.after_resize.lock().unwrap();
        Ok(Response::new(match later.len() {
            1 if resizes => later[0].clone(),
            2.. if resizes => later.remove(0),
            _ => self.status.clone(),
        }))
    }

    async fn plan(&self, _: Request<PlanRequest>) -> Answer<PlanReport> {
        self.record("plan".to_owned())?;
        let gate = Gate { subject: "kafka-2".into(), ..Gate::default() };
        let gates = vec![gate.with_json(json!({"reason": "nodes_joining"}))];
        let actions = vec!["grant kafka-1 to i-2".into()];
        Ok(Response::new(PlanReport { revision: 9, actions, gates }))
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Answer<Explanation> {
        let slot = request.into_inner().slot.unwrap_or_default();
        self.record(format!("explain {slot}"))?;
        if slot.role != "kafka" {
            return Err(Status::not_found(format!("slot {slot} does not exist")));
        }
        let sentences = vec!["It waits for its volume.".into()];
        Ok(Response::new(Explanation { sentences, ..Default::default() }))
    }

    type EventsStream = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;

    async fn events(&self, request: Request<EventsRequest>) -> Answer<Self::EventsStream> {
        let after = request.into_inner().after_revision;
        self.record(format!("events after {after}"))?;
        let event = |revision| {
            let event = Event { revision, subject: "kafka-1".into(), ..Default::default() };
            Ok(event.with_json(json!({"kind": "slot_released", "node": "i-2"})))
        };
        let events = [3, 3, 8].into_iter().filter(move |revision| *revision > after).map(event);
        Ok(Response::new(Box::pin(futures::stream::iter(events))))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Answer<LogPart> {
        let LogsRequest { slot, after } = request.into_inner();
        self.record(format!("logs {} {after:?}", slot.unwrap_or_default()))?;
        let data = b"first\nsecond\nthird\n".to_vec();
        Ok(Response::new(LogPart { data, ..LogPart::default() }))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Answer<Accepted> {
        let request = request.into_inner();
        self.accept(format!("drain {} {}", request.instance_id, request.undo))
    }

    async fn cordon(&self, request: Request<CordonRequest>) -> Answer<Accepted> {
        let request = request.into_inner();
        if request.instance_id == "i-0cde" {
            self.record(request.request_id)?;
            return Err(Status::unknown("leadership was lost"));
        }
        self.accept(format!("cordon {} {}", request.instance_id, request.undo))
    }

    async fn move_slot(&self, request: Request<MoveRequest>) -> Answer<Accepted> {
        let MoveRequest { slot, instance_id, empty_disk, undo, .. } = request.into_inner();
        let slot = slot.unwrap_or_default();
        self.accept(format!("move {slot} to {instance_id:?} {empty_disk} {undo}"))
    }

    async fn scale(&self, request: Request<ScaleRequest>) -> Answer<Accepted> {
        let request = request.into_inner();
        self.accept(format!("scale {} {}", request.role, request.wanted))
    }

    async fn scale_group(&self, request: Request<ScaleGroupRequest>) -> Answer<Accepted> {
        let ScaleGroupRequest { group, min, max, .. } = request.into_inner();
        self.accept(format!("scale {group} {min:?} {max:?}"))
    }

    async fn resize(&self, request: Request<ResizeRequest>) -> Answer<ResizeAccepted> {
        let ResizeRequest { group, instance_type, image, undo, .. } = request.into_inner();
        if instance_type == "t3.nano" {
            return Err(Status::failed_precondition("t3.nano is too small"));
        }
        self.record(format!("resize {group} {instance_type:?} {image:?} {undo}"))?;
        Ok(Response::new(ResizeAccepted { revision: 12, to: groups::launch("t3.large") }))
    }

    async fn explain_group(&self, ask: Request<ExplainGroupRequest>) -> Answer<GroupExplanation> {
        self.record(format!("explain {}", ask.into_inner().group))?;
        let group = self.status.groups.first().cloned();
        let sentences = vec!["Its size is fixed.".into()];
        Ok(Response::new(GroupExplanation { group, sentences, history: Vec::new() }))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Answer<Accepted> {
        let yaml = request.into_inner().yaml;
        if yaml.contains("perf") {
            return Err(Status::invalid_argument("line 2, column 11: unknown field `perf`"));
        }
        self.accept(format!("apply {}", yaml.trim()))
    }

    async fn show_brake(&self, _: Request<ShowBrakeRequest>) -> Answer<BrakeStatus> {
        self.record("show brake".to_owned())?;
        Ok(Response::new(BrakeStatus { closed: true, ..Default::default() }))
    }

    async fn release_brake(&self, request: Request<ReleaseBrakeRequest>) -> Answer<Accepted> {
        self.accept(format!("release brake by {}", request.into_inner().by))
    }

    async fn confirm_terminated(
        &self,
        request: Request<ConfirmTerminatedRequest>,
    ) -> Answer<Accepted> {
        let request = request.into_inner();
        self.accept(format!("{} is gone, says {}", request.instance_id, request.by))
    }

    async fn change_coordinators(&self, _: Request<ChangeCoordinatorsRequest>) -> Answer<Accepted> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn save_snapshot(&self, _: Request<SaveSnapshotRequest>) -> Answer<SavedSnapshot> {
        Err(Status::unimplemented("not in these tests"))
    }
}

/// The cluster's authority, and a directory with operators' certificates.
static TRUST: LazyLock<(Authority, TempDir)> = LazyLock::new(|| {
    let authority = Authority::create("dev").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let other = Authority::create("dev").unwrap();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for (name, issuer, from_s) in [
        ("valid", &authority, now_s),
        ("expired", &authority, now_s - 400 * 24 * 3600),
        ("foreign", &other, now_s),
    ] {
        let certificate = issuer.operator(Rank::Admin, "ada", from_s).unwrap();
        certificate.save(&directory.path().join(name)).unwrap();
    }
    (authority, directory)
});

/// Starts a coordinator. Returns its address and the calls that it accepts.
fn serve(coordinator: Scripted) -> (String, Arc<Mutex<Vec<String>>>) {
    let bounds = Bounds {
        handshake: Duration::from_secs(5),
        first_request: Duration::from_secs(5),
        life: None,
        handshakes: 64,
        handshakes_per_address: 64,
        connections: 64,
        connections_per_address: 64,
    };
    let (authority, _) = &*TRUST;
    let own = authority.coordinator(1).unwrap();
    let config = tls::members_only("dev", authority.root(), &own).unwrap();
    let listener = Listener::bind("127.38.9.1:0".parse().unwrap(), config, bounds).unwrap();
    let address = listener.address().unwrap().to_string();
    let calls = coordinator.calls.clone();
    let server = tonic::transport::Server::builder().add_service(OperatorsServer::new(coordinator));
    tokio::spawn(server.serve_with_incoming(listener.incoming().unwrap()));
    (address, calls)
}

/// A leader that reports this health.
fn leader(health: Health) -> Scripted {
    let node = |id: &str| NodeStatus {
        instance_id: id.into(),
        address: format!("127.38.1.{}", id.len()),
        lifecycle: vp_proto::v1::Lifecycle::Ready.into(),
        ..Default::default()
    };
    let nodes = vec![node("i-0ab"), node("i-0cde")];
    let status = ClusterStatus { revision: 9, health: health.into(), nodes, ..Default::default() };
    Scripted { status, ..Default::default() }
}

fn vpctl(coordinators: &str, arguments: &str) -> Command {
    vpctl_as("valid", coordinators, arguments)
}

fn vpctl_as(certificate: &str, coordinators: &str, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
    command
        .env_remove("VP_STATE")
        .args(["--coordinators", coordinators, "--certificate"])
        .arg(TRUST.1.path().join(certificate))
        .args(arguments.split(' '));
    command
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_of_status_is_the_health() {
    for (health, code, name) in [
        (Health::Healthy, 0, "healthy"),
        (Health::Degraded, 2, "degraded"),
        (Health::NoTolerance, 3, "no_tolerance"),
        (Health::QuorumLost, 4, "quorum_lost"),
    ] {
        let (address, _) = serve(leader(health));
        let status = parsed(&run(&mut vpctl(&address, "status -o json"), code, &[]));
        assert_eq!(status["health"], name);
        assert_eq!(status["nodes"][1]["instance"], "i-0cde");
        assert_eq!(status["nodes"][1]["silent_ms"], Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_comes_from_the_leader_even_when_only_a_follower_is_named() {
    let mut healthy = leader(Health::Healthy);
    healthy.status.leader_id = 2;
    let (address, _) = serve(healthy);
    let mut follower = leader(Health::Degraded);
    follower.status.leader_id = 2;
    let other = CoordinatorStatus { id: 2, address, leader: true, ..Default::default() };
    follower.status.coordinators = vec![other];
    run(&mut vpctl(&serve(follower).0, "status"), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_calls_find_the_leader_past_a_dead_coordinator_and_a_follower() {
    let (address, calls) = serve(leader(Health::Healthy));
    let follower = Scripted { leader: Some(address), ..leader(Health::Healthy) };
    let all = format!("127.38.9.9:1,{}", serve(follower).0);
    let answer = |arguments| run(&mut vpctl(&all, arguments), 0, &[]);
    assert_eq!(
        answer("plan"),
        "PLAN  at revision 9\n  grant kafka-1 to i-2\n\n\
         WAITING\n  BLOCKED  BY                       UNTIL\n\
         \x20 kafka-2  nodes are still joining  no node has joined for two seconds\n"
    );
    assert!(answer("explain kafka-2").contains("It waits for its volume."));
    assert_eq!(answer("drain i-0a"), "accepted at revision 12\n");
    assert_eq!(
        parsed(&answer("-o json drain i-0a --undo")),
        json!({"order": "drain", "subject": "i-0ab", "revision": 12, "note": null})
    );
    assert_eq!(
        *calls.lock().unwrap(),
        ["plan", "explain kafka-2", "drain i-0ab false", "drain i-0ab true"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_found_if_followers_name_an_address_that_cannot_be_reached() {
    let private = "127.38.9.9:1".to_owned();
    let (follower, _) = serve(Scripted { leader: Some(private), ..leader(Health::Healthy) });
    let (address, _) = serve(leader(Health::Healthy));
    let plan = run(&mut vpctl(&format!("{follower},{address}"), "plan"), 0, &[]);
    assert!(plan.contains("grant kafka-1 to i-2"), "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_until_the_node_has_no_slots() {
    let mut coordinator = leader(Health::Healthy);
    coordinator.status.nodes[1].slots = vec![SlotRef { role: "kafka".into(), index: 1 }];
    let (address, _) = serve(coordinator);
    run(&mut vpctl(&address, "drain i-0a --wait"), 0, &["i-0ab has no slots any more"]);
    let error = "i-0cde still has kafka-1 after 0 s";
    run(&mut vpctl(&address, "drain i-0c --wait --timeout 0"), 2, &[error]);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_lines_for_people_and_objects_for_programs() {
    let (address, _) = serve(leader(Health::Healthy));
    let lines = run(&mut vpctl(&address, "events"), 0, &[]);
    let last = "1970-01-01 00:00:00.000      8  slot_released        kafka-1              ";
    assert_eq!(lines.lines().count(), 3);
    assert!(lines.lines().last().unwrap().starts_with(last), "{lines}");
    let mut event = parsed(&run(&mut vpctl(&address, "events --after 3 -o json"), 0, &[]));
    assert!(event["detail"].take().as_str().unwrap().contains("i-2"));
    assert_eq!(
        event,
        json!({
            "revision": 8,
            "unix_ms": 0,
            "kind": "slot_released",
            "subject": "kafka-1",
            "fields": {"node": "i-2"},
            "detail": null,
        })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_lines_of_a_log_are_printed() {
    let (address, calls) = serve(leader(Health::Healthy));
    assert_eq!(run(&mut vpctl(&address, "logs kafka-2 -n 2"), 0, &[]), "second\nthird\n");
    assert_eq!(*calls.lock().unwrap(), ["logs kafka-2 None"]);
}

fn spec(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_reach_the_leader_as_they_were_given() {
    let (address, calls) = serve(leader(Health::Healthy));
    let spec = spec("roles: {}\n");
    let apply: &str = &format!("apply -f {}", spec.path().display());
    for (arguments, call) in [
        ("cordon i-0a", "cordon i-0ab false"),
        ("cordon i-0a --undo", "cordon i-0ab true"),
        ("move kafka-2", "move kafka-2 to \"\" false false"),
        ("move kafka-2 --to i-0c --empty-disk", "move kafka-2 to \"i-0cde\" true false"),
        ("move kafka-2 --undo", "move kafka-2 to \"\" false true"),
        ("scale zookeeper 5", "scale zookeeper 5"),
        ("scale core 5", "scale core Some(5) Some(5)"),
        ("scale workers --min 0 --max 8", "scale workers Some(0) Some(8)"),
        ("scale workers --max 2", "scale workers None Some(2)"),
        (apply, "apply roles: {}"),
        ("brake release --by ada", "release brake by ada"),
        ("gone i-0ab --by ada", "i-0ab is gone, says ada"),
        ("brake show", "show brake"),
    ] {
        run(&mut vpctl(&address, arguments), 0, &[]);
        assert_eq!(calls.lock().unwrap().pop().as_deref(), Some(call), "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_printed_and_the_call_not_repeated() {
    let (address, calls) = serve(leader(Health::NoTolerance));
    run(&mut vpctl(&address, "explain redis-1"), 1, &["slot redis-1 does not exist"]);
    assert_eq!(*calls.lock().unwrap(), ["explain redis-1"]);
    run(&mut vpctl(&address, "drill i-0ab"), 1, &["--force"]);
    let spec = spec("roles:\n  kafka: {perf: 3}\n");
    let file = spec.path().display();
    let error = format!("{file}: apply: line 2, column 11");
    run(&mut vpctl(&address, &format!("apply -f {file}")), 1, &[&error]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_the_search_ends_with_an_error() {
    let follower = Scripted { leader: Some(String::new()), ..leader(Health::QuorumLost) };
    run(&mut vpctl(&serve(follower).0, "plan"), 1, &["no coordinator leads"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_without_an_answer_is_repeated_with_the_same_id_and_reported_as_unknown() {
    let (address, calls) = serve(leader(Health::Healthy));
    run(&mut vpctl(&address, "cordon i-0cde"), 1, &["outcome unknown"]);
    let ids = calls.lock().unwrap();
    assert!(ids.len() > 1 && !ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_certificate_is_reported_with_the_next_step() {
    let (address, _) = serve(leader(Health::Healthy));
    for (certificate, error) in [
        ("expired", "has expired or is not valid yet"),
        ("foreign", "not a coordinator of this cluster"),
        ("nowhere", "certificate.pem"),
    ] {
        for command in ["plan", "status"] {
            run(&mut vpctl_as(certificate, &address, command), 1, &[error, "--certificate"]);
        }
    }
}
