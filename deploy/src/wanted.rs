//! What an operator wants, and the template's parameters for it. No I/O.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use vp_cloud::ec2::Launch;
use vp_config::role::Group;
use vp_config::user_data::{self, AutoScalingGroup, Coordinator, GroupFile, SpecFile, UserData};

use crate::{DeployError, Names, Trust, ZONES};

/// The groups of instances, in the order in which a new version reaches them.
pub const GROUPS: [&str; 3] = ["coordinators", "core", "workers"];

/// For each of [`GROUPS`].
pub type Launches = BTreeMap<&'static str, Launch>;

/// The default of the parameter `ExistingRole`.
const NO_ROLE: &str = "none";

const ROLES: &str = "roles:
  zookeeper: {min: 3, pref: 3, max: 5}
  kafka: {min: 3, pref: 3}
  spark-master: {pref: 2}
  spark-worker: {}
  driver: {pref: 1}
";

/// The web page without Kubernetes.
const PAGE: &str = "  web: {pref: 2}\n  redis: {pref: 2}\n";

/// Runs the page. A lower `pref` would not remove members from etcd (docs/roles/etcd.md, rule 5).
const KUBERNETES: &str = "  etcd: {min: 3, pref: 3, max: 3}
  kube-apiserver: {pref: 2, max: 250}
  kube-controller-manager: {pref: 2, max: 250}
  kube-scheduler: {pref: 2, max: 250}
  kube-addons: {pref: 1, max: 250}
  containerd: {}
  flannel: {}
  kubelet: {}
  kube-proxy: {}
";

const LIVE: &str = "  live: {pref: 1, max: 1}\n";

/// The YAML of a spec with the roles of a cluster whose operator names none.
pub fn default_roles(with_kubernetes: bool, with_live: bool) -> String {
    [ROLES, if with_kubernetes { KUBERNETES } else { PAGE }, if with_live { LIVE } else { "" }]
        .concat()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The first two bytes of all addresses.
    pub network: [u8; 2],
    pub zones: [String; ZONES as usize],
    /// The addresses that may reach the page and the APIs, e.g. `192.0.2.1/32`.
    pub operators: String,
    /// ARN of a certificate. With it the page is open to everybody, over HTTPS.
    pub certificate: Option<String>,
    /// Name of an IAM role that is used instead of the template's roles.
    pub role: Option<String>,
    /// The public key that may log in. Only new instances get a changed one.
    pub ssh_key: Option<String>,
    pub launches: Launches,
    /// Directory of the functions' zips in the cluster's bucket.
    pub functions: String,
    /// The spec at the first start.
    pub spec: SpecFile,
    pub lease_ms: u64,
    /// The bytes of an upload up to this size travel through Kafka.
    pub kafka_max_mb: u64,
    /// Where instances reach AWS.
    pub aws: user_data::Aws,
}

/// The names of the parameters with a group's type and image.
pub(crate) fn launch_parameters(group: &str) -> [String; 2] {
    let (first, rest) = group.split_at_checked(1).unwrap_or_default();
    ["Type", "Image"].map(|part| format!("{}{rest}{part}", first.to_uppercase()))
}

/// What each group launches with these parameters; `None`: the stack has no groups.
pub(crate) fn launches(parameters: &BTreeMap<String, String>) -> Option<Launches> {
    parameters.get("Running").filter(|value| *value == "true")?;
    let launch = |group: &'static str| {
        let [instance_type, image] = launch_parameters(group).map(|key| parameters.get(&key));
        Some((group, Launch { instance_type: instance_type?.clone(), image: image?.clone() }))
    };
    GROUPS.into_iter().map(launch).collect()
}

