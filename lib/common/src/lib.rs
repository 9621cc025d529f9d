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
    serde_saphyr::from_str(text).map_err(|error| {
        let formatter = serde_saphyr::UserMessageFormatter;
        let message = error.without_snippet().render_with_formatter(&formatter).replace('\n', " ");
        let Some(at) = error.location() else { return message };
        let place = format!("line {}, column {}", at.line(), at.column());
        let reason = message.strip_suffix(&format!(" at {place}")).unwrap_or(&message);
        format!("{place}: {}", explain_yaml_error(&error, text).as_deref().unwrap_or(reason))
    })
}

/// Rewords the errors for which the library uses the terms of Rust or of its parser.
/// `vp-media` has the same words, because neither crate may depend on the other.
fn explain_yaml_error(error: &serde_saphyr::Error, text: &str) -> Option<String> {
    use serde_saphyr::Error::{ExternalMessage, InvalidScalar, SerdeMissingField, Unexpected};

    let problem = match error.without_snippet() {
        InvalidScalar { ty, location } => {
            let line = text.lines().nth((location.line() as usize).checked_sub(1)?)?;
            let rest: String =
                line.chars().skip((location.column() as usize).checked_sub(1)?).collect();
            let value = rest.split([',', '}', ']', '#']).next()?.trim();
            return Some(match *ty {
                "boolean" => format!("{value} is neither true nor false"),
                "floating point" => format!("{value} is not a plain number"),
                _ if value.parse::<i128>().is_ok() => format!("{value} is out of range"),
                _ => format!("{value} is not a whole number; write only digits, without a unit"),
            });
        }
        SerdeMissingField { field, .. } => format!("the key {field} is missing here"),
        Unexpected { expected: "mapping start", .. } => "expected KEY: VALUE here".to_owned(),
        Unexpected { expected: "sequence start", .. } => "expected a list here".to_owned(),
        Unexpected { expected: "string scalar", .. } => "expected a single value here".to_owned(),
        ExternalMessage { msg, .. } => format!("this is not valid YAML ({msg})"),
        _ => return None,
    };
    Some(format!("{problem}; check the indentation of this line and its neighbours"))
}
