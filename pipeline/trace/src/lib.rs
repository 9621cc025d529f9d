//! Puts a job's trace together from its records, the driver's spans and the cluster's events.
//!
//! The Lambda `publish` does so once and keeps the result with the job. Until then, `vpctl` does
//! it on demand. Only [`TraceStore`] does I/O.

mod assemble;
mod cluster;
pub mod otlp;
mod store;
#[cfg(test)]
mod tests;

pub use store::TraceStore;
