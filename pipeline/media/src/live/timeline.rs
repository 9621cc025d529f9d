//! Places the recordings of a broadcast on one timeline, and cuts it into chunks.
//!
//! A *recording* is a short fragmented MP4 that ffmpeg has cut from the incoming stream.

use std::mem;

use super::audio::AudioBuffer;
use super::cutter::{CHUNK_S, Cutting, Span, find_end};
use super::notes::{AUDIO_OVERHANG_S, find_obstacle, write_notes};
use super::recorder::MAX_KEYFRAME_WAIT_S;
use super::recording::{Packet, Recording, first_time_s, last_time_s};
use crate::container::mp4::{AacFormat, Sample, can_follow};
use crate::model::live_chunk::{CLOCK, LiveChunk, SentFrames, Totals, WallClock};
use crate::model::losses::{Loss, Losses};
use crate::model::source::VideoTrack;
use crate::model::task::RenditionId;
use crate::model::time::{TimeBase, to_f64};
use crate::package::live::PackedTrack;
use crate::package::report::Report;

/// One recording extends the timeline by at most this many seconds. The first one can have audio
/// from before its keyframe.
pub const MAX_RECORDING_S: f64 = 2.0 * MAX_KEYFRAME_WAIT_S;
/// More video than this does not wait, however short it is.
const MAX_PENDING_BYTES: usize = 16 << 20;

/// A broadcast may last this much longer than its publishers were connected, because an encoder
/// sends its buffer at once when it connects. ffmpeg has up to 5 s in it after probing a camera.
const MAX_LEAD_S: f64 = 7.0;
/// How fast the clock of a publisher may run. Sending 29.97 frames per second as 30 makes 1.001.
const MAX_SPEED: f64 = 1.01;

/// Audio that lags further behind the video than this is missing.
const AUDIO_DELAY_S: f64 = 0.6;

/// After a discontinuity, audio may begin this much before the end of the earlier audio.
const MAX_OVERLAP_S: f64 = 0.012;

/// A chunk with the packets that the publisher has sent for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedChunk {
    pub chunk: LiveChunk,
    pub video: Option<PackedTrack>,
    pub audio: Option<PackedTrack>,
    /// Why browsers may not play the video, as a clause.
    pub obstacle: Option<&'static str>,
    pub has_closed_captions: bool,
    /// Sentences for the user about what is unusual in the stream.
    pub notes: Vec<String>,
}

/// What is known about the video since its format has last changed.
#[derive(Clone, Default)]
struct VideoFormat {
    /// The content of the `stsd` box for the pending frames. It is empty before the first ones.
    description: Vec<u8>,
    has_parameter_sets: bool,
    obstacle: Option<&'static str>,
    has_closed_captions: bool,
    /// The number of the chunk with the latest keyframe.
    keyframe_chunk: Option<u64>,
    /// The [`LiveChunk::first_input`] of the frames after that keyframe.
    first_input: u64,
}

/// When a recording has reached live ingest.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// When its publisher has connected.
    pub connected_unix_s: f64,
    /// When its last packet has arrived.
    pub completed_unix_s: f64,
}

/// The growing end of a broadcast: where its chunks stop, and the packets that are in none yet.
#[derive(Clone)]
pub struct Timeline {
    /// How long a frame usually lasts.
    frame_s: f64,
    cutting: Cutting,
    next_number: u64,
    /// Where the video of the last chunk ends.
    end_tick: i64,
    /// The time of the last frame in any chunk.
    last_frame_tick: Option<i64>,
    totals: Totals,
    notes: Vec<String>,

    /// What to add to the publisher's timestamps. It is `None` after a discontinuity.
    shift_s: Option<f64>,
    /// How much of the timeline is covered by the real time of earlier connections.
    earlier_connections_s: f64,
    /// How long the publisher has been connected, or `None` after it has disconnected.
    connected_s: Option<f64>,
    /// When the last recording was complete.
    arrived_unix_s: f64,
    /// The wall-clock time that corresponds to 0 on the timeline, judging by the last recording.
    origin_unix_s: f64,
    /// No pending frame has arrived before this.
    earliest_unix_s: f64,

