//! Ingest: an upload becomes a plan on S3 and records on Kafka.
//!
//! ```text
//! S3 event -> register (the job) -> intake (plan and tasks, by vp-worker) -> produce (Kafka)
//! ```
//!
//! If an event is delivered twice, the second run changes nothing. If the file is not a usable
//! video, the job fails with a reason. If the infrastructure fails, the invocation fails and Lambda
//! retries it.

pub mod intake;
pub mod produce;
mod producer;
pub mod register;
pub mod settings;
