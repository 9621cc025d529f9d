//! The decisions of a channel: events and the time go in, and actions come out.

use std::time::{Duration, Instant};

use super::messages::{Action, Backlog, Candidate, Event, StreamCheck};
use crate::connection::{Closed, Publisher};
use crate::notice::Notice;

/// How often the job and the stream are checked for changes by users and administrators.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A publisher that returns within this time continues the broadcast.
const RECONNECT_WINDOW: Duration = Duration::from_secs(60);
/// The publisher of a resumed broadcast gets this much more time, because live ingest may have
/// moved to another zone, which the load balancer's DNS name shows only after about 70 s.
const MOVE_ALLOWANCE: Duration = Duration::from_secs(120);
/// A first recording can take two keyframe intervals. This is below
/// `vp_media::live::MAX_RECORDING_S`, so that the recording can still be used.
const MAX_RECORDING_DURATION: Duration = Duration::from_secs(125);
/// A recording must fit in memory. This allows 8 Mbit/s with a keyframe every minute.
pub const MAX_RECORDING_BYTES: u64 = 64 << 20;
/// These files hold about five minutes or more.
const MAX_BACKLOG_FILES: usize = 330;
/// The backlog shares its disk with the other roles of the node.
const MAX_BACKLOG_BYTES: u64 = 500_000_000;

#[derive(Clone, Debug)]
pub struct State {
    publisher: Option<Publisher>,
    /// The hash of the key that the latest publisher has used.
    key_sha256: Option<String>,
    queued_recorders: usize,
    has_broadcast: bool,
    /// A closing channel turns publishers away, so that its queue drains and its broadcast ends.
    is_closing: bool,
    /// A stopping channel drains its queue too, but leaves its broadcast open.
    is_stopping: bool,
    publisher_seen_at: Instant,
    /// When the publisher connected, or last delivered a usable recording.
    progress_at: Instant,
    /// Why the recordings since `progress_at` were unusable.
    unusable_reason: Option<String>,
    checked_at: Instant,
    /// What the stream has last said about the connected publisher's video.
    standing_notice: Notice,
}

impl State {
    /// `has_broadcast` is true if the channel resumes the broadcast of an earlier process.
    pub fn new(has_broadcast: bool, now: Instant) -> Self {
        Self {
            publisher: None,
            key_sha256: None,
            queued_recorders: 0,
            has_broadcast,
            is_closing: false,
            is_stopping: false,
            publisher_seen_at: if has_broadcast { now + MOVE_ALLOWANCE } else { now },
            progress_at: now,
            unusable_reason: None,
            checked_at: now,
            standing_notice: Notice::Connected,
        }
    }

    pub fn has_publisher(&self) -> bool {
        self.publisher.is_some()
    }

    /// Whether the channel has nothing left to do or to wait for.
    pub fn is_finished(&self, now: Instant) -> bool {
        let is_unused = !self.has_broadcast && self.is_abandoned(now);
        let may_hand_over = self.is_stopping && !self.is_closing;
        self.queued_recorders == 0 && (is_unused || may_hand_over)
    }

    fn is_abandoned(&self, now: Instant) -> bool {
        now - self.publisher_seen_at > RECONNECT_WINDOW
    }

