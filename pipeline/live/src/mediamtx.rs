//! The API of MediaMTX.

use std::time::Duration;

use reqwest::{Client, Method, Response, StatusCode};
use serde::Deserialize;

use crate::streams::Address;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that sends to a stream.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Sender {
    /// `rtmpConn` or `srtConn`.
    r#type: String,
    pub id: String,
}

#[derive(Deserialize)]
struct Paths {
    items: Vec<Path>,
}

#[derive(Deserialize)]
struct Path {
    name: String,
    source: Option<Sender>,
}

#[derive(Clone)]
pub struct MediaMtx {
    client: Client,
    /// `ADDRESS:PORT`.
    address: String,
    /// Other programs of the cluster can reach the API too. MediaMTX asks us about each call.
    pub password: String,
}

impl MediaMtx {
    pub fn new(address: String) -> reqwest::Result<Self> {
        let client = Client::builder().no_proxy().timeout(TIMEOUT).build()?;
        Ok(Self { client, address, password: uuid::Uuid::new_v4().to_string() })
    }

    /// `None` if the thing does not exist.
    async fn call(&self, method: Method, path: &str) -> reqwest::Result<Option<Response>> {
        let request = self.client.request(method, format!("http://{}/v3/{path}", self.address));
        let answer = request.basic_auth("vp-live", Some(&self.password)).send().await?;
        (answer.status() != StatusCode::NOT_FOUND).then(|| answer.error_for_status()).transpose()
    }

    pub async fn is_serving(&self) -> bool {
        matches!(self.call(Method::GET, "paths/list?itemsPerPage=1").await, Ok(Some(_)))
    }

    pub async fn find_sender(&self, stream: &Address) -> reqwest::Result<Option<Sender>> {
        // A request for one path would log an error each time that it has no sender.
        let Some(answer) = self.call(Method::GET, "paths/list?itemsPerPage=100000").await? else {
            return Ok(None);
        };
        let mut paths = answer.json::<Paths>().await?.items.into_iter();
        Ok(paths.find(|path| path.name == stream.to_string()).and_then(|path| path.source))
    }

    pub async fn disconnect(&self, Sender { r#type, id }: &Sender) -> reqwest::Result<()> {
        self.call(Method::POST, &format!("{}s/kick/{id}", r#type.to_lowercase())).await.map(drop)
    }
}
