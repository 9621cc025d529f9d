//! Runs a function between two ffmpegs, and tells its failures from those of video and machine.

use std::cell::Cell;
use std::fs::File;
use std::io::PipeWriter;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::time::sleep;
use vp_jobs::tasks::Outcome;
use vp_media::encode::passes::{FunctionStep, Pass};
use vp_sandbox::create_pipe;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::runner::{Exception, Home, Response, Runner, RunnerKey, Status};
use crate::tools::{Exit, Position, Tools};

const MAX_HOME_GB: u64 = 4;
const HOME_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A failure of a function, after which a broadcast goes on.
pub struct FunctionFailure {
    /// A sentence for the user.
    pub reason: String,
    pub traceback: Option<String>,
}

impl FunctionFailure {
    /// Returns the outcome of a task that is done all the same.
    pub fn into_outcome(self) -> Outcome {
        Outcome { reason: Some(self.reason), traceback: self.traceback, ..Outcome::default() }
    }
}

/// Runs a pass with or without a function, and fails unless its ffmpegs succeed.
pub async fn run_checked(
    attempt: &Attempt<'_>,
    Pass { ffmpeg, function }: Pass,
) -> Result<(Exit, Option<FunctionFailure>), Failure> {
    let Some(step) = function else { return Ok((attempt.tools.run_ffmpeg(ffmpeg).await?, None)) };
    let (exit, failure) = Box::pin(run_pass(attempt, &ffmpeg, &step, &Cell::default())).await?;
    exit.check()?;
    Ok((exit, failure))
}

/// Runs all processes of a pass. The caller must check the exit, which is that of the ffmpegs.
pub async fn run_pass(
    attempt: &Attempt<'_>,
    decoder: &[String],
    step: &FunctionStep,
    position: &Cell<Position>,
) -> Result<(Exit, Option<FunctionFailure>), Failure> {
    let key = RunnerKey {
        owner: attempt.plan.owner.clone(),
        function: step.function.clone(),
        is_for_batch: attempt.plan.batch.is_some(),
    };
    if let Some(runner) = attempt.transcoder.idle_runners.take(&key) {
        attempt.tools.adopt(runner.home.pid);
        match Box::pin(run_in(runner, attempt, decoder, step, position)).await {
            // What earlier tasks have left in the process must not fail this one.
            Err(Failure::Function { .. } | Failure::Exhausted(_)) => {}
            result => return result,
        }
    }

    let environment = attempt.transcoder.unpack_function(&step.name, &step.function).await?;
    let runner = Runner::start(&attempt.tools, environment, key, step)?;
    Box::pin(run_in(runner, attempt, decoder, step, position)).await
}

/// The runner is kept for later tasks only if no call has failed, because its state may be spoiled.
async fn run_in(
    mut runner: Runner,
    attempt: &Attempt<'_>,
    decoder: &[String],
    step: &FunctionStep,
    position: &Cell<Position>,
) -> Result<(Exit, Option<FunctionFailure>), Failure> {
    let tools = &attempt.tools;
    let input_bytes = tools.scratch.count_bytes();

    let (python_input, decoder_output) = create_pipe()?;
    let (encoder_input, transformed) = create_pipe()?;
    let python_output: OwnedFd = match &step.rows_file {
        Some(name) => File::create(tools.scratch.path(name))?.into(),
        None => transformed.into(),
    };
    runner.begin(step, python_input.as_fd(), python_output.as_fd())?;
    // Each ffmpeg must notice when Python closes its end of the pipe.
    drop((python_input, python_output));

    let encoded = Cell::default();
    let decoders = run_decoders(tools, decoder, step, decoder_output, position);
    let encoder = async {
        let run = |arguments| tools.run_ffmpeg_with(arguments, encoder_input.into(), &encoded);
        OptionFuture::from(step.encoder.clone().map(run)).await.transpose()
    };
    // If the function fails, the ffmpegs fail too, so their errors must wait for its result.
    let ffmpegs = async { Ok(tokio::join!(decoders, encoder)) };
    let home = runner.home.clone();
    let python = async { check_response(&step.name, runner.wait(&step.name).await?) };
    let processes = async { tokio::try_join!(python, ffmpegs) };

    let progress = || (position.get(), home.read_status(), encoded.get());
    let runs_function = || home.read_status() != Status::Waiting;
    let (function_failure, (decoder_exit, encoder_exit)) = tokio::select! {
        results = processes => results?,
        failure = watch_home(&step.name, &home) => return Err(failure),
        Err(failure) = tools.run_watchdog("The task", input_bytes, progress, runs_function) => {
            return Err(explain_watchdog(&step.name, failure, home.read_status()));
        }
    };
    if function_failure.is_none() {
        attempt.transcoder.idle_runners.keep(runner);
    }

    let decoder_exit = decoder_exit?;
    if decoder_exit.check().is_ok()
        && let Some(encoder_exit) = encoder_exit?
    {
        encoder_exit.check()?;
    }
    Ok((decoder_exit, function_failure))
}

/// Returns once the home is too large. It can last for a whole broadcast, on a disk that all share.
async fn watch_home(name: &str, home: &Home) -> Failure {
    while home.count_bytes() <= MAX_HOME_GB * 1_000_000_000 {
        sleep(HOME_CHECK_INTERVAL).await;
    }
    let cause = format!("its home has more than {MAX_HOME_GB} GB of files; delete temporary ones");
    Failure::Function { reason: home.read_status().blame(name, &cause), traceback: None }
}

/// Runs the decoders in turn, and returns the exit of the pass's own. A neighbour that cannot be
/// decoded is only missing.
async fn run_decoders(
    tools: &Tools,
    own: &[String],
    step: &FunctionStep,
    pipe: PipeWriter,
    position: &Cell<Position>,
) -> Result<Exit, Failure> {
    let run = async |arguments: &[String]| {
        tools.run_ffmpeg_with(arguments.to_vec(), pipe.try_clone()?.into(), position).await
    };

    for arguments in &step.earlier_decoders {
        run(arguments).await?;
    }
    let exit = run(own).await?;
    for arguments in &step.later_decoders {
        run(arguments).await?;
    }
    Ok(exit)
}

fn check_response(name: &str, response: Response) -> Result<Option<FunctionFailure>, Failure> {
    let Some(Exception { status, message, traceback }) = response.exception else {
        return Ok(None);
    };
    let reason = status.blame(name, &message);
    if response.is_complete {
        Ok(Some(FunctionFailure { reason, traceback }))
    } else {
        Err(Failure::Function { reason, traceback })
    }
}

fn explain_watchdog(name: &str, failure: Failure, status: Status) -> Failure {
    match failure {
        cause @ (Failure::Bad(_) | Failure::Hung(_)) if status != Status::Waiting => {
            Failure::Function { reason: status.blame(name, &cause.to_string()), traceback: None }
        }
        failure => failure,
    }
}
