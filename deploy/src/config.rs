//! Parses and validates `config.yaml`. The book's reference is generated from these types.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ipnet::Ipv4Net;
use schemars::{JsonSchema, Schema};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use serde_saphyr::Spanned;
use vp_aws::ec2::Launch;
use vp_catalogue::CatalogueError;
use vp_cluster::instance_types::{MAX_WORKER_TYPES, UnusableType};
use vp_cluster::{Group, GroupSpec, Rejection, SpecError};
use vp_common::user_data::{Count, GroupFile, SpecFile};
use vp_input::yaml::{add_pasting_trace, read_or_default, read_seconds};
use vp_jobs::location::BatchAccess;

use crate::names::Names;
use crate::settings::{GROUPS, Launches, default_roles};
use crate::template::MAX_OPERATOR_NETWORKS;
use crate::{batch_access, roles};

/// A replacement in the zone of a volume can take minutes on AWS.
const VOLUME_WAIT_MS: u64 = 600_000;

// t3a would cost a tenth less, but half of the regions do not offer it in three zones.
const COORDINATORS_TYPE: &str = "t3.micro";
const CORE_TYPE: &str = "t3.medium";
const CORE_NODES: u32 = 3;
/// This type has two cores, and the fallback has one with two threads for a sixth less money
/// (`VCpuInfo` in EC2's `DescribeInstanceTypes`). Far more regions offer the fallback.
const WORKERS_TYPE: &str = "c7a.large";
const FALLBACK_WORKERS_TYPE: &str = "c6i.large";
const MIN_WORKERS: u32 = 0;
const MAX_WORKERS: u32 = 2;

/// Returns the JSON Schema of `config.yaml`, with the description and default of each key.
pub fn schema() -> Schema {
    schemars::schema_for!(Config)
}