impl Wanted {
    /// The reverse of [`Self::parameters`].
    pub(crate) fn read(parameters: &BTreeMap<String, String>) -> Result<Self, DeployError> {
        let value = |key: &str| parameters.get(key).cloned().unwrap_or_default();
        let data: UserData =
            vp_config::parse_yaml(&format!("run: agent\n{}", value("UserData"))).map_err(
                |reason| DeployError::Unusable { what: "the stack's UserData".into(), reason },
            )?;
        let [first, second, ..] = data.coordinators.first().map_or([0; 4], |c| c.address.octets());
        Ok(Self {
            network: [first, second],
            zones: ["Zone1", "Zone2", "Zone3"].map(value),
            operators: value("Operators"),
            certificate: Some(value("Certificate")).filter(|arn| !arn.is_empty()),
            role: Some(value("ExistingRole")).filter(|name| name != NO_ROLE),
            ssh_key: data.ssh_key,
            launches: launches(parameters).unwrap_or_default(),
            functions: value("Functions"),
            spec: data.spec,
            lease_ms: data.lease_ms,
            kafka_max_mb: value("KafkaMaxMb").parse().unwrap_or_default(),
            aws: data.aws,
        })
    }

    /// Whether the cluster takes live streams.
    pub fn has_live(&self) -> bool {
        self.spec.roles.contains_key("live")
    }

    /// The spec as `vpctl apply` takes it.
    pub fn spec_yaml(&self) -> Result<String, DeployError> {
        serde_saphyr::to_string(&self.spec).map_err(|error| DeployError::unusable("spec", &error))
    }

    /// The fixed address of the coordinator in the zone with this number, from 1.
    pub fn coordinator_address([first, second]: [u8; 2], zone: u8) -> Ipv4Addr {
        Ipv4Addr::new(first, second, zone, 10)
    }

    pub(crate) fn parameters(
        &self,
        names: &Names,
        trust: &Trust,
    ) -> Result<BTreeMap<String, String>, DeployError> {
        let workers = self.group(Group::Workers);
        let plain = [
            ("Running", true.to_string()),
            ("Network", format!("{}.{}", self.network[0], self.network[1])),
            ("Operators", self.operators.clone()),
            ("Certificate", self.certificate.clone().unwrap_or_default()),
            ("ExistingRole", self.role.as_deref().unwrap_or(NO_ROLE).to_owned()),
            ("Ssh", self.ssh_key.is_some().to_string()),
            ("Live", self.has_live().to_string()),
            ("WorkersSpot", workers.spot.to_string()),
            ("UserData", self.user_data(names, trust)?),
            ("Functions", self.functions.clone()),
            ("KafkaMaxMb", self.kafka_max_mb.to_string()),
            ("RedisPassword", trust.redis_password()),
        ];
        let mut all = BTreeMap::from(plain.map(|(key, value)| (key.to_owned(), value)));
        all.extend((1..).zip(&self.zones).map(|(n, zone)| (format!("Zone{n}"), zone.clone())));
        for (group, Launch { instance_type, image }) in self.launches.clone() {
            all.extend(launch_parameters(group).into_iter().zip([instance_type, image]));
        }
        Ok(all)
    }

    /// Each Auto Scaling group of nodes with its capacity and its limit at the first start. One
    /// more instance may start while a node leaves.
    pub(crate) fn first_capacities(&self, names: &Names) -> Vec<(String, u32, u32)> {
        let core = self.group(Group::Core);
        let workers = self.group(Group::Workers);
        let of_core = names.core_groups().into_iter().zip(shares(core.min));
        let of_core = of_core.map(|(name, share)| (name, share, share + 1));
        of_core.chain([(names.workers_group(), workers.min, workers.max + 1)]).collect()
    }

    fn group(&self, group: Group) -> GroupFile {
        self.spec.groups.get(group.as_str()).cloned().unwrap_or_default()
    }

