//! Turns an upload into a job, a plan on S3, and blocks on Kafka.
//!
//! ```text
//! S3 event ─> register (the job) ─> ingest (the plan and its tasks) ─> blocks (Kafka)
//! ```
//!
//! If an event is delivered twice, the second run changes nothing. If the file is not a usable
//! video, the job fails with a reason. If the infrastructure fails, the invocation fails and SQS
//! delivers the event again.

mod blocks;
pub mod ingest;
pub mod register;
pub mod settings;
