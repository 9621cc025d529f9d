//! Posts alarms to the operator's URL. Such a URL often contains a token, so it is kept in Secrets
//! Manager and appears in no error.

use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::{Client, Url, redirect::Policy};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::debug;
use vp_aws::secrets::Secrets;

use super::messages::Message;
use crate::leader::Leader;

const TIMEOUT: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

pub struct Webhook {
    secrets: Secrets,
    secret_name: String,
    /// This is the URL as it was last read.
    url: watch::Sender<Option<Url>>,
    /// This URL has accepted the last message.
    notified_url: watch::Sender<Option<Url>>,
}

impl Webhook {
    pub fn new(secrets: Secrets, cluster: &str) -> Self {
        let secret_name = vp_common::keys::alarm_webhook(cluster);
        Self {
            secrets,
            secret_name,
            url: watch::Sender::new(None),
            notified_url: watch::Sender::new(None),
        }
    }

    /// Whether the operator has changed the URL since the last message.
    pub fn has_moved(&self) -> bool {
        let notified_url = self.notified_url.borrow();
        notified_url.is_some() && *notified_url != *self.url.borrow()
    }

    pub fn is_alertmanager(&self) -> bool {
        self.url.borrow().as_ref().is_some_and(is_alertmanager)
    }

    /// Reads the URL ahead of time, so that an outage of AWS can be reported too. Each read costs
    /// money, so a follower asks a tenth as often.
    pub async fn keep_url_fresh(&self, leader: &Leader) {
        for round in 0..=u64::MAX {
            if (leader.leads() || round.is_multiple_of(10))
                && let Err(error) = self.refresh_url().await
            {
                debug!(%error, "the webhook's URL was not read");
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn refresh_url(&self) -> anyhow::Result<()> {
        let url = match timeout(TIMEOUT, self.secrets.get(&self.secret_name)).await? {
            Err(error) if error.is_not_found() => None,
            text => Some(text?.parse()?),
        };
        self.url.send_replace(url);
        Ok(())
    }

    /// Returns false if there is no webhook.
    pub async fn send(&self, message: &Message<'_>) -> anyhow::Result<bool> {
        let refreshed = self.refresh_url().await;
        let Some(url) = self.url.borrow().clone() else {
            return refreshed.map(|()| false).context("reading its URL from Secrets Manager");
        };
        post(url.clone(), message).await?;
        self.notified_url.send_replace(Some(url));
        Ok(true)
    }
}

fn is_alertmanager(url: &Url) -> bool {
    url.path().ends_with("/api/v2/alerts")
}

async fn post(url: Url, message: &Message<'_>) -> anyhow::Result<()> {
    let mut body = message.to_webhook();
    if is_alertmanager(&url) {
        body = body["alerts"].take();
    }

    // Reading the root certificates must not delay the agents' heartbeats.
    let client = tokio::task::spawn_blocking(build_client).await??;
    let response = client.post(url).json(&body).send().await;
    let status = response.map_err(reqwest::Error::without_url)?.status();
    ensure!(status.is_success(), "it answered {status}");
    Ok(())
}

fn build_client() -> reqwest::Result<Client> {
    // A redirect would turn the POST into a GET, whose success means nothing.
    let builder = vp_pki::http::client_builder().redirect(Policy::none());
    builder.tls_certs_only(vp_pki::http::load_roots()).no_proxy().timeout(TIMEOUT).build()
}

#[cfg(test)]
mod tests {
    use vp_cluster::alarms::Notification;

    use super::*;

    #[tokio::test]
    async fn an_error_does_not_reveal_the_url() {
        let url = format!("http://user:hush@{}:1/hush?key=hush", vp_testkit::address(0, 9));
        let message = Message { cluster: "vp", notification: &Notification::default(), unix_ms: 0 };
        let error = format!("{:#}", post(url.parse().unwrap(), &message).await.unwrap_err());
        assert!(error.contains("refused") && !error.contains("hush"), "{error}");
    }
}