    /// Returns what must be done, in order. The new state assumes that all of it succeeds, so after
    /// a failure the caller must go on with a copy of the old state.
    pub fn handle(&mut self, event: Event, now: Instant) -> Vec<Action> {
        match event {
            Event::Admitted { candidate, backlog } => self.consider(candidate, backlog, now),
            Event::PublisherSuperseded => self.disconnect(Notice::Superseded),
            Event::RecorderStarted(candidate) => self.accept(candidate, now),
            Event::RecorderNotStarted(candidate) => reject(candidate, Some(Notice::Overloaded)),
            Event::StopRequested => self.stop(),

            Event::RecorderPolled { closed, has_ended } => {
                self.follow_connection(closed, has_ended, now)
            }
            Event::RecorderFailed(reason) => self.disconnect_and_notify(reason),
            Event::BacklogMeasured(backlog) => self.enforce_input_limits(&backlog, now),

            Event::Tick if now - self.checked_at < CHECK_INTERVAL => vec![],
            Event::Tick if self.has_broadcast => vec![Action::CheckJob],
            Event::Tick | Event::JobChecked { is_aborted: false } => self.request_stream_check(now),
            Event::JobChecked { is_aborted: true } => self.abort_broadcast(now),
            Event::StreamChecked(check) => self.apply_stream_check(&check, now),

            Event::QueueEmpty => self.end_broadcast_if_over(now),
            Event::FilesListed { count, has_recorder_ended } => {
                self.drain_recorder(count, has_recorder_ended)
            }
            Event::BroadcastBegan => {
                self.has_broadcast = true;
                vec![Action::AppendRecording]
            }
            Event::StreamGone => {
                self.is_closing = true;
                vec![Action::DeleteRecording]
            }
            Event::RecordingAppended => {
                self.note_progress(now);
                vec![Action::DeleteRecording]
            }
            Event::RecordingUnusable { reason, was_disconnected } => {
                self.skip_recording(reason, was_disconnected)
            }
            Event::BroadcastEnded => {
                self.has_broadcast = false;
                vec![]
            }
        }
    }

    fn consider(
        &mut self,
        candidate: Candidate,
        backlog: Option<Backlog>,
        now: Instant,
    ) -> Vec<Action> {
        self.publisher_seen_at = now;
        if self.is_closing {
            // A notice would replace the one that says why the broadcast ends.
            reject(candidate, None)
        } else if self.has_publisher() {
            reject(candidate, Some(Notice::SecondPublisher))
        } else if backlog.as_ref().is_none_or(is_overloaded) {
            reject(candidate, Some(Notice::Overloaded))
        } else {
            vec![Action::StartRecorder(candidate)]
        }
    }

    fn accept(&mut self, candidate: Candidate, now: Instant) -> Vec<Action> {
        self.publisher = Some(candidate.publisher);
        self.key_sha256 = Some(candidate.key_sha256);
        self.queued_recorders += 1;
        self.note_progress(now);
        self.standing_notice = Notice::Connected;
        vec![Action::Notify(Notice::Connected)]
    }

    fn stop(&mut self) -> Vec<Action> {
        self.is_stopping = true;
        if !self.has_publisher() {
            return vec![];
        }
        self.disconnect_and_notify(Notice::Restarting)
    }

    fn follow_connection(
        &mut self,
        closed: Option<Closed>,
        has_recorder_ended: bool,
        now: Instant,
    ) -> Vec<Action> {
        if !self.has_publisher() {
            return vec![];
        }

        self.publisher_seen_at = now;
        match closed {
            Some(Closed::ByPublisher) => {
                self.publisher = None;
                vec![Action::Notify(Notice::Disconnected)]
            }
            Some(Closed::ByServer) => self.disconnect_and_notify(Notice::ConnectionBroken),
            None if self.is_closing || has_recorder_ended => self.disconnect(Notice::Closing),
            None => vec![],
        }
    }

    /// Disconnects a publisher that sends nothing usable, or more than the disk should hold.
    fn enforce_input_limits(&mut self, backlog: &Backlog, now: Instant) -> Vec<Action> {
        let Some(own_files) = backlog.file_bytes.last() else { return vec![] };
        // If a complete file is waiting, the lack of progress is not the publisher's fault.
        let is_stalled = own_files.len() <= 1 && now - self.progress_at > MAX_RECORDING_DURATION;
        let is_too_large = own_files.last().is_some_and(|bytes| *bytes > MAX_RECORDING_BYTES);

        if is_stalled || is_too_large {
            let reason =
                self.unusable_reason.take().map_or(Notice::NoKeyframe, Notice::UnusableInput);
            self.disconnect_and_notify(reason)
        } else if is_overloaded(backlog) {
            self.disconnect_and_notify(Notice::Overloaded)
        } else {
            vec![]
        }
    }

    fn request_stream_check(&mut self, now: Instant) -> Vec<Action> {
        let is_in_use = self.has_broadcast || self.has_publisher();
        if is_in_use && !self.is_closing {
            return vec![Action::CheckStream];
        }
        self.checked_at = now;
        vec![]
    }

