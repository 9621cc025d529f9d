//! Runs a function between two ffmpegs, and tells its failures from those of video and machine.

use std::cell::Cell;
use std::fs;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use futures::future::OptionFuture;
use rustix::process::Signal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, sink};
use tokio::process::Child;
use vp_media::encode::passes::FunctionStep;
use vp_sandbox::create_pipe;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::scratch::Scratch;
use crate::tools::{CRASH_SIGNALS, Exit, Position, read_lines};

const SCRIPT: &str = include_str!("../../../python/functions/runner.py");
const STATUS_FILE: &str = "function-status.json";
const ERROR_FILE: &str = "function-error.json";
const MAX_FILE_BYTES: u64 = 64_000;
const MAX_CAUSE_CHARS: usize = 300;
/// This much of what a function prints in one task is logged.
const MAX_PRINTED_BYTES: u64 = 100_000;

const VARIABLES: [(&str, &str); 7] = [
    // Each core runs a task of its own, and results can depend on the number of threads.
    ("OPENBLAS_NUM_THREADS", "1"),
    ("OPENCV_FOR_THREADS_NUM", "1"),
    ("MKL_NUM_THREADS", "1"),
    // The order of a set would otherwise differ between two attempts.
    ("PYTHONHASHSEED", "0"),
    ("PYTHONUTF8", "1"),
    // Some libraries fail without these, because they cannot read /etc/passwd.
    ("HOME", "."),
    ("USER", "nobody"),
];

/// What the script is doing. It keeps this in [`STATUS_FILE`], so that it survives a crash.
#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    /// It imports NumPy, which is one of the function's packages, and then the function.
    #[default]
    Importing,
    /// It has called the function for the frame at this time, in seconds.
    Calling(f64),
    /// It reads or writes.
    Waiting,
    Done,
}

/// The content of [`ERROR_FILE`].
#[derive(Deserialize)]
struct Exception {
    message: String,
    traceback: Option<String>,
}

/// Runs all processes of a pass. The caller must check the exit, which is that of the ffmpegs.
pub async fn run_pass(
    attempt: &Attempt<'_>,
    decoder_arguments: Vec<String>,
    step: &FunctionStep,
    position: &Cell<Position>,
) -> Result<Exit, Failure> {
    let tools = &attempt.tools;
    let environment = attempt.transcoder.unpack_function(&step.function).await?;
    // This allocates the file's block, so that a full disk is not blamed on the function.
    fs::write(tools.scratch.path(STATUS_FILE), " ")?;
    let input_bytes = tools.scratch.count_bytes()?;

    let (python_input, decoder_output) = create_pipe()?;
    let (encoder_input, python_output) = create_pipe()?;
    let python = tools.spawn("Python", python_input.into(), python_output.into(), || {
        let mut command = environment.build_command(tools.scratch.root(), SCRIPT)?;
        command.arg(environment.files_path()).arg(serde_json::to_string(&step.settings)?);
        command.envs(VARIABLES);
        Ok(command)
    })?;
    let monitor = Monitor { scratch: &tools.scratch, step };

    let encoded = Cell::default();
    let decoder = tools.run_ffmpeg_with(decoder_arguments, decoder_output.into(), position);
    let encoder = async {
        let run = |arguments| tools.run_ffmpeg_with(arguments, encoder_input.into(), &encoded);
        OptionFuture::from(step.encoder.clone().map(run)).await.transpose()
    };
    // If the function fails, the ffmpegs fail too, so their errors must wait for its result.
    let ffmpegs = async { Ok(tokio::join!(decoder, encoder)) };
    let processes = async { tokio::try_join!(monitor.wait(python), ffmpegs) };

    let progress = || (position.get(), monitor.read_status(), encoded.get());
    let runs_function = || matches!(monitor.read_status(), Status::Importing | Status::Calling(_));
    let ((), (decoder_exit, encoder_exit)) = tokio::select! {
        exits = processes => exits?,
        Err(failure) = tools.run_watchdog("The task", input_bytes, progress, runs_function) => {
            return Err(monitor.explain_watchdog(failure));
        }
    };

    let decoder_exit = decoder_exit?;
    if decoder_exit.check().is_ok()
        && let Some(encoder_exit) = encoder_exit?
    {
        encoder_exit.check()?;
    }
    Ok(decoder_exit)
}

