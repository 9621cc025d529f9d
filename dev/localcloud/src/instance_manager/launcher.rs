//! Additional endpoints of the control API for the instance manager
//! (dev/localcloud/aws/instance_manager_api.py).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;
use vp_aws::ec2::GROUP_TAG;

/// Directory in the state directory with the files of every image that has no directory of its own.
pub const DEFAULT_IMAGE: &str = "images/default";

/// An instance as the control API lists it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Listed {
    pub id: String,
    /// `pending`, `running`, `shutting-down`, `terminated`, `stopped`.
    pub state: String,
    pub image: String,
    #[serde(rename = "type")]
    pub instance_type: String,
    pub zone: String,
    pub address: String,
    /// User data, base64.
    pub user_data: String,
    pub tags: BTreeMap<String, String>,
    /// Ids of attached volumes, without the root device.
    pub volumes: Vec<String>,
    /// Metadata that change while the instance runs: path below `/latest/` → content.
    pub notices: BTreeMap<String, String>,
    /// The keys of its role, with the names that the metadata service gives them.
    pub keys: BTreeMap<String, String>,
    /// The time to live of the metadata service's packets. With 1 they reach no pod.
    pub hop_limit: u32,
    /// Its security groups, as a script for nft.
    pub firewall: Option<String>,
}

impl Listed {
    /// The files of its image. The control API registers images without content.
    pub fn image_directory(&self, state: &Path) -> PathBuf {
        let own = state.join("images").join(&self.image);
        if own.exists() { own } else { state.join(DEFAULT_IMAGE) }
    }
}

#[derive(Deserialize)]
struct Answer {
    instances: Vec<Listed>,
}

/// A client of the launcher's own endpoints.
#[derive(Debug, Clone)]
pub struct Launcher {
    client: reqwest::Client,
    endpoint: String,
}

impl Launcher {
    /// For the control API at `endpoint`, e.g. `http://127.20.0.2:5000`.
    pub fn new(endpoint: &str) -> Self {
        let client = vp_pki::http::client_builder()
            .no_proxy()
            .timeout(Duration::from_secs(10))
            .build()
            .unwrap_or_default();
        Self { client, endpoint: endpoint.to_owned() }
    }

    /// Every instance that the control API remembers.
    pub async fn instances(&self) -> anyhow::Result<Vec<Listed>> {
        let request = self.client.get(format!("{}/_instance_manager/instances", self.endpoint));
        let answer = request.send().await?.error_for_status()?;
        Ok(answer.json::<Answer>().await.context("the list of instances")?.instances)
    }

    /// The addresses of the running instances of Auto Scaling groups.
    pub async fn addresses(&self, groups: &[String]) -> anyhow::Result<Vec<String>> {
        let mut listed = self.instances().await?;
        let is_member = |one: &Listed| one.tags.get(GROUP_TAG).is_some_and(|g| groups.contains(g));
        listed.retain(|one| one.state == "running" && is_member(one));
        Ok(listed.into_iter().map(|one| one.address).collect())
    }

    /// Gives an instance a spot notice. The control API terminates it `after` this time.
    pub async fn interrupt(&self, instance: &str, after: Duration) -> anyhow::Result<()> {
        let endpoint = &self.endpoint;
        let seconds = after.as_secs();
        let url =
            format!("{endpoint}/_instance_manager/instances/{instance}/spot?seconds={seconds}");
        self.client.post(url).send().await?.error_for_status()?;
        Ok(())
    }

    /// Confirms that no process of the instance is left. Then the control API shows it as
    /// terminated.
    pub async fn confirm_terminated(&self, instance: &str) -> anyhow::Result<()> {
        let url = format!("{}/_instance_manager/instances/{instance}/terminated", self.endpoint);
        self.client.post(url).send().await?.error_for_status()?;
        Ok(())
    }
}
