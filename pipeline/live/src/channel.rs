//! Follows one stream while it is in use: its publisher, its recordings and its broadcast.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tokio::sync::mpsc::UnboundedReceiver;
use vp_media::in_words;
use vp_media::live::{Loss, Recording, Timeline, begins_run};
use vp_transcode::Failure;

use crate::admission::Admitted;
use crate::broadcast::Broadcast;
use crate::mediamtx::Sender;
use crate::recorder::Recorder;
use crate::relay::Closed;
use crate::streams::Address;
use crate::{RETRY_AFTER, Services};

const LOOK_EVERY: Duration = Duration::from_millis(50);
const READ_RECORDS_EVERY: Duration = Duration::from_secs(5);
/// A publisher that returns within this time continues the broadcast.
const RECONNECT: Duration = Duration::from_secs(60);
/// Below `vp_media::live::LONGEST_S`, so that the recording can still be used.
const LONGEST_RECORDING: Duration = Duration::from_secs(20);
/// 25 Mbit/s for the longest recording. A recording is held in memory.
const LARGEST_RECORDING_BYTES: u64 = 64 << 20;
/// Five minutes or more. They wait on the disk of a node that has other roles.
const MOST_RECORDINGS: usize = 330;
const MOST_WAITING_BYTES: u64 = 500_000_000;

const CONNECTED: &str = "A publisher is connected.";
const DISCONNECTED: &str =
    "The publisher has disconnected. If it returns within a minute, the broadcast continues.";
const ENDED: &str = "The last broadcast has ended.";
const SECOND_PUBLISHER: &str = "A second publisher was refused, because another one is connected.";
const NO_KEYFRAME: &str = "It sent no keyframe for 20 s or 64 MB. Set the interval to 2 s.";
const OVERLOADED: &str = "The publisher was disconnected, because the cluster cannot take in the \
    stream now. What has arrived is kept.";
const BROKEN: &str = "The connection was closed, because the publisher sent nothing for 10 s, or \
    something invalid such as a new track. What it sent after that is lost.";
const CLOSING: &str = "The publisher was disconnected, because the broadcast was ended.";
const REVOKED: &str = "The broadcast has ended, because the key was replaced.";
const ABORTED: &str =
    "The publisher was disconnected, because the job was cancelled or has failed.";

pub struct Channel {
    services: Rc<Services>,
    address: Address,
    broadcast: Option<Broadcast>,
    /// The oldest first. Only the last one can have a connected publisher.
    recorders: VecDeque<Recorder>,
    publisher: Option<Publisher>,
    /// Of the last publisher.
    key_sha256: Option<String>,
    /// When a publisher was last admitted or seen.
    active_at: Instant,
    /// When the publisher has connected, or its last usable recording was complete.
    appended_at: Instant,
    /// Why the recordings since then were not usable.
    problem: Option<String>,
    /// Publishers are disconnected until the broadcast has ended.
    is_closing: bool,
    read_at: Instant,
}

impl Channel {
    pub fn new(services: Rc<Services>, address: Address, broadcast: Option<Broadcast>) -> Self {
        Self {
            services,
            address,
            broadcast,
            recorders: VecDeque::new(),
            publisher: None,
            key_sha256: None,
            active_at: Instant::now(),
            appended_at: Instant::now(),
            problem: None,
            is_closing: false,
            read_at: Instant::now(),
        }
    }

