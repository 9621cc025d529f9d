//! What commands know about a local region. A release has these types too, but never finds one.

use std::path::PathBuf;

use vp_aws::Endpoints;
use vp_common::user_data::Buckets;

use crate::failure::Failure;

/// What commands need to know about a local region.
#[derive(Debug)]
pub struct LocalRegion {
    /// The directory with the region's record, disks and logs.
    pub state: PathBuf,
    pub coordinators: Vec<String>,
    /// The directory with the admin's certificate and key.
    pub admin_certificate: PathBuf,
    pub endpoints: Endpoints,
    pub buckets: Buckets,
    pub first_user: String,
    pub kubernetes_address: Option<String>,
}

/// An instance of a local region.
pub struct LocalInstance {
    pub id: String,
    pub is_running: bool,
}

/// Why no local region can be used.
#[derive(Debug)]
pub enum NoRegion {
    Absent(String),
    Unreadable(String),
    /// The kernel has no Landlock, and the user has not accepted that.
    Refused(String),
    /// The region with this name exists, but does not run.
    Stopped(String),
    /// These regions exist, and nothing says which one is meant.
    Ambiguous(Vec<String>),
}

impl From<&NoRegion> for Failure {
    fn from(error: &NoRegion) -> Self {
        match error {
            NoRegion::Absent(reason) => Self::NoCluster { reason: reason.clone() },
            NoRegion::Unreadable(reason) => Self::malformed("the region's record", reason),
            NoRegion::Refused(reason) => Self::Refused(reason.clone()),
            NoRegion::Stopped(name) => Self::with_advice(
                format!("the region {name} is stopped"),
                "`vpctl dev up` brings it back with its videos",
            ),
            NoRegion::Ambiguous(names) => Self::with_advice(
                format!("there are several local regions: {}", names.join(", ")),
                "choose one with --region-name NAME",
            ),
        }
    }
}