/// The cluster that `vpctl cloud up` deploys. Every key is optional.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The cluster's name, after which its stack, buckets and groups are named. It has 2 to 26
    /// lowercase letters, digits and hyphens, and begins with a letter.
    pub name: String,
    /// The AWS region. It must offer all instance types of the cluster in three zones.
    pub region: String,
    /// The instance type and size of each group of instances.
    #[serde(deserialize_with = "read_or_default")]
    groups: Groups,
    /// The smallest allowed ZooKeeper ensemble. It must not exceed the size of `core`.
    zookeeper_min_nodes: u32,
    /// The preferred size of the ZooKeeper ensemble, which must be odd.
    zookeeper_pref_nodes: u32,
    /// The largest ensemble that `vpctl scale zookeeper` may ask for.
    zookeeper_max_nodes: u32,
    /// Your own roles, and other counts for shipped ones, as in the [spec](spec.md), such as
    /// `{status-page: {pref: 1}, kafka: {min: 3, pref: 5}}`.
    #[schemars(with = "Option<serde_json::Value>", skip_serializing)]
    #[serde(deserialize_with = "read_or_default")]
    roles: BTreeMap<String, Count>,
    /// A list of up to five CIDR blocks that may reach the web app and the APIs, such as
    /// `[192.0.2.7/32, 198.51.100.0/24]`. It must cover the public address of the computer that
    /// deploys, which is the default.
    pub operators: Option<Vec<String>>,
    /// The ARN of a certificate in ACM. With it, the web app uses HTTPS and can be reached from
    /// everywhere. Without it, the web app uses HTTP and only `operators` can reach it.
    pub certificate: Option<String>,
    /// The e-mail address that receives alarms. AWS first sends it a link, which you must follow.
    pub alarm_email: Option<String>,
    /// The name of an existing IAM role for all instances and Lambdas, for accounts that may not
    /// create roles. By default, the stack creates its own.
    pub iam_role: Option<String>,
    /// A public or private key for `ssh root@INSTANCE`, relative to `config.yaml`. Only the public
    /// half is sent to AWS, and a change reaches only new instances. Without it, SSH is off.
    pub ssh_path: Option<PathBuf>,
    /// The first two bytes of all private addresses. It cannot change while the cluster runs.
    network: String,
    /// A node that sends no heartbeat for this many milliseconds (2000 to 60000) is replaced. It
    /// cannot change while the cluster runs.
    pub lease_ms: u64,
    /// Whether the web app and Redis run on Kubernetes rather than as ordinary roles. It cannot
    /// change while the cluster runs.
    pub kubernetes: bool,
    /// Uploads of up to this many megabytes (0 to 1000) travel through Kafka. Workers read larger
    /// ones from S3.
    pub kafka_max_mb: u64,
    /// Whether the cluster accepts live streams over RTMP and SRT. Their load balancer costs about
    /// $27 a month.
    pub live: bool,
    /// The host name for publishers, which `certificate` must cover. It is required with `live` and
    /// `certificate`, because live streams then use RTMPS instead of RTMP.
    pub live_domain: Option<String>,
    /// Up to five prefixes that batches may read, such as `[s3://archive/2019/]`. Their buckets
    /// must be in the cluster's account and region.
    #[serde(deserialize_with = "read_or_default")]
    batch_sources: Vec<String>,
    /// Up to five prefixes to which batches may deliver, such as `[s3://site/video/]`. None may
    /// overlap a source.
    #[serde(deserialize_with = "read_or_default")]
    batch_destinations: Vec<String>,
    /// The ARNs of up to five KMS keys that encrypt the sources or destinations of batches. The
    /// cluster can use them only through S3.
    #[serde(deserialize_with = "read_or_default")]
    pub batch_kms_keys: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Groups {
    /// The three coordinators, one in each zone.
    #[serde(deserialize_with = "read_or_default")]
    coordinators: Coordinators,
    /// The nodes for Kafka, ZooKeeper, Kubernetes and the web app. Their number is fixed, so `min`
    /// and `max` must be equal, and at least 3.
    #[schemars(extend("default" = {"type": CORE_TYPE, "min": CORE_NODES, "max": CORE_NODES}))]
    #[serde(deserialize_with = "read_or_default")]
    core: NodeGroup,
    /// The nodes that transcode. Their number follows the waiting work. Where the default type is
    /// not offered in three zones, it is `c6i.large`.
    #[schemars(extend("default" = {"type": WORKERS_TYPE, "min": MIN_WORKERS, "max": MAX_WORKERS}))]
    #[serde(deserialize_with = "read_or_default")]
    workers: NodeGroup,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Coordinators {
    /// The EC2 instance type.
    #[schemars(extend("default" = COORDINATORS_TYPE))]
    r#type: Option<String>,
}

/// The settings of `core` or `workers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct NodeGroup {
    /// The EC2 instance type. Workers may have a list of up to four types with the same number of
    /// vCPUs, so that spot finds capacity.
    r#type: Option<TypeNames>,
    /// The smallest number of nodes.
    min: Option<u32>,
    /// The largest number of nodes.
    max: Option<u32>,
    /// Whether to use spot instances, which only workers can.
    spot: bool,
    /// The workers get enough cores to finish the waiting work in this many seconds.
    #[schemars(extend("default" = GroupSpec::DEFAULT_TARGET_S))]
    #[serde(deserialize_with = "read_seconds")]
    target_s: Option<u32>,
    /// A worker leaves after it has not been needed for this many seconds.
    #[schemars(extend("default" = GroupSpec::DEFAULT_IDLE_S))]
    #[serde(deserialize_with = "read_seconds")]
    idle_s: Option<u32>,
    /// How many seconds an instance may take to join, and a job to finish its next task.
    #[schemars(extend("default" = GroupSpec::DEFAULT_TIMEOUT_S))]
    #[serde(deserialize_with = "read_seconds")]
    timeout_s: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "write an instance type, or a list of them")]
#[schemars(inline)]
enum TypeNames {
    Single(String),
    List(Vec<String>),
}

