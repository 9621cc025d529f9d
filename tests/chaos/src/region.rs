//! The smallest region in which real coordinators and agents run: instance metadata on each
//! instance's address, and the few EC2, Auto Scaling, S3 and other calls that they make, answered
//! from memory over HTTP. The test controls every answer; system tests use `localcloud`.
//! Signatures of requests are not checked.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use bytes::Bytes;
use tokio::task::JoinSet;

/// Port of the control API and of S3.
const API_PORT: u16 = 5000;
const METADATA_PORT: u16 = 1338;
const MAX_OBJECT_BYTES: usize = 16 * 1024 * 1024;

/// One instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub address: IpAddr,
    pub zone: String,
    /// Auto Scaling Group.
    pub group: String,
    /// As EC2 names it: `running`, `shutting-down`, `terminated`.
    pub state: &'static str,
}

#[derive(Default)]
struct World {
    instances: BTreeMap<String, Instance>,
    objects: BTreeMap<String, Bytes>,
    /// The value of every secret in Secrets Manager.
    secret: String,
    /// How often EC2 was asked about each instance.
    asked: BTreeMap<String, u64>,
    /// Every call of the control API is answered with an error.
    failing: bool,
}

/// The region; its services end when it is dropped.
pub struct Region {
    network: u8,
    world: Arc<Mutex<World>>,
    services: JoinSet<()>,
}

fn lock(world: &Mutex<World>) -> MutexGuard<'_, World> {
    world.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Region {
    /// Serves on 127.`network`.0.2.
    pub async fn start(network: u8) -> anyhow::Result<Self> {
        let world = Arc::<Mutex<World>>::default();
        let mut region = Self { network, world: world.clone(), services: JoinSet::new() };
        let router = Router::new().fallback(answer).with_state(world);
        region.serve(region.address(0, 2).into(), API_PORT, router).await?;
        Ok(region)
    }

    async fn serve(&mut self, at: IpAddr, port: u16, router: Router) -> anyhow::Result<()> {
        let address = SocketAddr::new(at, port);
        let listener = tokio::net::TcpListener::bind(address)
            .await
            .with_context(|| format!("listening on {address}"))?;
        self.services.spawn(async move {
            let _ = axum::serve(listener, router).await;
        });
        Ok(())
    }

    /// Where the control API and S3 answer.
    pub fn endpoint(&self) -> String {
        format!("http://127.{}.0.2:{API_PORT}", self.network)
    }

    /// An address of this region's network.
    pub fn address(&self, zone: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.network, zone, host)
    }

    /// Creates or changes an instance.
    pub fn put(&self, id: &str, instance: Instance) {
        lock(&self.world).instances.insert(id.to_owned(), instance);
    }

    /// EC2 does not list the instance any more, as an hour after its termination.
    pub fn forget(&self, id: &str) {
        lock(&self.world).instances.remove(id);
    }

    /// How often EC2 was asked about instances whose ids begin with `prefix`.
    pub fn asked(&self, prefix: &str) -> u64 {
        let world = lock(&self.world);
        world.asked.iter().filter(|(id, _)| id.starts_with(prefix)).map(|(_, times)| times).sum()
    }

    /// Instances whose termination was requested.
    pub fn shutting_down(&self) -> Vec<String> {
        let world = lock(&self.world);
        let found = world.instances.iter().filter(|(_, one)| one.state == "shutting-down");
        found.map(|(id, _)| id.clone()).collect()
    }

    /// EC2 reports the instance as terminated from now on. None of its processes may be left.
    pub fn set_terminated(&self, id: &str) {
        if let Some(instance) = lock(&self.world).instances.get_mut(id) {
            instance.state = "terminated";
        }
    }

    pub fn object(&self, bucket: &str, key: &str) -> Option<Bytes> {
        lock(&self.world).objects.get(&format!("/{bucket}/{key}")).cloned()
    }

    /// The object with the highest key that begins with `prefix`.
    pub fn last_object(&self, bucket: &str, prefix: &str) -> Option<Bytes> {
        let world = lock(&self.world);
        let prefix = format!("/{bucket}/{prefix}");
        let found = world.objects.iter().filter(|(key, _)| key.starts_with(&prefix));
        found.max_by_key(|(key, _)| *key).map(|(_, body)| body.clone())
    }

    pub fn put_object(&self, bucket: &str, key: &str, body: Vec<u8>) {
        lock(&self.world).objects.insert(format!("/{bucket}/{key}"), body.into());
    }

    pub fn put_secret(&self, value: String) {
        lock(&self.world).secret = value;
    }

    /// From now on every call of the control API fails, or works again.
    pub fn fail(&self, failing: bool) {
        lock(&self.world).failing = failing;
    }

    /// Serves an instance's metadata on its address.
    pub async fn serve_metadata(&mut self, id: &str, user_data: String) -> anyhow::Result<()> {
        let known = lock(&self.world).instances.get(id).cloned();
        let instance = known.with_context(|| format!("no instance {id}"))?;
        let mut router = Router::new().route("/latest/api/token", put(|| async { "token" }));
        for (path, value) in [
            ("meta-data/instance-id", id.to_owned()),
            ("meta-data/local-ipv4", instance.address.to_string()),
            ("meta-data/placement/availability-zone", instance.zone),
            ("meta-data/instance-type", "t3.small".to_owned()),
            ("user-data", user_data),
        ] {
            let answer = get(move |headers: HeaderMap| async move {
                let token = headers.get("x-aws-ec2-metadata-token");
                if token.is_some_and(|token| token == "token") {
                    Ok(value)
                } else {
                    Err(StatusCode::UNAUTHORIZED)
                }
            });
            router = router.route(&format!("/latest/{path}"), answer);
        }
        self.serve(instance.address, METADATA_PORT, router).await
    }

    /// Where an instance finds its metadata.
    pub fn metadata_endpoint(address: Ipv4Addr) -> String {
        format!("http://{address}:{METADATA_PORT}")
    }
}

