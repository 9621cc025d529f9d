//! An end of a slot's process that nobody asked for.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    external_text::ExternalText,
    ids::{Generation, NodeId},
};

/// How a process ended. Events contain it, so its names must not change after a release.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    #[error("exited with code {0}")]
    Code(u32),
    /// The signal is given by name, such as `SIGKILL`.
    #[error("was killed by {0}")]
    Signal(ExternalText),
    #[error("was killed because its lease expired")]
    LeaseExpired,
    #[error("was killed because it did not respond")]
    Hung,
    #[error("could not be started: {0}")]
    NotStarted(ExternalText),
    #[error("ended with an unknown exit code")]
    Unknown,
}

/// An exit, as the agent reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub node: NodeId,
    pub generation: Generation,
    /// The agent counts the exits of a generation from 1, and again from 1 after its own restart.
    pub number: u32,
    /// This comes from the node's wall clock. It also tells exits with equal numbers apart.
    pub unix_ms: u64,
    pub end: End,
    /// The errors and the last lines that this run logged.
    pub log: Vec<ExternalText>,
}
