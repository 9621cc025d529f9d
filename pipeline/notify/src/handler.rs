//! Appends the keys of an S3 event to the stream, and follows the primary when it moves.

use std::time::Duration;

use anyhow::Context as _;
use aws_lambda_events::event::s3::S3Event;
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use serde::Deserialize;
use tokio::sync::Mutex;
use vp_cloud::s3::ObjectStore;
use vp_config::keys::STATUS;
use vp_config::ports::REDIS_PORT;

/// The Redis stream. `web/service/feed.ts` reads it.
const STREAM: &str = "objects";
const MAX_ENTRIES: usize = 10_000;
/// The Redis slot that accepts writes (`roles/redis`).
const PRIMARY: &str = "redis-1";
/// Short, because later events wait. Redis normally answers in less than a millisecond.
const PATIENCE: Duration = Duration::from_millis(500);

/// The cluster's status, which the leader writes (docs/contracts.md §5).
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
}

pub struct Notify {
    store: ObjectStore,
    cluster_bucket: String,
    connection: Mutex<Option<MultiplexedConnection>>,
}

impl Notify {
    pub fn new(store: ObjectStore, cluster_bucket: String) -> Self {
        Self { store, cluster_bucket, connection: Mutex::default() }
    }

    pub async fn handle(&self, event: S3Event) -> Result<(), lambda_runtime::Error> {
        for record in event.records {
            let encoded = record.s3.object.key.unwrap_or_default();
            let Some(key) = vp_jobs::event::decode_key(&encoded) else { continue };
            self.append(&key).await.map_err(|error| format!("{key}: {error:#}"))?;
        }
        Ok(())
    }

    async fn append(&self, key: &str) -> anyhow::Result<()> {
        let mut kept = self.connection.lock().await;
        if let Some(connection) = kept.as_mut()
            && add(connection, key).await.is_ok()
        {
            return Ok(());
        }
        // This is the first event, or the primary has moved.
        *kept = None;
        let mut connection = self.connect().await?;
        add(&mut connection, key).await?;
        *kept = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<MultiplexedConnection> {
        let url = match std::env::var("REDIS_URL") {
            Ok(url) => url,
            Err(_) => {
                let password = std::env::var("VP_REDIS_PASSWORD").context("VP_REDIS_PASSWORD")?;
                format!("redis://default:{password}@{}:{REDIS_PORT}", self.primary().await?)
            }
        };
        let client = redis::Client::open(url)?;
        let config = AsyncConnectionConfig::new();
        let config = config.set_connection_timeout(Some(PATIENCE));
        let config = config.set_response_timeout(Some(PATIENCE));
        Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
    }

    /// The address of the primary's node, if Redis is a role of this cluster.
    async fn primary(&self) -> anyhow::Result<String> {
        let (bytes, _) = self.store.get(&self.cluster_bucket, STATUS).await?;
        let status: Status = serde_json::from_slice(&bytes).context(STATUS)?;
        let holds = |node: &Node| node.slots.iter().any(|slot| slot.name == PRIMARY);
        let node = status.nodes.into_iter().find(holds);
        Ok(node.context("the Redis primary has no node")?.address)
    }
}

async fn add(connection: &mut MultiplexedConnection, key: &str) -> redis::RedisResult<()> {
    let mut command = redis::cmd("XADD");
    command.arg(STREAM).arg("MAXLEN").arg("~").arg(MAX_ENTRIES).arg("*").arg("key").arg(key);
    command.query_async(connection).await
}
