//! The coordinator: a Raft log, the cluster state built from it, and four services (enrolment,
//! agents, peers, operators). All use TLS; all but enrolment require a certificate of the cluster.
//!
//! ```text
//! agents ──> sessions ──────────┐                          ┌─> desired sets ──> agents
//! EC2 ─────> external_state ────┼─> control ─> propose ────┤
//! ZooKeeper ─> external_state ──┘   (vp_cluster decides)   └─> controllers: terminate, volumes,
//!                                                              reconfig, brokers.json, status.json
//! ```
//!
//! Each module uses only modules of its own line and of the lines above it:
//!
//! | module | content |
//! |---|---|
//! | `settings`, `catalogue`, `trust` | user data, roles, certificates |
//! | `raft` | the log, its disk, and the transport between members |
//! | `state_machine` | applies log entries; hashes of the state |
//! | `bootstrap` | which member this instance is, and whether it may vote |
//! | `leader` | the control loop, and what only the leader remembers |
//! | `controllers` | calls to AWS, ZooKeeper and S3; changes of the coordinators' group |
//! | `api` | gRPC services |
//! | `daemon` | builds a coordinator from all of these and runs it |

pub mod alarms;
pub mod api;
pub mod bootstrap;
pub mod controllers;
pub mod daemon;
pub mod leader;
pub mod log_archive;
pub mod raft;
pub mod settings;
pub mod state_machine;
pub mod trust;

pub use vp_catalogue as catalogue;
