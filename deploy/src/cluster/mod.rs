//! Calls a running cluster's coordinators as an operator, and waits for what they do.

mod client;
mod renewal;
pub mod resize;
pub mod startup;

pub use client::{Client, Cluster, EventStream, new_request_id};
pub use renewal::{Renewal, load_certificate};
