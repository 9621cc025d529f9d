//! The wire messages of vp, generated from `proto/vp/v1`, the [`status`] types that travel in them
//! as JSON, and the [`metrics`] endpoint of both daemons.

pub mod metrics;
pub mod status;

use vp_common::checks::{Checks, Doubt};

/// Version 1 of the wire format.
#[allow(clippy::large_futures, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("vp.v1");

    impl std::fmt::Display for SlotRef {
        /// The slot's name, `ROLE-INDEX`. It is also its host name in the cluster.
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "{}-{}", self.role, self.index)
        }
    }
}

/// Key of the trailing metadata in which a follower sends the leader's `host:port`.
pub const LEADER_KEY: &str = "vp-leader";

/// The leader's address, if a coordinator's error contains it.
pub fn leader_hint(status: &tonic::Status) -> Option<std::net::SocketAddr> {
    status.metadata().get(LEADER_KEY)?.to_str().ok()?.parse().ok()
}

/// Prefix of a slot's parameter that contains a file for the config directory. The rest of the
/// parameter's name is the file's name.
pub const FILE: &str = "file:";

/// The largest message that either side accepts, in bytes. It limits the memory that a peer can
/// use.
pub const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;

impl v1::Doubt {
    /// Lists the checks of this instance that the leader cannot count as passing.
    pub fn list(checks: &Checks) -> Vec<Self> {
        let doubts = checks.list_doubts().into_iter();
        let messages = doubts.map(|(check, Doubt { failures, has_passed, error })| Self {
            check,
            failures,
            has_passed,
            error,
        });
        messages.collect()
    }
}
