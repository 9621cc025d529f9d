//! A whole cluster in one thread, decided by one number: three coordinators and their agents, with
//! the real code over a simulated network, disks, clocks and EC2.
//!
//! ```text
//! scenario     the cluster and the faults of a seed
//! faults       injects them, with `gray_failures` for those that leave the heartbeats intact
//! world        the event loop
//! coordinator  the real bootstrap, Raft task, controllers and sessions, run by `tasks`
//! agent        the real reconcile, leases, generations and reports
//! process      the roles' processes, with their watchdogs
//! scaling      node groups: Auto Scaling, the driver's load, resizes, and their rules
//! check        the rules; the first broken one ends the run
//! quorums      the rules for the majorities of ZooKeeper and Kafka, and for `status`
//! ```
//!
//! The same seed gives exactly the same run: all randomness comes from the seed, events have one
//! order, and maps are ordered. raft-rs's hash maps use a fixed hash.
//!
//! Not simulated: transport and TLS, enrolment, templates, real processes, the real disk format.

pub mod agent;
pub mod check;
pub mod clock;
pub mod coordinator;
pub mod disk;
pub mod faults;
pub mod gray_failures;
#[path = "../../../coordinator/cluster/tests/fixture/invariant.rs"]
pub mod invariant;
pub mod network;
pub mod process;
pub mod quorums;
pub mod region;
pub mod runs;
pub mod scaling;
pub mod scenario;
pub mod tasks;
pub mod world;

pub use runs::run_seeds;
pub use world::{run, run_large};
