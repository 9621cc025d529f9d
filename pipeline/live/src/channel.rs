//! Follows one stream while it is in use: its sender, its recordings and its broadcast.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fs, io};

use tokio::sync::mpsc::UnboundedReceiver;
use vp_config::clock::unix_ms;
use vp_convert::Failure;
use vp_media::in_words;

use crate::admission::Admitted;
use crate::broadcast::Broadcast;
use crate::mediamtx::Sender;
use crate::streams::Address;
use crate::{RETRY_AFTER, Services};

const LOOK_EVERY: Duration = Duration::from_millis(50);
const ASK_MEDIAMTX_EVERY: Duration = Duration::from_secs(1);
const READ_RECORDS_EVERY: Duration = Duration::from_secs(5);
/// A sender that returns within this time continues the broadcast.
const RECONNECT: Duration = Duration::from_secs(60);
/// Without a sender, a recording that has not changed for this time is complete.
const SETTLED: Duration = Duration::from_secs(1);
/// Below `vp_media::live::LONGEST_S`, so that the recording can still be used.
const LONGEST_RECORDING: Duration = Duration::from_secs(20);
/// 25 Mbit/s for the longest recording. A recording is held in memory.
const LARGEST_RECORDING_BYTES: u64 = 64 << 20;
/// Five minutes. They wait on the disk of a node that has other roles.
const MOST_RECORDINGS: usize = 150;
const MOST_WAITING_BYTES: u64 = 500_000_000;

const CONNECTED: &str = "A sender is connected.";
const DISCONNECTED: &str =
    "The sender has disconnected. If it returns within a minute, the broadcast continues.";
const ENDED: &str = "The last broadcast has ended.";
const SECOND_SENDER: &str = "A second sender was refused, because another one is connected.";
const NO_KEY_FRAME: &str = "It sent no key frame for 20 s or 64 MB. Set the interval to 2 s.";
const OVERLOADED: &str = "The sender was disconnected, because the cluster cannot take in the \
    stream now. What has arrived is kept.";
const REVOKED: &str = "The broadcast has ended, because the key was replaced.";
const ABORTED: &str = "The sender was disconnected, because the job was cancelled or has failed.";

pub struct Channel {
    services: Rc<Services>,
    address: Address,
    broadcast: Option<Broadcast>,
    /// Connection → the hash of its key, and when it was admitted.
    admitted: BTreeMap<String, (String, Instant)>,
    sender: Option<Sender>,
    /// Of the last sender.
    key_sha256: Option<String>,
    /// When a sender was last admitted or seen.
    active_at: Instant,
    /// When the sender has connected, or its last usable recording was complete.
    appended_at: Instant,
    /// Why the recordings since then were not usable.
    problem: Option<String>,
    /// Senders are disconnected until the broadcast has ended.
    is_closing: bool,
    asked_at: Option<Instant>,
    read_at: Instant,
}

impl Channel {
    pub fn new(services: Rc<Services>, address: Address, broadcast: Option<Broadcast>) -> Self {
        Self {
            services,
            address,
            broadcast,
            admitted: BTreeMap::new(),
            sender: None,
            key_sha256: None,
            active_at: Instant::now(),
            appended_at: Instant::now(),
            problem: None,
            is_closing: false,
            asked_at: None,
            read_at: Instant::now(),
        }
    }