    fn abort_broadcast(&mut self, now: Instant) -> Vec<Action> {
        self.checked_at = now;
        self.has_broadcast = false;

        let mut actions = self.close(Notice::JobAborted);
        actions.push(Action::DropBroadcast);
        actions
    }

    fn apply_stream_check(&mut self, check: &StreamCheck, now: Instant) -> Vec<Action> {
        self.checked_at = now;
        if check.key_sha256.is_none() {
            // Nobody would see a notice. The next poll disconnects the publisher.
            self.is_closing = true;
            vec![]
        } else if self.key_sha256.is_some() && self.key_sha256 != check.key_sha256 {
            self.close(Notice::KeyReplaced)
        } else if check.is_reconfigured && self.has_broadcast {
            // The publisher stays, and its next recording begins another broadcast.
            vec![Action::EndBroadcast]
        } else if self.has_publisher() {
            self.update_standing_notice(check)
        } else {
            vec![]
        }
    }

    fn update_standing_notice(&mut self, check: &StreamCheck) -> Vec<Action> {
        let notice = check.warning.clone().unwrap_or(Notice::Connected);
        if notice == self.standing_notice {
            return vec![];
        }
        self.standing_notice = notice.clone();
        vec![Action::Notify(notice)]
    }

    fn end_broadcast_if_over(&mut self, now: Instant) -> Vec<Action> {
        let was_closing = std::mem::take(&mut self.is_closing);
        if self.has_broadcast && was_closing {
            // The stream already has a notice that says why.
            vec![Action::EndBroadcast]
        } else if self.has_broadcast && self.is_abandoned(now) {
            vec![Action::EndBroadcast, Action::Notify(Notice::Ended)]
        } else {
            vec![]
        }
    }

    /// Ingests the next complete recording of the oldest recorder, or removes a drained recorder.
    fn drain_recorder(&mut self, file_count: usize, has_ended: bool) -> Vec<Action> {
        if has_ended && file_count == 0 {
            self.queued_recorders -= 1;
            return vec![Action::RemoveRecorder];
        }

        // ffmpeg closes a file before it begins the next one.
        let has_complete_file = has_ended || file_count > 1;
        if !has_complete_file {
            vec![]
        } else if self.has_broadcast {
            vec![Action::AppendRecording]
        } else if self.is_closing {
            vec![Action::DeleteRecording]
        } else {
            vec![Action::BeginBroadcast]
        }
    }

    fn skip_recording(&mut self, reason: String, was_disconnected: bool) -> Vec<Action> {
        self.unusable_reason = Some(reason.clone());

        let mut actions = vec![Action::CountUnusableRecording];
        // The notice must not replace the one that says why the publisher was disconnected.
        if !was_disconnected {
            actions.push(Action::Notify(Notice::RecordingSkipped(reason)));
        }
        actions.push(Action::DeleteRecording);
        actions
    }

    fn note_progress(&mut self, now: Instant) {
        self.progress_at = now;
        self.unusable_reason = None;
    }

    fn close(&mut self, reason: Notice) -> Vec<Action> {
        self.is_closing = true;
        self.disconnect_and_notify(reason)
    }

    fn disconnect_and_notify(&mut self, reason: Notice) -> Vec<Action> {
        let mut actions = self.disconnect(reason.clone());
        actions.push(Action::Notify(reason));
        actions
    }

    fn disconnect(&mut self, reason: Notice) -> Vec<Action> {
        match self.publisher.take() {
            Some(publisher) => {
                vec![Action::NoteDisconnection(reason), Action::Disconnect(publisher)]
            }
            None => vec![],
        }
    }
}

fn reject(candidate: Candidate, notice: Option<Notice>) -> Vec<Action> {
    let mut actions = Vec::new();
    actions.extend(notice.map(Action::Notify));
    actions.push(Action::Disconnect(candidate.publisher));
    actions
}

fn is_overloaded(backlog: &Backlog) -> bool {
    let file_count = backlog.file_bytes.iter().flatten().count();
    let total_bytes: u64 = backlog.file_bytes.iter().flatten().sum();
    file_count > MAX_BACKLOG_FILES || total_bytes > MAX_BACKLOG_BYTES
}
