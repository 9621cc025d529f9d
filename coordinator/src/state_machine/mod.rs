//! The cluster state as a state machine of the Raft log, and the hashes by which the members
//! compare their states.

mod machine;
pub mod state_hash;

pub use machine::{BadState, ClusterMachine, Entry};
pub(crate) use state_hash::encode;