    video: VideoFormat,
    /// The [`LiveChunk::format`] of the next chunk.
    format: u64,
    /// The frames that are in no chunk yet, in decoding order. Their times are on the timeline.
    pending: Vec<Packet>,
    /// It is `None` until the publisher has sent audio.
    audio: Option<AudioBuffer>,
    /// This exceeds [`AUDIO_DELAY_S`] if frames are reordered over a long time.
    audio_delay_s: f64,
}

impl Timeline {
    /// Begins a timeline for the video track that `describe_broadcast` has returned, or resumes it
    /// after the `last` chunk of another process. What that process still held is lost.
    pub fn new(track: &VideoTrack, cutting: Cutting, last: Option<(&LiveChunk, &Report)>) -> Self {
        let mut timeline = Self {
            frame_s: 1.0 / to_f64(track.timing.rate),
            cutting,
            next_number: 0,
            end_tick: 0,
            last_frame_tick: None,
            totals: Totals::default(),
            notes: Vec::new(),
            shift_s: None,
            earlier_connections_s: 0.0,
            connected_s: Some(0.0),
            arrived_unix_s: 0.0,
            origin_unix_s: 0.0,
            earliest_unix_s: 0.0,
            video: VideoFormat::default(),
            format: 0,
            pending: Vec::new(),
            audio: None,
            audio_delay_s: AUDIO_DELAY_S,
        };
        if let Some((chunk, report)) = last {
            timeline.resume_after(chunk, report);
        }
        timeline
    }

    fn resume_after(&mut self, chunk: &LiveChunk, report: &Report) {
        self.next_number = chunk.number + 1;
        self.end_tick = chunk.ticks.end;
        self.last_frame_tick = chunk.sent.last_tick();
        self.totals = chunk.totals.clone();
        self.totals.losses.add(Loss::IngestFailures, 1);
        self.earlier_connections_s = self.duration_s();
        self.earliest_unix_s = chunk.span_unix_ms().end as f64 / 1000.0;
        self.format = chunk.format;

        if let Some(video) = report.find_rendition(RenditionId::Video(0)) {
            self.video.description.clone_from(&video.description);
        }
        if let Some(audio) = report.find_rendition(RenditionId::Audio(0))
            && let Some(format) = AacFormat::read(&audio.description)
            && let Some(segment) = audio.segments.last()
        {
            let end = segment.dts + segment.duration();
            self.audio = Some(AudioBuffer::new(format, audio.description.clone(), end));
        }
    }

    /// Notes that another process has begun the broadcast, which [`Self::new`] cannot tell if that
    /// process has died before its first chunk.
    pub fn note_takeover(&mut self) {
        if self.next_number == 0 {
            self.totals.losses.add(Loss::IngestFailures, 1);
        }
    }

    /// Leaves room for the chunks before this number, whose records are damaged.
    pub fn skip_to(&mut self, number: u64) {
        let skipped_s = CHUNK_S * number.saturating_sub(self.next_number) as f64;
        self.next_number = self.next_number.max(number);
        self.end_tick += CLOCK.ticks(skipped_s);
        self.audio = self.audio.take().filter(|_| skipped_s == 0.0);
        self.earlier_connections_s += skipped_s;
    }

    /// Returns the duration of all chunks so far.
    pub fn duration_s(&self) -> f64 {
        CLOCK.seconds(self.end_tick)
    }

    /// Counts the frames that are in no chunk yet.
    pub fn count_pending_frames(&self) -> u64 {
        self.pending.len() as u64
    }

    /// The running total of the broadcast, including what no chunk has recorded yet.
    pub fn losses(&self) -> &Losses {
        &self.totals.losses
    }

    /// Counts what was lost before it reached the timeline. The next chunk records it.
    pub fn add_losses(&mut self, losses: &Losses) {
        self.totals.losses.merge(losses);
    }

