//! `instance-manager.json`: the configuration of one region's instance manager.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Configuration of the instance manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// Name of the region: names its cgroups.
    pub name: String,
    /// E.g. `us-east-1`.
    pub aws_region: String,
    /// Control API.
    pub endpoint_url: String,
    /// N of the region's network.
    pub network: u8,
    /// Instances are machines that boot this root file system (`make image`); `None`: processes.
    pub machines: Option<PathBuf>,
    /// Machines have block devices as volumes, and a resolver.
    pub is_strict: bool,
}
