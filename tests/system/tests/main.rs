//! Several binaries of the project together, one module for each subject.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod access;
mod catalogue;
mod dependencies;
mod diverged;
mod first_starts;
mod forgotten;
mod image;
mod lost_quorum;
mod objects;
mod servers;
mod spark_worker;
mod unreplicated;
