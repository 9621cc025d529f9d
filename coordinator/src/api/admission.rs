//! Authorization: one table of calls and the rank that each needs, checked before a service gets
//! the request. Each service itself checks which records a caller may change.

use std::{
    future::{Ready, ready},
    task::{Context, Poll},
};

use futures::future::Either;
use tonic::{Status, body::Body, codegen::http};
use tower::Service;
use vp_pki::{Caller, Certificate, Rank, Who};

/// The operators' calls and the lowest rank that may make each: viewers read, operators move work,
/// admins change the cluster itself or export its whole state. A call that is not listed needs an
/// admin.
const OPERATORS: &[(&str, Rank)] = &[
    ("Status", Rank::Viewer),
    ("Plan", Rank::Viewer),
    ("Explain", Rank::Viewer),
    ("ExplainGroup", Rank::Viewer),
    ("Events", Rank::Viewer),
    ("ShowBrake", Rank::Viewer),
    ("ListVolumes", Rank::Viewer),
    // Programs may log confidential data.
    ("Logs", Rank::Operator),
    ("Drain", Rank::Operator),
    ("Cordon", Rank::Operator),
    ("MoveSlot", Rank::Operator),
    ("Scale", Rank::Operator),
    ("ScaleGroup", Rank::Operator),
    ("TestAlarm", Rank::Operator),
    ("ResetSlot", Rank::Admin),
    ("Resize", Rank::Admin),
    ("FinalizeUpgrade", Rank::Admin),
    ("Apply", Rank::Admin),
    ("PauseRepairs", Rank::Operator),
    ("ResumeRepairs", Rank::Operator),
    ("ReleaseBrake", Rank::Operator),
    ("ConfirmTerminated", Rank::Admin),
    ("SaveSnapshot", Rank::Admin),
    ("DeleteVolume", Rank::Admin),
];

/// Checks whether `caller` may call `path` (`/vp.v1.SERVICE/METHOD`).
pub fn authorize(path: &str, caller: Option<&Caller>) -> Result<(), Status> {
    let known = caller.and_then(|caller| Some((caller, caller.certificate.as_ref()?)));
    let (caller, certificate) =
        known.ok_or_else(|| Status::unauthenticated("this connection has no certificate"))?;
    check_address(caller, certificate)?;
    let who = &certificate.name.who;
    let mut parts = path.strip_prefix('/').unwrap_or_default().split('/');
    let service = parts.next().unwrap_or_default();
    let method = parts.next().unwrap_or_default();
    match (service.strip_prefix("vp.v1.").unwrap_or_default(), who) {
        ("Agents" | "LogArchive", Who::Node { .. })
        | ("Peers" | "Coordinators", Who::Coordinator { .. }) => Ok(()),
        ("Operators", Who::Operator { rank, .. }) => check_rank(method, *rank, who),
        ("Agents" | "LogArchive", _) => Err(refused(who, "an instance's")),
        ("Peers" | "Coordinators", _) => Err(refused(who, "a coordinator's")),
        ("Operators", _) => Err(refused(who, "an operator's")),
        // A caller with a certificate may learn that no such service exists.
        _ => Err(Status::unimplemented("no such service")),
    }
}

/// An instance's certificate is valid only from the instance's own address, so a stolen one is
/// useless elsewhere.
fn check_address(caller: &Caller, certificate: &Certificate) -> Result<(), Status> {
    match (&certificate.name.who, certificate.address) {
        (Who::Node { .. }, Some(address)) if address == caller.from => Ok(()),
        (Who::Node { .. }, _) => Err(Status::permission_denied(format!(
            "this certificate belongs to {}, which has another address than {}",
            certificate.name.who, caller.from
        ))),
        _ => Ok(()),
    }
}

/// Returns the lowest rank that may call a method of the operators' service.
pub fn find_least_rank(method: &str) -> Rank {
    OPERATORS.iter().find(|(name, _)| *name == method).map_or(Rank::Admin, |(_, least)| *least)
}

fn check_rank(method: &str, rank: Rank, who: &Who) -> Result<(), Status> {
    let least = find_least_rank(method);
    if rank >= least {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "{method} needs the rank {least}, but this certificate belongs to {who}; \
         select another one with --certificate"
    )))
}

fn refused(who: &Who, wanted: &str) -> Status {
    Status::permission_denied(format!(
        "this certificate belongs to {who}; the call needs {wanted} certificate"
    ))
}

/// Passes only authorized requests to the service `S`.
#[derive(Clone)]
pub struct Admission<S>(pub S);