    /// Adds a recording, and returns new chunks if enough video has accumulated.
    ///
    /// Media that is far ahead of its arrival is dropped, but late media is kept.
    pub fn append(&mut self, mut recording: Recording, arrival: Arrival) -> Vec<PackedChunk> {
        let findings = recording.clean();
        self.totals.losses.add(Loss::UndecodedFrames, findings.damaged_frames);
        if recording.frames.is_empty() {
            return Vec::new();
        }

        let mut chunks = self.follow_format(&recording, findings.has_parameter_sets);
        self.video.has_closed_captions |= findings.has_closed_captions;
        self.video.obstacle = self.video.obstacle.or(find_obstacle(&recording));

        let real_time_s = self.follow_clock(arrival);
        let limit_s = (real_time_s + MAX_LEAD_S).min(self.duration_s() + MAX_RECORDING_S);
        self.shift_onto_timeline(&mut recording);
        if last_time_s(&recording.frames) > limit_s {
            self.remove_timestamp_jump(&mut recording);
        }
        self.origin_unix_s = arrival.completed_unix_s - last_time_s(&recording.frames);
        self.count_track_losses(&recording);
        self.notes = write_notes(&recording);

        let dropped_frames = drop_after(&mut recording, limit_s);
        self.totals.losses.add(Loss::FramesAheadOfTime, dropped_frames as u64);
        self.add_audio(&recording, limit_s);
        self.pending.extend(recording.frames);

        let pending_s = last_time_s(&self.pending) - self.duration_s();
        let pending_bytes: usize =
            self.pending.iter().map(|frame| frame.data.len() + size_of::<Packet>()).sum();
        if dropped_frames > 0 {
            // Without a minimum, the timestamps of a publisher could cause a chunk for each frame.
            let min_duration_s = if self.pending.is_empty() { 0.0 } else { Cutting::SHORT.min_s };
            chunks.extend(self.flush(min_duration_s));
        } else if pending_s >= self.cutting.min_s || pending_bytes > MAX_PENDING_BYTES {
            chunks.extend(self.cut(0.0, self.audio_delay_s));
        }
        chunks
    }

    /// Returns the pending video as chunks if the recording cannot share a file with it.
    fn follow_format(&mut self, next: &Recording, has_parameter_sets: bool) -> Vec<PackedChunk> {
        let is_same_video = self.last_frame_tick.is_none() && self.pending.is_empty()
            || can_follow(&self.video.description, &next.description, has_parameter_sets);
        let audio_formats = self.audio.as_ref().zip(next.audio_format.as_ref());
        let is_same_audio = audio_formats.is_none_or(|(own, (other, _))| own.format == *other);

        let mut chunks = Vec::new();
        if !is_same_audio {
            chunks = self.flush(0.0);
            self.audio = None;
        }
        if !is_same_video {
            chunks.extend(self.cut(0.0, self.audio_delay_s));
            self.video = VideoFormat::default();
        }
        self.format += u64::from(!is_same_video || !is_same_audio);

        if self.pending.is_empty() {
            self.video.description.clone_from(&next.description);
            self.video.has_parameter_sets = has_parameter_sets;
        }
        chunks
    }

    /// Returns how much of the timeline the real time of all connections covers.
    fn follow_clock(&mut self, arrival: Arrival) -> f64 {
        if self.connected_s.is_none() {
            self.totals.losses.add(Loss::Reconnects, 1);
            // The time in between repays the last lead, because the publisher has a new buffer.
            let absent_s = (arrival.connected_unix_s - self.arrived_unix_s).max(0.0);
            self.earlier_connections_s =
                self.duration_s().min(self.earlier_connections_s + absent_s);
        }

        let connected_s = (arrival.completed_unix_s - arrival.connected_unix_s).max(0.0);
        self.connected_s = Some(connected_s);
        self.earliest_unix_s = self.earliest_unix_s.max(arrival.connected_unix_s);
        self.arrived_unix_s = arrival.completed_unix_s;
        self.earlier_connections_s + connected_s * MAX_SPEED
    }

