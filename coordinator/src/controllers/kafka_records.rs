//! Reads Kafka's records in ZooKeeper (live brokers, replicas of each partition) and writes
//! reassignments for its controller. `vp_cluster::ensembles::kafka` decides what moves where.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use futures::FutureExt;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use tokio::task::unconstrained;
use vp_cluster::{ObservedKafka, ObservedPartition, ensembles::kafka::Reassignment};
use zookeeper_client::{AddWatchMode, Client, CreateMode, Error, EventType, PersistentWatcher};

use super::acls::for_kafka;

/// This holds a reassignment until Kafka's controller has finished it.
const REASSIGNMENT: &str = "/admin/reassign_partitions";
/// The brokers' default (`roles/kafka/server.properties.j2`).
const MIN_IN_SYNC: usize = 2;
const THROTTLED_REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const THROTTLED_RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

#[derive(Deserialize)]
struct Broker {
    host: Option<String>,
    #[serde(default)]
    endpoints: Vec<String>,
}

impl Broker {
    fn address(self) -> Option<String> {
        let host =
            |endpoint: &String| Some(endpoint.split("://").nth(1)?.rsplit_once(':')?.0.to_owned());
        self.endpoints.first().and_then(host).or(self.host)
    }
}

#[derive(Deserialize)]
struct Topic {
    partitions: BTreeMap<String, Vec<u32>>,
}

#[derive(Deserialize)]
struct Partition {
    leader: i32,
    isr: Vec<u32>,
}

/// An entity's dynamic configuration.
#[derive(Default, Serialize, Deserialize)]
struct Config {
    version: u32,
    #[serde(default)]
    config: BTreeMap<String, String>,
}

impl Config {
    fn min_in_sync(&self) -> usize {
        self.config
            .get("min.insync.replicas")
            .and_then(|text| text.parse().ok())
            .unwrap_or(MIN_IN_SYNC)
    }
}

#[derive(Clone)]
pub struct Records {
    pub observed: ObservedKafka,
    /// Topics that are still throttled by an earlier reassignment.
    pub throttled_topics: Vec<String>,
}

/// Keeps the records until ZooKeeper reports a change, because reading them takes a request for
/// each partition.
#[derive(Default)]
pub struct Cache {
    watcher: Option<PersistentWatcher>,
    records: Option<Records>,
}

impl Cache {
    /// The records are at least as new as the client's last answer, because ZooKeeper sends a
    /// change's event before any later answer. After an error, use a new client and a new cache.
    pub async fn read(&mut self, client: &Client) -> anyhow::Result<Records> {
        let watcher = match &mut self.watcher {
            Some(watcher) => watcher,
            none => none.insert(client.watch("/", AddWatchMode::PersistentRecursive).await?),
        };

        while let Some(event) = unconstrained(watcher.changed()).now_or_never() {
            // zookeeper-client 0.11.2 does not restore a persistent watch when it reconnects, so
            // the records would never be read again.
            ensure!(event.event_type != EventType::Session, "the connection was interrupted");
            self.records = None;
        }

        match &mut self.records {
            Some(records) => Ok(records.clone()),
            none => Ok(none.insert(read_all(client).await?).clone()),
        }
    }
}

async fn read_all(client: &Client) -> anyhow::Result<Records> {
    let mut kafka = ObservedKafka {
        reassigning: client.check_stat(REASSIGNMENT).await?.is_some(),
        ..ObservedKafka::default()
    };
    for id in list_children(client, "/brokers/ids").await? {
        let Some(broker) = read::<Broker>(client, &format!("/brokers/ids/{id}")).await? else {
            continue;
        };
        if let (Ok(id), Some(address)) = (id.parse(), broker.address()) {
            kafka.registered.insert(id, address);
        }
    }
    let mut throttled_topics = Vec::new();
    for topic in list_children(client, "/brokers/topics").await? {
        let Some(wanted) = read::<Topic>(client, &format!("/brokers/topics/{topic}")).await? else {
            continue;
        };
        let config =
            read::<Config>(client, &format!("/config/topics/{topic}")).await?.unwrap_or_default();
        for (partition, replicas) in wanted.partitions {
            let path = format!("/brokers/topics/{topic}/partitions/{partition}/state");
            let Some(live) = read::<Partition>(client, &path).await? else { continue };
            let Ok(number) = partition.parse() else { continue };
            count(&mut kafka, &live, &replicas, config.min_in_sync());
            kafka
                .partitions
                .insert((topic.clone(), number), ObservedPartition { replicas, in_sync: live.isr });
        }
        if THROTTLED_REPLICAS.iter().any(|key| config.config.contains_key(*key)) {
            throttled_topics.push(topic);
        }
    }
    Ok(Records { observed: kafka, throttled_topics })
}

fn count(kafka: &mut ObservedKafka, live: &Partition, replicas: &[u32], min_in_sync: usize) {
    kafka.offline += usize::from(live.leader < 0);
    kafka.under_replicated += usize::from(live.isr.len() < replicas.len());
    kafka.at_min_in_sync += usize::from(live.isr.len() <= min_in_sync.min(replicas.len()));
    kafka.in_sync.extend(&live.isr);
}

