//! Formats that several binaries share (docs/reference/), and functions that all daemons need:
//! they read the instance metadata, write files durably, and keep the daemon in memory.

pub mod checks;
pub mod clock;
pub mod files;
pub mod imds;
pub mod instance_type;
pub mod kubernetes;
pub mod ports;
pub mod process;
pub mod role;
pub mod snapshot;
pub mod user_data;

/// Keys in the cluster's bucket that several binaries use (docs/reference/storage.md).
pub mod keys {
    pub const BROKERS: &str = "kafka/brokers.json";
    /// The numbers behind the web app's chart of the last day.
    pub const HISTORY: &str = "history.json";
    /// The coordinators' state after its latest change. Unlike [`SNAPSHOTS`], it never expires.
    pub const LATEST_SNAPSHOT: &str = "coordinators/latest.snapshot";
    /// The cluster's incarnation: its founders, or the snapshot from which it was restored.
    pub const RECORD: &str = "coordinators/cluster.json";
    /// The root certificate, with its encrypted key.
    pub const ROOT: &str = "trust/root.json";
    /// Directory of the hourly snapshots of the coordinators' state.
    pub const SNAPSHOTS: &str = "snapshots/";
    pub const STATUS: &str = "status.json";

    /// The name of the secret in Secrets Manager with the URL that receives alarms.
    pub fn alarm_webhook(cluster: &str) -> String {
        format!("/vp/{cluster}/alarm-webhook")
    }

    /// The name of the secret in Secrets Manager that decrypts the root's key.
    pub fn sealing_key(cluster: &str) -> String {
        format!("/vp/{cluster}/sealing-key")
    }
}

/// An error with its causes in one line. A cause is omitted if the text already contains it.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| {
        let cause = cause.to_string();
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

/// Parses YAML.
///
/// # Errors
/// One line that begins with the position of the error.
pub fn parse_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    vp_input::yaml::parse(text).map_err(|error| error.to_string())
}
