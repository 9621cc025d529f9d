//! Settings from the function's environment, validated once.

use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use vp_media::model::limits::Limits;
use vp_transcode::planning;

const MB: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Settings {
    pub results_bucket: String,
    /// The bucket in which the leader publishes the Kafka brokers.
    pub cluster_bucket: String,
    /// The directory with the recipes' YAML files.
    pub recipes: PathBuf,
    /// The replication factor with which the Kafka topic is created if it is missing.
    pub topic_replication: i32,
    pub planning: planning::Settings,
}

/// Reads an environment variable, and fails if it is missing or empty.
pub(crate) fn require_variable(name: &str) -> anyhow::Result<String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.with_context(|| format!("environment variable {name} is not set"))
}

fn read_number<T: std::str::FromStr>(name: &str, default: T) -> anyhow::Result<T> {
    match std::env::var(name) {
        Err(_) => Ok(default),
        Ok(text) => text.parse().map_err(|_| anyhow!("{name}={text:?} is not a valid number")),
    }
}

impl Settings {
    /// Reads `VP_RESULTS_BUCKET`, `VP_CLUSTER_BUCKET`, `VP_RECIPES`, and if set
    /// `VP_TOPIC_REPLICATION` and the limits `VP_MAX_…` (`docs/using/videos.md`).
    ///
    /// # Errors
    /// A required variable is missing, or a value is invalid.
    pub fn from_environment() -> anyhow::Result<Self> {
        let recipes = PathBuf::from(require_variable("VP_RECIPES")?);
        ensure!(recipes.is_dir(), "VP_RECIPES={} is not a directory", recipes.display());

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
            cluster_bucket: require_variable("VP_CLUSTER_BUCKET")?,
            recipes,
            topic_replication: read_number("VP_TOPIC_REPLICATION", 3)?,
            planning: planning::Settings { limits, kafka_bytes, scan_bytes, ..default },
        })
    }
}