impl NodeGroup {
    /// Fills in missing keys. A default bound is adjusted if it would contradict the other bound.
    fn apply_defaults(&self, default_type: &str, default_min: u32, default_max: u32) -> GroupFile {
        let Self { spot, target_s, idle_s, timeout_s, .. } = *self;
        let kind = Some(match &self.r#type {
            None => default_type.to_owned(),
            Some(TypeNames::Single(name)) => name.clone(),
            Some(TypeNames::List(names)) => names.join(","),
        });
        let min = self.min.unwrap_or(default_min.min(self.max.unwrap_or(u32::MAX)));
        let max = self.max.unwrap_or(default_max.max(min));
        GroupFile { kind, min, max, spot, target_s, idle_s, timeout_s }
    }
}

/// A value that is not allowed.
struct InvalidValue {
    /// The path of its key, such as `groups.core.min`.
    key: &'static str,
    advice: String,
}

fn require(is_valid: bool, key: &'static str, advice: &str) -> Result<(), InvalidValue> {
    if is_valid { Ok(()) } else { Err(InvalidValue { key, advice: advice.to_owned() }) }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "vp".to_owned(),
            region: "us-east-1".to_owned(),
            groups: Groups::default(),
            zookeeper_min_nodes: 3,
            zookeeper_pref_nodes: 3,
            zookeeper_max_nodes: 5,
            roles: BTreeMap::new(),
            operators: None,
            certificate: None,
            alarm_email: None,
            iam_role: None,
            ssh_path: None,
            network: "10.20".to_owned(),
            lease_ms: 15_000,
            kubernetes: true,
            kafka_max_mb: 256,
            live: false,
            live_domain: None,
            batch_sources: Vec::new(),
            batch_destinations: Vec::new(),
            batch_kms_keys: Vec::new(),
        }
    }
}

/// The position of each value of a YAML mapping.
type Positions = BTreeMap<String, Spanned<IgnoredAny>>;

#[derive(Deserialize)]
struct GroupPositions {
    groups: BTreeMap<String, Option<Positions>>,
}

impl Config {
    /// Parses and validates the text of `config.yaml`. Only EC2 knows which instance types exist,
    /// so that is checked later.
    ///
    /// # Errors
    /// Returns a sentence about the first wrong value, which begins with its line number.
    pub fn parse(text: &str) -> Result<Self, String> {
        let config = vp_common::parse_yaml::<Option<Self>>(text)?.unwrap_or_default();
        config
            .validate()
            .map_err(|InvalidValue { key, advice }| Self::describe_problem(text, key, &advice))?;
        Ok(config)
    }

    /// Puts the line and the key before a problem. `key` is a path in the YAML `text`, such as
    /// `region` or `groups.core.min`.
    pub fn describe_problem(text: &str, key: &str, problem: &str) -> String {
        match find_line(text, key) {
            Some(line) => add_pasting_trace(format!("line {line}: {key}: {problem}"), text, line),
            None => format!("{key}: {problem}"),
        }
    }

    fn validate(&self) -> Result<(), InvalidValue> {
        Names::validate(&self.name).map_err(|advice| InvalidValue { key: "name", advice })?;

        let is_region = self.region.split('-').count() == 3
            && self.region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && self.region.ends_with(|last: char| last.is_ascii_digit());
        require(
            is_region,
            "region",
            "write a region such as eu-west-1, in lower case and without a zone",
        )?;

        self.validate_instance_types()?;
        self.validate_group_sizes()?;
        self.validate_spec()?;
        self.validate_operators()?;
        self.validate_live_domain()?;
        self.validate_batch_access()?;

        let is_in_home = self.ssh_path.as_ref().is_some_and(|path| path.starts_with("~"));
        require(!is_in_home, "ssh_path", "~ is not expanded; write a path relative to this file")?;
        let is_arn = self.certificate.as_ref().is_none_or(|arn| arn.starts_with("arn:aws:acm:"));
        require(is_arn, "certificate", "write the ARN of a certificate in ACM")?;
        let is_address = |text: &str| {
            text.split('@').count() == 2
                && text.chars().all(|c| c.is_ascii_graphic() && !",;<>".contains(c))
        };
        let is_email = self.alarm_email.as_deref().is_none_or(is_address);
        require(is_email, "alarm_email", "write one address, such as ops@example.org")?;
        let is_role_name = self.iam_role.as_ref().is_none_or(|name| {
            name.chars().all(|c| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c))
        });
        require(is_role_name, "iam_role", "write the role's name, not its ARN")?;

