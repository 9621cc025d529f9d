//! The I/O of a channel. It reports events to the state machine, and carries out its actions.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use anyhow::Context;
use tokio::sync::mpsc::{UnboundedReceiver, error::TryRecvError};
use vp_media::BadVideo;
use vp_media::live::{Recording, Timeline, is_first_of_run};
use vp_media::model::losses::Loss;
use vp_store::web::streams::StreamPath;
use vp_transcode::Failure;
use vp_transcode::live::RecordingReader;

use super::messages::{Action, Backlog, Candidate, Event, StreamCheck};
use super::state::{MAX_RECORDING_BYTES, State};
use crate::admission::Admitted;
use crate::broadcast::Broadcast;
use crate::connection::Connection;
use crate::recorder::Recorder;
use crate::services::{RETRY_DELAY, Services};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Channel {
    services: Rc<Services>,
    stream: StreamPath,
    state: State,
    broadcast: Option<Broadcast>,
    reader: RecordingReader,
    /// The oldest recorder is at the front.
    recorders: VecDeque<Recorder>,
    /// A new connection waits here while the state machine decides about it.
    new_connection: Option<Connection>,
}

/// A complete recording that has been read into memory.
struct RecordingFile {
    bytes: Vec<u8>,
    completed_at: SystemTime,
    is_first_of_run: bool,
}

impl Channel {
    /// `broadcast` is one that an earlier process has left open.
    pub fn new(services: Rc<Services>, stream: StreamPath, broadcast: Option<Broadcast>) -> Self {
        let state = State::new(broadcast.is_some(), Instant::now());
        Self {
            services,
            stream,
            state,
            broadcast,
            reader: RecordingReader::default(),
            recorders: VecDeque::new(),
            new_connection: None,
        }
    }

