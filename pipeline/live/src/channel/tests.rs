//! Table tests of the behaviour that `docs/using/live.md` describes.

use std::time::{Duration, Instant};

use vp_store::web::quota::Level;

use super::messages::Action::{self, *};
use super::messages::Event::{self, *};
use super::messages::{Backlog, Candidate, StreamCheck};
use super::state::State;
use crate::connection::{Closed, Publisher};
use crate::notice::Notice;

const STILL_CONNECTED: Event = RecorderPolled { closed: None, has_ended: false };
const HUNG_UP: Event = RecorderPolled { closed: Some(Closed::ByPublisher), has_ended: true };
const FILE_COMPLETE: Event = FilesListed { count: 2, has_recorder_ended: false };
const RECORDER_DRAINED: Event = FilesListed { count: 0, has_recorder_ended: true };
const JOB_OPEN: Event = JobChecked { is_aborted: false };

/// A state machine with a clock that counts seconds from 0.
struct Scenario {
    state: State,
    start: Instant,
}

impl Scenario {
    fn new(has_broadcast: bool) -> Self {
        let start = Instant::now();
        Self { state: State::new(has_broadcast, start), start }
    }

    fn idle() -> Self {
        Self::new(false)
    }

    /// The publisher `first` is connected, but has not completed a recording yet.
    fn connected() -> Self {
        Self::idle().play([
            (0, admission("first"), vec![StartRecorder(candidate("first"))]),
            (0, recorder_start("first"), vec![Notify(Notice::Connected)]),
        ])
    }

    fn on_air() -> Self {
        Self::connected().play([
            (0, FILE_COMPLETE, vec![BeginBroadcast]),
            (0, BroadcastBegan, vec![AppendRecording]),
            (0, RecordingAppended, vec![DeleteRecording]),
        ])
    }

    /// Each step has a time in seconds, an event, and the expected actions.
    #[track_caller]
    fn play(mut self, steps: impl IntoIterator<Item = (u64, Event, Vec<Action>)>) -> Self {
        for (time_s, event, expected) in steps {
            let now = self.start + Duration::from_secs(time_s);
            assert_eq!(self.state.handle(event.clone(), now), expected, "{event:?} at {time_s} s");
        }
        self
    }

    fn is_finished_at(&self, time_s: u64) -> bool {
        self.state.is_finished(self.start + Duration::from_secs(time_s))
    }
}

fn publisher(id: &str) -> Publisher {
    Publisher::new(id.to_owned())
}

fn candidate(id: &str) -> Candidate {
    Candidate { publisher: publisher(id), key_sha256: "key".to_owned() }
}

fn admission(id: &str) -> Event {
    Admitted { candidate: candidate(id), backlog: Some(Backlog::default()) }
}

fn recorder_start(id: &str) -> Event {
    RecorderStarted(candidate(id))
}

fn backlog(file_bytes: &[&[u64]]) -> Backlog {
    Backlog { file_bytes: file_bytes.iter().map(|files| files.to_vec()).collect() }
}

fn passing_check() -> StreamCheck {
    StreamCheck { key_sha256: Some("key".to_owned()), warning: None, is_reconfigured: false }
}

/// The actions that disconnect the publisher `first`, and tell both the job and the stream why.
fn disconnection(reason: Notice) -> Vec<Action> {
    vec![NoteDisconnection(reason.clone()), Disconnect(publisher("first")), Notify(reason)]
}

fn silent_disconnection() -> Vec<Action> {
    vec![NoteDisconnection(Notice::Closing), Disconnect(publisher("first"))]
}

#[test]
fn a_broadcast_ends_a_minute_after_its_publisher_has_left() {
    let scenario = Scenario::on_air().play([
        (10, HUNG_UP, vec![Notify(Notice::Disconnected)]),
        (11, HUNG_UP, vec![]),
        (11, RECORDER_DRAINED, vec![RemoveRecorder]),
        (70, QueueEmpty, vec![]),
        (71, QueueEmpty, vec![EndBroadcast, Notify(Notice::Ended)]),
    ]);
    assert!(!scenario.is_finished_at(71));
    assert!(scenario.play([(71, BroadcastEnded, vec![])]).is_finished_at(71));
}

#[test]
fn a_channel_without_a_broadcast_stays_for_a_minute_and_until_its_queue_is_empty() {
    assert!(!Scenario::idle().is_finished_at(60));
    assert!(Scenario::idle().play([(61, QueueEmpty, vec![])]).is_finished_at(61));
    assert!(!Scenario::connected().is_finished_at(61));
}

#[test]
fn a_publisher_that_returns_in_time_continues_the_broadcast() {
    Scenario::on_air().play([
        (10, HUNG_UP, vec![Notify(Notice::Disconnected)]),
        (10, RECORDER_DRAINED, vec![RemoveRecorder]),
        (69, admission("second"), vec![StartRecorder(candidate("second"))]),
        (69, recorder_start("second"), vec![Notify(Notice::Connected)]),
        (70, BacklogMeasured(backlog(&[&[]])), vec![]),
        (72, FILE_COMPLETE, vec![AppendRecording]),
    ]);
}

