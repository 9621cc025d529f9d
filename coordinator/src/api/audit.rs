//! Records operators' calls in the audit log. The layer is around all services and their
//! admission, so it sees refusals, and a new call is recorded, if only without its arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures::future::{BoxFuture, Either};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::{Code, Request, Status, body::Body, codegen::http};
use tower::Service;
use vp_cluster::Spec;
use vp_common::clock::unix_ms;
use vp_log_shipper::{
    Line,
    audit::{self, Entry},
};
use vp_pki::{Caller, Rank, Who};
use vp_proto::LEADER_KEY;

use super::{
    admission,
    limits::{self, RateLimiter},
};

/// The layer cannot decode a request, so the handler leaves its fields here.
#[derive(Clone, Default)]
struct Arguments(Arc<OnceLock<BTreeMap<String, String>>>);

/// Adds the fields that a request has set to its entry. None of them may hold a secret.
pub fn note_arguments(request: &Request<impl Serialize>) {
    note_fields(request, request.get_ref());
}

/// Names the parts of the spec that a request changes, because a whole spec is too large.
pub fn note_spec_change<T>(request: &Request<T>, old: &Spec, new: &Spec) {
    let has_new_policy = old.policy != new.policy || old.volume_wait_ms != new.volume_wait_ms;
    let changes = json!({
        "roles": list_changed(&old.roles, &new.roles),
        "groups": list_changed(&old.groups, &new.groups),
        "policy": has_new_policy,
    });
    note_fields(request, &changes);
}

fn list_changed<K: Ord + ToString, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> String {
    let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changed = names.into_iter().filter(|name| old.get(name) != new.get(name));
    changed.map(K::to_string).collect::<Vec<_>>().join(",")
}

fn note_fields<T>(request: &Request<T>, fields: &impl Serialize) {
    let Some(Arguments(arguments)) = request.extensions().get() else { return };
    let Ok(Value::Object(fields)) = serde_json::to_value(fields) else { return };

    let mut details = BTreeMap::new();
    for (name, value) in fields {
        let text = match value {
            Value::Null | Value::Bool(false) => continue,
            // JSON would need six bytes of the quota for each control character.
            Value::String(text) => text.replace(char::is_control, " "),
            other => other.to_string(),
        };
        if !text.is_empty() && name != "request_id" {
            details.insert(name, text);
        }
    }
    arguments.get_or_init(|| details);
}

pub struct AuditLog {
    write: Box<dyn Fn(Line) + Send + Sync>,
    /// The key has the address too, so that the thief of a certificate cannot lock its owner out.
    calls: RateLimiter<(Option<String>, IpAddr)>,
    refusals: RateLimiter<IpAddr>,
}

impl AuditLog {
    pub fn new(write: impl Fn(Line) + Send + Sync + 'static) -> Arc<Self> {
        let calls = RateLimiter::new(limits::AUDITED_CALLS);
        let refusals = RateLimiter::new(limits::AUDITED_REFUSALS);
        Arc::new(Self { write: Box::new(write), calls, refusals })
    }

    /// Begins the entry of a call, unless the call needs none.
    ///
    /// # Errors
    /// Refuses the call if its operator has made more than the log can take.
    fn begin_entry(&self, path: &str, caller: Option<&Caller>) -> Result<Option<Entry>, Status> {
        let Some(method) = path.strip_prefix("/vp.v1.Operators/") else { return Ok(None) };
        let Some(caller) = caller else { return Ok(None) };
        let user = caller.certificate.as_ref().map(|certificate| match &certificate.name.who {
            Who::Operator { name, .. } => name.clone(),
            other => other.to_string(),
        });
        let entry = Entry {
            user,
            address: Some(caller.from.to_string()),
            action: method.chars().take(limits::TEXT_CHARACTERS).collect(),
            outcome: audit::UNKNOWN.to_owned(),
            ..Entry::default()
        };

        if admission::authorize(path, Some(caller)).is_err() {
            return Ok(self.refusals.take(&caller.from).then_some(entry));
        }
        // `vpctl logs --follow` polls, and changes nothing.
        if admission::find_least_rank(method) == Rank::Viewer || method == "Logs" {
            return Ok(None);
        }
        if !self.calls.take(&(entry.user.clone(), caller.from)) {
            return Err(Status::resource_exhausted(
                "too many changes; wait a second and try again",
            ));
        }
        Ok(Some(entry))
    }
}

/// Writes its entry when it is dropped, because a client that hangs up cancels the handler but not
/// the change that it has proposed.
struct OpenCall {
    log: Arc<AuditLog>,
    entry: Entry,
    arguments: Arguments,
    /// A follower only names the leader, which then records the call.
    is_redirected: bool,
}

impl OpenCall {
    fn finish(mut self, headers: &http::HeaderMap) {
        // gRPC puts the status into the headers only if there is no message.
        let code = Status::from_header_map(headers).map_or(Code::Ok, |status| status.code());
        let outcome = match code {
            Code::Ok => audit::OK,
            Code::Unknown => audit::UNKNOWN,
            Code::PermissionDenied | Code::Unauthenticated => "denied",
            _ => "failed",
        };
        self.entry.outcome = outcome.to_owned();
        self.is_redirected = headers.contains_key(LEADER_KEY);
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        if !self.is_redirected {
            self.entry.details = self.arguments.0.get().cloned().unwrap_or_default();
            (self.log.write)(self.entry.to_line(unix_ms(), audit::COORDINATOR));
        }
    }
}

#[derive(Clone)]
pub struct Audited<S> {
    pub service: S,
    pub log: Arc<AuditLog>,
}

