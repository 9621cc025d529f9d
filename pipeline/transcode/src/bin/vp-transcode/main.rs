//! Transcodes one file on this computer. [`vp_transcode::cli`] defines the command line.

mod destination;
mod error;
mod functions;
mod print;
mod progress;
mod recipes;
mod run;
mod subtitles;

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use vp_transcode::cli::{Arguments, Command};

use crate::error::{EXIT_USAGE, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(help_or_error) => {
            let _ = help_or_error.print();
            return if help_or_error.use_stderr() { EXIT_USAGE.into() } else { ExitCode::SUCCESS };
        }
    };

    // Dropping the command kills its ffmpegs and deletes its files. Signals are polled first,
    // because Ctrl-C also reaches ffmpeg, whose end would look like a failed task.
    let result = tokio::select! {
        biased;
        Ok(()) = wait_for_signal() => Err(Error::Interrupted),
        result = Box::pin(execute(&arguments)) => result,
    };

    match result.and_then(|text| write_stdout(&text)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print::write_stderr(&format!("error: {error}"));
            error.exit_code().into()
        }
    }
}

/// Returns the text for the standard output.
async fn execute(arguments: &Arguments) -> Result<String, Error> {
    match &arguments.command {
        Command::Run(run_arguments) => run::run(run_arguments, arguments.json).await,
        Command::Subtitles(files) => subtitles::run(files, arguments.json),
        Command::Recipes => Ok(print::format_recipes(&recipes::load_all()?, arguments.json)),
    }
}

async fn wait_for_signal() -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        Some(()) = wait_for_hangup() => Ok(()),
    }
}

/// Returns `None` if SIGHUP is ignored, because a handler would defeat `nohup`.
async fn wait_for_hangup() -> Option<()> {
    const HANGUP_BIT: u64 = 1;

    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let ignored_signals = u64::from_str_radix(mask.trim(), 16).ok()?;
    if ignored_signals & HANGUP_BIT != 0 {
        return None;
    }
    signal(SignalKind::hangup()).ok()?.recv().await
}

fn write_stdout(text: &str) -> Result<(), Error> {
    match writeln!(io::stdout(), "{text}") {
        // A reader such as `head` has seen enough.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.map_err(|error| Error::Failed(format!("cannot print: {error}"))),
    }
}
