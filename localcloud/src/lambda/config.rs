//! Configuration of the Lambda service. It finds S3 through the `AWS_*` variables.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

/// Content of `STATE/lambda.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Where it listens, `address:port`.
    pub address: String,
    /// The functions, each with the bucket whose events invoke it.
    pub functions: Vec<Function>,
    /// Interval of the sweep, which lists the buckets to find lost events, ms.
    pub sweep_every_ms: u64,
    /// Incomplete multipart uploads older than this are aborted, ms (AWS: a lifecycle rule).
    pub abort_uploads_after_ms: u64,
    /// Delays before the second and third attempt of a failed invocation, ms (AWS: 60000 and
    /// 120000).
    pub retry_after_ms: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Function {
    /// Also its handler (`_HANDLER`), for a program that serves several functions.
    pub name: String,
    /// The program, a custom runtime (it asks the Runtime API for events).
    pub program: PathBuf,
    /// Environment of the program, besides what Lambda itself sets.
    pub environment: BTreeMap<String, String>,
    /// Variables that name folders. The function can read these, but not the folders above.
    pub folders: BTreeMap<String, PathBuf>,
    /// Timeout of an invocation, ms (Lambda: at most 900000).
    pub timeout_ms: u64,
    /// Number of processes, each with one invocation at a time. With several, one is always free
    /// for other owners' events.
    pub concurrency: usize,
    /// The bucket whose ObjectCreated events invoke the function.
    pub bucket: String,
    /// Only keys with this prefix and this suffix. Both may be empty.
    pub prefix: String,
    pub suffix: String,
    /// An event is tried once and may be lost, and nothing is written to disk for it (AWS:
    /// `MaximumRetryAttempts` 0).
    pub at_most_once: bool,
}
