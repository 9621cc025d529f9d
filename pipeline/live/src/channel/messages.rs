//! The events that a channel's state machine receives, and the actions that it returns.
//!
//! Each connection has a recorder, which stays queued until its recordings are ingested. So the
//! publisher always belongs to the newest recorder, and "the recording" is always the oldest file
//! of the oldest recorder.

use crate::connection::{Closed, Publisher};
use crate::notice::Notice;

#[derive(Clone, Debug)]
pub enum Event {
    /// A connection has presented the right key. `backlog` is `None` if the disk cannot be read.
    Admitted {
        candidate: Candidate,
        backlog: Option<Backlog>,
    },
    /// Another connection has presented the right key, and the publisher sends nothing.
    PublisherSuperseded,
    RecorderStarted(Candidate),
    RecorderNotStarted(Candidate),
    /// The process is to exit, so no admission follows. The next process resumes the broadcast.
    StopRequested,

    /// This is the state of the newest recorder and its connection.
    RecorderPolled {
        closed: Option<Closed>,
        has_ended: bool,
    },
    /// The newest recorder has stopped with an error.
    RecorderFailed(Notice),
    /// The backlog is measured only while a publisher is connected.
    BacklogMeasured(Backlog),

    /// Time has passed, so the records on S3 may be due for a check.
    Tick,
    JobChecked {
        is_aborted: bool,
    },
    StreamChecked(StreamCheck),

    /// No recorder is queued.
    QueueEmpty,
    /// The oldest recorder has so many files on disk.
    FilesListed {
        count: usize,
        has_recorder_ended: bool,
    },
    BroadcastBegan,
    /// No broadcast could begin, because the stream is deleted or its key is revoked.
    StreamGone,
    RecordingAppended,
    /// `was_disconnected` says whether its publisher was disconnected against its will.
    RecordingUnusable {
        reason: String,
        was_disconnected: bool,
    },
    /// The last segment and the last part are on S3.
    BroadcastEnded,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Shows a notice on the stream.
    Notify(Notice),
    /// Notes why the newest connection has ended, for the job's result. The first reason stays.
    NoteDisconnection(Notice),
    Disconnect(Publisher),

    /// Records the admitted connection, and reports `RecorderStarted` or `RecorderNotStarted`.
    StartRecorder(Candidate),
    /// Removes the oldest recorder, and tells the timeline that its connection has ended.
    RemoveRecorder,

    /// Reports `JobChecked`.
    CheckJob,
    /// Reports `StreamChecked`.
    CheckStream,

    /// Creates a job in the format of the recording, and reports `BroadcastBegan`, `StreamGone` or
    /// `RecordingUnusable`.
    BeginBroadcast,
    /// Reports `RecordingAppended` or `RecordingUnusable`.
    AppendRecording,
    CountUnusableRecording,
    DeleteRecording,
    /// Writes the last segment, after which the driver makes the recording.
    EndBroadcast,
    /// Forgets the broadcast without a last segment.
    DropBroadcast,
}

/// A connection with the right key that wants to become the channel's publisher.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    pub publisher: Publisher,
    pub key_sha256: String,
}

/// The recordings that wait on disk.
#[derive(Clone, Debug, Default)]
pub struct Backlog {
    /// The size of each file of each recorder. Both are ordered from the oldest to the newest.
    pub file_bytes: Vec<Vec<u64>>,
}

/// The facts that decide whether a broadcast may go on.
#[derive(Clone, Debug)]
pub struct StreamCheck {
    /// The hash of the current key, or `None` if the stream is deleted or its key is revoked.
    pub key_sha256: Option<String>,
    /// What the owner should know about the quota or the video.
    pub warning: Option<Notice>,
    /// Whether the stream has got another recipe, or has gained or lost a retention.
    pub is_reconfigured: bool,
}
