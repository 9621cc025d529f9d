//! Turns an upload into a job, a plan on S3, and blocks on Kafka.
//!
//! ```text
//! S3 event ─> register (the job) ─> ingest (the plan and its tasks) ─┬─> probe (ffprobe)
//!                                                                   └─> produce (Kafka)
//! ```
//!
//! The event is that of an upload, or that of a reference to an item of a batch.
//!
//! Each of the four is a Lambda with its own role. `probe` has no rights, because a video
//! may exploit it. Only `produce` runs in the VPC, from where no Lambda could invoke another.
//!
//! If an event is delivered twice, the second run changes nothing. If the file is not a usable
//! video, the job fails with a reason. If the infrastructure fails, the invocation fails and SQS
//! delivers the event again. A failure of Kafka only causes a [`deferral`].

mod blocks;
pub mod deferral;
pub mod ingest;
pub mod invoke;
pub mod probe;
pub mod produce;
pub mod register;
mod screening;
pub mod settings;