async fn answer(State(world): State<Arc<Mutex<World>>>, request: Request<Body>) -> Response {
    let (parts, body) = request.into_parts();
    let Ok(body) = axum::body::to_bytes(body, MAX_OBJECT_BYTES).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let mut world = lock(&world);
    let target = parts.headers.get("x-amz-target");
    if target.is_some_and(|call| call == "secretsmanager.GetSecretValue") {
        return serde_json::json!({"SecretString": world.secret}).to_string().into_response();
    }
    if parts.uri.path() == "/" {
        return control(&mut world, &String::from_utf8_lossy(&body));
    }
    object(&mut world, &parts.method, parts.uri.path(), &parts.headers, body)
}

fn etag(body: &Bytes) -> String {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(body);
    format!("\"{hash:016x}\"")
}

fn xml(status: StatusCode, text: String) -> Response {
    (status, [(header::CONTENT_TYPE, "text/xml")], text).into_response()
}

fn object(
    world: &mut World,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
    body: Bytes,
) -> Response {
    let refuse = |status, code: &str| {
        xml(status, format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>"))
    };
    let found = world.objects.get(path).cloned();
    match (method, found) {
        (&Method::GET, Some(kept)) => ([(header::ETAG, etag(&kept))], kept).into_response(),
        (&Method::HEAD, Some(kept)) => [(header::ETAG, etag(&kept))].into_response(),
        (&Method::GET | &Method::HEAD, None) => refuse(StatusCode::NOT_FOUND, "NoSuchKey"),
        (&Method::PUT, found) => {
            let must_be_new = headers.contains_key(header::IF_NONE_MATCH);
            let expected = headers.get(header::IF_MATCH).and_then(|value| value.to_str().ok());
            let differs = expected.is_some() && found.as_ref().map(etag).as_deref() != expected;
            if (must_be_new && found.is_some()) || differs {
                return refuse(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
            }
            let tag = etag(&body);
            world.objects.insert(path.to_owned(), body);
            [(header::ETAG, tag)].into_response()
        }
        _ => refuse(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
    }
}

fn control(world: &mut World, form: &str) -> Response {
    let fields: Vec<(&str, &str)> =
        form.split('&').filter_map(|pair| pair.split_once('=')).collect();
    let field =
        |name: &str| fields.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| *value);
    let action = field("Action");
    let refuse = |status, code: &str| {
        let error = format!("<Error><Code>{code}</Code><Message>{action}</Message></Error>");
        xml(status, format!("<Response><Errors>{error}</Errors></Response>"))
    };
    if world.failing {
        return refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError");
    }
    let content = match action {
        "DescribeInstances" => {
            let mut found = String::new();
            for (_, id) in fields.iter().filter(|(key, _)| key.starts_with("Filter.1.Value.")) {
                *world.asked.entry((*id).to_owned()).or_default() += 1;
                found.extend(world.instances.get(*id).map(|instance| describe(id, instance)));
            }
            format!(
                "<reservationSet><item><reservationId>r-1</reservationId>\
                 <instancesSet>{found}</instancesSet></item></reservationSet>"
            )
        }
        "TerminateInstanceInAutoScalingGroup" | "TerminateInstances" => {
            let id = [field("InstanceId"), field("InstanceId.1")].concat();
            let instance = world.instances.get_mut(&id);
            if let Some(instance) = instance.filter(|instance| instance.state == "running") {
                instance.state = "shutting-down";
            }
            format!("<{action}Result></{action}Result>")
        }
        _ => return refuse(StatusCode::BAD_REQUEST, "InvalidAction"),
    };
    xml(
        StatusCode::OK,
        format!("<{action}Response><requestId>1</requestId>{content}</{action}Response>"),
    )
}

fn describe(id: &str, instance: &Instance) -> String {
    let Instance { address, zone, group, state } = instance;
    let code = match *state {
        "running" => 16,
        "shutting-down" => 32,
        _ => 48,
    };
    let address = if *state == "terminated" {
        String::new()
    } else {
        format!("<privateIpAddress>{address}</privateIpAddress>")
    };
    format!(
        "<item><instanceId>{id}</instanceId><instanceState><code>{code}</code><name>{state}</name>\
         </instanceState>{address}<placement><availabilityZone>{zone}</availabilityZone>\
         </placement><instanceType>t3.small</instanceType><tagSet><item>\
         <key>aws:autoscaling:groupName</key><value>{group}</value></item></tagSet></item>"
    )
}
