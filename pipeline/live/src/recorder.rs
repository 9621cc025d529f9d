//! Records one connection: ffmpeg, in the sandbox, cuts its media into files at keyframes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};
use std::{fs, io, mem};

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::task::{JoinHandle, spawn_local};
use vp_media::live::{self, Loss, Losses, Protocol};

use crate::relay::{Closed, Connection, Status};
use crate::rtmp::{FlvWriter, Parser};

/// Each change of a codec's configuration starts ffmpeg anew. After these, one a second is allowed.
const FREE_RUNS: u64 = 5;
/// ffmpeg only copies packets, so it hangs if it needs this long for the last ones.
const FINISH_WITHIN: Duration = Duration::from_secs(60);

pub struct Recorder {
    /// `None` when all files are complete.
    task: Option<JoinHandle<anyhow::Result<()>>>,
    directory: TempDir,
    status: Arc<Status>,
    /// Those that no broadcast has taken yet.
    pub losses: Losses,
}

impl Recorder {
    /// Its files are in a new directory in `parent`, until it is dropped.
    pub fn start(connection: Connection, parent: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        let directory = TempDir::new_in(parent)?;
        let status = connection.status.clone();
        let task = spawn_local(record(connection, directory.path().to_owned()));
        Ok(Self { task: Some(task), directory, status, losses: Losses::default() })
    }

    /// `None` while the publisher is connected.
    pub fn closed(&self) -> Option<Closed> {
        self.status.closed.get().map(|(how, _)| *how)
    }

    /// Notices the end of the recording, without waiting for it. If it has failed, this returns the
    /// reason once, as sentences for the user.
    pub async fn poll(&mut self) -> Option<String> {
        let ended = self.task.take_if(|task| task.is_finished())?.await;
        let error = ended.unwrap_or_else(|panic| Err(panic.into())).err()?;
        self.losses.disconnection = Some(format!("The publisher was disconnected. {error:#}"));
        self.losses.disconnection.clone()
    }

    /// As of the last [`Self::poll`].
    pub fn has_ended(&self) -> bool {
        self.task.is_none()
    }

    /// The oldest first. The last one is incomplete until the recorder has ended.
    pub fn list_files(&self) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.directory)?;
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    /// Of these files, in bytes.
    pub fn list_sizes(&self) -> io::Result<Vec<u64>> {
        self.list_files()?.iter().map(|path| Ok(path.metadata()?.len())).collect()
    }

    /// For how long the publisher had been connected at this time.
    pub fn connected_s(&self, at: SystemTime) -> f64 {
        let until = self.status.closed.get().map_or(at, |(_, closed_at)| at.min(*closed_at));
        until.duration_since(self.status.opened_at).unwrap_or_default().as_secs_f64()
    }

    /// Resets the counts. The reason of a disconnection stays.
    pub fn take_losses(&mut self) -> Losses {
        self.losses.add(Loss::NetworkPackets, self.status.lost_packets.swap(0, Ordering::Relaxed));
        let losses = mem::take(&mut self.losses);
        self.losses.disconnection.clone_from(&losses.disconnection);
        losses
    }
}

async fn record(mut connection: Connection, directory: PathBuf) -> anyhow::Result<()> {
    let mut ffmpeg = None;
    let fed = feed(&mut connection, &directory, &mut ffmpeg).await;
    // Also after an error, so that the last file is complete.
    let finished = match ffmpeg {
        Some(ffmpeg) => ffmpeg.finish().await,
        None => Ok(()),
    };
    match fed {
        // Its own reason says more than the broken pipe to it.
        Err(error) if error.is::<io::Error>() => finished.and(Err(error)),
        fed => fed.and(finished),
    }
}

/// Writes the media to `running` until the connection ends, and starts it when that is needed.
async fn feed(
    connection: &mut Connection,
    directory: &Path,
    running: &mut Option<Ffmpeg>,
) -> anyhow::Result<()> {
    if connection.protocol == Protocol::Srt {
        let mut payload = BufReader::new(&mut connection.copy);
        // ffmpeg would take a connection without payload for a damaged stream.
        if !payload.fill_buf().await?.is_empty() {
            let ffmpeg = running.insert(Ffmpeg::start(Protocol::Srt, 0, directory)?);
            tokio::io::copy_buf(&mut payload, &mut ffmpeg.input).await?;
        }
        return Ok(());
    }

    let mut parser = Parser::new();
    let mut writer = FlvWriter::default();
    let mut runs = 0;
    let mut buffer = vec![0; 1 << 16];
    while let size @ 1.. = connection.copy.read(&mut buffer).await? {
        for message in parser.push(&buffer[..size])? {
            let Some(tags) = writer.write(message)? else { continue };
            if tags.begins_file {
                if let Some(ffmpeg) = running.take() {
                    ffmpeg.finish().await?;
                }
                let connected = connection.status.opened_at.elapsed().unwrap_or_default();
                ensure!(runs < FREE_RUNS + connected.as_secs(), "Its format changes too often.");
                *running = Some(Ffmpeg::start(Protocol::Rtmp, runs, directory)?);
                runs += 1;
            }
            if let Some(ffmpeg) = running {
                ffmpeg.input.write_all(&tags.bytes).await?;
            }
        }
    }
    Ok(())
}

struct Ffmpeg {
    child: Child,
    input: ChildStdin,
    refusal: JoinHandle<Option<String>>,
}

impl Ffmpeg {
    fn start(protocol: Protocol, run: u64, directory: &Path) -> anyhow::Result<Self> {
        let mut command = Command::from(vp_sandbox::command("ffmpeg", directory)?);
        command.args(live::record(protocol, run)).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().context("ffmpeg cannot be started")?;
        let input = child.stdin.take().context("ffmpeg has no input")?;
        let log = child.stderr.take().context("ffmpeg has no log")?;
        Ok(Self { child, input, refusal: spawn_local(find_refusal(log)) })
    }

    async fn finish(mut self) -> anyhow::Result<()> {
        drop(self.input);
        let ended = tokio::time::timeout(FINISH_WITHIN, self.child.wait()).await;
        let status = ended.context("ffmpeg hangs")??;
        if let Some(refusal) = self.refusal.await? {
            bail!(refusal);
        }
        let advice = live::SUPPORTED_CODECS;
        ensure!(status.success(), "ffmpeg cannot read the stream ({status}). {advice}");
        Ok(())
    }
}

/// Reads the log to its end, so that ffmpeg never waits for a reader.
async fn find_refusal(log: ChildStderr) -> Option<String> {
    let mut lines = BufReader::new(log).split(b'\n');
    let mut refusal = None;
    while let Ok(Some(line)) = lines.next_segment().await {
        refusal = refusal.or_else(|| live::explain_log(&String::from_utf8_lossy(&line)));
    }
    refusal
}
