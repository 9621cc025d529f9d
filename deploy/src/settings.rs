//! The settings of a cluster, and their translation to and from the template's parameters.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use vp_aws::ec2::Launch;
use vp_cluster::GroupSpec;
use vp_cluster::instance_types::MAX_WORKER_TYPES;
use vp_common::role::Group;
use vp_common::user_data::{self, AutoScalingGroup, Coordinator, GroupFile, SpecFile, UserData};
use vp_jobs::location::BatchAccess;

use crate::batch_access;
use crate::concurrency::Concurrency;
use crate::error::DeployError;
use crate::names::{Names, ZONES};
use crate::template::MAX_OPERATOR_NETWORKS;
use crate::trust::Trust;

/// The groups of instances, in the order in which a new version reaches them.
pub const GROUPS: [&str; 3] = ["coordinators", "core", "workers"];

/// The instance type and image of each of [`GROUPS`].
pub type Launches = BTreeMap<&'static str, Launch>;

/// The default of the parameter `ExistingRole`.
const NO_ROLE: &str = "none";

const PIPELINE_ROLES: &str = "roles:
  zookeeper: {min: 3, pref: 3, max: 5}
  kafka: {min: 3, pref: 3}
  spark-master: {pref: 2}
  spark-worker: {}
  driver: {pref: 1}
";

/// Without Kubernetes, the web app and Redis are ordinary roles.
const WEB_ROLES: &str = "  web: {pref: 2}\n  redis: {pref: 2}\n";

/// Kubernetes runs the web app. etcd has a fixed size, because a lower `pref` would not remove
/// members from it.
const KUBERNETES_ROLES: &str = "  etcd: {min: 3, pref: 3, max: 3}
  kube-apiserver: {pref: 2, max: 250}
  kube-controller-manager: {pref: 2, max: 250}
  kube-scheduler: {pref: 2, max: 250}
  kube-addons: {pref: 1, max: 250}
  containerd: {}
  flannel: {}
  kubelet: {}
  kube-proxy: {}
";

const LIVE_ROLES: &str = "  live: {pref: 1, max: 1}\n";

/// Returns the YAML of a spec with the roles that a cluster has unless its operator names others.
pub fn default_roles(with_kubernetes: bool, with_live: bool) -> String {
    let web_roles = if with_kubernetes { KUBERNETES_ROLES } else { WEB_ROLES };
    let live_roles = if with_live { LIVE_ROLES } else { "" };
    [PIPELINE_ROLES, web_roles, live_roles].concat()
}

/// The size of one Auto Scaling group.
pub(crate) struct Capacity {
    pub group: String,
    pub desired: u32,
    pub max: u32,
}

/// Everything that determines the stack of a running cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackSettings {
    /// The first two bytes of all addresses.
    pub network: [u8; 2],
    pub zones: [String; ZONES as usize],
    /// The CIDR blocks that may reach the web app and the APIs, such as `192.0.2.1/32`.
    pub operators: Vec<String>,
    /// The ARN of a certificate, with which the web app is open to everybody over HTTPS.
    pub certificate: Option<String>,
    /// A name in that certificate, at which publishers reach live ingest.
    pub live_domain: Option<String>,
    /// The address that is subscribed to the alarms.
    pub alarm_email: Option<String>,
    /// The name of an IAM role that is used instead of the template's roles.
    pub role: Option<String>,
    /// The public key that may log in. Only new instances get a changed one.
    pub ssh_key: Option<String>,
    pub launches: Launches,
    /// The prefix of the Lambdas' zips in the cluster bucket.
    pub lambdas: String,
    pub concurrency: Concurrency,
    /// The spec at the first start. The one that runs is known only to the coordinators.
    pub spec: SpecFile,
    pub lease_ms: u64,
    /// The bytes of an upload up to this size travel through Kafka.
    pub kafka_max_mb: u64,
    pub batch_access: BatchAccess,
    /// The ARNs of the KMS keys that batches may use through S3.
    pub batch_kms_keys: Vec<String>,
    /// Where instances reach AWS.
    pub aws: user_data::Aws,
}

/// Returns the names of the parameters with the operators' networks.
fn operator_parameters() -> impl Iterator<Item = String> {
    (1..=MAX_OPERATOR_NETWORKS).map(|number| format!("Operators{number}"))
}

