//! Ships an instance's logs to the archive in S3, and defines that archive's format.
//!
//! ```text
//! journal ─┐
//! files ───┼─> outbox ─> batch ─> any coordinator ─> S3 ─> vpctl logs, vpctl bundle
//! events ──┘
//! ```
//!
//! Agents and coordinators each run a [`Shipper`]. Nodes have no access to the archive, so they
//! can neither read it nor change what they have sent.

pub mod audit;
pub mod batch;
mod files;
mod journal;
mod outbox;
mod shipper;

pub use batch::{Batch, Line, Origin};
pub use shipper::{Shipper, Sources};

/// The source of the cluster's events. Every coordinator ships them, so that none is lost with a
/// leader, and readers drop the duplicates.
pub const EVENTS: &str = "events";