#[test]
fn a_resumed_broadcast_waits_three_minutes_although_it_knows_no_key() {
    Scenario::new(true).play([
        (5, StreamChecked(passing_check()), vec![]),
        (180, QueueEmpty, vec![]),
        (181, QueueEmpty, vec![EndBroadcast, Notify(Notice::Ended)]),
    ]);
}

#[test]
fn a_candidate_is_rejected_if_the_stream_is_taken_or_cannot_be_recorded() {
    let with_backlog = |backlog| Admitted { candidate: candidate("new"), backlog };
    let cases = [
        (Scenario::on_air(), admission("new"), Notice::SecondPublisher),
        (Scenario::idle(), with_backlog(Some(backlog(&[&[1; 331]]))), Notice::Overloaded),
        (Scenario::idle(), with_backlog(None), Notice::Overloaded),
        (Scenario::idle(), RecorderNotStarted(candidate("new")), Notice::Overloaded),
    ];
    for (scenario, event, notice) in cases {
        let had_publisher = scenario.state.has_publisher();
        let expected = vec![Notify(notice), Disconnect(publisher("new"))];
        assert_eq!(scenario.play([(1, event, expected)]).state.has_publisher(), had_publisher);
    }
}

#[test]
fn a_candidate_replaces_a_silent_publisher() {
    let replace = vec![NoteDisconnection(Notice::Superseded), Disconnect(publisher("first"))];
    Scenario::on_air().play([
        (2, PublisherSuperseded, replace),
        (2, admission("new"), vec![StartRecorder(candidate("new"))]),
    ]);
}

#[test]
fn a_connection_that_ends_before_its_first_recording_is_still_recorded() {
    Scenario::connected().play([
        (0, HUNG_UP, vec![Notify(Notice::Disconnected)]),
        (1, FilesListed { count: 1, has_recorder_ended: true }, vec![BeginBroadcast]),
    ]);
}

#[test]
fn a_publisher_is_disconnected_when_its_connection_or_recorder_fails() {
    let bad_codec = Notice::UnusableInput("The codec is unknown.".to_owned());
    let timeout = RecorderPolled { closed: Some(Closed::ByServer), has_ended: false };
    let cases = [
        (STILL_CONNECTED, vec![]),
        (timeout, disconnection(Notice::ConnectionBroken)),
        (RecorderFailed(bad_codec.clone()), disconnection(bad_codec)),
        (RecorderPolled { closed: None, has_ended: true }, silent_disconnection()),
    ];
    for (event, expected) in cases {
        Scenario::on_air().play([(1, event, expected)]);
    }
}

#[test]
fn a_publisher_is_disconnected_without_keyframes_or_with_a_large_backlog() {
    let cases = [
        (125, backlog(&[&[1]]), None),
        (126, backlog(&[&[1]]), Some(Notice::NoKeyframe)),
        (126, backlog(&[&[1, 1], &[]]), Some(Notice::NoKeyframe)),
        (126, backlog(&[&[1, 1]]), None),
        (1, backlog(&[&[64 << 20]]), None),
        (1, backlog(&[&[1, (64 << 20) + 1]]), Some(Notice::NoKeyframe)),
        (1, backlog(&[&[1; 300], &[1; 30]]), None),
        (1, backlog(&[&[1; 300], &[1; 31]]), Some(Notice::Overloaded)),
        (1, backlog(&[&[500_000_000], &[0]]), None),
        (1, backlog(&[&[500_000_000], &[1]]), Some(Notice::Overloaded)),
    ];
    for (time_s, backlog, reason) in cases {
        let expected = reason.map(disconnection).unwrap_or_default();
        Scenario::on_air().play([(time_s, BacklogMeasured(backlog), expected)]);
    }
}

#[test]
fn a_file_is_ingested_only_when_it_is_complete() {
    let cases = [
        (0, false, vec![]),
        (1, false, vec![]),
        (2, false, vec![AppendRecording]),
        (1, true, vec![AppendRecording]),
        (0, true, vec![RemoveRecorder]),
    ];
    for (count, has_recorder_ended, expected) in cases {
        Scenario::on_air().play([(1, FilesListed { count, has_recorder_ended }, expected)]);
    }
}

#[test]
fn unusable_recordings_explain_a_stall_until_a_usable_one_arrives() {
    let reason = || "There is no video.".to_owned();
    let unusable = |was_disconnected| RecordingUnusable { reason: reason(), was_disconnected };
    let skip =
        vec![CountUnusableRecording, Notify(Notice::RecordingSkipped(reason())), DeleteRecording];
    let one_file = || BacklogMeasured(backlog(&[&[1]]));

    Scenario::on_air().play([
        (2, unusable(false), skip.clone()),
        (126, one_file(), disconnection(Notice::UnusableInput(reason()))),
        (127, unusable(true), vec![CountUnusableRecording, DeleteRecording]),
    ]);
    Scenario::on_air().play([
        (2, unusable(false), skip),
        (4, RecordingAppended, vec![DeleteRecording]),
        (129, one_file(), vec![]),
        (130, one_file(), disconnection(Notice::NoKeyframe)),
    ]);
}

