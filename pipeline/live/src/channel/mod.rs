//! A channel looks after one stream while it is in use: its publisher, the recordings that wait
//! on disk, and its broadcast.
//!
//! [`state`] makes all decisions, without I/O or a clock. [`shell`] tells it what happens and
//! carries out its actions. [`messages`] defines what the two say to each other.

mod messages;
mod shell;
mod state;
#[cfg(test)]
mod tests;

pub use shell::Channel;
