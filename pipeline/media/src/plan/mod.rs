//! Divides a job into tasks that run in parallel.
//!
//! [`job`] is the entry point. [`chunks`] lists the tasks and the bytes that each one reads,
//! `boundaries` chooses where chunks start, and [`cost`] estimates their CPU time. A plan depends
//! only on the file and the recipe, so the output is the same with any number of workers.
//! `copying` finds the tracks that every player takes, and a [`trial`] estimates bitrates.
//! [`sample`] plans only an excerpt, for the estimate of a batch, and [`indexing`] divides the
//! probing of a large file.

mod boundaries;
pub mod chunks;
mod copying;
pub mod cost;
pub mod indexing;
pub mod job;
mod neighbours;
pub mod sample;
pub mod trial;
