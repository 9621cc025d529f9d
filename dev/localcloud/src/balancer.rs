//! The load balancer of a local region: serves the web app and S3 at one address.
//!
//! ```text
//! browser ──> balancer ──┬─ /BUCKET/… ──────> S3
//!                        └─ everything else ─> a node whose web app is ready
//! kubectl, redis-cli, RTMP, SRT ──> balancer ─> the first node that serves the port
//! ```
//!
//! Like an Application Load Balancer it checks the health of every node and does not ask the
//! coordinators. It does not change the host name of a request, because signed S3 URLs cover it.

mod datagrams;
mod probe;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use futures::future::{join_all, try_join_all};
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::probe::{CONNECT, find_server};
use crate::deployed::{self, Deployed, Targets};
use crate::instance_manager::launcher::Launcher;

const CHECK: Duration = Duration::from_secs(1);
/// How long a request is retried while no node accepts it.
const RETRY: Duration = Duration::from_secs(4);
/// This limits each pause in a response of S3, and the wait for its headers. That wait includes
/// sending an upload's part, or joining all parts. The web app has the template's idle timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(3600);
/// Requests to the web app are small: videos go to S3.
const MAX_REQUEST: usize = 1024 * 1024;
/// RFC 9110, section 7.6.1.
const HOP_BY_HOP_HEADERS: [HeaderName; 5] =
    [header::CONNECTION, header::TRANSFER_ENCODING, header::TE, header::UPGRADE, header::TRAILER];

/// Content of `STATE/load-balancer.json`. Targets and buckets come from the stack (`deployed`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// Addresses to listen on, `address:port`.
    pub listen: Vec<String>,
    pub s3_endpoint_url: String,
    /// Endpoint that lists the instances.
    pub control_api: String,
    pub forwards: Vec<Forward>,
}

/// Forwards TCP connections from `listen` to the first node that serves `port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// `address:port`.
    pub listen: String,
    pub port: u16,
    /// If set, it forwards datagrams to this port of that node instead.
    pub udp_port: Option<u16>,
}

struct Balancer {
    config: Config,
    deployed: watch::Receiver<Deployed>,
    client: reqwest::Client,
    /// Opens a connection for each request.
    unpooled: reqwest::Client,
    /// Base URLs of the nodes that get requests.
    ready: watch::Receiver<Vec<String>>,
}

/// Serves the region in `state` until one of its tasks fails.
pub async fn run(state: &Path) -> anyhow::Result<()> {
    let config: Config = crate::read_json(&state.join("load-balancer.json"))?;
    let client = client_builder().build()?;
    let (found, ready) = watch::channel(Vec::new());
    let mut tasks = JoinSet::new();
    let listeners = try_join_all(config.listen.iter().map(|at| crate::listen(at))).await?;
    let (running, nodes) = watch::channel(Vec::new());
    let (latest, deployed) = watch::channel(Deployed::default());
    let state = state.to_owned();
    tasks.spawn(async move { deployed::follow(&state, latest).await });
    tasks.spawn(check(
        Launcher::new(&config.control_api),
        deployed.clone(),
        client,
        running,
        found,
    ));
    for Forward { listen, port, udp_port } in config.forwards.clone() {
        if let Some(udp_port) = udp_port {
            let socket = UdpSocket::bind(&listen).await.with_context(|| listen.clone())?;
            tasks.spawn(datagrams::forward(socket, port, udp_port, nodes.clone()));
        } else {
            tasks.spawn(forward_connections(crate::listen(&listen).await?, port, nodes.clone()));
        }
    }
    let balancer = Arc::new(Balancer::new(config, deployed, ready)?);
    for listener in listeners {
        let app = axum::Router::new()
            .fallback(forward)
            .with_state(Arc::clone(&balancer))
            .into_make_service_with_connect_info::<SocketAddr>();
        tasks.spawn(async move { axum::serve(listener, app).await.context("load balancer") });
    }
    tracing::info!(listen = ?balancer.config.listen, "load balancer started");
    tasks.join_next().await.context("no address to listen on")?.context("a task panicked")?
}

fn client_builder() -> reqwest::ClientBuilder {
    let no_redirects = reqwest::redirect::Policy::none();
    vp_pki::http::client_builder()
        .no_proxy()
        .redirect(no_redirects)
        .connect_timeout(CONNECT)
        .read_timeout(READ_TIMEOUT)
}