impl<S, B> Service<http::Request<B>> for Admission<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<http::Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let caller = request.extensions().get::<Caller>();
        match authorize(request.uri().path(), caller) {
            Ok(()) => {
                caller.inspect(|caller| caller.mark_authorized());
                Either::Left(self.0.call(request))
            }
            Err(status) => {
                tracing::debug!(
                    path = request.uri().path(),
                    reason = status.message(),
                    "call refused"
                );
                Either::Right(ready(Ok(status.into_http())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use tonic::Code;
    use vp_pki::Name;

    use super::*;

    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 1, 1, 20));

    fn caller(name: Name, address: Option<IpAddr>, from: IpAddr) -> Caller {
        Caller::new(
            Some(Certificate { name, serial: None, address, not_before: 0, not_after: 0 }),
            from,
        )
    }

    fn operator(rank: Rank) -> Caller {
        caller(Name::operator("dev", rank, "ada"), None, HOME)
    }

    fn code(path: &str, caller: &Caller) -> Code {
        authorize(path, Some(caller)).map_or_else(|status| status.code(), |()| Code::Ok)
    }

    #[test]
    fn everybody_has_a_service_of_their_own() {
        let node = caller(Name::node("dev", "i-1"), Some(HOME), HOME);
        let coordinator = caller(Name::coordinator("dev", 2), None, HOME);
        let admin = operator(Rank::Admin);
        for (path, allowed) in [
            ("/vp.v1.Agents/Session", 0),
            ("/vp.v1.LogArchive/Store", 0),
            ("/vp.v1.Peers/Send", 1),
            ("/vp.v1.Peers/Identify", 1),
            ("/vp.v1.Coordinators/Join", 1),
            ("/vp.v1.Operators/Status", 2),
        ] {
            for (index, who) in [&node, &coordinator, &admin].into_iter().enumerate() {
                let wanted = if index == allowed { Code::Ok } else { Code::PermissionDenied };
                assert_eq!(code(path, who), wanted, "{path} by caller {index}");
            }
        }
    }

    #[test]
    fn nobody_calls_without_a_certificate_or_what_is_not_served() {
        let nameless = Caller::new(None, HOME);
        assert_eq!(code("/vp.v1.Operators/Status", &nameless), Code::Unauthenticated);
        assert_eq!(
            authorize("/vp.v1.Operators/Status", None).unwrap_err().code(),
            Code::Unauthenticated
        );
        for path in [
            "/",
            "",
            "/vp.v1.Enrolment/Enroll",
            "/Operators/Status",
            "/vp.v2.Operators/Status",
            "/vp.v1./x",
            "//vp.v1.Operators/Status",
            "vp.v1.Operators/Status",
        ] {
            assert_eq!(code(path, &operator(Rank::Admin)), Code::Unimplemented, "{path}");
        }
    }

    #[test]
    fn a_viewer_looks_an_operator_changes_and_what_nobody_listed_is_the_admins() {
        let least = |rank, methods: &[&'static str]| {
            methods.iter().map(|method| (*method, rank)).collect::<Vec<_>>()
        };
        let table = [
            least(Rank::Viewer, &["Status", "Plan", "Explain", "Events", "ShowBrake"]),
            least(Rank::Viewer, &["ExplainGroup", "ListVolumes"]),
            least(Rank::Operator, &["ScaleGroup", "PauseRepairs", "ResumeRepairs"]),
            least(Rank::Admin, &["Resize", "FinalizeUpgrade", "DeleteVolume"]),
            least(
                Rank::Operator,
                &["Logs", "Drain", "Cordon", "MoveSlot", "Scale", "ReleaseBrake"],
            ),
            least(Rank::Admin, &["Apply", "ConfirmTerminated", "SaveSnapshot", "Unheard"]),
        ];
        for (method, least) in table.concat() {
            for rank in Rank::ALL {
                let wanted = if rank >= least { Code::Ok } else { Code::PermissionDenied };
                assert_eq!(
                    code(&format!("/vp.v1.Operators/{method}"), &operator(rank)),
                    wanted,
                    "{method} by {rank}"
                );
            }
        }
        let status =
            authorize("/vp.v1.Operators/Drain", Some(&operator(Rank::Viewer))).unwrap_err();
        assert!(
            status.message().contains("the viewer ada")
                && status.message().contains("--certificate"),
            "{}",
            status.message()
        );
    }

    #[test]
    fn an_instances_certificate_is_good_from_the_instances_address_alone() {
        let elsewhere = IpAddr::from([127, 1, 1, 21]);
        for (address, from, wanted) in [
            (Some(HOME), HOME, Code::Ok),
            (Some(HOME), elsewhere, Code::PermissionDenied),
            (None, HOME, Code::PermissionDenied),
        ] {
            assert_eq!(
                code("/vp.v1.Agents/Session", &caller(Name::node("dev", "i-1"), address, from)),
                wanted
            );
        }
    }

    #[test]
    fn every_call_of_operators_is_in_the_table() {
        let proto = include_str!("../../../proto/proto/vp/v1/operators.proto");
        let calls =
            proto.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
        for call in calls {
            assert!(
                OPERATORS.iter().any(|(name, _)| *name == call),
                "{call} is missing in OPERATORS"
            );
        }
    }
}
