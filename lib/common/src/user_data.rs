//! The user data of an instance (docs/reference/spec.md).
//!
//! Unknown keys outside of `spec` are only logged, because during a rollout or a rollback, binaries
//! read the user data of another version.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::role::Group;

/// Has no secret, because every IAM user who may describe launch templates can read it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct UserData {
    pub cluster: String,
    /// `agent` or `coordinator`. The launch template writes it.
    #[serde(skip_serializing)]
    pub run: String,
    /// The Auto Scaling groups whose instances may join as nodes.
    pub groups: Vec<AutoScalingGroup>,
    pub coordinators: Vec<Coordinator>,
    /// Only for a coordinator: its own id. The launch template writes it.
    #[serde(skip_serializing)]
    pub coordinator: Option<u32>,
    /// Only for a coordinator. The launch template writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarms: Option<AlarmResources>,
    pub lease_ms: u64,
    pub aws: Aws,
    pub buckets: Buckets,
    /// The cluster's certificates.
    pub trust: Trust,
    /// A line of `authorized_keys` for root. Without it, sshd does not start.
    pub ssh_key: Option<String>,
    /// For coordinators: the desired state at the first start.
    #[serde(default)]
    pub spec: SpecFile,
}

impl UserData {
    /// Lists the keys of the YAML `text` that this version ignores, as paths such as `aws.regoin`.
    /// The list is empty if the text is not valid user data.
    pub fn find_unknown_keys(text: &str) -> Vec<String> {
        let Ok(parsed) = crate::parse_yaml::<Self>(text) else { return Vec::new() };
        let written: Value = crate::parse_yaml(text).unwrap_or_default();

        let mut understood = serde_json::to_value(&parsed).unwrap_or_default();
        // These two are read but not serialized.
        understood["run"] = parsed.run.into();
        understood["coordinator"] = parsed.coordinator.into();
        find_extra_keys(&written, &understood, "")
    }
}

/// Lists the paths that only `written` has, each after `prefix`.
fn find_extra_keys(written: &Value, understood: &Value, prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (key, value) in written.as_object().into_iter().flatten() {
        match understood.get(key) {
            Some(known) => paths.extend(find_extra_keys(value, known, &format!("{prefix}{key}."))),
            None => paths.push(format!("{prefix}{key}")),
        }
    }
    for (index, item) in written.as_array().into_iter().flatten().enumerate() {
        paths.extend(find_extra_keys(item, &understood[index], &format!("{prefix}{index}.")));
    }
    paths
}

/// The resources of the stack that the leader needs for alarms.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AlarmResources {
    /// The ARN of the SNS topic that receives alarms.
    pub topic: String,
    /// The ARN of the SNS topic whose silence raises an alarm in CloudWatch.
    pub heartbeat_topic: String,
    /// The URL of each Lambda's queue, by the Lambda's name.
    pub queues: BTreeMap<String, String>,
}

/// An Auto Scaling group of nodes. Its launch template has the same name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct AutoScalingGroup {
    pub name: String,
    /// The node group of its instances.
    pub group: Group,
    /// Its only zone; `None`: it spans all zones.
    pub zone: Option<String>,
}

/// A coordinator. When its instance is replaced, the next one has the same id and address.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Coordinator {
    /// From 1.
    pub id: u32,
    pub address: Ipv4Addr,
    pub zone: String,
    pub group: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Aws {
    pub region: String,
    /// Endpoint of EC2, Auto Scaling and STS; `None`: AWS.
    pub endpoint_url: Option<String>,
    /// Endpoint of S3; `None`: AWS.
    pub s3_endpoint_url: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Buckets {
    pub uploads: String,
    /// Outputs and job records.
    pub results: String,
    /// Objects of the coordinators.
    pub cluster: String,
}

/// The cluster's certificates.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Trust {
    pub root_sha256: String,
    /// A second root that is trusted during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_root_sha256: Option<String>,
    /// Only for coordinators: lifetime of nodes' certificates. Agents renew them after half of it.
    #[serde(default = "default_certificate_lifetime_s")]
    pub certificate_lifetime_s: u64,
}

impl Trust {
    pub fn new(root_sha256: String, other_root_sha256: Option<String>) -> Self {
        let certificate_lifetime_s = default_certificate_lifetime_s();
        Self { root_sha256, other_root_sha256, certificate_lifetime_s }
    }

    /// The hashes of all trusted roots.
    pub fn roots(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.root_sha256.as_str()).chain(self.other_root_sha256.as_deref())
    }
}

fn default_certificate_lifetime_s() -> u64 {
    3600
}

/// The desired state, as operators write it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpecFile {
    /// `core` and `workers`. vp does not manage the size of a group that is absent.
    #[serde(default)]
    pub groups: BTreeMap<String, GroupFile>,
    #[serde(default)]
    pub roles: BTreeMap<String, Count>,
    /// How long a slot waits for a node in its volume's zone.
    #[serde(default = "default_volume_wait_ms")]
    pub volume_wait_ms: u64,
    /// Limit of nodes that the leader declares lost within a minute.
    pub max_evictions_per_minute: Option<u32>,
    /// `min` of the role `zookeeper`, for existing files with flat keys.
    pub zookeeper_min_nodes: Option<u32>,
    /// `pref` of the role `zookeeper`.
    pub zookeeper_pref_nodes: Option<u32>,
    /// `max` of the role `zookeeper`.
    pub zookeeper_max_nodes: Option<u32>,
}

/// The instances of a node group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupFile {
    /// The instance type, such as `t3.small`. Workers may have several, separated by commas.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub min: u32,
    pub max: u32,
    /// Whether the launch template asks for spot instances.
    #[serde(default)]
    pub spot: bool,
    /// The group gets enough cores to finish the waiting work in this time.
    pub target_s: Option<u32>,
    /// Nodes leave when they were not needed for this time.
    pub idle_s: Option<u32>,
    /// How long an instance may take to join, and a job to finish a task.
    pub timeout_s: Option<u32>,
}

/// How many slots a role has. A per-node role has no counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Count {
    /// 1 by default.
    pub min: Option<u32>,
    pub pref: Option<u32>,
    /// `pref` by default.
    pub max: Option<u32>,
}

fn default_volume_wait_ms() -> u64 {
    60_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_found_at_every_depth() {
        let text = "
            cluster: vp
            run: coordinator
            coordinator: 1
            coordinators: []
            lease_ms: 4000
            aws: {region: eu-west-1, endpoint: wrong}
            buckets: {uploads: u, results: r, cluster: c}
            groups: [{name: a, group: core, zone: null}, {name: b, group: core, zome: wrong}]
            ssh: {key: wrong}
            trust: {root_sha256: ab}
            spec: {groups: {core: {type: t3.small, min: 3, max: 3}}}";
        assert_eq!(UserData::find_unknown_keys(text), ["aws.endpoint", "groups.1.zome", "ssh"]);
    }
}
