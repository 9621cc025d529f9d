//! `config.yaml`. `config.example.yaml` explains its keys.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::Deserialize;
use vp_config::instance_type::{self, FAMILIES};
use vp_config::user_data::{Count, GroupFile, SpecFile};

use crate::{Names, default_roles};

/// A replacement in the zone of a volume can take minutes on AWS.
const VOLUME_WAIT_MS: u64 = 600_000;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    pub name: String,
    pub region: String,
    groups: Groups,
    zookeeper_min_nodes: u32,
    zookeeper_pref_nodes: u32,
    zookeeper_max_nodes: u32,
    pub operators: Option<String>,
    pub certificate: Option<String>,
    pub iam_role: Option<String>,
    /// Relative to the folder of `config.yaml`.
    pub ssh_path: Option<PathBuf>,
    network: String,
    pub lease_ms: u64,
    pub kubernetes: bool,
    pub kafka_max_mb: u64,
    pub live: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Groups {
    coordinators: Coordinators,
    core: Nodes,
    workers: Nodes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Coordinators {
    r#type: Option<String>,
}

/// A [`GroupFile`] whose keys are all optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Nodes {
    r#type: Option<String>,
    min: Option<u32>,
    max: Option<u32>,
    spot: bool,
    target_s: Option<u32>,
    idle_s: Option<u32>,
    timeout_s: Option<u32>,
}

impl Nodes {
    fn or(&self, kind: &str, min: u32, max: u32) -> GroupFile {
        let Self { spot, target_s, idle_s, timeout_s, .. } = *self;
        let kind = Some(self.r#type.as_deref().unwrap_or(kind).to_owned());
        let min = self.min.unwrap_or(min.min(self.max.unwrap_or(min)));
        let max = self.max.unwrap_or(max.max(min));
        GroupFile { kind, min, max, spot, target_s, idle_s, timeout_s }
    }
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
            operators: None,
            certificate: None,
            iam_role: None,
            ssh_path: None,
            network: "10.20".to_owned(),
            lease_ms: 15_000,
            kubernetes: true,
            kafka_max_mb: 256,
            live: false,
        }
    }
}

