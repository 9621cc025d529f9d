//! Runs the `vpctl` binary as people do, with one module for each subject.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::process::Command;

mod archive;
mod audit;
mod batch;
mod batch_outcomes;
mod batch_subtitles;
mod cluster;
mod deletion;
mod functions;
mod jobs;
mod logs;
mod recipes;
mod regions;
mod rows;
mod search;
mod settings;
mod spending;
mod store;
mod streams;
mod uploads;
mod usage;
mod users;

/// Runs `vpctl` and returns what it prints. Checks its exit code, and that its errors contain these
/// texts.
#[track_caller]
fn run(command: &mut Command, code: i32, errors: &[&str]) -> String {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let arguments = command.get_args();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
    assert!(errors.iter().all(|text| stderr.contains(text)), "{arguments:?}: {stderr}");
    assert!(!stderr.contains('\u{1b}'), "colours without a terminal: {stderr:?}");
    String::from_utf8(output.stdout).unwrap()
}