#[test]
fn records_are_checked_five_seconds_after_the_last_complete_check() {
    Scenario::idle().play([(5, Tick, vec![])]);
    Scenario::connected().play([(5, Tick, vec![CheckStream])]);
    Scenario::on_air().play([
        (4, Tick, vec![]),
        (5, Tick, vec![CheckJob]),
        (5, JOB_OPEN, vec![CheckStream]),
        // S3 has not responded.
        (6, Tick, vec![CheckJob]),
        (6, JOB_OPEN, vec![CheckStream]),
        (6, StreamChecked(passing_check()), vec![]),
        (10, Tick, vec![]),
        (11, Tick, vec![CheckJob]),
    ]);
}

#[test]
fn a_quota_or_an_unplayable_codec_changes_only_the_notice() {
    let warn = |warning| StreamChecked(StreamCheck { warning, ..passing_check() });
    let at = |level| warn(Notice::from_quota(level, false));
    let dropping = Notice::from_quota(Level::Dropping, true);
    Scenario::on_air().play([
        (5, at(Level::Low), vec![Notify(Notice::QuotaLow)]),
        (10, at(Level::Low), vec![]),
        (15, at(Level::Full), vec![Notify(Notice::QuotaFull)]),
        (16, FILE_COMPLETE, vec![AppendRecording]),
        (20, at(Level::Fine), vec![Notify(Notice::Connected)]),
        (25, warn(dropping), vec![Notify(Notice::OldestVideoDropped)]),
    ]);
}

#[test]
fn another_recipe_begins_another_broadcast_with_the_same_publisher() {
    let changed = StreamCheck { is_reconfigured: true, ..passing_check() };
    Scenario::on_air().play([
        (5, StreamChecked(changed), vec![EndBroadcast]),
        (5, BroadcastEnded, vec![]),
        (6, STILL_CONNECTED, vec![]),
        (6, FILE_COMPLETE, vec![BeginBroadcast]),
    ]);
}

#[test]
fn a_new_key_ends_the_broadcast_and_keeps_what_has_arrived() {
    let new_key = StreamCheck { key_sha256: Some("new".to_owned()), ..passing_check() };
    Scenario::on_air().play([
        (5, StreamChecked(new_key), disconnection(Notice::KeyReplaced)),
        (6, admission("early"), vec![Disconnect(publisher("early"))]),
        (10, JOB_OPEN, vec![]),
        (10, FILE_COMPLETE, vec![AppendRecording]),
        (10, RECORDER_DRAINED, vec![RemoveRecorder]),
        (10, QueueEmpty, vec![EndBroadcast]),
        (10, BroadcastEnded, vec![]),
        (11, admission("next"), vec![StartRecorder(candidate("next"))]),
        (11, recorder_start("next"), vec![Notify(Notice::Connected)]),
        (13, FILE_COMPLETE, vec![BeginBroadcast]),
    ]);
}

#[test]
fn a_deleted_stream_is_closed_without_a_notice() {
    Scenario::on_air().play([
        (5, StreamChecked(StreamCheck { key_sha256: None, ..passing_check() }), vec![]),
        (5, STILL_CONNECTED, silent_disconnection()),
        (5, RECORDER_DRAINED, vec![RemoveRecorder]),
        (5, QueueEmpty, vec![EndBroadcast]),
    ]);
    Scenario::connected().play([
        (2, StreamGone, vec![DeleteRecording]),
        (2, STILL_CONNECTED, silent_disconnection()),
        (2, FILE_COMPLETE, vec![DeleteRecording]),
    ]);
}

#[test]
fn a_cancelled_job_discards_the_queued_recordings() {
    let abort = [disconnection(Notice::JobAborted), vec![DropBroadcast]].concat();
    Scenario::on_air().play([
        (5, JobChecked { is_aborted: true }, abort),
        (5, FILE_COMPLETE, vec![DeleteRecording]),
        (5, RECORDER_DRAINED, vec![RemoveRecorder]),
        (5, QueueEmpty, vec![]),
        (6, admission("next"), vec![StartRecorder(candidate("next"))]),
    ]);
}

#[test]
fn a_stopping_channel_stores_what_it_has_received_and_leaves_its_broadcast_open() {
    let draining = Scenario::on_air().play([
        (1, StopRequested, disconnection(Notice::Restarting)),
        (1, StopRequested, vec![]),
        (1, FilesListed { count: 1, has_recorder_ended: true }, vec![AppendRecording]),
    ]);
    assert!(!draining.is_finished_at(1));

    let drained =
        draining.play([(2, RECORDER_DRAINED, vec![RemoveRecorder]), (2, QueueEmpty, vec![])]);
    assert!(drained.is_finished_at(2));
}