async fn forward_connections(
    listener: TcpListener,
    port: u16,
    nodes: watch::Receiver<Vec<String>>,
) -> anyhow::Result<()> {
    loop {
        let mut client = match listener.accept().await {
            Ok((client, _)) => client,
            // Too many open files, for example.
            Err(error) => {
                tracing::warn!(port, %error, "connection not accepted");
                tokio::time::sleep(CHECK).await;
                continue;
            }
        };
        let mut nodes = nodes.clone();
        tokio::spawn(async move {
            let candidates = nodes.borrow().clone();
            let Some(node) = find_server(&candidates, port).await else { return };
            let connecting = tokio::time::timeout(RETRY, TcpStream::connect((node, port)));
            let Ok(Ok(mut server)) = connecting.await else { return };

            // A node that dies sends no reset, so the template lets its deregistration do that.
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                _ = nodes.wait_for(|running| running.iter().all(|other| other != node)) => {}
            }
        });
    }
}

/// Updates the lists of running nodes and of nodes whose web app is ready.
async fn check(
    launcher: Launcher,
    deployed: watch::Receiver<Deployed>,
    client: reqwest::Client,
    running: watch::Sender<Vec<String>>,
    found: watch::Sender<Vec<String>>,
) -> anyhow::Result<()> {
    let mut nodes: Vec<String> = Vec::new();
    loop {
        let targets = deployed.borrow().targets.first().cloned();
        let Targets { groups, port, health_path, .. } = targets.unwrap_or_default();
        // If the control API is down, it checks the nodes of the last list.
        if let Ok(addresses) = launcher.addresses(&groups).await {
            nodes = addresses.iter().map(|node| format!("http://{node}:{port}")).collect();
            running.send_replace(addresses);
        }
        let asked = nodes.iter().map(|node| async {
            let answer =
                client.get(node.clone() + &health_path).timeout(CONNECT).send().await.ok()?;
            answer.status().is_success().then(|| node.clone())
        });
        let mut ready: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
        if ready.is_empty() {
            // The machine may be busy and answers late. Nodes without the web app refuse
            // connections at once.
            ready.clone_from(&nodes);
        }
        if *found.borrow() != ready {
            tracing::info!(?ready, "nodes for requests changed");
            found.send_replace(ready);
        }
        tokio::time::sleep(CHECK).await;
    }
}

async fn forward(
    State(balancer): State<Arc<Balancer>>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    mut request: Request,
) -> Response {
    let first = request.uri().path().split('/').nth(1).unwrap_or_default();
    if balancer.deployed.borrow().buckets.iter().any(|bucket| bucket.name == first) {
        let (parts, body) = request.into_parts();
        let body = reqwest::Body::wrap_stream(body.into_data_stream());
        let answer = balancer.send(&balancer.config.s3_endpoint_url, &parts, body).await;
        return answer.unwrap_or_else(|error| unavailable("S3", &error));
    }
    if !balancer.deployed.borrow().targets.iter().all(|targets| targets.admits(client.ip())) {
        return (StatusCode::FORBIDDEN, "on AWS, a security group would drop this request\n")
            .into_response();
    }
    // The web app's service limits the calls of each address. It reads only the last address of the
    // header, because a client can forge the others.
    if let Ok(address) = client.ip().to_string().parse() {
        request.headers_mut().append("x-forwarded-for", address);
    }
    balancer.to_page(request).await
}

impl Balancer {
    fn new(
        config: Config,
        deployed: watch::Receiver<Deployed>,
        ready: watch::Receiver<Vec<String>>,
    ) -> reqwest::Result<Self> {
        let unpooled = client_builder().pool_max_idle_per_host(0).build()?;
        Ok(Self { config, deployed, client: client_builder().build()?, unpooled, ready })
    }

    async fn to_page(&self, request: Request) -> Response {
        let (parts, body) = request.into_parts();
        let Ok(body) = to_bytes(body, MAX_REQUEST).await else {
            return (StatusCode::PAYLOAD_TOO_LARGE, "the web app accepts requests up to 1 MiB\n")
                .into_response();
        };
        let idle_timeout_s =
            self.deployed.borrow().targets.first().map(|targets| targets.idle_timeout_s);
        let idle_timeout = idle_timeout_s.map_or(READ_TIMEOUT, Duration::from_secs);

        let end = Instant::now() + RETRY;
        while Instant::now() < end {
            let ready = self.ready.borrow().clone();
            for node in ready {
                let sending = self.send(&node, &parts, body.clone().into());
                let Ok(answer) = tokio::time::timeout(idle_timeout, sending).await else {
                    return (StatusCode::GATEWAY_TIMEOUT, "the web app has not answered in time\n")
                        .into_response();
                };
                match answer {
                    Ok(answer) => return answer.map(|body| limit_pauses(body, idle_timeout)),
                    // The request was not sent, or it changes no data: try the next node.
                    Err(error) if error.is_connect() || parts.method.is_safe() => {
                        tracing::info!(node, %error, "retrying a request on the next node");
                    }
                    Err(error) => return unavailable("the web app", &error),
                }
            }
            tokio::time::sleep(CHECK).await;
        }
        let page = "<!doctype html><title>vp</title><meta http-equiv=refresh content=1>\
                    <p>The web app is starting. It appears here in a moment.";
        (StatusCode::SERVICE_UNAVAILABLE, Html(page)).into_response()
    }

