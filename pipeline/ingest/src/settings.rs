//! Settings from the function's environment, validated once.

use std::path::PathBuf;

use vp_media::plan::limits::Limits;
use vp_transcode::planning;

const MB: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Settings {
    pub results_bucket: String,
    /// Bucket in which the leader publishes the Kafka brokers.
    pub cluster_bucket: String,
    pub recipes: PathBuf,
    /// Replication factor, if ingest creates the topic.
    pub topic_replication: i32,
    pub planning: planning::Settings,
}

/// The value of an environment variable that must be set.
pub fn needed(name: &str) -> Result<String, String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.is_empty())
        .ok_or_else(|| format!("environment variable {name} is not set"))
}

fn number<T: std::str::FromStr>(name: &str, default: T) -> Result<T, String> {
    match std::env::var(name) {
        Err(_) => Ok(default),
        Ok(text) => text.parse().map_err(|_| format!("{name}={text:?} is not a valid number")),
    }
}

impl Settings {
    /// Reads `VP_RESULTS_BUCKET`, `VP_CLUSTER_BUCKET`, `VP_RECIPES`, and if set
    /// `VP_TOPIC_REPLICATION` and the limits `VP_MAX_…` (`docs/video.md`).
    pub fn from_environment() -> Result<Self, String> {
        let recipes = PathBuf::from(needed("VP_RECIPES")?);
        if !recipes.is_dir() {
            return Err(format!("VP_RECIPES={} is not a directory", recipes.display()));
        }
        let default = planning::Settings::default();
        let limits = Limits {
            duration_s: number("VP_MAX_DURATION_S", default.limits.duration_s)?,
            pixels: number("VP_MAX_PIXELS", default.limits.pixels)?,
            output_bytes: number("VP_MAX_OUTPUT_BYTES", default.limits.output_bytes)?,
            probe_s: number("VP_MAX_PROBE_S", default.limits.probe_s)?,
        };
        let kafka_bytes = number("VP_MAX_KAFKA_MB", default.kafka_bytes / MB)?.saturating_mul(MB);
        let scan_bytes = number("VP_MAX_SCAN_BYTES", default.scan_bytes)?;
        Ok(Self {
            results_bucket: needed("VP_RESULTS_BUCKET")?,
            cluster_bucket: needed("VP_CLUSTER_BUCKET")?,
            recipes,
            topic_replication: number("VP_TOPIC_REPLICATION", 3)?,
            planning: planning::Settings { limits, kafka_bytes, scan_bytes, ..default },
        })
    }
}