/// Makes a function's text fit for the job's record and for a terminal.
fn shorten(text: &str) -> String {
    text.replace(char::is_control, " ").chars().take(MAX_CAUSE_CHARS).collect()
}

struct Monitor<'a> {
    scratch: &'a Scratch,
    step: &'a FunctionStep,
}

impl Monitor<'_> {
    /// Logs what the function prints until Python exits. Fails unless it has seen all frames.
    async fn wait(&self, mut python: Child) -> Result<(), Failure> {
        let mut last_line = String::new();
        if let Some(mut stderr) = python.stderr.take() {
            let on_line = |line: &str| {
                self.log(line);
                last_line = shorten(line);
            };
            read_lines(Some((&mut stderr).take(MAX_PRINTED_BYTES)), on_line).await?;
            if tokio::io::copy(&mut stderr, &mut sink()).await? > 0 {
                self.log("(this task has printed more, which is left out)");
            }
        }

        let exit = python.wait().await?;
        if exit.success() && self.read_status() == Status::Done {
            return Ok(());
        }
        Err(self.explain_exit(exit, &last_line))
    }

    fn log(&self, line: &str) {
        let mut stderr = io::stderr();
        // On a terminal, the current line has the progress bar of `vp-transcode`.
        let erase_line = if stderr.is_terminal() { "\r\x1b[K" } else { "" };
        let _ = stderr.write_all(format!("{erase_line}{}: {line}\n", self.step.name).as_bytes());
    }

    fn explain_exit(&self, exit: ExitStatus, last_line: &str) -> Failure {
        if let Some(Exception { message, traceback }) = self.read_json(ERROR_FILE) {
            return self.blame_function(&message, traceback);
        }

        let cause = match exit.signal() {
            Some(signal) if signal == Signal::XCPU.as_raw() => {
                "it needs too much CPU time; make it faster, or raise its TIMEOUT_S".to_owned()
            }
            Some(signal) if CRASH_SIGNALS.map(Signal::as_raw).contains(&signal) => {
                format!("Python has crashed (signal {signal}); it may need a higher MEMORY_MB")
            }
            None if self.read_status() != Status::Waiting => {
                format!("Python has ended early ({exit}). {last_line}")
            }
            _ => return Failure::Exhausted(format!("Python ended with {exit}: {last_line}")),
        };
        self.blame_function(&cause, None)
    }

    fn explain_watchdog(&self, failure: Failure) -> Failure {
        match (failure, self.read_status()) {
            (
                cause @ (Failure::Bad(_) | Failure::Hung(_)),
                Status::Importing | Status::Calling(_),
            ) => self.blame_function(&cause.to_string(), None),
            (failure, _) => failure,
        }
    }

    fn blame_function(&self, cause: &str, traceback: Option<String>) -> Failure {
        let moment = match self.read_status() {
            Status::Importing => " while it was loaded".to_owned(),
            Status::Calling(time_s) => format!(" on the frame at {time_s:.3} s"),
            Status::Waiting | Status::Done => String::new(),
        };
        let cause = shorten(cause);
        let cause = cause.trim_end_matches(['.', ' ']);
        let reason = format!("The function {} failed{moment}: {cause}.", self.step.name);
        Failure::Function { reason, traceback }
    }

    fn read_status(&self) -> Status {
        self.read_json(STATUS_FILE).unwrap_or_default()
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let file = self.scratch.open_file(name).ok()?.take(MAX_FILE_BYTES);
        serde_json::from_str(&io::read_to_string(file).ok()?).ok()
    }
}
