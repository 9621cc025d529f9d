//! Records one connection: ffmpeg, in the sandbox, cuts its media into files at keyframes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io, mem};

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout_at;
use vp_media::live::{self, Arrival};
use vp_media::model::losses::{Loss, Losses};
use vp_receiver::report::Report;

use crate::connection::{Closed, Connection, Status};
use crate::notice::Notice;

/// Each change of a codec's configuration restarts ffmpeg. A connection gets this many runs, and
/// one more for each second that it lasts.
const INITIAL_RUNS: u64 = 5;
/// ffmpeg only copies packets, so it hangs if it needs this long to read some or to exit.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
/// Even a camera without audio sends a frame each second.
const SILENT_AFTER: Duration = Duration::from_millis(1500);

pub struct Recorder {
    /// It is `None` once all files are complete.
    task: Option<JoinHandle<anyhow::Result<()>>>,
    directory: TempDir,
    status: Arc<Status>,
    /// The losses that no broadcast has taken yet.
    pub losses: Losses,
}

impl Recorder {
    /// Records into a new directory in `parent`, which is deleted when the recorder is dropped.
    pub fn start(connection: Connection, parent: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        let directory = TempDir::new_in(parent)?;
        let status = connection.status.clone();
        let task = spawn_local(record(connection, directory.path().to_owned()));
        Ok(Self { task: Some(task), directory, status, losses: Losses::default() })
    }

    /// Who has closed the connection, or `None` while it is open.
    pub fn closed(&self) -> Option<Closed> {
        self.status.closed.get().map(|(closed, _)| *closed)
    }

    /// Returns whether the publisher has gone silent. That takes a moment only if it is.
    pub async fn is_silent(&self) -> bool {
        let mut last_media_at = self.status.last_media_at.clone();
        let deadline = *last_media_at.borrow_and_update() + SILENT_AFTER;
        !matches!(timeout_at(deadline, last_media_at.changed()).await, Ok(Ok(())))
    }

    /// Checks whether the recorder has ended, without waiting. A failure is returned only once.
    pub async fn poll(&mut self) -> Option<Notice> {
        let task = self.task.take_if(|task| task.is_finished())?;
        let error = match task.await {
            Ok(Ok(())) => return None,
            Ok(Err(error)) => error,
            Err(panic) => panic.into(),
        };

        let notice = Notice::UnusableInput(format!("{error:#}"));
        self.losses.disconnection = Some(notice.to_string());
        Some(notice)
    }

    /// Whether [`Self::poll`] has seen the end.
    pub fn has_ended(&self) -> bool {
        self.task.is_none()
    }

    /// Lists the recordings, oldest first. The last one is incomplete until the recorder has ended.
    pub fn list_files(&self) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.directory)?;
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    pub fn find_oldest_file(&self) -> anyhow::Result<PathBuf> {
        self.list_files()?.into_iter().next().context("there is no recording")
    }

    /// Returns the size in bytes of each file of [`Self::list_files`].
    pub fn measure_files(&self) -> io::Result<Vec<u64>> {
        self.list_files()?.iter().map(|path| Ok(path.metadata()?.len())).collect()
    }

    /// Says when a recording has arrived whose file was last changed at this time.
    pub fn describe_arrival(&self, modified_at: SystemTime) -> Arrival {
        let closed_at = self.status.closed.get().map(|(_, closed_at)| *closed_at);
        let completed_at = closed_at.map_or(modified_at, |closed_at| closed_at.min(modified_at));

        let to_unix_s =
            |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        Arrival {
            connected_unix_s: to_unix_s(self.status.opened_at),
            completed_unix_s: to_unix_s(completed_at),
        }
    }

    pub fn count_announced_tracks(&self) -> usize {
        self.status.announced_tracks.load(Ordering::Relaxed).into()
    }

    /// Returns the losses and resets their counts. The reason for a disconnection stays.
    pub fn take_losses(&mut self) -> Losses {
        let Status { lost_packets, damaged_packets, .. } = &*self.status;
        self.losses.add(Loss::NetworkPackets, lost_packets.swap(0, Ordering::Relaxed));
        self.losses.add(Loss::DamagedPackets, damaged_packets.swap(0, Ordering::Relaxed));
        let losses = mem::take(&mut self.losses);
        self.losses.disconnection.clone_from(&losses.disconnection);
        losses
    }
}

