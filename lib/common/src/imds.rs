//! Client of the instance metadata service, version 2 only: it requests a token first, then the
//! values. The calls block, because a daemon reads its metadata before it does anything else.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// The service did not answer as expected.
#[derive(Debug, thiserror::Error)]
#[error("the instance metadata service does not serve {path}")]
pub struct ImdsError {
    path: &'static str,
    source: Box<ureq::Error>,
}

#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub instance_id: String,
    pub address: String,
    pub zone: String,
    /// E.g. `t3.small`.
    pub instance_type: String,
    pub user_data: String,
}

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long to retry: the service may start later than this instance.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reads all metadata from the service at `endpoint`, `http://ADDRESS:PORT`.
pub fn read(endpoint: &str) -> Result<Metadata, ImdsError> {
    let client = Client::new(endpoint);
    let started = Instant::now();
    loop {
        match read_once(&client) {
            Err(_) if started.elapsed() < RETRY_TIME => sleep(RETRY_DELAY),
            result => return result,
        }
    }
}

/// Makes single requests, without retries.
pub struct Client {
    http: ureq::Agent,
    endpoint: String,
}

impl Client {
    pub fn new(endpoint: &str) -> Self {
        let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(TIMEOUT));
        Self { http: config.build().into(), endpoint: endpoint.trim_end_matches('/').to_owned() }
    }

    /// A token for five minutes.
    pub fn token(&self) -> Result<String, ImdsError> {
        let path = "/latest/api/token";
        let request = self.http.put(format!("{}{path}", self.endpoint));
        text(path, request.header("X-aws-ec2-metadata-token-ttl-seconds", "300").send_empty())
    }

    fn get(&self, token: &str, path: &'static str) -> Result<String, ImdsError> {
        let request = self.http.get(format!("{}{path}", self.endpoint));
        text(path, request.header("X-aws-ec2-metadata-token", token).call())
    }

    /// A value that may be absent.
    pub fn find(&self, token: &str, path: &'static str) -> Result<Option<String>, ImdsError> {
        match self.get(token, path) {
            Err(error) if matches!(*error.source, ureq::Error::StatusCode(404)) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

fn text(
    path: &'static str,
    answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
) -> Result<String, ImdsError> {
    answer
        .and_then(|answer| answer.into_body().read_to_string())
        .map_err(|source| ImdsError { path, source: Box::new(source) })
}

fn read_once(client: &Client) -> Result<Metadata, ImdsError> {
    let token = client.token()?;
    let get = |path| client.get(&token, path);
    Ok(Metadata {
        instance_id: get("/latest/meta-data/instance-id")?,
        address: get("/latest/meta-data/local-ipv4")?,
        zone: get("/latest/meta-data/placement/availability-zone")?,
        instance_type: get("/latest/meta-data/instance-type")?,
        user_data: get("/latest/user-data")?,
    })
}
