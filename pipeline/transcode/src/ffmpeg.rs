//! Finds out whether the user's own ffmpeg can run a job. A cluster's ffmpeg is known to, so its
//! tasks do not spend time on this.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::process::Command;
use vp_common::process::find_binary;
use vp_media::encode::compatibility::{Build, MIN_RELEASE, MIN_VERSION, Version, parse_version};

use crate::scratch::Scratch;

/// It answers within a second, unless its hundreds of libraries come from a slow disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const ADVICE: &str = "The ffmpeg of Debian 12, Ubuntu 24.04 and their successors has all that vp \
                      needs: sudo apt-get install ffmpeg";

static INSPECTED: OnceLock<(PathBuf, Build)> = OnceLock::new();

#[derive(Debug, thiserror::Error)]
pub enum UnfitFfmpeg {
    #[error("{0} is not in PATH. {ADVICE}")]
    Absent(&'static str),
    #[error(
        "{path} does not run in the sandbox: {reason}\nIf it is a script, a shim or a snap that \
         starts the real binary, put the directory of that binary first in PATH. Root runs it \
         as nobody, so for root its files must be readable by all."
    )]
    Unusable { path: PathBuf, reason: String },
    #[error(
        "{path} is version {release}, but vp needs {MIN_RELEASE} or newer. Put a newer one first \
         in PATH. {ADVICE}"
    )]
    TooOld { path: PathBuf, release: String },
    #[error(
        "{path} lacks {components}, which this job needs. Put another build first in PATH. \
         {ADVICE}"
    )]
    Incomplete { path: PathBuf, components: String },
}

/// Checks ffmpeg in the sandbox. From then on, this process adapts its commands.
///
/// # Errors
/// It is missing, does not start, or is too old, or there is no ffprobe.
pub async fn inspect() -> Result<(), UnfitFfmpeg> {
    if INSPECTED.get().is_some() {
        return Ok(());
    }
    let ffmpeg = Binary::find("ffmpeg")?;
    Binary::find("ffprobe")?;

    // Each start of ffmpeg costs as much as encoding ten frames, so one must tell everything.
    let answer = ffmpeg.query("-filters").await?;
    let build = Build::parse(ffmpeg.check_version(&answer)?, &answer);
    INSPECTED.get_or_init(|| (ffmpeg.path, build));
    Ok(())
}

/// Finds out whether ffprobe is the reason why a file could not be probed.
///
/// # Errors
/// It does not start, or is too old.
pub async fn check_ffprobe() -> Result<(), UnfitFfmpeg> {
    let ffprobe = Binary::find("ffprobe")?;
    ffprobe.check_version(&ffprobe.query("-version").await?).map(drop)
}

pub(crate) fn is_inspected() -> bool {
    INSPECTED.get().is_some()
}

/// Rewrites the arguments of ffmpeg for the build that [`inspect`] has found, if it was called.
pub(crate) fn adapt(arguments: Vec<String>) -> Vec<String> {
    match INSPECTED.get() {
        Some((_, build)) => build.adapt(arguments),
        None => arguments,
    }
}

/// Names all the filters and encoders that the inspected build lacks for these adapted commands.
pub(crate) fn require_components<'a>(
    commands: impl IntoIterator<Item = &'a Vec<String>>,
) -> Result<(), UnfitFfmpeg> {
    let Some((path, build)) = INSPECTED.get() else { return Ok(()) };
    let missing: BTreeSet<_> =
        commands.into_iter().flat_map(|command| build.find_missing(command)).collect();
    if missing.is_empty() {
        return Ok(());
    }

    let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
    Err(UnfitFfmpeg::Incomplete { path: path.clone(), components: names.join(" and ") })
}

struct Binary {
    name: &'static str,
    path: PathBuf,
}

impl Binary {
    fn find(name: &'static str) -> Result<Self, UnfitFfmpeg> {
        Ok(Self { name, path: find_binary(name).ok_or(UnfitFfmpeg::Absent(name))? })
    }

    fn check_version(&self, text: &str) -> Result<Version, UnfitFfmpeg> {
        let Some(version) = text.lines().find_map(parse_version) else {
            return Err(self.describe_failure("it does not print its version".to_owned()));
        };

        if version < MIN_VERSION {
            // The text begins with `ffmpeg version 4.4.2`, or with a commit instead of the number.
            let release = text.split_whitespace().nth(2).unwrap_or_default().to_owned();
            return Err(UnfitFfmpeg::TooOld { path: self.path.clone(), release });
        }
        Ok(version)
    }

    /// Returns its banner, followed by what it prints for an option.
    async fn query(&self, option: &str) -> Result<String, UnfitFfmpeg> {
        self.run(option).await.map_err(|error| self.describe_failure(format!("{error:#}")))
    }

    async fn run(&self, option: &str) -> anyhow::Result<String> {
        let scratch = Scratch::new()?;
        let mut command = Command::from(scratch.build_command(self.name)?);
        command.arg(option).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await??;

        let log = String::from_utf8_lossy(&output.stderr);
        let last_line = log.lines().last().unwrap_or("no message");
        anyhow::ensure!(output.status.success(), "{last_line} ({})", output.status);
        Ok(format!("{log}{}", String::from_utf8_lossy(&output.stdout)))
    }

    fn describe_failure(&self, reason: String) -> UnfitFfmpeg {
        UnfitFfmpeg::Unusable { path: self.path.clone(), reason }
    }
}