    /// Marks a discontinuity before the next recording, and returns the pending video as chunks.
    pub fn interrupt(&mut self) -> Vec<PackedChunk> {
        self.flush(0.0)
    }

    /// Marks the end of a connection, and returns the pending video as chunks.
    pub fn disconnect(&mut self) -> Vec<PackedChunk> {
        let chunks = self.interrupt();
        let Some(connected_s) = self.connected_s.take() else { return chunks };

        // When ffmpeg publishes over SRT, it discards its send buffer at the end. The only sign of
        // that loss is that it was sending much faster than real time.
        let delivered_s = self.duration_s() - self.earlier_connections_s;
        if delivered_s > 2.0 * connected_s {
            self.totals.losses.add(Loss::EndsAheadOfTime, 1);
        }

        // A publisher gains no new lead by reconnecting at once, and cannot save up time.
        self.earlier_connections_s =
            self.duration_s().min(self.earlier_connections_s + connected_s * MAX_SPEED);
        chunks
    }

    /// Ends the broadcast, and returns the remaining chunks. The last one is empty.
    pub fn end(&mut self) -> Vec<PackedChunk> {
        let mut chunks = self.interrupt();
        self.audio = None;
        self.notes.clear();
        let span = Span { end_tick: self.end_tick, frames: 0..0, shown_until: self.end_tick };
        chunks.push(self.pack(&span, &[], self.end_tick));
        chunks
    }

    /// Closes the first gap before or within the recording that is longer than a chunk, if any.
    fn remove_timestamp_jump(&mut self, recording: &mut Recording) {
        let previous_frame_s = last_time_s(&self.pending).max(self.duration_s() - self.frame_s);
        let mut times_s: Vec<f64> = recording.frames.iter().map(|frame| frame.time_s).collect();
        times_s.push(previous_frame_s);
        times_s.sort_by(f64::total_cmp);

        let mut gaps = times_s.windows(2).map(|pair| pair[0]..pair[1]);
        let Some(gap) = gaps.find(|gap| gap.end - gap.start > CHUNK_S) else { return };

        let jump_s = gap.end - gap.start - self.frame_s;
        for packet in recording.packets_mut() {
            if packet.time_s > gap.start.midpoint(gap.end) {
                packet.time_s -= jump_s;
            }
        }
        self.shift_s = self.shift_s.map(|shift_s| shift_s - jump_s);
        self.totals.losses.add(Loss::TimestampJumps, 1);
    }

    fn shift_onto_timeline(&mut self, recording: &mut Recording) {
        let shift_s = self.shift_s.unwrap_or_else(|| self.resynchronize(recording));
        self.shift_s = Some(shift_s);
        for packet in recording.packets_mut() {
            packet.time_s += shift_s;
        }
    }

    /// Drops the frames that cannot be decoded after a discontinuity, and returns the shift that
    /// puts the rest of the recording at the end of the timeline.
    fn resynchronize(&mut self, Recording { frames, audio, .. }: &mut Recording) -> f64 {
        let received = frames.len();
        let keyframe = frames.iter().position(|frame| frame.is_keyframe).unwrap_or_default();
        let keyframe_s = frames[keyframe].time_s;
        frames.drain(..keyframe);
        frames.retain(|frame| frame.time_s >= keyframe_s);
        self.totals.losses.add(Loss::FramesWithoutKeyframe, (received - frames.len()) as u64);

        let audio_lead_s = keyframe_s - first_time_s(audio);
        if audio_lead_s > MAX_KEYFRAME_WAIT_S {
            // This audio stays before the timeline, and `add_audio` counts it.
            return self.duration_s() - keyframe_s;
        }

        let start_s =
            if audio_lead_s > AUDIO_OVERHANG_S { first_time_s(audio) } else { keyframe_s };
        let shift_s = self.duration_s() - start_s;
        let free_s = self.audio.as_ref().map_or(self.duration_s(), AudioBuffer::end_s);
        audio.retain(|packet| packet.time_s + shift_s >= free_s - MAX_OVERLAP_S);
        shift_s
    }

