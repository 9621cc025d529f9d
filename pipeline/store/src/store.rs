//! The buckets that hold a cluster's records.

use vp_aws::s3::ObjectStore;

/// A client of S3, and the names of a cluster's buckets.
#[derive(Debug, Clone)]
pub struct Store {
    pub objects: ObjectStore,
    pub uploads: String,
    pub results: String,
    /// The coordinators' bucket, if it is known. It has the cluster's status and recipes.
    pub cluster: Option<String>,
}