impl Config {
    /// # Errors
    /// One sentence that begins with the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let config = vp_config::parse_yaml::<Option<Self>>(text)?.unwrap_or_default();
        let Some((key, problem)) = config.problem() else { return Ok(config) };
        Err(format!("line {}: {problem}", Self::line_of(text, key)))
    }

    /// The number of the first line of `text` that contains `key` outside of a comment.
    pub fn line_of(text: &str, key: &str) -> usize {
        let has_key = |line: &str| line.split('#').next().is_some_and(|line| line.contains(key));
        text.lines().position(has_key).unwrap_or_default() + 1
    }

    /// The first wrong value, with a text that its line contains.
    fn problem(&self) -> Option<(&str, String)> {
        if let Some(refusal) = Names::refusal(&self.name) {
            return Some(("name", refusal));
        }
        let Groups { coordinators, core, workers } = &self.groups;
        let mut types = [&coordinators.r#type, &core.r#type, &workers.r#type].into_iter().flatten();
        if let Some(kind) = types.find(|kind| instance_type::size(kind).is_none()) {
            return Some((kind, format!("type {kind}: the families {FAMILIES} are allowed")));
        }
        let (core, workers) = (self.core(), self.workers());
        let (min, pref) = (self.zookeeper_min_nodes, self.zookeeper_pref_nodes);
        let is_region = self.region.split('-').count() == 3
            && self.region.ends_with(|last: char| last.is_ascii_digit());
        let rules = [
            ("region", is_region, "write a region such as eu-west-1"),
            ("core", core.min == core.max, "its size is fixed, so min and max must be equal"),
            ("core", core.min >= 3, "Kafka and ZooKeeper need at least 3 nodes"),
            ("core", !core.spot, "only workers can be spot instances"),
            ("workers", workers.min <= workers.max, "min must not be above max"),
            ("workers", workers.max > 0, "max must be at least 1"),
            ("zookeeper_", (1..=pref).contains(&min), "min must be between 1 and pref"),
            ("zookeeper_", pref <= self.zookeeper_max_nodes, "pref must not be above max"),
            ("zookeeper_", min <= core.min, "min must not be above the size of core"),
            ("operators", self.operators.as_deref().is_none_or(is_network), "write ADDRESS/BITS"),
            (
                "certificate",
                self.certificate.as_ref().is_none_or(|arn| arn.starts_with("arn:aws:acm:")),
                "write the ARN of a certificate in ACM",
            ),
            (
                "iam_role",
                self.iam_role.as_ref().is_none_or(|name| !name.contains([':', '/'])),
                "write the role's name, not its ARN",
            ),
            ("network", self.network().is_some(), "write two numbers, such as \"10.20\""),
            ("lease_ms", (2000..=60_000).contains(&self.lease_ms), "2000 to 60000 are allowed"),
            // A partition keeps 2 GiB (roles/kafka).
            ("kafka_max_mb", self.kafka_max_mb <= 1000, "0 to 1000 are allowed"),
        ];
        let (key, _, advice) = rules.into_iter().find(|(_, holds, _)| !holds)?;
        Some((key, format!("{}: {advice}", key.trim_end_matches('_'))))
    }

    pub fn network(&self) -> Option<[u8; 2]> {
        let (first, second) = self.network.split_once('.')?;
        Some([first.parse().ok()?, second.parse().ok()?])
    }

    pub fn coordinators_type(&self) -> &str {
        self.groups.coordinators.r#type.as_deref().unwrap_or("t3.small")
    }

    pub fn core(&self) -> GroupFile {
        let size = self.groups.core.min.or(self.groups.core.max).unwrap_or(3);
        self.groups.core.or("t3.large", size, size)
    }

    pub fn workers(&self) -> GroupFile {
        self.groups.workers.or("c6i.large", 1, 2)
    }

    pub fn spec(&self) -> SpecFile {
        let mut spec: SpecFile =
            vp_config::parse_yaml(&default_roles(self.kubernetes, self.live)).unwrap_or_default();
        let groups = [("core", self.core()), ("workers", self.workers())];
        spec.groups = groups.map(|(name, group)| (name.to_owned(), group)).into();
        let zookeeper = Count {
            min: Some(self.zookeeper_min_nodes),
            pref: Some(self.zookeeper_pref_nodes),
            max: Some(self.zookeeper_max_nodes),
        };
        spec.roles.insert("zookeeper".to_owned(), zookeeper);
        SpecFile { volume_wait_ms: VOLUME_WAIT_MS, ..spec }
    }
}

fn is_network(text: &str) -> bool {
    text.split_once('/').is_some_and(|(address, bits)| {
        address.parse::<Ipv4Addr>().is_ok() && bits.parse().is_ok_and(|bits: u8| bits <= 32)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_has_the_defaults() {
        let example = Config::parse(include_str!("../config.example.yaml")).unwrap();
        let empty = Config::parse("# nothing\n").unwrap();
        assert_eq!(Config { groups: Groups::default(), ..example.clone() }, empty);
        assert_eq!(example.spec(), empty.spec());
        assert_eq!(example.coordinators_type(), empty.coordinators_type());
        assert!(empty.spec().roles.contains_key("kubelet"));
    }

    #[test]
    fn a_wrong_value_gets_its_line() {
        for (line, advice) in [
            ("regoin: eu-west-1", "regoin"),
            ("region: Ireland", "such as eu-west-1"),
            ("name: My Cluster", "lowercase"),
            ("groups: {core: {type: t9.huge}}", "t9.huge"),
            ("groups: {core: {min: 2}}", "at least 3"),
            ("groups: {workers: {min: 3, max: 2}}", "above max"),
            ("groups: {workers: {max: many}}", ""),
            ("zookeeper_pref_nodes: 7", "above max"),
            ("operators: 192.0.2.1", "ADDRESS/BITS"),
            ("iam_role: arn:aws:iam::1:role/LabRole", "not its ARN"),
        ] {
            let error = Config::parse(&format!("# name, core, region\n\n{line}\n")).unwrap_err();
            assert!(error.starts_with("line 3") && error.contains(advice), "{line}: {error}");
        }
    }
}
