//! The agent's settings from the environment, the user data and the instance metadata, validated
//! once. No other module reads the environment or the user data.

use std::collections::BTreeMap;
use std::env;
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::time::Duration;

use serde::Serialize;
use vp_common::imds::Metadata;
use vp_common::instance_type::Size;
use vp_common::ports::COORDINATOR_PORT;
use vp_common::user_data::{Buckets, UserData};
use vp_pki::RootHash;

use crate::layout::Layout;
use crate::machine::size;

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(
        "the environment variable {0} is not set; \
         the image's boot script sets it (docs/reference/local-region.md)"
    )]
    Environment(&'static str),
    /// The message names the line and the column of the invalid YAML.
    #[error("the user data do not match docs/reference/spec.md: {0}")]
    UserData(String),
    #[error("the instance metadata have an invalid address")]
    Address(#[from] AddrParseError),
    #[error("user data: {key}: {reason}")]
    Value {
        key: &'static str,
        /// What is wrong and what is allowed.
        reason: String,
    },
}

#[derive(Debug, Clone)]
pub struct Places {
    pub layout: Layout,
    /// `http://ADDRESS:PORT` of the instance metadata service.
    pub imds_endpoint: String,
    /// Whether systemd starts the roles, as units `vp-role@SLOT`.
    pub has_role_units: bool,
}

impl Places {
    /// Reads the environment that `boot` sets.
    pub fn from_environment() -> Result<Self, SettingsError> {
        let var = |name: &'static str| {
            env::var(name).ok().filter(|v| !v.is_empty()).ok_or(SettingsError::Environment(name))
        };
        Ok(Self {
            layout: Layout {
                root: var("VP_INSTANCE_ROOT")?.into(),
                volumes: var("VP_VOLUMES")?.into(),
                image: var("VP_IMAGE")?.into(),
                components: var("VP_COMPONENTS")?.into(),
            },
            imds_endpoint: var("AWS_EC2_METADATA_SERVICE_ENDPOINT")?
                .trim_end_matches('/')
                .to_owned(),
            has_role_units: env::var_os("VP_ROLE_UNITS").is_some(),
        })
    }
}

/// The endpoints of AWS, which templates see as `aws`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Aws {
    /// This and the endpoint of S3 are set only in a local region.
    pub endpoint_url: String,
    pub s3_endpoint_url: String,
    pub imds_endpoint: String,
}

/// This node, which templates see as `node`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Node {
    pub instance_id: String,
    /// All sockets of the agent and the roles are bound to this address.
    pub address: IpAddr,
    pub zone: String,
    pub instance_type: String,
    pub vcpus: u32,
    pub memory_mib: u32,
}

#[derive(Debug, Clone)]
pub struct Settings {
    pub cluster: String,
    pub region: String,
    /// The coordinators in the order of the user data.
    pub coordinators: Vec<SocketAddr>,
    /// The hashes of the trusted roots, to one of which coordinators must chain.
    pub roots: Vec<RootHash>,
    /// The lease until the first welcome.
    pub lease: Duration,
    pub aws: Aws,
    pub buckets: Buckets,
    pub node: Node,
    pub layout: Layout,
    /// See [`Places`].
    pub has_role_units: bool,
    /// The only environment variables that every role's process inherits.
    pub environment: BTreeMap<String, String>,
}

const INHERITED: [&str; 9] = [
    "PATH",
    "HOME",
    "LANG",
    "AWS_REGION",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "VP_INSTANCE_ROOT",
    "VP_IMAGE",
    "VP_COMPONENTS",
    // Only a local region of processes sets this. The image and the user data do not.
    "VP_ALLOW_NO_LANDLOCK",
];

