//! Coordinators with real disks, simulated networks and a simulated region; one module for each
//! subject.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod autoscaling;
mod bootstrap;
mod brake_events;
mod check_spec;
mod damage;
mod drained_pods;
mod group_size;
mod ledger;
mod lost_writes;
mod membership;
mod nodes;
mod pinned_snapshots;
mod raft;
mod reads;
mod region;
mod sessions;
mod volumes;
