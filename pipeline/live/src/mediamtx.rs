//! The API of MediaMTX.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Client, Method, Response, StatusCode};
use serde::Deserialize;
use vp_media::live::Protocol;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that sends to a stream.
pub struct Publisher {
    pub protocol: Protocol,
    pub id: String,
}

impl Publisher {
    fn path(&self, action: &str) -> String {
        match self.protocol {
            Protocol::Rtmp => format!("rtmpconns/{action}/{}", self.id),
            Protocol::Srt => format!("srtconns/{action}/{}", self.id),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Details {
    remote_addr: SocketAddr,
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

    /// Where MediaMTX sees the connection come from. `None` if it has ended.
    pub async fn find_source(&self, publisher: &Publisher) -> reqwest::Result<Option<SocketAddr>> {
        let Some(answer) = self.call(Method::GET, &publisher.path("get")).await? else {
            return Ok(None);
        };
        Ok(Some(answer.json::<Details>().await?.remote_addr))
    }

    pub async fn disconnect(&self, publisher: &Publisher) -> reqwest::Result<()> {
        self.call(Method::POST, &publisher.path("kick")).await.map(drop)
    }
}