impl<S, B> Service<http::Request<B>> for Audited<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let caller = request.extensions().get::<Caller>();
        let entry = match self.log.begin_entry(request.uri().path(), caller) {
            Ok(Some(entry)) => entry,
            Ok(None) => return Either::Left(self.service.call(request)),
            Err(status) => return Either::Right(Box::pin(async { Ok(status.into_http()) })),
        };

        let arguments = Arguments::default();
        request.extensions_mut().insert(arguments.clone());
        let call = OpenCall { log: self.log.clone(), entry, arguments, is_redirected: false };

        let response = self.service.call(request);
        Either::Right(Box::pin(async move {
            let response = response.await?;
            call.finish(response.headers());
            Ok(response)
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::ready, sync::mpsc};

    use vp_pki::{Certificate, Name};

    use super::{admission::Admission, *};

    struct Fixture {
        log: Arc<AuditLog>,
        lines: mpsc::Receiver<Line>,
        address: IpAddr,
    }

    impl Fixture {
        fn new() -> Self {
            let (sender, lines) = mpsc::channel();
            Self {
                log: AuditLog::new(move |line| sender.send(line).unwrap()),
                lines,
                address: [192, 0, 2, 1].into(),
            }
        }

        /// Calls a handler that responds with `status`.
        fn call(
            &self,
            rank: Rank,
            method: &str,
            status: Status,
        ) -> impl Future<Output = Result<http::Response<Body>, Infallible>> {
            let name = Name::operator("dev", rank, "ada");
            let certificate =
                Certificate { name, serial: None, address: None, not_before: 0, not_after: 0 };
            let request = http::Request::post(format!("/vp.v1.Operators/{method}"))
                .extension(Caller::new(Some(certificate), self.address))
                .body(json!({"min": 0, "undo": false, "request_id": "1", "by": "€".repeat(99)}));

            let handler = tower::service_fn(move |request: http::Request<Value>| {
                note_arguments(&Request::from_http(request));
                ready(Ok::<_, Infallible>(status.clone().into_http::<Body>()))
            });
            Audited { service: Admission(handler), log: self.log.clone() }.call(request.unwrap())
        }

        fn take_entries(&self) -> Vec<Entry> {
            self.lines.try_iter().map(|line| serde_json::from_str(&line.text).unwrap()).collect()
        }
    }

    #[tokio::test]
    async fn changes_and_refusals_are_recorded_but_reads_and_redirects_are_not() {
        let mut redirect = Status::failed_precondition("");
        redirect.metadata_mut().insert(LEADER_KEY, "leader".parse().unwrap());

        let fixture = Fixture::new();
        for (rank, method, status, expected) in [
            (Rank::Admin, "Drain", Status::ok(""), Some("ok")),
            (Rank::Admin, "Unlisted", Status::ok(""), Some("ok")),
            (Rank::Admin, "Drain", Status::not_found(""), Some("failed")),
            (Rank::Admin, "Drain", redirect, None),
            (Rank::Admin, "Status", Status::ok(""), None),
            (Rank::Admin, "Logs", Status::ok(""), None),
            (Rank::Viewer, "Logs", Status::ok(""), Some("denied")),
        ] {
            fixture.call(rank, method, status).await.unwrap();
            let outcome = fixture.take_entries().pop().map(|entry| entry.outcome);
            assert_eq!(outcome.as_deref(), expected, "{method} by {rank}");
        }
    }

    #[test]
    fn a_client_cannot_hide_a_call_by_hanging_up_or_with_a_long_argument() {
        let fixture = Fixture::new();
        drop(fixture.call(Rank::Admin, "Apply", Status::ok("")));

        let expected = json!({
            "user": "ada", "address": "192.0.2.1", "proxy": null, "action": "Apply",
            "outcome": "unknown", "details": {"min": "0", "by": "€".repeat(66) + "…"},
        });
        assert_eq!(json!(fixture.take_entries()), json!([expected]));
    }

    #[test]
    fn added_removed_and_altered_parts_count_as_changed() {
        let old = BTreeMap::from([("driver", 1), ("kafka", 3), ("live", 1)]);
        let new = BTreeMap::from([("driver", 1), ("kafka", 5), ("web", 2)]);
        assert_eq!(list_changed(&old, &new), "kafka,live,web");
    }

    #[tokio::test]
    async fn in_a_flood_of_changes_each_is_either_recorded_or_refused() {
        let mut fixture = Fixture::new();
        let mut accepted = 0;
        for _ in 0..10_000 {
            let response = fixture.call(Rank::Admin, "Cordon", Status::ok("")).await.unwrap();
            if Status::from_header_map(response.headers()).unwrap().code() != Code::Ok {
                break;
            }
            accepted += 1;
        }
        assert!((200..10_000).contains(&accepted), "{accepted}");
        assert_eq!(fixture.take_entries().len(), accepted);

        fixture.address = [192, 0, 2, 2].into();
        for _ in 0..100 {
            fixture.call(Rank::Admin, "Drain", Status::ok("")).await.unwrap();
        }
        assert_eq!(fixture.take_entries().len(), 100, "the owner is not locked out");
    }

    #[tokio::test]
    async fn a_flood_of_refusals_is_cut_off_and_hides_no_change() {
        let fixture = Fixture::new();
        for _ in 0..1000 {
            fixture.call(Rank::Viewer, "Drain", Status::ok("")).await.unwrap();
        }
        assert!(fixture.take_entries().len() < 100);

        fixture.call(Rank::Admin, "Drain", Status::ok("")).await.unwrap();
        assert_eq!(fixture.take_entries().len(), 1);
    }
}
