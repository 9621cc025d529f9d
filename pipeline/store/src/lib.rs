//! Owns what vp stores in S3 (`docs/reference/storage.md`). Each module has one kind of record,
//! with its keys, its validation and its operations.
//!
//! The records that a transcode needs are defined in `vp-jobs`, because `vp-transcode` builds
//! without the AWS SDK. `tests/schema.rs` generates the types of Python and TypeScript from both.

pub mod archive;
pub mod audit;
pub mod backup;
pub mod batches;
pub mod driver;
mod error;
pub mod jobs;
mod listing;
pub mod recipes;
pub mod search;
pub mod status;
mod store;
pub mod transcoder;
mod update;
pub mod usage;
mod verbatim;
pub mod web;

pub use error::Error;
pub use listing::{Damaged, Listing};
pub use store::{ClusterStore, Store};
pub use verbatim::Verbatim;
