//! `vp-sandbox FOLDER PROGRAM [ARGUMENT...]` becomes PROGRAM in the sandbox. Spark's tasks use it.

use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use anyhow::{Context, bail};

/// As in a shell: the program could not be started.
const EXIT_NOT_STARTED: u8 = 126;

fn run() -> anyhow::Result<Infallible> {
    let mut words = std::env::args_os().skip(1);
    let (Some(folder), Some(program)) = (words.next(), words.next()) else {
        bail!("usage: vp-sandbox FOLDER PROGRAM [ARGUMENT...]");
    };
    let program = program.to_string_lossy();
    let error = vp_sandbox::command(&program, folder.as_ref())?.args(words).exec();
    Err(error).with_context(|| format!("{program} cannot be started"))
}

fn main() -> ExitCode {
    let Err(error) = run();
    eprintln!("vp-sandbox: {error:#}");
    ExitCode::from(EXIT_NOT_STARTED)
}