        require(self.network().is_some(), "network", "write two numbers, such as \"10.20\"")?;
        require((2000..=60_000).contains(&self.lease_ms), "lease_ms", "2000 to 60000 are allowed")?;
        // An upload must fit into the 2 GiB that a partition keeps (roles/kafka).
        require(self.kafka_max_mb <= 1000, "kafka_max_mb", "0 to 1000 are allowed")
    }

    fn validate_instance_types(&self) -> Result<(), InvalidValue> {
        let is_type = |name: &str| {
            name.contains('.')
                && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'))
        };
        let groups = [
            ("groups.coordinators.type", 1),
            ("groups.core.type", 1),
            ("groups.workers.type", MAX_WORKER_TYPES),
        ];
        for ((key, max_types), names) in groups.into_iter().zip(self.instance_types()) {
            let is_counted = !names.is_empty() && names.split(',').count() <= max_types;
            require(is_counted, key, &UnusableType::Count.to_string())?;
            let advice = "write a type in lower case, such as t3.medium, and several in brackets";
            require(names.split(',').all(is_type), key, advice)?;
        }
        Ok(())
    }

    fn validate_group_sizes(&self) -> Result<(), InvalidValue> {
        let core = self.core();
        let core_key = match self.groups.core.min {
            Some(min) if min != CORE_NODES => "groups.core.min",
            _ => "groups.core.max",
        };
        require(core.min == core.max, core_key, "the size is fixed, so min and max must be equal")?;
        require(core.min >= 3, core_key, "Kafka and ZooKeeper need at least 3 nodes")?;
        require(!core.spot, "groups.core.spot", "only workers can be spot instances")?;

        require(self.workers().max > 0, "groups.workers.max", "max must be at least 1")
    }

    fn validate_live_domain(&self) -> Result<(), InvalidValue> {
        let Some(domain) = &self.live_domain else {
            let advice = "with live streams, also set live_domain to a name that it covers";
            return require(!self.live || self.certificate.is_none(), "certificate", advice);
        };

        let is_label = |label: &str| {
            !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        };
        let is_host = domain.split('.').all(is_label);
        require(is_host, "live_domain", "write only a host name, such as live.example.org")?;
        require(self.certificate.is_some(), "live_domain", "it needs a certificate that covers it")
    }

    fn validate_batch_access(&self) -> Result<(), InvalidValue> {
        let validate = |key, urls| {
            batch_access::validate(urls, &self.name, &self.region)
                .map_err(|advice| InvalidValue { key, advice })
        };
        validate("batch_sources", &self.batch_sources)?;
        validate("batch_destinations", &self.batch_destinations)?;
        batch_access::validate_kms_keys(&self.batch_kms_keys, &self.region)
            .map_err(|advice| InvalidValue { key: "batch_kms_keys", advice })?;

        // With this rule, no role has the permission to change a source.
        let BatchAccess { sources, destinations } = self.batch_access();
        for destination in destinations {
            let overlaps = sources.iter().any(|source| source.overlaps(&destination));
            let advice = format!("{destination} overlaps a source, so name separate prefixes");
            require(!overlaps, "batch_destinations", &advice)?;
        }
        Ok(())
    }

    fn validate_operators(&self) -> Result<(), InvalidValue> {
        let Some(networks) = &self.operators else { return Ok(()) };
        let key = "operators";
        let fits_template = (1..=MAX_OPERATOR_NETWORKS).contains(&networks.len());
        require(fits_template, key, &format!("list 1 to {MAX_OPERATOR_NETWORKS} networks"))?;

        for (index, text) in networks.iter().enumerate() {
            // Only the canonical form is allowed, so that two entries cannot mean one network.
            let canonical = text.parse().map(|network: Ipv4Net| network.trunc().to_string());
            let expected = canonical.as_deref().unwrap_or("IPv4 networks as ADDRESS/BITS");
            require(canonical.as_ref() == Ok(text), key, &format!("{text}: write {expected}"))?;
            require(!networks[..index].contains(text), key, &format!("list {text} only once"))?;
        }
        Ok(())
    }

    /// Applies the leader's own rules, because a cluster whose spec it refuses would never start.
    fn validate_spec(&self) -> Result<(), InvalidValue> {
        require(self.zookeeper_min_nodes > 0, "zookeeper_min_nodes", "min must be at least 1")?;
        let names_role = |name| self.roles.contains_key(name);
        require(!names_role("zookeeper"), "roles", "set zookeeper_pref_nodes instead")?;
        require(self.live || !names_role("live"), "roles", "the role live needs `live: true`")?;

        let checked = roles::parse_catalogue()
            .and_then(|catalogue| vp_catalogue::check(&catalogue, &self.spec()));
        checked.map_err(|error| match error {
            CatalogueError::Unusable(Rejection::BadSpec(error)) => {
                InvalidValue { key: self.find_blamed_key(&error), advice: error.to_string() }
            }
            other => InvalidValue { key: "roles", advice: other.to_string() },
        })
    }

    /// If two values contradict each other, the one that is not the default gets the blame.
    fn find_blamed_key(&self, error: &SpecError) -> &'static str {
        let has_own_pref = self.zookeeper_pref_nodes != Self::default().zookeeper_pref_nodes;
        let Groups { core, workers, .. } = &self.groups;
        match error {
            SpecError::Bounds { role, min, pref, .. } if role.0 == "zookeeper" => {
                let bound = if min > pref { "zookeeper_min_nodes" } else { "zookeeper_max_nodes" };
                if has_own_pref { "zookeeper_pref_nodes" } else { bound }
            }
            SpecError::EvenVoters { role, .. } | SpecError::TooManySlots { role, .. }
                if role.0 == "zookeeper" =>
            {
                "zookeeper_pref_nodes"
            }
            SpecError::CoreTooSmall { role, .. } if role.0 == "zookeeper" => "zookeeper_min_nodes",
            SpecError::GroupBounds { group: Group::Core, .. } => "groups.core.max",
            SpecError::GroupBounds { min, max, .. } if min > max => "groups.workers.min",
            SpecError::GroupBounds { .. } => "groups.workers.max",
            SpecError::GroupTimes(_) if core.target_s == Some(0) => "groups.core.target_s",
            SpecError::GroupTimes(_) if core.timeout_s == Some(0) => "groups.core.timeout_s",
            SpecError::GroupTimes(_) if workers.target_s == Some(0) => "groups.workers.target_s",
            SpecError::GroupTimes(_) => "groups.workers.timeout_s",
            _ => "roles",
        }
    }

    /// Returns each key with the value that applies, so that an operator sees how it was read.
    pub fn list_values(&self) -> Vec<(&'static str, Value)> {
        let [coordinators_type, ..] = self.instance_types();
        vec![
            ("name", json!(self.name)),
            ("region", json!(self.region)),
            ("groups.coordinators", json!({"type": coordinators_type})),
            ("groups.core", json!(self.core())),
            ("groups.workers", json!(self.workers())),
            ("zookeeper_min_nodes", json!(self.zookeeper_min_nodes)),
            ("zookeeper_pref_nodes", json!(self.zookeeper_pref_nodes)),
            ("zookeeper_max_nodes", json!(self.zookeeper_max_nodes)),
            ("roles", json!(self.roles)),
            ("operators", json!(self.operators)),
            ("certificate", json!(self.certificate)),
            ("alarm_email", json!(self.alarm_email)),
            ("iam_role", json!(self.iam_role)),
            ("ssh_path", json!(self.ssh_path)),
            ("network", json!(self.network)),
            ("lease_ms", json!(self.lease_ms)),
            ("kubernetes", json!(self.kubernetes)),
            ("kafka_max_mb", json!(self.kafka_max_mb)),
            ("live", json!(self.live)),
            ("live_domain", json!(self.live_domain)),
            ("batch_sources", json!(self.batch_sources)),
            ("batch_destinations", json!(self.batch_destinations)),
            ("batch_kms_keys", json!(self.batch_kms_keys)),
        ]
    }

    /// Returns the first two bytes of all private addresses, or `None` if they are malformed.
    pub fn network(&self) -> Option<[u8; 2]> {
        let (first, second) = self.network.split_once('.')?;
        Some([first.parse().ok()?, second.parse().ok()?])
    }

    /// Returns what batches may reach, without any malformed entry.
    pub fn batch_access(&self) -> BatchAccess {
        let parse = |urls: &[String]| urls.iter().filter_map(|url| url.parse().ok()).collect();
        BatchAccess {
            sources: parse(&self.batch_sources),
            destinations: parse(&self.batch_destinations),
        }
    }

    /// Returns the instance type of each of [`GROUPS`], written as in [`Launch`].
    pub fn instance_types(&self) -> [String; 3] {
        [
            self.groups.coordinators.r#type.as_deref().unwrap_or(COORDINATORS_TYPE).to_owned(),
            self.core().kind.unwrap_or_default(),
            self.workers().kind.unwrap_or_default(),
        ]
    }

    /// Returns what each group should launch, given the id of the machine image.
    pub fn launches(&self, image: &str) -> Launches {
        let to_launch = |instance_type| Launch { instance_type, image: image.into() };
        GROUPS.into_iter().zip(self.instance_types().map(to_launch)).collect()
    }

    /// Returns the settings of the group `core`, including defaults.
    pub fn core(&self) -> GroupFile {
        let size = self.groups.core.min.or(self.groups.core.max).unwrap_or(CORE_NODES);
        self.groups.core.apply_defaults(CORE_TYPE, size, size)
    }

    /// Returns the settings of the group `workers`, including defaults.
    pub fn workers(&self) -> GroupFile {
        self.groups.workers.apply_defaults(WORKERS_TYPE, MIN_WORKERS, MAX_WORKERS)
    }

    /// Returns the configuration for a region that lacks the default type of the workers, or `None`
    /// if the operator has chosen their type.
    pub(crate) fn with_fallback_workers(&self) -> Option<Self> {
        let mut config = self.clone();
        let fallback = TypeNames::Single(FALLBACK_WORKERS_TYPE.to_owned());
        config.groups.workers.r#type.replace(fallback).is_none().then_some(config)
    }

    /// Builds the cluster spec, which tells the coordinators which roles and groups to run.
    pub fn spec(&self) -> SpecFile {
        let mut spec: SpecFile =
            vp_common::parse_yaml(&default_roles(self.kubernetes, self.live)).unwrap_or_default();
        let groups = [("core", self.core()), ("workers", self.workers())];
        spec.groups = groups.map(|(name, group)| (name.to_owned(), group)).into();
        spec.roles.extend(self.roles.clone());

        let zookeeper = Count {
            min: Some(self.zookeeper_min_nodes),
            pref: Some(self.zookeeper_pref_nodes),
            max: Some(self.zookeeper_max_nodes),
        };
        spec.roles.insert("zookeeper".to_owned(), zookeeper);
        SpecFile { volume_wait_ms: VOLUME_WAIT_MS, ..spec }
    }
}

/// Finds the line of a key's value, counted from 1. Returns `None` if `text` does not set the key.
fn find_line(text: &str, key: &str) -> Option<u64> {
    let position = match key.split('.').collect::<Vec<_>>()[..] {
        ["groups", group, field] => {
            let mut positions: GroupPositions = vp_common::parse_yaml(text).ok()?;
            positions.groups.remove(group)??.remove(field)?
        }
        _ => vp_common::parse_yaml::<Positions>(text).ok()?.remove(key)?,
    };
    Some(position.referenced.line())
}

#[cfg(test)]
mod tests;
