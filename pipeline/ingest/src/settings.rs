//! Settings from the function's environment, validated once.

use std::path::PathBuf;

use vp_jobs::plan::Limits;

#[derive(Clone, Debug)]
pub struct Settings {
    pub results_bucket: String,
    /// Bucket in which the leader publishes the Kafka brokers.
    pub cluster_bucket: String,
    pub recipes: PathBuf,
    /// Above this size, a segment is sent as a reference to S3, bytes.
    pub reference_bytes: u64,
    /// A larger upload is not cut, bytes. It and its segments must fit on Lambda's disk of 10 GB.
    pub download_bytes: u64,
    /// Replication factor, if ingest creates the topic.
    pub topic_replication: i32,
    pub limits: Limits,
}

pub(crate) fn needed(name: &str) -> Result<String, String> {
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
    /// `VP_REFERENCE_BYTES`, `VP_TOPIC_REPLICATION` and the limits `VP_MAX_…` (`docs/video.md`).
    pub fn from_environment() -> Result<Self, String> {
        let recipes = PathBuf::from(needed("VP_RECIPES")?);
        if !recipes.is_dir() {
            return Err(format!("VP_RECIPES={} is not a folder", recipes.display()));
        }
        let default = Limits::default();
        Ok(Self {
            results_bucket: needed("VP_RESULTS_BUCKET")?,
            cluster_bucket: needed("VP_CLUSTER_BUCKET")?,
            recipes,
            reference_bytes: number("VP_REFERENCE_BYTES", 32 << 20)?,
            download_bytes: number("VP_MAX_CUT_BYTES", 4_000_000_000)?,
            topic_replication: number("VP_TOPIC_REPLICATION", 3)?,
            limits: Limits {
                duration_s: number("VP_MAX_DURATION_S", default.duration_s)?,
                pixels: number("VP_MAX_PIXELS", default.pixels)?,
                output_bytes: number("VP_MAX_OUTPUT_BYTES", default.output_bytes)?,
                probe_s: number("VP_MAX_PROBE_S", default.probe_s)?,
            },
        })
    }
}
