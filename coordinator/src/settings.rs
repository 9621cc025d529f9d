//! Reads and validates this coordinator's settings from instance metadata and user data. Beyond the
//! bootstrap spec, the cluster's configuration is in the replicated state.

use std::path::{Path, PathBuf};

use vp_common::{
    imds::{self, ImdsError, Metadata},
    user_data::{Coordinator, SpecFile, UserData},
};
use vp_pki::RootHash;

/// A lease needs a quarter until the next heartbeat, at most half for the longest election
/// (`raft::Config::for_lease`), and a quarter, but at least 500 ms, to connect to the new leader
/// and to stop processes.
pub const MIN_LEASE_MS: u64 = 2000;
const MAX_LEASE_MS: u64 = 60_000;
/// The allowed lifetimes of node certificates. Shorter ones would be renewed all the time; longer
/// ones give a thief more time.
const LIFETIMES_S: std::ops::RangeInclusive<u64> = 10..=7 * 24 * 3600;

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("the environment variable {0} is not set; the image's boot script sets it")]
    Missing(&'static str),
    #[error(transparent)]
    Metadata(#[from] ImdsError),
    #[error("user data: {0}")]
    UserData(String),
    #[error("{0}")]
    Spec(String),
}

#[derive(Clone)]
pub struct Settings {
    pub user_data: UserData,
    pub me: Coordinator,
    /// The hashes of the trusted roots.
    pub roots: Vec<RootHash>,
    pub instance_id: String,
    /// The address of this instance. Clients use the coordinator's address, `me.address`.
    pub instance_address: String,
    /// The directory of the log and the applied state.
    pub data: PathBuf,
    /// The role catalogue of the image.
    pub roles: PathBuf,
    pub logs: vp_log_shipper::Sources,
}

impl Settings {
    pub fn load() -> Result<Self, SettingsError> {
        let disk = read_variable("VP_INSTANCE_ROOT")?;
        let image = read_variable("VP_IMAGE")?;
        Self::new(
            imds::read(&read_variable("AWS_EC2_METADATA_SERVICE_ENDPOINT")?)?,
            disk.as_ref(),
            image.as_ref(),
        )
    }

    /// Validates the user data. `disk` is the directory of the instance's disk, `image` that of its
    /// image.
    pub fn new(metadata: Metadata, disk: &Path, image: &Path) -> Result<Self, SettingsError> {
        let user_data: UserData =
            vp_common::parse_yaml(&metadata.user_data).map_err(SettingsError::UserData)?;
        for key in UserData::find_unknown_keys(&metadata.user_data) {
            tracing::warn!(key, "unknown key in the user data ignored");
        }

        let refuse = |reason: String| Err(SettingsError::UserData(reason));
        let invalid = |key: &str, error: &dyn std::error::Error| {
            SettingsError::UserData(format!("{key}: {error}"))
        };
        if let Some(reason) = check_lease(user_data.lease_ms) {
            return refuse(reason);
        }
        let trust = &user_data.trust;
        if !LIFETIMES_S.contains(&trust.certificate_lifetime_s) {
            let (least, most) = LIFETIMES_S.into_inner();
            return refuse(format!(
                "trust.certificate_lifetime_s is {}; allowed are {least} to {most}",
                trust.certificate_lifetime_s
            ));
        }
        let roots: Result<Vec<RootHash>, _> = trust.roots().map(str::parse).collect();
        let roots = roots.map_err(|error| invalid("trust", &error))?;
        let mut ids: Vec<u32> = user_data.coordinators.iter().map(|peer| peer.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != user_data.coordinators.len() || ids.first() == Some(&0) {
            return refuse("coordinators need different ids, starting with 1".to_owned());
        }
        if ids.len().is_multiple_of(2) {
            return refuse(format!(
                "{} coordinators: use 1, 3 or 5; \
                 an even number tolerates no more failures than one fewer",
                ids.len()
            ));
        }
        let Some(me) = user_data
            .coordinators
            .iter()
            .find(|peer| Some(peer.id) == user_data.coordinator)
            .cloned()
        else {
            return refuse("`coordinator` is not in the list of coordinators".to_owned());
        };
        Ok(Self {
            user_data,
            me,
            roots,
            instance_id: metadata.instance_id,
            instance_address: metadata.address,
            data: disk.join("coordinator"),
            roles: image.join("roles"),
            logs: vp_log_shipper::Sources {
                root: disk.to_owned(),
                is_machine: read_variable("VP_ROLE_UNITS").is_ok(),
            },
        })
    }
}

/// Returns why a lease is not supported, or `None` if it is.
pub fn check_lease(lease_ms: u64) -> Option<String> {
    let is_supported = (MIN_LEASE_MS..=MAX_LEASE_MS).contains(&lease_ms);
    (!is_supported)
        .then(|| format!("lease_ms is {lease_ms}; allowed are {MIN_LEASE_MS} to {MAX_LEASE_MS}"))
}

pub fn spec(text: &str) -> Result<SpecFile, SettingsError> {
    vp_common::parse_yaml(text).map_err(SettingsError::Spec)
}

fn read_variable(name: &'static str) -> Result<String, SettingsError> {
    std::env::var(name).map_err(|_| SettingsError::Missing(name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::raft::Config;

    const GOOD: &str = "\
cluster: dev
run: coordinator
groups: [{name: dev-core-a, group: core, zone: us-east-1a}]
coordinators:
  - {id: 1, address: 127.37.1.10, zone: us-east-1a, group: dev-coordinator-1}
  - {id: 2, address: 127.37.2.10, zone: us-east-1b, group: dev-coordinator-2}
  - {id: 3, address: 127.37.3.10, zone: us-east-1c, group: dev-coordinator-3}
coordinator: 1
lease_ms: 4000
aws: {region: us-east-1, endpoint_url: \"http://127.37.0.2:5000\", s3_endpoint_url: null}
buckets: {uploads: dev-uploads, results: dev-results, cluster: dev-cluster}
trust: {root_sha256: 0000000000000000000000000000000000000000000000000000000000000000}
spec:
  roles:
    kafka: {pref: 3}
  zookeeper_pref_nodes: 5
";

    fn parse(user_data: &str) -> Result<UserData, String> {
        let metadata = Metadata { user_data: user_data.to_owned(), ..Metadata::default() };
        Settings::new(metadata, Path::new(""), Path::new(""))
            .map(|settings| settings.user_data)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn user_data_as_it_is_written_is_understood() {
        let data = parse(GOOD).unwrap();
        assert_eq!(
            (data.coordinators.len(), data.lease_ms, data.spec.volume_wait_ms),
            (3, 4000, 60_000)
        );
        assert_eq!(
            (data.spec.roles["kafka"].pref, data.spec.zookeeper_pref_nodes),
            (Some(3), Some(5))
        );
    }

    #[test]
    fn a_lease_that_is_allowed_covers_a_heartbeat_the_longest_election_and_half_a_second_more() {
        let covered = |lease_ms: u64| {
            let election_ms = Config::for_lease(lease_ms).longest_election().as_millis() as u64;
            lease_ms / 4 + election_ms + 500 <= lease_ms
        };
        for lease_ms in (MIN_LEASE_MS..=MAX_LEASE_MS).step_by(250) {
            assert!(covered(lease_ms) && check_lease(lease_ms).is_none(), "{lease_ms}");
        }
        assert!(!covered(MIN_LEASE_MS - 100) && check_lease(MIN_LEASE_MS - 1).is_some());
        assert_eq!(
            Config::for_lease(4000).longest_election(),
            Duration::from_secs(2),
            "as by default from 4 s on"
        );
    }

    #[test]
    fn wrong_user_data_is_refused_with_what_is_wrong() {
        for (from, to, message) in [
            ("lease_ms: 4000", "lease_ms: 1999", "allowed are 2000 to 60000"),
            ("lease_ms: 4000", "lease_ms: 60001", "allowed are 2000 to 60000"),
            ("lease_ms: 4000", "lease_ms: 4s", "line 9, column 11: 4s is not a whole number"),
            ("lease_ms: 4000", "leese_ms: 4000", "lease_ms"),
            ("{id: 2,", "{id: 1,", "different ids"),
            ("{id: 1,", "{id: 0,", "different ids"),
            (
                "  - {id: 3, address: 127.37.3.10, zone: us-east-1c, group: dev-coordinator-3}\n",
                "",
                "use 1, 3 or 5",
            ),
            ("127.37.2.10", "somewhere", "address"),
            ("kafka: {pref: 3}", "kafka: {perf: 3}", "perf"),
            ("group: core", "group: edge", "edge"),
            ("cluster: dev\n", "", "cluster"),
            ("root_sha256: 00", "root_sha256: 0", "not a SHA-256"),
            ("trust: {", "trust: {certificate_lifetime_s: 5, ", "allowed are 10 to"),
        ] {
            let refused = parse(&GOOD.replacen(from, to, 1)).map(|_| ()).unwrap_err();
            assert!(refused.contains(message), "{to}: {refused}");
        }
    }
}
