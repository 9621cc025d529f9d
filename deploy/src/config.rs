//! `config.yaml`. `config.example.yaml` explains its keys.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::Spanned;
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
    /// Relative to the directory of `config.yaml`.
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

/// The position of each value of a YAML mapping.
type Positions = BTreeMap<String, Spanned<IgnoredAny>>;

#[derive(Deserialize)]
struct GroupPositions {
    groups: BTreeMap<String, Positions>,
}

impl Config {
    /// # Errors
    /// One sentence that begins with the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let config = vp_config::parse_yaml::<Option<Self>>(text)?.unwrap_or_default();
        let Some((key, problem)) = config.problem() else { return Ok(config) };
        Err(Self::describe_problem(text, key, &problem))
    }

    /// Puts the line and the key before a problem. `key` is a path in the YAML `text`, such as
    /// `region` or `groups.core.min`.
    pub fn describe_problem(text: &str, key: &str, problem: &str) -> String {
        match find_line(text, key) {
            Some(line) => format!("line {line}: {key}: {problem}"),
            None => format!("{key}: {problem}"),
        }
    }

    /// The key of the first wrong value, and what is wrong with it.
    fn problem(&self) -> Option<(&'static str, String)> {
        if let Some(refusal) = Names::refusal(&self.name) {
            return Some(("name", refusal));
        }
        for (key, kind) in [
            ("groups.coordinators.type", &self.groups.coordinators.r#type),
            ("groups.core.type", &self.groups.core.r#type),
            ("groups.workers.type", &self.groups.workers.r#type),
        ] {
            if let Some(kind) = kind.as_ref().filter(|kind| instance_type::size(kind).is_none()) {
                return Some((key, format!("{kind}: the families {FAMILIES} are allowed")));
            }
        }

        let core = self.core();
        let workers = self.workers();
        let min = self.zookeeper_min_nodes;
        let pref = self.zookeeper_pref_nodes;
        let max = self.zookeeper_max_nodes;
        let is_region = self.region.split('-').count() == 3
            && self.region.ends_with(|last: char| last.is_ascii_digit());

        // If two values contradict each other, the one that is not the default gets the blame.
        let default = Self::default();
        let core_key = match self.groups.core.min {
            Some(min) if min != default.core().min => "groups.core.min",
            _ => "groups.core.max",
        };
        let workers_key = match self.groups.workers.min {
            Some(min) if min != default.workers().min => "groups.workers.min",
            _ => "groups.workers.max",
        };
        let has_own_pref = pref != default.zookeeper_pref_nodes;
        let pref_or = |other| if has_own_pref { "zookeeper_pref_nodes" } else { other };

        let rules = [
            ("region", is_region, "write a region such as eu-west-1"),
            (core_key, core.min == core.max, "the size is fixed, so min and max must be equal"),
            (core_key, core.min >= 3, "Kafka and ZooKeeper need at least 3 nodes"),
            ("groups.core.spot", !core.spot, "only workers can be spot instances"),
            (workers_key, workers.min <= workers.max, "min must not be above max"),
            ("groups.workers.max", workers.max > 0, "max must be at least 1"),
            ("zookeeper_min_nodes", min > 0, "min must be at least 1"),
            (pref_or("zookeeper_min_nodes"), min <= pref, "min must not be above pref"),
            (pref_or("zookeeper_max_nodes"), pref <= max, "pref must not be above max"),
            ("zookeeper_min_nodes", min <= core.min, "min must not be above the size of core"),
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
        Some((key, advice.to_owned()))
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

/// Finds the line of a key's value, counted from 1. Returns `None` if `text` does not set the key.
fn find_line(text: &str, key: &str) -> Option<u64> {
    let position = match key.split('.').collect::<Vec<_>>()[..] {
        ["groups", group, field] => {
            let mut positions: GroupPositions = vp_config::parse_yaml(text).ok()?;
            positions.groups.remove(group)?.remove(field)?
        }
        _ => vp_config::parse_yaml::<Positions>(text).ok()?.remove(key)?,
    };
    Some(position.referenced.line())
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
    fn a_similar_key_or_value_does_not_get_the_blame() {
        for text in [
            "zookeeper_min_nodes: 3\nzookeeper_pref_nodes: 7 # wrong\nzookeeper_max_nodes: 5",
            "zookeeper_min_nodes: 3\nzookeeper_pref_nodes: 2 # wrong",
            "zookeeper_pref_nodes: 3\nzookeeper_max_nodes: 2 # wrong",
            "zookeeper_pref_nodes: 3\nzookeeper_min_nodes: 4 # wrong",
            "name: my-region\noperators:\nregion: Ireland # wrong",
            "name: core\ngroups:\n  workers: {}\n  core:\n    min: 3\n    spot: true # wrong",
            "groups:\n  core:\n    min: 3\n    max: 4 # wrong",
            "groups:\n  core: {max: 3}\n  workers:\n    min: 1\n    max: 0 # wrong",
            "groups:\n  core: {type: t3.large}\n  workers: {type: t3.l} # wrong",
        ] {
            let line = 1 + text.lines().position(|line| line.ends_with("# wrong")).unwrap();
            let error = Config::parse(text).unwrap_err();
            assert!(error.starts_with(&format!("line {line}: ")), "{text}\n{error}");
        }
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