    /// Returns when the stream has no broadcast, and has had no sender for a while.
    pub async fn run(mut self, mut admissions: UnboundedReceiver<Admitted>) {
        while self.broadcast.is_some() || !self.is_abandoned() || !admissions.is_empty() {
            let pause = match self.step(admissions.try_recv().ok()).await {
                Ok(()) => LOOK_EVERY,
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(stream = %self.address, error, "retrying");
                    RETRY_AFTER
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn is_abandoned(&self) -> bool {
        self.active_at.elapsed() > RECONNECT && self.recordings().is_ok_and(|all| all.is_empty())
    }

    async fn tell(&self, text: &str, is_problem: bool) {
        self.services.streams.tell(&self.address, text, is_problem).await;
    }

    async fn step(&mut self, admitted: Option<Admitted>) -> anyhow::Result<()> {
        if let Some(Admitted { connection, key_sha256, .. }) = admitted {
            self.active_at = Instant::now();
            self.admitted.insert(connection.clone(), (key_sha256, self.active_at));
            self.follow_sender().await?;
            if self.sender.as_ref().is_some_and(|sender| sender.id != connection) {
                self.tell(SECOND_SENDER, true).await;
            }
        }
        if self.asked_at.is_none_or(|at| at.elapsed() >= ASK_MEDIAMTX_EVERY) {
            self.follow_sender().await?;
        }
        let recordings = self.recordings()?;
        self.limit_sender(&recordings).await?;
        if self.read_at.elapsed() >= READ_RECORDS_EVERY {
            self.follow_records().await?;
            self.read_at = Instant::now();
        }
        self.record().await?;
        match recordings.as_slice() {
            // MediaMTX closes a file before it begins the next.
            [oldest, _, ..] => self.take_in(oldest).await?,
            [last] if self.sender.is_none() && is_settled(last)? => self.take_in(last).await?,
            [] if self.sender.is_none() && (self.is_closing || self.is_abandoned()) => {
                self.end().await?;
            }
            _ => {}
        }
        self.record().await
    }

    /// The oldest first: their names are the times at which they began.
    fn recordings(&self) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(self.services.recordings.join(self.address.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    async fn follow_sender(&mut self) -> anyhow::Result<()> {
        let sender = self.services.mediamtx.find_sender(&self.address).await?;
        self.asked_at = Some(Instant::now());
        if let Some(sender) = &sender {
            self.active_at = Instant::now();
            if let Some((key_sha256, _)) = self.admitted.remove(&sender.id) {
                self.key_sha256 = Some(key_sha256);
            }
            if self.is_closing {
                return self.disconnect(sender.clone()).await;
            }
        }
        self.admitted.retain(|_, (_, at)| at.elapsed() < RECONNECT);
        if std::mem::replace(&mut self.sender, sender.clone()) != sender {
            (self.appended_at, self.problem) = (Instant::now(), None);
            self.tell(if sender.is_some() { CONNECTED } else { DISCONNECTED }, false).await;
        }
        Ok(())
    }

    async fn disconnect(&mut self, sender: Sender) -> anyhow::Result<()> {
        self.services.mediamtx.disconnect(&sender).await?;
        self.sender = None;
        Ok(())
    }

    /// Disconnects the sender, if there is one, and says why.
    async fn refuse(&mut self, reason: &str) -> anyhow::Result<()> {
        if let Some(sender) = self.sender.clone() {
            self.disconnect(sender).await?;
        }
        self.tell(reason, true).await;
        Ok(())
    }

    /// Disconnects a sender that gives nothing usable, or more than the disk should hold.
    async fn limit_sender(&mut self, recordings: &[PathBuf]) -> anyhow::Result<()> {
        if self.sender.is_none() {
            return Ok(());
        }
        let sizes = recordings.iter().map(|path| Ok(path.metadata()?.len()));
        let sizes = sizes.collect::<io::Result<Vec<u64>>>()?;
        let is_idle = sizes.len() <= 1 && self.appended_at.elapsed() > LONGEST_RECORDING;
        if is_idle || sizes.last().is_some_and(|bytes| *bytes > LARGEST_RECORDING_BYTES) {
            let problem = self.problem.take().unwrap_or_else(|| NO_KEY_FRAME.to_owned());
            self.refuse(&format!("The sender was disconnected. {problem}")).await?;
        } else if sizes.len() > MOST_RECORDINGS || sizes.iter().sum::<u64>() > MOST_WAITING_BYTES {
            self.refuse(OVERLOADED).await?;
        }
        Ok(())
    }

    /// Applies what users and administrators have changed.
    async fn follow_records(&mut self) -> anyhow::Result<()> {
        let services = self.services.clone();
        if let Some(broadcast) = &self.broadcast
            && broadcast.is_aborted(&services).await?
        {
            self.refuse(ABORTED).await?;
            (self.broadcast, self.is_closing) = (None, true);
        }
        if self.is_closing || self.broadcast.is_none() && self.sender.is_none() {
            return Ok(());
        }
        let length_s = self.broadcast.as_ref().map_or(0.0, Broadcast::length_s);
        let limit_s = services.streams.read_limit_s().await?;
        let key = services.streams.read(&self.address).await?.map(|stream| stream.key_sha256);
        if key.is_none() {
            // The next pass disconnects the sender. Nobody would see a notice.
        } else if self.key_sha256.is_some() && self.key_sha256 != key {
            self.refuse(REVOKED).await?;
        } else if length_s >= limit_s {
            let limit = in_words(limit_s);
            self.refuse(&format!("The broadcast has ended at its limit of {limit}.")).await?;
        } else {
            return Ok(());
        }
        self.is_closing = true;
        Ok(())
    }

    /// Deletes the recording when Kafka has it, or if it cannot be used. The first ones of a sender
    /// that begins between two key frames have only sound.
    async fn take_in(&mut self, path: &Path) -> anyhow::Result<()> {
        if self.broadcast.is_some() || !self.is_closing {
            match self.append(path).await {
                Ok(()) => (self.appended_at, self.problem) = (Instant::now(), None),
                Err(error) if is_unusable(&error) => {
                    // Without a sender, the notice says why it has gone.
                    if self.sender.is_some() {
                        self.tell(&format!("A part of the stream is left out. {error}"), true)
                            .await;
                    }
                    self.problem = Some(error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(fs::remove_file(path)?)
    }

    async fn append(&mut self, path: &Path) -> anyhow::Result<()> {
        let metadata = path.metadata()?;
        // With a margin, because a recording grows until its sender is disconnected.
        if metadata.len() > 2 * LARGEST_RECORDING_BYTES {
            return Err(Failure::Bad(vp_media::BadVideo("Its bit rate is too high.".into())).into());
        }
        let (services, recording) = (&self.services, fs::read(path)?);
        if self.broadcast.is_none() {
            let Some(stream) = services.streams.read(&self.address).await? else {
                self.is_closing = true;
                return Ok(());
            };
            let (stream, begun) = ((&self.address, &*stream.name), begun_unix_ms(path));
            self.broadcast = Some(Broadcast::begin(services, stream, begun, &recording).await?);
        }
        match &mut self.broadcast {
            Some(broadcast) => broadcast.append(services, &recording).await,
            None => Ok(()),
        }
    }

    async fn end(&mut self) -> anyhow::Result<()> {
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.end(&self.services).await?;
            if !self.is_closing {
                self.tell(ENDED, false).await;
            }
        }
        self.is_closing = false;
        Ok(())
    }

    async fn record(&mut self) -> anyhow::Result<()> {
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.record(&self.services).await?;
        }
        self.broadcast.take_if(|broadcast| broadcast.has_ended());
        Ok(())
    }
}

fn is_unusable(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(Failure::Bad(_) | Failure::Crashed(_) | Failure::Exhausted(_))
    )
}

fn is_settled(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.modified()?.elapsed().is_ok_and(|age| age > SETTLED))
}

/// From the name of a recording, `SECONDS-MICROSECONDS.mp4`.
fn begun_unix_ms(path: &Path) -> u64 {
    let digits = path.file_stem().unwrap_or_default().to_string_lossy().replace('-', "");
    digits.parse::<u64>().map_or_else(|_| unix_ms(), |microseconds| microseconds / 1000)
}
