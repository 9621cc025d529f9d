//! Configuration of the Lambda service. It finds S3 and SQS through the `AWS_*` variables.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

/// Content of `STATE/lambda.json`. The Lambdas come from the stack (`deployed`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Where it listens, `address:port`.
    pub address: String,
    pub region: String,
    /// Directory of the Lambdas' binaries. Each is a custom runtime: it asks for its events.
    pub binaries: PathBuf,
    /// Variables that every Lambda gets. Without a zip, they replace those of the template.
    pub environment: BTreeMap<String, String>,
    /// The output of the S3 server, in the region's directory.
    pub s3_log: PathBuf,
    /// Interval of the sweep, which finds lost events, ms.
    pub sweep_every_ms: u64,
}