    fn add_audio(&mut self, recording: &Recording, limit_s: f64) {
        // A recording has the audio up to the decoding time of its last frame.
        let missing_s = recording.reorder_delay_s + AUDIO_DELAY_S / 2.0;
        self.audio_delay_s = missing_s.clamp(AUDIO_DELAY_S, MAX_RECORDING_S);

        let Some((format, description)) = &recording.audio_format else {
            self.audio_delay_s = 0.0;
            return;
        };
        if recording.audio.is_empty() {
            return;
        }
        let earliest_s = (self.duration_s() - AUDIO_DELAY_S).max(0.0);
        let audio = self.audio.get_or_insert_with(|| {
            let start_s = first_time_s(&recording.audio).min(limit_s).max(earliest_s);
            let start = TimeBase::per_second(format.sample_rate).ticks(start_s);
            AudioBuffer::new(*format, description.clone(), start)
        });

        let placement = audio.add(&recording.audio, limit_s + AUDIO_OVERHANG_S);
        self.totals.losses.add(Loss::MisplacedAudioMs, (placement.dropped_s * 1000.0) as u64);
        self.shift_s = self.shift_s.map(|shift_s| shift_s + placement.correction_s);
    }

    /// Cuts the pending frames at a discontinuity.
    fn flush(&mut self, min_duration_s: f64) -> Vec<PackedChunk> {
        // The last frame is shown for as long as the audio goes on.
        let audio_end_s = self.audio.as_ref().map_or(0.0, AudioBuffer::end_s);
        let remaining_audio_s = audio_end_s - self.duration_s() - AUDIO_OVERHANG_S;
        let chunks = self.cut(min_duration_s.max(remaining_audio_s), 0.0);
        self.video.keyframe_chunk = None;
        self.shift_s = None;
        chunks
    }

    /// Turns the pending frames into chunks that together last at least `min_duration_s`. Their
    /// audio may end `audio_delay_s` earlier.
    fn cut(&mut self, min_duration_s: f64, audio_delay_s: f64) -> Vec<PackedChunk> {
        let mut frames = mem::take(&mut self.pending);
        let frame_ticks = separate_times(&mut frames, self.last_frame_tick);
        let video_end = find_end(&frame_ticks, CLOCK.ticks(self.frame_s));
        let video_end = video_end.map(|end| end.max(self.end_tick + frames.len() as i64));
        let end_tick = video_end.unwrap_or(0).max(self.end_tick + CLOCK.ticks(min_duration_s));
        if let Some(audio) = &mut self.audio {
            audio.pad_to(CLOCK.seconds(end_tick) - audio_delay_s);
        }

        // Before the first frame of a broadcast, nothing is shown.
        let first_tick = frame_ticks.first().filter(|_| self.last_frame_tick.is_none());
        let mut shown_from = first_tick.copied().unwrap_or(self.end_tick);
        let mut chunks = Vec::new();
        for span in self.cutting.divide(&frames, self.end_tick..end_tick) {
            chunks.push(self.pack(&span, &frames[span.frames.clone()], shown_from));
            if !span.frames.is_empty() {
                shown_from = span.shown_until;
            }
        }
        self.earliest_unix_s = self.earliest_unix_s.max(self.arrived_unix_s);
        chunks
    }