    /// Returns when the stream has no broadcast, and has had no publisher for a minute. Once the
    /// sender of `admissions` is dropped, it returns as soon as all that it has received is stored.
    pub async fn run(mut self, mut admissions: UnboundedReceiver<Admitted>) {
        loop {
            let delay = match self.run_pass(admissions.try_recv()).await {
                Ok(()) if self.state.is_finished(Instant::now()) && admissions.is_empty() => return,
                Ok(()) => POLL_INTERVAL,
                Err(error) => {
                    tracing::warn!(stream = %self.stream, error = format!("{error:#}"), "retrying");
                    RETRY_DELAY
                }
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Looks at everything once. The first error ends the pass, so the steps that protect the disk
    /// come before those that fail without S3.
    async fn run_pass(&mut self, admitted: Result<Admitted, TryRecvError>) -> anyhow::Result<()> {
        // This comes first, so that a publisher that reconnects at once is not taken for a second
        // one. Its error waits, because the admission would be lost otherwise.
        let poll_result = self.poll_recorders().await;
        match admitted {
            Ok(admitted) => self.report_admission(admitted).await?,
            Err(TryRecvError::Disconnected) => self.report(Event::StopRequested).await?,
            Err(TryRecvError::Empty) => {}
        }
        poll_result?;

        if self.state.has_publisher() {
            self.report(Event::BacklogMeasured(self.measure_backlog()?)).await?;
        }
        self.report(Event::Tick).await?;

        // Segments that a failed pass has left must be on S3 before the timeline grows.
        self.commit_segments().await?;
        self.poll_queue().await?;
        self.commit_segments().await
    }

    /// Handles an event, and then the events that its actions cause. The state advances only when
    /// the actions have succeeded, so the next pass makes a failed decision again.
    async fn report(&mut self, event: Event) -> anyhow::Result<()> {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut next_state = self.state.clone();
            for action in next_state.handle(event, Instant::now()) {
                events.extend(Box::pin(self.perform(action)).await?);
            }
            self.state = next_state;
        }
        Ok(())
    }

    async fn poll_recorders(&mut self) -> anyhow::Result<()> {
        let mut newest_event = None;
        for recorder in &mut self.recorders {
            newest_event = Some(match recorder.poll().await {
                Some(failure) => Event::RecorderFailed(failure),
                None => Event::RecorderPolled {
                    closed: recorder.closed(),
                    has_ended: recorder.has_ended(),
                },
            });
        }
        match newest_event {
            Some(event) => self.report(event).await,
            None => Ok(()),
        }
    }

    async fn report_admission(&mut self, admitted: Admitted) -> anyhow::Result<()> {
        let Admitted { connection, key_sha256, .. } = admitted;
        let candidate = Candidate { publisher: connection.status.publisher.clone(), key_sha256 };
        let backlog = self.measure_backlog().ok();

        // When a phone changes its network, its old connection stays open.
        if let Some(recorder) = self.recorders.back().filter(|_| self.state.has_publisher())
            && recorder.is_silent().await
        {
            self.report(Event::PublisherSuperseded).await?;
        }

        self.new_connection = Some(connection);
        let result = self.report(Event::Admitted { candidate, backlog }).await;
        self.new_connection = None;
        result
    }

    fn measure_backlog(&self) -> io::Result<Backlog> {
        let file_bytes = self.recorders.iter().map(Recorder::measure_files);
        Ok(Backlog { file_bytes: file_bytes.collect::<io::Result<_>>()? })
    }

    async fn poll_queue(&mut self) -> anyhow::Result<()> {
        let Some(recorder) = self.recorders.front_mut() else {
            return self.report(Event::QueueEmpty).await;
        };
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.add_losses(&recorder.take_losses());
        }

        let count = recorder.list_files()?.len();
        let has_recorder_ended = recorder.has_ended();
        self.report(Event::FilesListed { count, has_recorder_ended }).await
    }

    async fn commit_segments(&mut self) -> anyhow::Result<()> {
        let Some(broadcast) = &mut self.broadcast else { return Ok(()) };
        broadcast.commit_segments().await?;
        if broadcast.has_ended() {
            self.remove_ended_broadcast();
            self.report(Event::BroadcastEnded).await?;
        }
        Ok(())
    }

    /// If another process has ended the broadcast, the next one reports this publisher's losses.
    fn remove_ended_broadcast(&mut self) {
        if let Some(broadcast) = self.broadcast.take()
            && let Some(recorder) = self.recorders.front_mut()
        {
            recorder.losses.merge(&broadcast.unreported);
        }
    }

    /// Returns the action's outcome if the state machine needs to know it.
    async fn perform(&mut self, action: Action) -> anyhow::Result<Option<Event>> {
        match action {
            Action::StartRecorder(candidate) => return self.start_recorder(candidate).map(Some),
            Action::CheckJob => {
                let is_aborted = self.broadcast()?.is_aborted().await?;
                return Ok(Some(Event::JobChecked { is_aborted }));
            }
            Action::CheckStream => return self.check_stream().await.map(Some),
            Action::BeginBroadcast => {
                let result = self.begin_broadcast().await;
                return self.catch_unusable(result).map(Some);
            }
            Action::AppendRecording => {
                let result = self.append_recording().await;
                return self.catch_unusable(result).map(Some);
            }

            Action::Notify(notice) => self.services.streams.notify(&self.stream, &notice).await,
            Action::NoteDisconnection(reason) => {
                if let Some(recorder) = self.recorders.back_mut() {
                    recorder.losses.disconnection.get_or_insert_with(|| reason.to_string());
                }
            }
            Action::Disconnect(publisher) => publisher.disconnect(),
            Action::RemoveRecorder => {
                if let Some(broadcast) = &mut self.broadcast {
                    broadcast.extend(Timeline::disconnect)?;
                }
                self.recorders.pop_front();
            }
            Action::CountUnusableRecording => {
                self.oldest_recorder()?.losses.add(Loss::UnusableRecordings, 1)
            }
            Action::DeleteRecording => {
                fs::remove_file(self.oldest_recorder()?.find_oldest_file()?)?
            }
            Action::EndBroadcast => self.broadcast()?.end()?,
            Action::DropBroadcast => self.broadcast = None,
        }
        Ok(None)
    }

    fn start_recorder(&mut self, candidate: Candidate) -> anyhow::Result<Event> {
        let connection = self.new_connection.take().context("there is no new connection")?;
        match Recorder::start(connection, &self.services.recordings_directory) {
            Ok(recorder) => {
                self.recorders.push_back(recorder);
                Ok(Event::RecorderStarted(candidate))
            }
            Err(error) => {
                tracing::warn!(%error, "recorder not started");
                Ok(Event::RecorderNotStarted(candidate))
            }
        }
    }

    async fn check_stream(&mut self) -> anyhow::Result<Event> {
        let record = self.services.streams.read(&self.stream).await?;
        let running = self.broadcast.as_ref().zip(record.as_ref());
        Ok(Event::StreamChecked(StreamCheck {
            is_reconfigured: running.is_some_and(|(own, record)| !own.follows(&record.options)),
            warning: self.broadcast.as_ref().and_then(Broadcast::find_warning),
            key_sha256: record.map(|record| record.key_sha256),
        }))
    }

    async fn begin_broadcast(&mut self) -> anyhow::Result<Event> {
        let file = self.read_recording()?;
        Recording::parse(&file.bytes).map_err(Failure::from)?;
        let Some(record) = self.services.streams.read(&self.stream).await? else {
            return Ok(Event::StreamGone);
        };

        let start_unix_ms = file.completed_at.duration_since(UNIX_EPOCH)?.as_millis() as u64;
        let broadcast = Broadcast::begin(
            &self.services,
            &self.stream,
            &record.options,
            start_unix_ms,
            &file.bytes,
        )
        .await?;
        self.broadcast = Some(broadcast);
        Ok(Event::BroadcastBegan)
    }

    async fn append_recording(&mut self) -> anyhow::Result<Event> {
        let file = self.read_recording()?;
        let arrival = self.oldest_recorder()?.describe_arrival(file.completed_at);

        let broadcast = self.broadcast()?;
        broadcast.catch_up().await?;
        if broadcast.has_ended() {
            // The file stays, and begins the next broadcast.
            self.remove_ended_broadcast();
            return Ok(Event::BroadcastEnded);
        }

        let announced_tracks = self.oldest_recorder()?.count_announced_tracks();
        let pieces = self.reader.read(&file.bytes, file.is_first_of_run).await?;
        let broadcast = self.broadcast()?;
        if file.is_first_of_run {
            broadcast.extend(Timeline::interrupt)?;
        }
        for mut recording in pieces {
            recording.expect_tracks(announced_tracks);
            broadcast.extend(|timeline| timeline.append(recording, arrival))?;
        }
        Ok(Event::RecordingAppended)
    }

    fn read_recording(&mut self) -> anyhow::Result<RecordingFile> {
        let path = self.oldest_recorder()?.find_oldest_file()?;
        let metadata = path.metadata()?;
        // The limit has a margin, because a file goes on growing until its publisher is gone.
        if metadata.len() > 2 * MAX_RECORDING_BYTES {
            return Err(Failure::from(BadVideo("Its bit rate is too high.".into())).into());
        }

        Ok(RecordingFile {
            bytes: fs::read(&path)?,
            completed_at: metadata.modified()?,
            is_first_of_run: is_first_of_run(&path.to_string_lossy()),
        })
    }

    /// Turns an error that the recording itself causes into an event, because no retry would help.
    fn catch_unusable(&mut self, result: anyhow::Result<Event>) -> anyhow::Result<Event> {
        let Err(error) = &result else { return result };
        match error.downcast_ref() {
            Some(Failure::Bad(_) | Failure::Crashed(_) | Failure::Exhausted(_)) => {
                let was_disconnected = self.oldest_recorder()?.losses.disconnection.is_some();
                Ok(Event::RecordingUnusable { reason: error.to_string(), was_disconnected })
            }
            _ => result,
        }
    }

    fn broadcast(&mut self) -> anyhow::Result<&mut Broadcast> {
        self.broadcast.as_mut().context("there is no broadcast")
    }

    fn oldest_recorder(&mut self) -> anyhow::Result<&mut Recorder> {
        self.recorders.front_mut().context("there is no recorder")
    }
}
