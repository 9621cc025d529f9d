//! All decisions about the cluster. This crate has no I/O, no async code, no clock and no
//! randomness: time is an argument, and all maps are ordered. So equal logs give equal states.
//!
//! What happens when an instance dies:
//!
//! ```text
//! heartbeats stop     Observations      what the leader has received (in memory, not replicated)
//!        |
//!        v
//! failure_detector    NodeLost          all leases have expired, the leader was not paused, the
//!        |                              brake is off, few others were declared lost lately
//!        |            to_terminate      the leader terminates the instance of a lost node
//!        |            NodeFenced        EC2 reports the instance as terminated
//!        v
//! planner             Plan              unassign (with proof), assign, release, remove
//!        |                              one command for one revision of the state
//!        v
//! apply                                 changes the state, on each coordinator alike
//!        |
//!        v
//! ensembles           start_gates       may the new holder start the slot already?
//!        |            zookeeper, kafka  changes of ZooKeeper's member list, Kafka's partitions
//!        v
//! recovery_events     SlotHealthy       the slot is healthy again
//! ```
//!
//! - `reconcile` calls `failure_detector`, `planner` and `ensembles`, and returns the commands to
//!   propose. The coordinator proposes them and calls `apply`. Its `controllers/ec2.rs` terminates
//!   instances and attaches volumes, and its `leader/desired_state.rs` permits the start.
//! - Slots of a role move after `NodeLost` if [`RoleSpec::lease_is_proof`]. All others wait for
//!   `NodeFenced`.
//! - `model` has the types. A `Gate` describes something that is wanted and blocked.
//! - `health` is the one view of which slots serve, and `disruption` the one answer to whether a
//!   slot may be stopped voluntarily.
//! - `checks` tells a faulty instance from an outage, and `progress` notices stalled work.
//! - `symptoms` finds the slots that are not healthy by their deadline, `faults` records them and
//!   the faulty nodes, and `planner::ladder` chooses their repair.
//! - `alarms` finds what an operator should examine, and decides when to notify them.
//! - `exits` records processes that ended although nobody stopped them.
//! - `groups` decides how many nodes each group has, and which ones leave.
//! - `instance_types` decides which instance types a group may have.
//! - `coordinators` replaces failed coordinators.
//! - `tests/fixture/invariant.rs` contains the properties that tests and the simulator check after
//!   each command.
//!
//! `apply` uses no other module than `model`. Both must give equal results on all coordinators, so
//! a changed rule there needs a new version ([`apply::version`]).

pub mod alarms;
pub mod apply;
pub mod checks;
pub mod coordinators;
pub mod disruption;
mod driver_facts;
pub mod ensembles;
pub mod exits;
pub mod failure_detector;
pub mod faults;
pub mod groups;
pub mod health;
pub mod history;
pub mod instance_types;
pub mod job_counts;
mod model;
pub mod planner;
pub mod progress;
pub mod reconcile;
pub mod recovery_events;
pub mod status;
pub mod symptoms;

pub use apply::apply;
pub use model::*;