    /// Moves the end of the timeline past a span with these frames, and returns its chunk.
    fn pack(&mut self, span: &Span, frames: &[Packet], shown_from: i64) -> PackedChunk {
        let number = self.next_number;
        let mut frame_ticks: Vec<_> =
            frames.iter().map(|frame| CLOCK.ticks(frame.time_s)).collect();
        let to_sample = |(frame, dts): (&Packet, &i64)| Sample {
            dts: *dts,
            is_keyframe: frame.is_keyframe,
            ..Sample::default()
        };
        let samples = frames.iter().zip(&frame_ticks).map(to_sample);
        let samples = samples.zip(frames.iter().map(|frame| &*frame.data)).collect();
        frame_ticks.sort_unstable();

        let chunk = LiveChunk {
            number,
            ticks: self.end_tick..span.end_tick,
            wall_clock: WallClock::new(self.origin_unix_s, self.earliest_unix_s),
            sent: SentFrames::new(&frame_ticks, self.last_frame_tick),
            shown_ticks: shown_from..span.shown_until,
            format: self.format,
            is_dependent: frames
                .first()
                .map_or(self.video.keyframe_chunk.is_some(), |first| !first.is_keyframe),
            first_input: self.video.follow_keyframes(number, frames),
            has_parameter_sets: self.video.has_parameter_sets,
            totals: self.totals.clone(),
        };
        self.next_number += 1;
        self.end_tick = span.end_tick;
        self.last_frame_tick = chunk.sent.last_tick();

        let VideoFormat { description, obstacle, has_closed_captions, .. } = &self.video;
        let rendition = RenditionId::Video(0);
        let end_s = CLOCK.seconds(span.end_tick);
        PackedChunk {
            video: PackedTrack::from_frames(
                rendition,
                description,
                number,
                &chunk.shown_ticks,
                samples,
            ),
            audio: self.audio.as_mut().and_then(|audio| audio.take(number, end_s)),
            chunk,
            obstacle: *obstacle,
            has_closed_captions: *has_closed_captions,
            notes: self.notes.clone(),
        }
    }

    fn count_track_losses(&mut self, recording: &Recording) {
        let span_ms = (recording.span_s() * 1000.0) as u64;
        if recording.has_mistimed_audio() {
            self.totals.losses.add(Loss::MistimedAudioMs, span_ms);
        }
        if recording.has_extra_tracks {
            self.totals.losses.add(Loss::ExtraTrackMs, span_ms);
        }
    }
}

impl VideoFormat {
    /// Notes the keyframes of the next chunk, and returns its [`LiveChunk::first_input`].
    fn follow_keyframes(&mut self, number: u64, frames: &[Packet]) -> u64 {
        let mut first_input = number;
        for gop in frames.chunk_by(|_, next| !next.is_keyframe) {
            if gop[0].is_keyframe {
                let previous = self.keyframe_chunk.replace(number);
                self.first_input = previous.filter(|_| is_open(gop)).unwrap_or(number);
            }
            if self.keyframe_chunk.is_some() {
                first_input = first_input.min(self.first_input);
            }
        }
        first_input
    }
}

/// Moves each frame to a tick of its own after `previous_tick`. Returns those ticks, ascending.
fn separate_times(frames: &mut [Packet], previous_tick: Option<i64>) -> Vec<i64> {
    let mut by_time: Vec<&mut Packet> = frames.iter_mut().collect();
    by_time.sort_by(|one, other| one.time_s.total_cmp(&other.time_s));

    let mut ticks: Vec<i64> = Vec::new();
    for frame in by_time {
        let earliest = ticks.last().copied().or(previous_tick).map_or(0, |tick| tick + 1);
        let tick = CLOCK.ticks(frame.time_s).max(earliest);
        frame.time_s = CLOCK.seconds(tick);
        ticks.push(tick);
    }
    ticks
}

/// Drops the frames after `limit_s` with their audio, or everything if less than a chunk would
/// remain. Returns the number of dropped frames.
fn drop_after(Recording { frames, audio, .. }: &mut Recording, limit_s: f64) -> usize {
    let received = frames.len();
    let Some(first_ahead) = frames.iter().position(|frame| frame.time_s > limit_s) else {
        return 0;
    };
    let remaining_s = limit_s - first_time_s(frames);
    frames.truncate(if remaining_s < CHUNK_S { 0 } else { first_ahead });

    let end_s = last_time_s(frames);
    audio.retain(|packet| packet.time_s <= end_s);
    received - frames.len()
}

/// Whether the frames of a GOP may refer to the one before.
fn is_open(gop: &[Packet]) -> bool {
    gop[0].is_recovery_point || first_time_s(gop) < gop[0].time_s
}