/// Returns the name of one of a group's parameters, such as `CoreImage`.
fn name_parameter(group: &str, suffix: &str) -> String {
    let (first, rest) = group.split_at_checked(1).unwrap_or_default();
    format!("{}{rest}{suffix}", first.to_uppercase())
}

/// Names the parameters for a group's types: `WorkersType`, `WorkersType2` and so on.
fn name_type_parameters(group: &str) -> Vec<String> {
    let mut names = vec![name_parameter(group, "Type")];
    if group == Group::Workers.as_str() {
        names.extend((2..=MAX_WORKER_TYPES).map(|number| format!("WorkersType{number}")));
    }
    names
}

/// Returns the parameters with a group's types and image. Those of unused types are empty.
pub(crate) fn to_launch_parameters(group: &str, launch: &Launch) -> Vec<(String, String)> {
    let types = launch.instance_types().chain(std::iter::repeat("")).map(str::to_owned);
    let image = (name_parameter(group, "Image"), launch.image.clone());
    name_type_parameters(group).into_iter().zip(types).chain([image]).collect()
}

/// Returns what each group launches, or `None` if the stack has only its buckets.
pub(crate) fn parse_launches(parameters: &BTreeMap<String, String>) -> Option<Launches> {
    if parameters.get("Running")? != "true" {
        return None;
    }
    let launch = |group: &'static str| {
        let keys = name_type_parameters(group);
        let mut types: Vec<_> =
            keys.iter().filter_map(|key| parameters.get(key).cloned()).collect();
        types.retain(|name| !name.is_empty());
        let image = parameters.get(&name_parameter(group, "Image"))?.clone();
        Some((group, Launch { instance_type: types.join(","), image }))
    };
    GROUPS.into_iter().map(launch).collect()
}

impl StackSettings {
    /// Reverses [`Self::to_parameters`].
    pub(crate) fn from_parameters(
        parameters: &BTreeMap<String, String>,
    ) -> Result<Self, DeployError> {
        let value = |key: &str| parameters.get(key).cloned().unwrap_or_default();
        let user_data: UserData =
            vp_common::parse_yaml(&format!("run: agent\n{}", value("UserData"))).map_err(
                |reason| DeployError::Unusable { what: "the stack's UserData".into(), reason },
            )?;
        let [first, second, ..] = user_data
            .coordinators
            .first()
            .map_or([0; 4], |coordinator| coordinator.address.octets());

        Ok(Self {
            network: [first, second],
            zones: ["Zone1", "Zone2", "Zone3"].map(value),
            operators: operator_parameters()
                .map(|key| value(&key))
                .filter(|cidr| !cidr.is_empty())
                .collect(),
            certificate: Some(value("Certificate")).filter(|arn| !arn.is_empty()),
            live_domain: Some(value("LiveDomain")).filter(|domain| !domain.is_empty()),
            alarm_email: Some(value("AlarmEmail")).filter(|address| !address.is_empty()),
            role: Some(value("ExistingRole")).filter(|name| name != NO_ROLE),
            ssh_key: user_data.ssh_key,
            launches: parse_launches(parameters).unwrap_or_default(),
            lambdas: value("LambdaZips"),
            concurrency: Concurrency::from_parameters(parameters).unwrap_or(Concurrency::MIN),
            spec: user_data.spec,
            lease_ms: user_data.lease_ms,
            kafka_max_mb: value("KafkaMaxMb").parse().unwrap_or_default(),
            batch_access: batch_access::from_parameters(parameters),
            batch_kms_keys: batch_access::name_kms_key_parameters()
                .map(|key| value(&key))
                .filter(|arn| !arn.is_empty())
                .collect(),
            aws: user_data.aws,
        })
    }

    /// Whether the cluster takes live streams.
    pub fn has_live(&self) -> bool {
        self.spec.roles.contains_key("live")
    }

    /// Returns these settings without what a running cluster must get in order. `spot` is not held
    /// back, so that the workers that a rollout launches are already of the right kind.
    #[must_use]
    pub fn hold_back(&self, current: Self) -> Self {
        let Self { launches, lambdas, mut spec, .. } = current;
        if let Some(workers) = spec.groups.get_mut(Group::Workers.as_str()) {
            workers.spot = self.group(Group::Workers).spot;
        }
        Self { launches, lambdas, spec, ..self.clone() }
    }