    async fn send(
        &self,
        base: &str,
        parts: &axum::http::request::Parts,
        body: reqwest::Body,
    ) -> Result<Response, reqwest::Error> {
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut headers = parts.headers.clone();
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(headers.remove(name)));
        // A server that stops closes its idle connections. A request that is lost on one of them
        // cannot be repeated if it changes data.
        let client = if parts.method.is_safe() { &self.client } else { &self.unpooled };
        let request = client.request(parts.method.clone(), format!("{base}{path}"));
        let answer = request.headers(headers).body(body).send().await?;
        let mut response = Response::new(Body::empty());
        *response.status_mut() = answer.status();
        *response.headers_mut() = answer.headers().clone();
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(response.headers_mut().remove(name)));
        *response.body_mut() = Body::from_stream(answer.bytes_stream());
        Ok(response)
    }
}

/// Returns a body that fails, and so ends its connection, when it has been silent for `limit`.
fn limit_pauses(body: Body, limit: Duration) -> Body {
    Body::from_stream(stream::try_unfold(body.into_data_stream(), move |mut chunks| async move {
        let next = tokio::time::timeout(limit, chunks.next()).await?;
        let chunk = next.transpose().map_err(io::Error::other)?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, chunks)))
    }))
}

fn unavailable(what: &str, error: &reqwest::Error) -> Response {
    tracing::warn!(what, %error, "a request failed");
    (StatusCode::BAD_GATEWAY, format!("{what} does not answer\n")).into_response()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Answers the first request of each connection. It closes the connection when the next one
    /// arrives, as a server does that stops at this moment.
    async fn answer_once(listener: TcpListener) {
        loop {
            let (mut connection, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(connection.read_u8().await.unwrap());
                }
                connection.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                let _ = connection.read_u8().await;
            });
        }
    }

    #[tokio::test]
    async fn a_connection_ends_when_its_silent_node_is_terminated() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(balancer.local_addr().unwrap()).await.unwrap();
        let (running, nodes) = watch::channel(vec!["127.0.0.1".to_owned()]);
        tokio::spawn(forward_connections(balancer, node.local_addr().unwrap().port(), nodes));

        let health_check = node.accept().await.unwrap();
        drop(health_check);
        let (mut server, _) = node.accept().await.unwrap();
        client.write_u8(7).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);

        running.send_replace(Vec::new());
        let read = tokio::time::timeout(Duration::from_secs(60), client.read_u8()).await;
        assert!(read.expect("the connection ends").is_err());
    }

    #[tokio::test]
    async fn a_response_is_given_up_only_after_a_pause_of_the_idle_timeout() {
        // These events together last longer than the timeout.
        let send_events = || async {
            let events = stream::iter(0..12).then(|_| async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                Ok::<_, io::Error>(".")
            });
            Body::from_stream(events.chain(stream::pending()))
        };
        let app = axum::Router::new()
            .route("/silent", axum::routing::get(std::future::pending::<()>))
            .route("/events", axum::routing::get(send_events));
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_found, ready) =
            watch::channel(vec![format!("http://{}", node.local_addr().unwrap())]);
        tokio::spawn(async move { axum::serve(node, app).await });

        let targets = vec![Targets { idle_timeout_s: 2, ..Targets::default() }];
        let (_latest, deployed) = watch::channel(Deployed { targets, ..Deployed::default() });
        let balancer = Balancer::new(Config::default(), deployed, ready).unwrap();
        let get = |path: &str| Request::builder().uri(path).body(Body::empty()).unwrap();
        assert_eq!(balancer.to_page(get("/silent")).await.status(), 504);

        let mut chunks = balancer.to_page(get("/events")).await.into_body().into_data_stream();
        let mut received_bytes = 0;
        while let Ok(chunk) = chunks.next().await.expect("the body fails before its end") {
            received_bytes += chunk.len();
        }
        assert_eq!(received_bytes, 12);
    }

    #[tokio::test]
    async fn no_request_is_lost_to_a_node_that_has_left_or_closes_its_idle_connections() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let left = bind().await;
        let stopping = bind().await;
        let urls = [&left, &stopping].map(|node| format!("http://{}", node.local_addr().unwrap()));
        drop(left);
        tokio::spawn(answer_once(stopping));
        let (_found, ready) = watch::channel(urls.to_vec());
        let balancer =
            Balancer::new(Config::default(), watch::channel(Deployed::default()).1, ready).unwrap();
        for method in ["GET", "POST", "POST", "GET", "DELETE"] {
            let request = Request::builder().method(method).body(Body::empty()).unwrap();
            assert_eq!(balancer.to_page(request).await.status(), 204, "{method}");
        }
    }
}
