//! The tests of the decision logic in one binary, one module per file. They need no disk, network
//! or time, so that thousands run in seconds.

#[macro_use]
mod fixture;

mod alarms;
mod apply;
mod brake;
mod checks;
mod coordinators;
mod drained_workers;
mod exits;
mod failure_detector;
mod faulty_nodes;
mod full_disks;
mod gates;
mod health;
mod history;
mod instance_types;
mod kafka_balance;
mod kafka_rules;
mod kubernetes_drain;
mod ladder;
mod moves;
mod operators;
mod planner;
mod progress;
mod rebuilds;
mod recovery_events;
mod removed_roles;
mod replacements;
mod requests;
mod scaling;
mod silent_workers;
mod status;
mod unknown_members;
mod versions;
mod zookeeper_rules;