    /// Returns the fixed address of the coordinator in a zone. Zones are counted from 1.
    pub fn coordinator_address([first, second]: [u8; 2], zone: u8) -> Ipv4Addr {
        Ipv4Addr::new(first, second, zone, 10)
    }

    pub(crate) fn to_parameters(
        &self,
        names: &Names,
        trust: &Trust,
    ) -> Result<BTreeMap<String, String>, DeployError> {
        let workers = self.group(Group::Workers);
        let values = [
            ("Running", true.to_string()),
            ("Network", format!("{}.{}", self.network[0], self.network[1])),
            ("Certificate", self.certificate.clone().unwrap_or_default()),
            ("AlarmEmail", self.alarm_email.clone().unwrap_or_default()),
            ("ExistingRole", self.role.as_deref().unwrap_or(NO_ROLE).to_owned()),
            ("Ssh", self.ssh_key.is_some().to_string()),
            ("Live", self.has_live().to_string()),
            ("LiveDomain", self.live_domain.clone().unwrap_or_default()),
            ("WorkersSpot", workers.spot.to_string()),
            ("UserData", self.render_user_data(names, trust)?),
            ("LambdaZips", self.lambdas.clone()),
            ("KafkaMaxMb", self.kafka_max_mb.to_string()),
            ("KafkaPassword", trust.sealing_key.derive_password("kafka_producer")),
            ("RedisPassword", trust.redis_password()),
        ];

        let mut parameters = BTreeMap::from(values.map(|(key, value)| (key.to_owned(), value)));
        for (index, key) in operator_parameters().enumerate() {
            parameters.insert(key, self.operators.get(index).cloned().unwrap_or_default());
        }
        parameters
            .extend((1..).zip(&self.zones).map(|(n, zone)| (format!("Zone{n}"), zone.clone())));
        for (group, launch) in &self.launches {
            parameters.extend(to_launch_parameters(group, launch));
        }
        parameters.extend(self.concurrency.to_parameters());
        parameters.extend(batch_access::to_parameters(&self.batch_access));
        for (index, key) in batch_access::name_kms_key_parameters().enumerate() {
            parameters.insert(key, self.batch_kms_keys.get(index).cloned().unwrap_or_default());
        }
        Ok(parameters)
    }

    /// Returns the sizes of the node groups at the first start. Each maximum has room for the
    /// successors of nodes that leave.
    pub(crate) fn initial_capacities(&self, names: &Names) -> Vec<Capacity> {
        let mut capacities = Vec::new();
        let core_per_zone = spread_over_zones(self.group(Group::Core).min);
        for (group, desired) in names.core_groups().into_iter().zip(core_per_zone) {
            capacities.push(Capacity { group, desired, max: desired + 1 });
        }

        let GroupFile { min, max, .. } = self.group(Group::Workers);
        let max = max + GroupSpec::EXTRA_INSTANCES;
        capacities.push(Capacity { group: names.workers_group(), desired: min, max });
        capacities
    }

    fn group(&self, group: Group) -> GroupFile {
        self.spec.groups.get(group.as_str()).cloned().unwrap_or_default()
    }

    /// Renders the instances' user data as YAML. Each launch template adds `run` and `coordinator`.
    fn render_user_data(&self, names: &Names, trust: &Trust) -> Result<String, DeployError> {
        let coordinators = (1..).zip(names.coordinator_groups()).zip(&self.zones);
        let coordinators = coordinators.map(|((number, group), zone)| Coordinator {
            id: u32::from(number),
            address: Self::coordinator_address(self.network, number),
            zone: zone.clone(),
            group,
        });

        let user_data = UserData {
            cluster: names.cluster.clone(),
            run: String::new(),
            groups: list_auto_scaling_groups(names, &self.zones),
            coordinators: coordinators.collect(),
            coordinator: None,
            alarms: None,
            lease_ms: self.lease_ms,
            aws: self.aws.clone(),
            buckets: names.buckets(),
            trust: user_data::Trust::new(
                trust.authority.hash().to_string(),
                trust.authority.hashes().get(1).map(ToString::to_string),
            ),
            ssh_key: self.ssh_key.clone(),
            spec: self.spec.clone(),
        };
        serde_saphyr::to_string(&user_data)
            .map_err(|error| DeployError::unusable("user data", &error))
    }
}

