//! The daemon on every instance: joins the cluster, runs the roles of its assigned slots and
//! reports their state. It makes no decisions about the cluster and has no AWS permissions.
//!
//! ```text
//!  coordinator <── session (own thread: heartbeats, leases, watchdog renewals) ─────────┐
//!                                                                                       │ shared
//!  roles <── supervisor <── executor <── reconcile (pure) <── control (main thread) ────┘
//!    ^ watchdog (own process, one per exclusive slot: kills the role when its lease expires)
//!    ^ reaper (own process: kills the role if the watchdog dies)
//! ```

mod call_error;
pub mod catalogue;
pub mod certificate;
mod checks;
pub mod clock;
pub mod control;
pub mod disk;
pub mod durable;
pub mod executor;
mod exits;
pub mod generations;
pub mod heartbeat;
pub mod hosts;
pub mod layout;
pub mod lease;
pub mod liveness;
pub mod log_shipping;
pub mod logs;
pub mod machine;
pub mod metrics;
pub mod notices;
pub mod observations;
pub mod probes;
pub mod process_tree;
pub mod reconcile;
pub mod render;
pub mod sample;
pub mod session;
pub mod settings;
pub mod shared;
pub mod slot;
pub mod supervisor;
pub mod translate;
mod unit_names;
pub mod volume;
pub mod watchdog;
