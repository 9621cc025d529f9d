//! What the region's stacks ask of its services. CloudFormation writes it to `deployed.json`
//! (dev/localcloud/aws/stacks/deployed.py).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use serde::Deserialize;
use tokio::sync::watch;

const READ_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deployed {
    pub lambdas: Vec<Lambda>,
    pub notifications: Vec<Notification>,
    pub buckets: Vec<Bucket>,
    pub targets: Vec<Targets>,
}

/// A Lambda.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lambda {
    /// `_HANDLER`. Also names its log.
    pub handler: String,
    /// The bucket of its zip.
    pub bucket: String,
    /// The key of its zip. For `lambdas/local/NAME.zip` the binary `vp-NAME` runs instead.
    pub code: String,
    pub environment: BTreeMap<String, String>,
    /// Variables with the keys of its role. Empty: it has the operator's.
    pub keys: BTreeMap<String, String>,
    pub timeout_s: u64,
    /// The size of its `/tmp`. Only a strict region has a limit, and only root can enforce it.
    pub disk_mib: Option<u64>,
    /// A Lambda without one is invoked directly.
    pub source: Option<EventSource>,
    /// Number of processes, each with one invocation at a time.
    pub concurrency: usize,
}

/// The queue whose messages invoke a Lambda.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventSource {
    /// The queue's URL.
    pub queue: String,
    pub batch_size: u8,
}

/// Each new object with this prefix and this suffix causes a message.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notification {
    pub bucket: String,
    pub prefix: String,
    pub suffix: String,
    /// The queue's URL.
    pub queue: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bucket {
    pub name: String,
    /// Incomplete multipart uploads of this age are aborted.
    pub abort_after_s: Option<u64>,
}

/// Where the load balancer sends requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Targets {
    /// Auto Scaling groups.
    pub groups: Vec<String>,
    pub port: u16,
    pub health_path: String,
    /// The CIDR blocks to which the load balancer's security group opens its listener.
    pub clients: Vec<String>,
    /// The load balancer gives up a response that is silent for so long.
    pub idle_timeout_s: u64,
}

impl Targets {
    /// Whether a client may send requests. Localhost always may, because in a region of processes
    /// it is the source of every connection that does not choose another.
    pub fn admits(&self, client: IpAddr) -> bool {
        let mut networks = self.clients.iter().filter_map(|cidr| cidr.parse::<IpNet>().ok());
        // `0.0.0.0/0` also stands for the clients of an IPv6 address that `--listen` names.
        client == Ipv4Addr::LOCALHOST
            || networks.any(|network| network.prefix_len() == 0 || network.contains(&client))
    }
}

/// Reads the file in `state` again and again, and sends each new content.
pub async fn follow(state: &Path, latest: watch::Sender<Deployed>) -> anyhow::Result<()> {
    loop {
        let read: Deployed = crate::read_json(&state.join("deployed.json"))?;
        if *latest.borrow() != read {
            latest.send_replace(read);
        }
        tokio::time::sleep(READ_EVERY).await;
    }
}
