//! Decides which local region a command means.

use std::path::PathBuf;

use vp_localcloud::region::{list_regions, state_of};

use crate::arguments::{ContextArguments, read_variable};
use crate::region::NoRegion;

pub const DEFAULT_REGION: &str = "dev";
/// Each of these names a cluster, which need not be a local one.
const CLUSTER_VARIABLES: [&str; 4] =
    ["VP_COORDINATORS", "VP_UPLOADS_BUCKET", "VP_RESULTS_BUCKET", "VP_CLUSTER_BUCKET"];

/// Returns the state directory of the region that is named, else of the only one, else of `dev`.
pub fn find_state_directory(flags: &ContextArguments) -> Result<PathBuf, NoRegion> {
    if let Some(directory) = find_named_directory(flags) {
        return Ok(directory);
    }
    match list_candidates(flags).as_slice() {
        [] => Ok(state_of(DEFAULT_REGION)),
        [only] => Ok(state_of(only)),
        names if names.iter().any(|name| name == DEFAULT_REGION) => Ok(state_of(DEFAULT_REGION)),
        names => Err(NoRegion::Ambiguous(names.to_vec())),
    }
}

/// Returns the name of the region that is selected merely because there is no other.
pub fn find_implied_region(flags: &ContextArguments) -> Option<String> {
    let [only]: [String; 1] = list_candidates(flags).try_into().ok()?;
    (only != DEFAULT_REGION).then_some(only)
}

/// `--region-name` takes precedence over `VP_STATE`, which may belong to another region.
fn find_named_directory(flags: &ContextArguments) -> Option<PathBuf> {
    let by_name = || flags.region_name.as_deref().map(state_of);
    let by_variable = || read_variable("VP_STATE").map(PathBuf::from);
    flags.state_dir.clone().or_else(by_name).or_else(by_variable)
}

/// Lists the regions that the user may mean, which is none if anything names a cluster.
fn list_candidates(flags: &ContextArguments) -> Vec<String> {
    let is_named = find_named_directory(flags).is_some()
        || !flags.coordinators.is_empty()
        || CLUSTER_VARIABLES.iter().any(|name| read_variable(name).is_some());
    if is_named { Vec::new() } else { list_regions() }
}