impl Settings {
    pub fn new(places: Places, metadata: Metadata) -> Result<Self, SettingsError> {
        let data: UserData =
            vp_common::parse_yaml(&metadata.user_data).map_err(SettingsError::UserData)?;
        for key in UserData::find_unknown_keys(&metadata.user_data) {
            tracing::warn!(key, "unknown key in the user data ignored");
        }

        let value = |key, reason: &str| SettingsError::Value { key, reason: reason.to_owned() };
        if data.run != "agent" {
            return Err(value("run", &format!("{:?}, but this binary is the agent", data.run)));
        }
        if data.cluster.is_empty() {
            return Err(value("cluster", "is empty"));
        }
        if data.coordinators.is_empty() {
            return Err(value("coordinators", "is empty; at least one is needed"));
        }
        if !(500..=60_000).contains(&data.lease_ms) {
            return Err(value(
                "lease_ms",
                &format!("{} is not between 500 and 60000", data.lease_ms),
            ));
        }
        let addresses = data.coordinators.iter().map(|peer| (peer.address, COORDINATOR_PORT));
        let roots: Result<Vec<RootHash>, _> = data.trust.roots().map(str::parse).collect();
        let Size { vcpus, memory_mib } = size(&metadata.instance_type);
        let inherited =
            INHERITED.iter().filter_map(|name| Some(((*name).to_owned(), env::var(name).ok()?)));
        Ok(Self {
            cluster: data.cluster,
            region: data.aws.region,
            coordinators: addresses.map(SocketAddr::from).collect(),
            roots: roots.map_err(|error| value("trust", &error.to_string()))?,
            lease: Duration::from_millis(data.lease_ms),
            aws: Aws {
                endpoint_url: data.aws.endpoint_url.unwrap_or_default(),
                s3_endpoint_url: data.aws.s3_endpoint_url.unwrap_or_default(),
                imds_endpoint: places.imds_endpoint,
            },
            buckets: data.buckets,
            node: Node {
                instance_id: metadata.instance_id,
                address: metadata.address.parse()?,
                zone: metadata.zone,
                instance_type: metadata.instance_type,
                vcpus,
                memory_mib,
            },
            layout: places.layout,
            has_role_units: places.has_role_units,
            environment: inherited.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"cluster: dev
run: agent
groups: [{name: dev-core-1, group: core, zone: us-east-1a}]
coordinators:
  - {id: 1, address: 127.35.1.10, zone: us-east-1a, group: dev-coordinator-1}
lease_ms: 4000
aws: {region: us-east-1, endpoint_url: "http://127.35.0.2:5000",
  s3_endpoint_url: "http://127.35.0.2:7070"}
buckets: {uploads: dev-uploads, results: dev-results, cluster: dev-cluster}
trust: {root_sha256: 0000000000000000000000000000000000000000000000000000000000000000}
spec:
  roles: {zookeeper: {min: 3, pref: 3, max: 5}}
  volume_wait_ms: 60000
"#;

    fn settings(user_data: &str) -> Result<Settings, SettingsError> {
        let places = Places {
            layout: Layout {
                root: "/r".into(),
                volumes: "/v".into(),
                image: "/i".into(),
                components: "/c".into(),
            },
            imds_endpoint: "http://127.35.1.20:1338".into(),
            has_role_units: false,
        };
        let metadata = Metadata {
            address: "127.35.1.20".into(),
            instance_type: "t3.small".into(),
            user_data: user_data.into(),
            ..Metadata::default()
        };
        Settings::new(places, metadata)
    }

    #[test]
    fn the_user_data_of_the_contract_is_accepted() {
        let settings = settings(GOOD).unwrap();
        assert_eq!(settings.coordinators[0].to_string(), "127.35.1.10:7400");
        assert_eq!(settings.node.memory_mib, 2048);
    }

    #[test]
    fn a_key_of_a_later_version_is_ignored() {
        assert!(settings(&format!("{GOOD}later: 1\n")).is_ok());
    }

    #[test]
    fn an_absurd_lease_another_program_and_no_coordinator_are_refused() {
        for (from, to, key) in [
            ("lease_ms: 4000", "lease_ms: 4", "lease_ms"),
            ("run: agent", "run: coordinator", "run"),
            ("cluster: dev\n", "cluster: ''\n", "cluster"),
        ] {
            let error = settings(&GOOD.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