/// Asks Kafka's controller to move partitions. The throttle is set first, so that nothing moves
/// without it.
pub async fn reassign(client: &Client, step: &Reassignment) -> anyhow::Result<()> {
    let brokers: BTreeSet<String> =
        list_children(client, "/brokers/ids").await?.into_iter().collect();
    let rate = step.throttle_bytes_per_s.to_string();
    for broker in brokers {
        configure(client, "brokers", &broker, |config| {
            config.extend(THROTTLED_RATES.map(|key| (key.to_owned(), rate.clone())));
        })
        .await?;
    }
    let topics: BTreeSet<&String> = step.partitions.keys().map(|(topic, _)| topic).collect();
    for topic in topics {
        configure(client, "topics", topic, |config| {
            config.extend(THROTTLED_REPLICAS.map(|key| (key.to_owned(), "*".to_owned())));
        })
        .await?;
    }
    client
        .create(REASSIGNMENT, &encode_reassignment(step), &for_kafka(CreateMode::Persistent))
        .await?;
    Ok(())
}

/// Uses the format of `kafka-reassign-partitions`.
fn encode_reassignment(step: &Reassignment) -> Vec<u8> {
    let partitions: Vec<_> = step
        .partitions
        .iter()
        .map(|((topic, partition), replicas)| {
            json!({"topic": topic, "partition": partition, "replicas": replicas})
        })
        .collect();
    json!({"version": 1, "partitions": partitions}).to_string().into_bytes()
}

/// Removes the throttle after a reassignment, because replicas that catch up after an ordinary
/// restart must not be throttled.
pub async fn lift_throttle(client: &Client, topics: &[String]) -> anyhow::Result<()> {
    for topic in topics {
        configure(client, "topics", topic, |config| {
            config.retain(|key, _| !THROTTLED_REPLICAS.contains(&key.as_str()))
        })
        .await?;
    }
    Ok(())
}

/// Changes an entity's dynamic configuration and notifies the brokers, as Kafka's own tools do. A
/// configuration that cannot be parsed is not overwritten.
async fn configure(
    client: &Client,
    kind: &str,
    name: &str,
    change: impl FnOnce(&mut BTreeMap<String, String>),
) -> anyhow::Result<()> {
    let path = format!("/config/{kind}/{name}");
    let (known, version) = match client.get_data(&path).await {
        Ok((record, stat)) => (
            parse::<Config>(&record)
                .with_context(|| format!("{path} in ZooKeeper is not a Kafka configuration"))?,
            Some(stat.version),
        ),
        Err(Error::NoNode) => (Config::default(), None),
        Err(error) => return Err(error.into()),
    };
    let mut config = Config { version: 1, ..known };
    let before = config.config.clone();
    change(&mut config.config);
    if config.config == before {
        return Ok(());
    }
    let body = serde_json::to_vec(&config)?;
    match version {
        Some(_) => drop(client.set_data(&path, &body, version).await?),
        None => drop(client.create(&path, &body, &for_kafka(CreateMode::Persistent)).await?),
    }
    let notice = json!({"version": 2, "entity_path": format!("{kind}/{name}")}).to_string();
    let sequential = for_kafka(CreateMode::PersistentSequential);
    client.create("/config/changes/config_change_", notice.as_bytes(), &sequential).await?;
    Ok(())
}

async fn list_children(client: &Client, path: &str) -> anyhow::Result<Vec<String>> {
    match client.list_children(path).await {
        Ok(names) => Ok(names),
        Err(Error::NoNode) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

async fn read<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<Option<T>> {
    match client.get_data(path).await {
        Ok((data, _)) => Ok(parse(&data)),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// A compromised broker can write anything there, so records that cannot be parsed are skipped.
fn parse<T: DeserializeOwned>(record: &[u8]) -> Option<T> {
    serde_json::from_slice(record).ok()
}

/// Whether a record parses as one of the known kinds: a broker, a topic's or a partition's
/// replicas, or an entity's configuration.
pub fn is_known_record(record: &[u8]) -> bool {
    let broker = parse::<Broker>(record).and_then(Broker::address).is_some();
    let config = parse::<Config>(record).map(|config| config.min_in_sync()).is_some();
    let copies = parse::<Topic>(record).is_some() || parse::<Partition>(record).is_some();
    broker || config || copies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_counts_as_kafkas_own_metrics_count_it() {
        // The counts are of partitions that are offline, under-replicated and at their minimum.
        for (leader, isr, replicas, min, counted) in [
            (1, vec![1, 2, 3], vec![1, 2, 3], 2, (0, 0, 0)),
            (1, vec![1, 2], vec![1, 2, 3], 2, (0, 1, 1)),
            (-1, vec![1], vec![1, 2, 3], 2, (1, 1, 1)),
            (1, vec![1], vec![1], 2, (0, 0, 1)),
            (1, vec![1, 2], vec![1, 2], 1, (0, 0, 0)),
        ] {
            let mut kafka = ObservedKafka::default();
            count(&mut kafka, &Partition { leader, isr: isr.clone() }, &replicas, min);
            assert_eq!(
                (kafka.offline, kafka.under_replicated, kafka.at_min_in_sync),
                counted,
                "{isr:?} of {replicas:?}"
            );
        }
    }

    #[test]
    fn a_reassignment_is_written_as_kafkas_tool_writes_it() {
        let step = Reassignment {
            partitions: [(("jobs".to_owned(), 4), vec![1, 2, 1001])].into(),
            throttle_bytes_per_s: 1,
        };
        let text = String::from_utf8(encode_reassignment(&step)).unwrap();
        assert_eq!(
            text,
            r#"{"partitions":[{"partition":4,"replicas":[1,2,1001],"topic":"jobs"}],"version":1}"#
        );
    }

    #[test]
    fn a_topics_own_minimum_wins_over_the_brokers_default() {
        let config = |text: &str| serde_json::from_str::<Config>(text).unwrap().min_in_sync();
        assert_eq!(config(r#"{"version":1,"config":{"min.insync.replicas":"1"}}"#), 1);
        assert_eq!(config(r#"{"version":1,"config":{}}"#), MIN_IN_SYNC);
    }
}