    /// Without `run` and `coordinator`, which each launch template adds.
    fn user_data(&self, names: &Names, trust: &Trust) -> Result<String, DeployError> {
        let coordinators = (1..).zip(names.coordinator_groups()).zip(&self.zones);
        let coordinators = coordinators.map(|((number, group), zone)| Coordinator {
            id: u32::from(number),
            address: Self::coordinator_address(self.network, number),
            zone: zone.clone(),
            group,
        });
        let core = names.core_groups().into_iter().zip(self.zones.clone());
        let core = core.map(|(name, zone)| (name, Group::Core, Some(zone)));
        let groups = core.chain([(names.workers_group(), Group::Workers, None)]);
        let data = UserData {
            cluster: names.cluster.clone(),
            run: String::new(),
            groups: groups
                .map(|(name, group, zone)| AutoScalingGroup { name, group, zone })
                .collect(),
            coordinators: coordinators.collect(),
            coordinator: None,
            lease_ms: self.lease_ms,
            aws: self.aws.clone(),
            buckets: names.buckets(),
            trust: user_data::Trust::new(trust.authority.hash().to_string()),
            ssh_key: self.ssh_key.clone(),
            spec: self.spec.clone(),
        };
        serde_saphyr::to_string(&data).map_err(|error| DeployError::unusable("user data", &error))
    }
}

/// How many of `size` instances each zone gets. The first zones get the remainder.
fn shares(size: u32) -> impl Iterator<Item = u32> {
    let zones = u32::from(ZONES);
    (0..zones).map(move |zone| size / zones + u32::from(zone < size % zones))
}

#[cfg(test)]
mod tests {
    use vp_trust::{Authority, SealingKey};

    use super::*;

    #[test]
    fn the_first_zones_get_the_remainder() {
        assert_eq!(shares(5).collect::<Vec<_>>(), [2, 2, 1]);
        assert_eq!(shares(1).collect::<Vec<_>>(), [1, 0, 0]);
    }

    #[test]
    fn every_parameter_of_the_template_gets_a_value_and_none_has_the_sealing_key() {
        let cluster = "a".repeat(26);
        let names = Names { cluster, account: "1".repeat(12), region: "eu-west-1".into() };
        let launch = Launch { instance_type: "t3.small".into(), image: "ami-1".into() };
        let wanted = Wanted {
            network: [10, 20],
            zones: ["a", "b", "c"].map(|letter| format!("eu-west-1{letter}")),
            operators: "192.0.2.1/32".into(),
            certificate: None,
            role: None,
            // As long as an RSA key of 4096 bits.
            ssh_key: Some(format!("ssh-rsa {}", "A".repeat(716))),
            launches: GROUPS.map(|group| (group, launch.clone())).into(),
            functions: "functions/1".into(),
            spec: vp_config::parse_yaml(&default_roles(true, true)).unwrap(),
            lease_ms: 15_000,
            kafka_max_mb: 256,
            aws: vp_config::parse_yaml("region: eu-west-1").unwrap(),
        };
        let authority = Authority::create(&names.cluster).unwrap();
        let trust = Trust { authority, sealing_key: SealingKey::generate().unwrap() };
        let parameters = wanted.parameters(&names, &trust).unwrap();

        let after = crate::stack::TEMPLATE.split_once("\nParameters:\n").unwrap().1;
        let declared: BTreeMap<String, serde_json::Value> =
            vp_config::parse_yaml(after.split_once("\n\n").unwrap().0).unwrap();
        assert_eq!(Vec::from_iter(parameters.keys()), Vec::from_iter(declared.keys()));
        let key = trust.sealing_key.to_base64();
        // CloudFormation's limit for a parameter.
        assert!(parameters.values().all(|value| value.len() <= 4096 && !value.contains(&key)));
        assert_eq!(Wanted::read(&parameters).unwrap(), wanted);
        let text = format!("run: coordinator\ncoordinator: 2\n{}", parameters["UserData"]);
        let read: UserData = vp_config::parse_yaml(&text).unwrap();
        assert_eq!(read.coordinators[1].address.to_string(), "10.20.2.10");
    }
}
