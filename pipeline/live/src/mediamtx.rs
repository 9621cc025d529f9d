//! A client for the control API of MediaMTX.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Client, Method, Response, StatusCode};
use serde::Deserialize;
use vp_media::live::Protocol;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies a publisher's connection in MediaMTX.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publisher {
    pub protocol: Protocol,
    pub id: String,
}

impl Publisher {
    fn api_path(&self, action: &str) -> String {
        match self.protocol {
            Protocol::Rtmp => format!("rtmpconns/{action}/{}", self.id),
            Protocol::Srt => format!("srtconns/{action}/{}", self.id),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConnectionDetails {
    remote_addr: SocketAddr,
}

#[derive(Clone)]
pub struct MediaMtx {
    client: Client,
    /// Where the API listens, as `HOST:PORT`.
    address: String,
    /// Other processes of the cluster can reach the API too, so MediaMTX asks us to check this
    /// password for each call.
    pub password: String,
}

impl MediaMtx {
    pub fn new(address: String) -> reqwest::Result<Self> {
        let client = Client::builder().no_proxy().timeout(TIMEOUT).build()?;
        Ok(Self { client, address, password: uuid::Uuid::new_v4().to_string() })
    }

    /// Returns `None` if the resource does not exist.
    async fn call(&self, method: Method, path: &str) -> reqwest::Result<Option<Response>> {
        let request = self.client.request(method, format!("http://{}/v3/{path}", self.address));
        let response = request.basic_auth("vp-live", Some(&self.password)).send().await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        response.error_for_status().map(Some)
    }

    pub async fn is_serving(&self) -> bool {
        matches!(self.call(Method::GET, "paths/list?itemsPerPage=1").await, Ok(Some(_)))
    }

    /// Returns the address from which MediaMTX sees the connection come, unless it has ended.
    pub async fn find_source(&self, publisher: &Publisher) -> reqwest::Result<Option<SocketAddr>> {
        let Some(response) = self.call(Method::GET, &publisher.api_path("get")).await? else {
            return Ok(None);
        };
        Ok(Some(response.json::<ConnectionDetails>().await?.remote_addr))
    }

    /// Closes the connection of a publisher. This also succeeds if it has already ended.
    pub async fn disconnect(&self, publisher: &Publisher) -> reqwest::Result<()> {
        self.call(Method::POST, &publisher.api_path("kick")).await.map(drop)
    }
}
