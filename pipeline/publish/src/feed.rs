//! Appends the keys of new objects to a stream in Redis. The web services wait for new entries, so
//! the page shows the progress of a job at once.
//!
//! If Redis is unavailable, the keys are lost. So the services also read S3 from time to time.

use std::time::Duration;

use anyhow::Context as _;
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use serde::Deserialize;
use tokio::sync::Mutex;
use vp_cloud::s3::ObjectStore;
use vp_config::keys::STATUS;
use vp_config::ports::{REDIS_NODE_PORT, REDIS_PORT};

/// The Redis stream. `web/service/feed.ts` reads it.
const STREAM: &str = "objects";
const MAX_ENTRIES: usize = 10_000;
/// The Redis slot that accepts writes (`roles/redis`).
const PRIMARY: &str = "redis-1";
/// On Kubernetes, each node with this role forwards to the primary.
const PROXY: &str = "kube-proxy-";
/// Short, because later events wait. Redis normally answers in less than a millisecond.
const PATIENCE: Duration = Duration::from_millis(500);

/// The cluster's status, which the leader writes (docs/reference/storage.md).
#[derive(Deserialize)]
struct Status {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    address: String,
    slots: Vec<Slot>,
}

#[derive(Deserialize)]
struct Slot {
    name: String,
    healthy: bool,
}

impl Status {
    /// Where Redis accepts writes, `address:port`.
    fn primary(&self) -> Option<String> {
        let of_node = |node: &Node| {
            let port = node.slots.iter().filter(|slot| slot.healthy).find_map(|slot| {
                let on_kubernetes = slot.name.starts_with(PROXY).then_some(REDIS_NODE_PORT);
                on_kubernetes.or((slot.name == PRIMARY).then_some(REDIS_PORT))
            });
            Some(format!("{}:{}", node.address, port?))
        };
        self.nodes.iter().find_map(of_node)
    }
}

pub struct Feed {
    store: ObjectStore,
    cluster_bucket: String,
    password: String,
    connection: Mutex<Option<MultiplexedConnection>>,
}

impl Feed {
    pub fn new(store: ObjectStore, cluster_bucket: String, password: String) -> Self {
        Self { store, cluster_bucket, password, connection: Mutex::default() }
    }

    pub async fn append(&self, keys: &[String]) -> anyhow::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut kept = self.connection.lock().await;
        if let Some(connection) = kept.as_mut()
            && add(connection, keys).await.is_ok()
        {
            return Ok(());
        }
        // This is the first event, or the primary has moved.
        *kept = None;
        let mut connection = self.connect().await?;
        add(&mut connection, keys).await?;
        *kept = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<MultiplexedConnection> {
        let status: Option<Status> = self.store.read(&self.cluster_bucket, STATUS).await?;
        let primary = status.and_then(|status| status.primary()).context("no node has Redis")?;
        let client = redis::Client::open(format!("redis://default:{}@{primary}", self.password))?;
        let config = AsyncConnectionConfig::new();
        let config = config.set_connection_timeout(Some(PATIENCE));
        let config = config.set_response_timeout(Some(PATIENCE));
        Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
    }
}

async fn add(connection: &mut MultiplexedConnection, keys: &[String]) -> redis::RedisResult<()> {
    let mut commands = redis::pipe();
    for key in keys {
        commands.cmd("XADD").arg(STREAM).arg("MAXLEN").arg("~").arg(MAX_ENTRIES);
        commands.arg("*").arg("key").arg(key);
    }
    commands.exec_async(connection).await
}
