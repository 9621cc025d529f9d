//! AWS clients. Only this crate links the AWS SDKs. Each service has a cargo feature.
//!
//! `session` creates the configuration that all clients share: region, endpoints, credentials,
//! timeouts, retries and TLS.

#[cfg(feature = "account")]
pub mod account;
#[cfg(feature = "autoscaling")]
pub mod autoscaling;
#[cfg(feature = "ec2")]
pub mod ec2;
pub mod error;
#[cfg(feature = "iam")]
pub mod iam;
#[cfg(feature = "lambda")]
pub mod lambdas;
#[cfg(feature = "sqs")]
pub mod queues;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(feature = "secrets")]
pub mod secrets;
pub mod session;
#[cfg(feature = "ebs")]
pub mod snapshots;
#[cfg(feature = "cloudformation")]
pub mod stacks;
#[cfg(feature = "sns")]
pub mod topics;

pub use session::{Endpoints, Session};

/// The tag that names the cluster of an instance, a volume or a snapshot.
pub const CLUSTER_TAG: &str = "vp:cluster";
