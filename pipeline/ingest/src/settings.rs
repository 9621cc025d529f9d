//! Settings from the environment of `ingest`, validated once.

use std::time::Duration;

use anyhow::{Context, anyhow};
use vp_media::model::limits::Limits;
use vp_transcode::planning;

const MB: u64 = 1_000_000;
/// A new producer needs up to two seconds for its first record.
const KAFKA_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Settings {
    pub results_bucket: String,
    pub probe_lambda: String,
    pub produce_lambda: String,
    /// The recipes are in this bucket.
    pub cluster_bucket: String,
    /// How long an upload may hold up others while Kafka acknowledges none of its blocks.
    pub kafka_timeout: Duration,
    pub planning: planning::Settings,
}

/// Reads an environment variable, and fails if it is missing or empty.
pub(crate) fn require_variable(name: &str) -> anyhow::Result<String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.with_context(|| format!("environment variable {name} is not set"))
}

pub(crate) fn read_number<T: std::str::FromStr>(name: &str, default: T) -> anyhow::Result<T> {
    match std::env::var(name) {
        Err(_) => Ok(default),
        Ok(text) => text.parse().map_err(|_| anyhow!("{name}={text:?} is not a valid number")),
    }
}

impl Settings {
    /// Reads `VP_RESULTS_BUCKET`, `VP_PROBE_LAMBDA`, `VP_PRODUCE_LAMBDA`, `VP_CLUSTER_BUCKET`,
    /// and the optional `VP_MAX_…`, which override the limits in `planning::Settings`.
    ///
    /// # Errors
    /// A required variable is missing, or a value is invalid.
    pub fn from_environment() -> anyhow::Result<Self> {
        let default = planning::Settings::default();
        let limits = Limits {
            duration_s: read_number("VP_MAX_DURATION_S", default.limits.duration_s)?,
            pixels: read_number("VP_MAX_PIXELS", default.limits.pixels)?,
            output_bytes: read_number("VP_MAX_OUTPUT_BYTES", default.limits.output_bytes)?,
            probe_s: read_number("VP_MAX_PROBE_S", default.limits.probe_s)?,
        };
        let kafka_bytes =
            read_number("VP_MAX_KAFKA_MB", default.kafka_bytes / MB)?.saturating_mul(MB);
        let scan_bytes = read_number("VP_MAX_SCAN_BYTES", default.scan_bytes)?;

        Ok(Self {
            results_bucket: require_variable("VP_RESULTS_BUCKET")?,
            probe_lambda: require_variable("VP_PROBE_LAMBDA")?,
            produce_lambda: require_variable("VP_PRODUCE_LAMBDA")?,
            cluster_bucket: require_variable("VP_CLUSTER_BUCKET")?,
            kafka_timeout: KAFKA_TIMEOUT,
            planning: planning::Settings { limits, kafka_bytes, scan_bytes, ..default },
        })
    }
}