    /// Returns when the stream has no broadcast, and has had no publisher for a while.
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
        self.active_at.elapsed() > RECONNECT && self.recorders.is_empty()
    }

    async fn tell(&self, text: &str, is_problem: bool) {
        self.services.streams.tell(&self.address, text, is_problem).await;
    }

    async fn step(&mut self, admitted: Option<Admitted>) -> anyhow::Result<()> {
        // First, so that a publisher that returns at once is not taken for a second one.
        let followed = self.follow_publisher().await;
        if let Some(admitted) = admitted {
            self.admit(admitted).await?;
        }
        followed?;
        self.limit_publisher().await?;
        if self.read_at.elapsed() >= READ_RECORDS_EVERY {
            self.follow_records().await?;
            self.read_at = Instant::now();
        }

        self.record().await?;
        if self.recorders.is_empty() && (self.is_closing || self.is_abandoned()) {
            self.end().await?;
        }
        self.drain_oldest_recorder().await?;
        self.record().await
    }

    async fn admit(&mut self, admitted: Admitted) -> anyhow::Result<()> {
        let Admitted { connection, publisher, key_sha256, .. } = admitted;
        self.active_at = Instant::now();
        let started = if self.is_closing {
            Err(CLOSING)
        } else if self.publisher.is_some() {
            Err(SECOND_PUBLISHER)
        } else if self.is_overloaded().unwrap_or(true) {
            Err(OVERLOADED)
        } else {
            Recorder::start(connection, &self.services.recordings)
                .inspect_err(|error| tracing::warn!(%error, "recorder not started"))
                .or(Err(OVERLOADED))
        };

        match started {
            Ok(mut recorder) => {
                // `follow_publisher` never sees a connection that has ended before its admission.
                let is_broken = publisher.is_none() && recorder.closed() == Some(Closed::ByServer);
                recorder.losses.disconnection = is_broken.then(|| BROKEN.to_owned());
                let notice = match publisher {
                    Some(_) => CONNECTED,
                    None if is_broken => BROKEN,
                    None => DISCONNECTED,
                };

                self.recorders.push_back(recorder);
                self.publisher = publisher;
                self.key_sha256 = Some(key_sha256);
                self.appended_at = Instant::now();
                self.problem = None;
                self.tell(notice, is_broken).await;
            }
            Err(reason) => {
                // The notice that says why the broadcast ends must stay.
                if !self.is_closing {
                    self.tell(reason, true).await;
                }
                if let Some(publisher) = &publisher {
                    self.services.mediamtx.disconnect(publisher).await?;
                }
            }
        }
        Ok(())
    }

    /// Notices the end of the connection, and of recorders.
    async fn follow_publisher(&mut self) -> anyhow::Result<()> {
        let mut failure = None;
        for recorder in &mut self.recorders {
            failure = recorder.poll().await;
        }
        if let Some(reason) = failure {
            return self.refuse(&reason).await;
        }
        let Some(recorder) = self.recorders.back().filter(|_| self.publisher.is_some()) else {
            return Ok(());
        };

        self.active_at = Instant::now();
        match recorder.closed() {
            Some(Closed::ByPublisher) => {
                self.publisher = None;
                self.tell(DISCONNECTED, false).await;
            }
            Some(Closed::ByServer) => self.refuse(BROKEN).await?,
            None if self.is_closing || recorder.has_ended() => self.disconnect(CLOSING).await?,
            None => {}
        }
        Ok(())
    }

    /// Disconnects the publisher, if there is one. The job gets the reason.
    async fn disconnect(&mut self, reason: &str) -> anyhow::Result<()> {
        if let Some((publisher, recorder)) = self.publisher.as_ref().zip(self.recorders.back_mut())
        {
            recorder.losses.disconnection.get_or_insert_with(|| reason.to_owned());
            self.services.mediamtx.disconnect(publisher).await?;
        }
        self.publisher = None;
        Ok(())
    }

    /// The same, and the stream gets the reason too.
    async fn refuse(&mut self, reason: &str) -> anyhow::Result<()> {
        self.disconnect(reason).await?;
        self.tell(reason, true).await;
        Ok(())
    }

    /// Disconnects a publisher that gives nothing usable, or more than the disk should hold.
    async fn limit_publisher(&mut self) -> anyhow::Result<()> {
        let Some(recorder) = self.recorders.back().filter(|_| self.publisher.is_some()) else {
            return Ok(());
        };
        let sizes = recorder.list_sizes()?;
        let is_idle = sizes.len() <= 1 && self.appended_at.elapsed() > LONGEST_RECORDING;
        if is_idle || sizes.last().is_some_and(|bytes| *bytes > LARGEST_RECORDING_BYTES) {
            let problem = self.problem.take().unwrap_or_else(|| NO_KEYFRAME.to_owned());
            self.refuse(&format!("The publisher was disconnected. {problem}")).await?;
        } else if self.is_overloaded()? {
            self.refuse(OVERLOADED).await?;
        }
        Ok(())
    }

    fn is_overloaded(&self) -> anyhow::Result<bool> {
        let mut sizes = Vec::new();
        for recorder in &self.recorders {
            sizes.extend(recorder.list_sizes()?);
        }
        Ok(sizes.len() > MOST_RECORDINGS || sizes.iter().sum::<u64>() > MOST_WAITING_BYTES)
    }

    /// Applies what users and administrators have changed.
    async fn follow_records(&mut self) -> anyhow::Result<()> {
        let services = self.services.clone();
        if let Some(broadcast) = &self.broadcast
            && broadcast.is_aborted(&services).await?
        {
            self.refuse(ABORTED).await?;
            self.broadcast = None;
            self.is_closing = true;
        }
        if self.is_closing || self.broadcast.is_none() && self.publisher.is_none() {
            return Ok(());
        }
        let length_s = self.broadcast.as_ref().map_or(0.0, Broadcast::length_s);
        let limit_s = services.streams.read_limit_s().await?;
        let key = services.streams.read(&self.address).await?.map(|stream| stream.key_sha256);
        if key.is_none() {
            // The next pass disconnects the publisher. Nobody would see a notice.
        } else if self.key_sha256.is_some() && self.key_sha256 != key {
            self.refuse(REVOKED).await?;
        } else if let Some(limit) = self.broadcast.as_mut().and_then(|it| it.quota.poll()) {
            self.refuse(&limit.explain("The broadcast has ended")).await?;
        } else if length_s >= limit_s {
            let limit = in_words(limit_s);
            self.refuse(&format!("The broadcast has ended at its limit of {limit}.")).await?;
        } else {
            return Ok(());
        }
        self.is_closing = true;
        Ok(())
    }

    /// Takes in its oldest complete recording, or removes it if it has ended and has no more.
    async fn drain_oldest_recorder(&mut self) -> anyhow::Result<()> {
        let Some(recorder) = self.recorders.front_mut() else { return Ok(()) };
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.count(&recorder.take_losses());
        }
        match (recorder.list_files()?.as_slice(), recorder.has_ended()) {
            // ffmpeg closes a file before it begins the next.
            ([oldest, _, ..], _) | ([oldest], true) => self.take_in(oldest).await?,
            ([], true) => {
                if let Some(broadcast) = &mut self.broadcast {
                    broadcast.extend(&self.services, Timeline::disconnect).await?;
                }
                self.recorders.pop_front();
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes a recording of the oldest recorder when the broadcast has it, or if it is unusable.
    async fn take_in(&mut self, path: &Path) -> anyhow::Result<()> {
        if self.broadcast.is_some() || !self.is_closing {
            match self.append(path).await {
                Ok(()) => (self.appended_at, self.problem) = (Instant::now(), None),
                Err(error) if is_unusable(&error) => {
                    let losses = &mut self.recorders[0].losses;
                    losses.add(Loss::UnusableRecordings, 1);
                    // The notice that says why the publisher was disconnected must stay.
                    if losses.disconnection.is_none() {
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
        // With a margin, because a recording grows until its publisher is disconnected.
        if metadata.len() > 2 * LARGEST_RECORDING_BYTES {
            return Err(Failure::Bad(vp_media::BadVideo("Its bit rate is too high.".into())).into());
        }
        let services = &self.services;
        let file = fs::read(path)?;
        let recording = Recording::parse(&file).map_err(Failure::from)?;
        let completed_at = metadata.modified()?;

        if self.broadcast.is_none() {
            let Some(stream) = services.streams.read(&self.address).await? else {
                self.is_closing = true;
                return Ok(());
            };
            let stream = (&self.address, &*stream.name);
            let begun = completed_at.duration_since(UNIX_EPOCH)?.as_millis() as u64;
            self.broadcast = Some(Broadcast::begin(services, stream, begun, &file).await?);
        }
        let Some(broadcast) = &mut self.broadcast else { return Ok(()) };

        if begins_run(&path.to_string_lossy()) {
            broadcast.extend(services, Timeline::interrupt).await?;
        }
        let connected_s = self.recorders[0].connected_s(completed_at);
        broadcast.extend(services, |timeline| timeline.append(recording, connected_s)).await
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
