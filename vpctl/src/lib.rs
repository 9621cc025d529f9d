//! `vpctl`, the command line for operators. It calls the coordinators, which make all decisions,
//! and prints their responses.

#![allow(
    clippy::large_futures,
    reason = "the lint guards the memory of daemons; this is one short-lived task"
)]
#![cfg_attr(not(feature = "dev"), allow(dead_code, reason = "some code serves only local regions"))]

mod arguments;
mod commands;
mod context;
#[cfg_attr(not(feature = "dev"), path = "dev/disabled.rs")]
mod dev;
mod failure;
mod region;
mod terminal;
mod view;

use std::process::ExitCode;

use clap::FromArgMatches;
use clap::error::{ContextKind, ContextValue};

use crate::arguments::Arguments;
pub use crate::arguments::command;
use crate::failure::EXIT_USAGE;
use crate::terminal::Screen;

/// Runs the command that the arguments of this process name.
#[tokio::main]
pub async fn run() -> ExitCode {
    let parsed = command()
        .try_get_matches()
        .and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(mut error) => {
            explain_format_flag(&mut error);
            // clap writes help and version to standard output. Everything else is wrong usage.
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            return match error.print() {
                Ok(()) => ExitCode::from(code),
                Err(_) => ExitCode::FAILURE,
            };
        }
    };

    log_to_stderr(arguments.verbose);
    let screen = Screen::detect(&arguments);
    match commands::run(arguments, &matches, &screen).await {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            screen.print_error(&failure);
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Other programs take a directory after `-o`.
fn explain_format_flag(error: &mut clap::Error) {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    if argument.is_some_and(|argument| argument.starts_with("--format")) {
        let tip = "-o is the format of what vpctl prints; \
                   `submit --wait` and `jobs fetch` download into --output DIR";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
}

/// Hides the logs of libraries by default, because `print_error` prints each error.
fn log_to_stderr(verbose: bool) {
    let filter = if verbose { "info" } else { "off" };
    let filter =
        tracing_subscriber::EnvFilter::try_from_env("VP_LOG").unwrap_or_else(|_| filter.into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
}