/// Lists the Auto Scaling groups of the nodes: one in each zone for `core`, and one for `workers`.
pub(crate) fn list_auto_scaling_groups(names: &Names, zones: &[String]) -> Vec<AutoScalingGroup> {
    let core = names.core_groups().into_iter().zip(zones.iter().cloned());
    let mut groups: Vec<_> = core
        .map(|(name, zone)| AutoScalingGroup { name, group: Group::Core, zone: Some(zone) })
        .collect();

    let name = names.workers_group();
    groups.push(AutoScalingGroup { name, group: Group::Workers, zone: None });
    groups
}

/// Returns how many of `size` instances each zone gets. The first zones get the remainder.
fn spread_over_zones(size: u32) -> impl Iterator<Item = u32> {
    let zones = u32::from(ZONES);
    (0..zones).map(move |zone| size / zones + u32::from(zone < size % zones))
}

#[cfg(test)]
mod tests {
    use vp_pki::{Authority, SealingKey};

    use super::*;

    #[test]
    fn the_first_zones_get_the_remainder() {
        assert_eq!(spread_over_zones(5).collect::<Vec<_>>(), [2, 2, 1]);
        assert_eq!(spread_over_zones(1).collect::<Vec<_>>(), [1, 0, 0]);
    }

    fn build_settings() -> StackSettings {
        let config =
            crate::Config::parse("groups: {workers: {type: [c.large, a.large, b.large]}}").unwrap();
        StackSettings {
            network: [10, 20],
            zones: ["a", "b", "c"].map(|letter| format!("eu-west-1{letter}")),
            operators: vec!["192.0.2.1/32".into(), "198.51.100.0/24".into()],
            certificate: None,
            live_domain: Some("live.example.org".into()),
            alarm_email: Some("ops@example.org".into()),
            role: None,
            // This is as long as an RSA key of 4096 bits.
            ssh_key: Some(format!("ssh-rsa {}", "A".repeat(716))),
            launches: config.launches("ami-1"),
            lambdas: "lambdas/1".into(),
            concurrency: Concurrency::from_cores(500),
            spec: vp_common::parse_yaml(&default_roles(true, true)).unwrap(),
            lease_ms: 15_000,
            kafka_max_mb: 256,
            batch_access: BatchAccess {
                sources: vec!["s3://archive".parse().unwrap(), "s3://site/in".parse().unwrap()],
                destinations: vec!["s3://site/video".parse().unwrap()],
            },
            batch_kms_keys: vec!["arn:aws:kms:eu-west-1:111111111111:key/a".into()],
            aws: vp_common::parse_yaml("region: eu-west-1").unwrap(),
        }
    }

    #[test]
    fn every_parameter_of_the_template_gets_a_value_and_none_has_the_sealing_key() {
        let cluster = "a".repeat(26);
        let names = Names { cluster, account: "1".repeat(12), region: "eu-west-1".into() };
        let settings = build_settings();
        let authority = Authority::create(&names.cluster).unwrap().advance_rotation().unwrap();
        let trust = Trust { authority, sealing_key: SealingKey::generate().unwrap() };
        let parameters = settings.to_parameters(&names, &trust).unwrap();

        let template: serde_json::Value =
            vp_common::parse_yaml(&crate::template::render().unwrap()).unwrap();
        let declared: BTreeMap<String, serde_json::Value> =
            serde_json::from_value(template["Parameters"].clone()).unwrap();
        assert_eq!(parameters.keys().collect::<Vec<_>>(), declared.keys().collect::<Vec<_>>());

        let key = trust.sealing_key.to_base64();
        // CloudFormation allows 4096 bytes for a parameter.
        assert!(parameters.values().all(|value| value.len() <= 4096 && !value.contains(&key)));
        assert_eq!(StackSettings::from_parameters(&parameters).unwrap(), settings);

        let with_workers = |keys: &str| {
            let config = crate::Config::parse(&format!("groups: {{workers: {{{keys}}}}}")).unwrap();
            StackSettings { spec: config.spec(), ..settings.clone() }
        };
        let interim = with_workers("spot: true, min: 1").hold_back(with_workers(""));
        assert_eq!(interim, with_workers("spot: true"));

        let text = format!("run: coordinator\ncoordinator: 2\n{}", parameters["UserData"]);
        let parsed: UserData = vp_common::parse_yaml(&text).unwrap();
        assert_eq!(parsed.coordinators[1].address.to_string(), "10.20.2.10");
        assert_eq!(parsed.trust.roots().count(), 2);
    }
}
