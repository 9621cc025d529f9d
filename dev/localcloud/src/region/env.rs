//! Environment variables with which other programs reach the region. Only the coordinators know
//! where ZooKeeper and the Spark masters run. So the variables list all core nodes, and clients try
//! one after another. The coordinators publish Kafka's brokers in an object in S3.

use vp_aws::Session;
use vp_aws::s3::ObjectStore;
use vp_common::ports::{
    KAFKA_PORT, KUBE_APISERVER_PORT, REDIS_NODE_PORT, REDIS_PORT, RTMP_PORT, SPARK_MASTER_PORT,
    SRT_PORT, ZOOKEEPER_PORT,
};
use vp_pki::Rank;
use vp_store::status::BrokerList;

use super::deploy;
use super::handle::Region;
use super::record::Record;
use crate::balancer::Forward;
use crate::instance_manager::launcher::Launcher;

/// Variables whose values change: brokers, ZooKeeper, Spark masters.
const MOVING: [&str; 3] = ["KAFKA_BOOTSTRAP_SERVERS", "ZOOKEEPER_CONNECT", "SPARK_MASTER_URL"];

impl Region {
    /// Environment variables with which AWS CLI, kcat, zkCli, spark-submit and vpctl reach the
    /// region.
    pub async fn env(&self) -> Vec<(String, String)> {
        let launcher = Launcher::new(&self.record.endpoint_url);
        let nodes =
            launcher.addresses(&self.record.names().core_groups()).await.unwrap_or_default();
        let each = |port: u16| {
            nodes.iter().map(|address| format!("{address}:{port}")).collect::<Vec<_>>().join(",")
        };
        let brokers = brokers(&self.record).await.unwrap_or_else(|| each(KAFKA_PORT));
        let masters = format!("spark://{}", each(SPARK_MASTER_PORT));
        let mut variables = fixed(self);
        variables.extend(for_redis(&self.record));
        variables.extend(for_logins(self));
        variables.extend(MOVING.into_iter().zip([brokers, each(ZOOKEEPER_PORT), masters]));
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Ports of services that run on Kubernetes, and of its API.
const KUBERNETES_PORTS: [(u16, u16); 2] =
    [(KUBE_APISERVER_PORT, KUBE_APISERVER_PORT), (REDIS_PORT, REDIS_NODE_PORT)];

/// Ports that the load balancer forwards: of live streams, and on machines those of Kubernetes.
pub(super) fn forwards(record: &Record) -> Vec<Forward> {
    let ports = KUBERNETES_PORTS.iter().filter(|_| record.machines);
    let tcp =
        |&(from, port)| Forward { listen: record.service_address(from), port, udp_port: None };
    let srt = Forward { udp_port: Some(SRT_PORT), ..tcp(&(SRT_PORT, RTMP_PORT)) };
    ports.chain(&[(RTMP_PORT, RTMP_PORT)]).map(tcp).chain([srt]).collect()
}

/// What a client of AWS needs.
pub(super) fn for_aws(record: &Record) -> Vec<(&'static str, String)> {
    vec![
        ("AWS_ENDPOINT_URL", record.endpoint_url.clone()),
        ("AWS_ENDPOINT_URL_S3", record.s3_endpoint_url.clone()),
        ("AWS_ACCESS_KEY_ID", record.access_key_id.clone()),
        ("AWS_SECRET_ACCESS_KEY", record.secret_access_key.clone()),
        ("AWS_REGION", record.aws_region.clone()),
    ]
}

/// The password of Redis, and its address if the load balancer serves it.
fn for_redis(record: &Record) -> Vec<(&'static str, String)> {
    let Some(password) = record.redis_password.clone() else { return Vec::new() };
    let url = format!("redis://default:{password}@{}", record.service_address(REDIS_PORT));
    let mut variables = vec![("VP_REDIS_PASSWORD", password)];
    variables.extend(record.machines.then_some(("REDIS_URL", url)));
    variables
}

/// The logins to Kafka and ZooKeeper, once a cluster is deployed.
fn for_logins(region: &Region) -> Vec<(&'static str, String)> {
    let Record { kafka_password: Some(kafka), zookeeper_password: Some(zookeeper), .. } =
        &region.record
    else {
        return Vec::new();
    };
    vec![
        ("KAFKA_ADMIN_PASSWORD", kafka.clone()),
        ("ZOOKEEPER_ADMIN_PASSWORD", zookeeper.clone()),
        ("KCAT_CONFIG", region.state.join(deploy::KCAT_CONFIG).display().to_string()),
        ("JAAS_CONFIG", region.state.join(deploy::JAAS_CONFIG).display().to_string()),
    ]
}

fn fixed(region: &Region) -> Vec<(&'static str, String)> {
    let mut variables = for_aws(&region.record);
    let buckets = region.record.names().buckets();
    variables.extend([
        ("VP_UPLOADS_BUCKET", buckets.uploads),
        ("VP_RESULTS_BUCKET", buckets.results),
        ("VP_CLUSTER_BUCKET", buckets.cluster),
        ("AWS_DEFAULT_REGION", region.record.aws_region.clone()),
        ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        // Spark's default, 1 GiB, does not fit on a small worker: the application would never
        // start.
        ("SPARK_EXECUTOR_MEMORY", "512m".to_owned()),
        ("SPARK_CONF_DIR", region.state.join(deploy::SPARK_DIRECTORY).display().to_string()),
        ("VP_COORDINATORS", region.record.coordinators.join(",")),
        ("VP_CERTIFICATE", region.operator(Rank::Admin).display().to_string()),
        ("VP_WEB_URL", region.page_url()),
        ("VP_WEB_USER", region.record.first_user.clone()),
        ("VP_WEB_PASSWORD", region.record.web_password.clone()),
        ("VP_STATE", region.state.display().to_string()),
    ]);
    variables
}

/// From the object that the leading coordinator publishes (docs/reference/storage.md).
async fn brokers(record: &Record) -> Option<String> {
    let store = ObjectStore::new(&Session::load(record.endpoints()).await);
    let BrokerList { brokers, .. } =
        store.read(&record.names().buckets().cluster, vp_common::keys::BROKERS).await.ok()??;
    (!brokers.is_empty()).then(|| brokers.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::{UpOptions, options};

    fn names() -> Vec<&'static str> {
        let mut options = UpOptions::new("dev", "/tmp/x".into());
        options.machines = Some("/tmp/image".into());
        let record = Record {
            redis_password: Some("p".into()),
            kafka_password: Some("k".into()),
            zookeeper_password: Some("z".into()),
            ..options::new_record(&options, 20)
        };
        let region = Region { record, state: options.state };
        let variables = [fixed(&region), for_redis(&region.record), for_logins(&region)];
        variables.into_iter().flatten().map(|(name, _)| name).chain(MOVING).collect()
    }

    #[test]
    fn every_variable_that_other_binaries_need_is_exported() {
        let names = names();
        let promised = "AWS_ENDPOINT_URL AWS_ENDPOINT_URL_S3 AWS_ACCESS_KEY_ID \
                        AWS_SECRET_ACCESS_KEY AWS_REGION KAFKA_BOOTSTRAP_SERVERS ZOOKEEPER_CONNECT \
                        SPARK_MASTER_URL VP_WEB_URL VP_WEB_USER VP_WEB_PASSWORD VP_UPLOADS_BUCKET \
                        VP_RESULTS_BUCKET VP_COORDINATORS";
        assert_eq!(
            promised.split_whitespace().filter(|name| !names.contains(name)).collect::<Vec<_>>(),
            Vec::<&str>::new()
        );
    }

    #[test]
    fn demo_and_benchmarks_unset_every_exported_variable() {
        let listed: Vec<&str> = include_str!("../../exported-variables.txt").lines().collect();
        for name in names() {
            assert!(listed.contains(&name), "exported-variables.txt lacks {name}");
        }
    }
}