async fn record(mut connection: Connection, directory: PathBuf) -> anyhow::Result<()> {
    let mut ffmpeg = None;
    let feed_result = feed(&mut connection, &directory, &mut ffmpeg).await;

    // ffmpeg must finish even after an error, so that the last file is complete.
    let ffmpeg_result = match ffmpeg {
        Some(ffmpeg) => ffmpeg.finish().await,
        None => Ok(()),
    };
    match feed_result {
        // The reason why ffmpeg has stopped says more than the broken pipe to it.
        Err(error) if error.is::<io::Error>() => ffmpeg_result.and(Err(error)),
        Err(error) => Err(error),
        Ok(()) => ffmpeg_result,
    }
}

/// Pipes the media to ffmpeg until the connection ends. Each file gets a process of its own, and
/// the last one is left in `running`.
async fn feed(
    connection: &mut Connection,
    directory: &Path,
    running: &mut Option<Ffmpeg>,
) -> anyhow::Result<()> {
    let mut runs = 0;
    while let Some(report) = connection.reports.recv().await {
        match report {
            Report::NewFile(audio_mode) => {
                if let Some(ffmpeg) = running.take() {
                    ffmpeg.finish().await?;
                }
                let age = connection.status.opened_at.elapsed().unwrap_or_default();
                ensure!(runs < INITIAL_RUNS + age.as_secs(), "Its format changes too often.");
                let arguments =
                    live::build_recorder_arguments(connection.protocol, audio_mode, runs);
                *running = Some(Ffmpeg::start(arguments, directory, connection.status.clone())?);
                runs += 1;
            }
            Report::Media(bytes) => {
                if let Some(ffmpeg) = running {
                    ffmpeg.write(&bytes, HANG_TIMEOUT).await?;
                }
            }
            Report::Unusable(reason) => bail!(reason),
            _ => {}
        }
    }
    Ok(())
}

struct Ffmpeg {
    child: Child,
    input: ChildStdin,
    /// Yields the first problem with the stream that the log shows, as sentences for the user.
    problem: JoinHandle<Option<String>>,
}

impl Ffmpeg {
    fn start(
        arguments: Vec<String>,
        directory: &Path,
        status: Arc<Status>,
    ) -> anyhow::Result<Self> {
        let mut command = Command::from(vp_sandbox::command("ffmpeg", directory)?);
        command.args(arguments).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());

        let mut child = command.spawn().context("ffmpeg cannot be started")?;
        let input = child.stdin.take().context("ffmpeg has no input")?;
        let log = child.stderr.take().context("ffmpeg has no log")?;
        Ok(Self { child, input, problem: spawn_local(find_problem(log, status)) })
    }

    async fn write(&mut self, bytes: &[u8], timeout: Duration) -> anyhow::Result<()> {
        let write = tokio::time::timeout(timeout, self.input.write_all(bytes));
        let Ok(result) = write.await else {
            self.child.start_kill()?;
            bail!("ffmpeg hangs");
        };
        Ok(result?)
    }

    /// Closes the input, and waits until the last file is complete.
    async fn finish(mut self) -> anyhow::Result<()> {
        drop(self.input);
        let exit = tokio::time::timeout(HANG_TIMEOUT, self.child.wait()).await;
        let status = exit.context("ffmpeg hangs")??;

        if let Some(problem) = self.problem.await? {
            bail!(problem);
        }
        let advice = live::CODEC_ADVICE;
        ensure!(status.success(), "ffmpeg cannot read the stream ({status}). {advice}");
        Ok(())
    }
}

/// Reads the log to its end, so that ffmpeg never waits for a reader.
async fn find_problem(log: ChildStderr, status: Arc<Status>) -> Option<String> {
    let mut lines = BufReader::new(log).split(b'\n');
    let mut problem = None;
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        status.damaged_packets.fetch_add(live::reports_damage(&line).into(), Ordering::Relaxed);
        problem = problem.or_else(|| live::explain_log_line(&line));
    }
    problem
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_that_stops_reading_is_killed() {
        let mut command = Command::new("sleep");
        command.arg("600").stdin(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        let input = child.stdin.take().unwrap();
        let mut ffmpeg = Ffmpeg { child, input, problem: tokio::spawn(async { None }) };

        let more_than_a_pipe_holds = vec![0; 4 << 20];
        let error = ffmpeg.write(&more_than_a_pipe_holds, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.to_string(), "ffmpeg hangs");
        assert!(!ffmpeg.child.wait().await.unwrap().success());
    }
}
