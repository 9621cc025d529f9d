//! Places the recordings of a broadcast on one timeline, and cuts it into ranges.

use std::mem;

use super::audio::AudioBuffer;
use super::grid::Grid;
use super::recording::Packet;
use super::{
    Appended, CLOCK, LONGEST_S, LiveChunk, Loss, Losses, RANGE_S, Recording, Totals, audio_s,
    write_track,
};
use crate::container::mp4::write::Content;
use crate::container::mp4::{Sample, coded_size};
use crate::model::source::{Size, VideoTrack};
use crate::model::time::float;
use crate::package::segments::OVERLAP;

/// A broadcast may last so much longer than its publishers were connected. It covers the buffer
/// that an encoder sends when it connects.
const MAX_LEAD_S: f64 = 3.0;
/// How fast the clock of a publisher may run. Sending 29.97 frames per second as 30 makes 1.001.
const MAX_SPEED: f64 = 1.01;
/// Less video waits for the next recording, because each range costs a task.
const SHORTEST_S: f64 = 1.4;
/// More video does not wait, however short it is.
const MAX_PENDING_BYTES: usize = 16 << 20;
/// The audio of a range ends so long before its video, because the encoder needs what follows.
const AUDIO_DELAY_S: f64 = 0.6;
/// Audio and video never begin or end at the same instant. So much audio is trimmed there.
const EDGE_S: f64 = 0.15;
/// The video follows the clock of the audio when they have drifted so far apart.
const MAX_DRIFT_S: f64 = 0.01;
/// Keyframes that are further apart get a note.
const RARE_KEYFRAMES_S: f64 = 4.5;

/// The end of a broadcast so far.
#[derive(Clone)]
pub struct Timeline {
    video_track: VideoTrack,
    /// Of the next range.
    number: u64,
    ticks: i64,
    audio_frames: i64,
    totals: Totals,
    notes: Vec<String>,

    /// From the publisher's clock to the timeline. `None` if the next recording continues nothing.
    shift_s: Option<f64>,
    /// How much of the timeline the earlier connections have paid for with real time.
    earlier_s: f64,
    /// For how long the publisher has been connected. `None` after it has disconnected.
    connected_s: Option<f64>,

    /// The content of the video's box `stsd`.
    description: Vec<u8>,
    /// The frames that are in no range yet, in decoding order. Their times are on the timeline.
    pending: Vec<Packet>,
    /// The frames before them, from a keyframe on.
    previous_gop: Vec<Packet>,
    audio: AudioBuffer,
    audio_delay_s: f64,
}

fn first_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::INFINITY, f64::min)
}

fn last_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::NEG_INFINITY, f64::max)
}

impl Timeline {
    /// `picture` is from [`super::describe`]. The timeline continues after the range `last`, which
    /// another process has written. What that process still held is lost.
    pub fn new(video_track: &VideoTrack, last: Option<&LiveChunk>) -> Self {
        let ticks = last.map_or(0, |last| last.ticks.end);
        let mut totals = last.map(|last| last.totals.clone()).unwrap_or_default();
        totals.losses.add(Loss::IngestFailures, last.is_some().into());
        Self {
            video_track: video_track.clone(),
            number: last.map_or(0, |last| last.number + 1),
            ticks,
            audio_frames: last.map_or(0, |last| last.audio_track.end),
            totals,
            notes: Vec::new(),
            shift_s: None,
            earlier_s: CLOCK.seconds(ticks),
            connected_s: Some(0.0),
            description: Vec::new(),
            pending: Vec::new(),
            previous_gop: Vec::new(),
            audio: AudioBuffer::default(),
            audio_delay_s: AUDIO_DELAY_S,
        }
    }

    /// Of all ranges so far.
    pub fn length_s(&self) -> f64 {
        CLOCK.seconds(self.ticks)
    }

    /// Counts what was lost before it reached the timeline. The next range records it.
    pub fn count(&mut self, losses: &Losses) {
        self.totals.losses.merge(losses);
    }

    /// `connected_s`: for how long the publisher had been connected when the recording was
    /// complete. What is far ahead of that is dropped. What is late is kept.
    pub fn append(&mut self, mut recording: Recording, connected_s: f64) -> Option<Appended> {
        if self.connected_s.replace(connected_s).is_none() {
            self.totals.losses.add(Loss::Reconnects, 1);
        }
        let real_time_s = self.earlier_s + connected_s * MAX_SPEED;
        let limit_s = (real_time_s + MAX_LEAD_S).min(self.length_s() + LONGEST_S);

        self.move_to_timeline(&mut recording);
        if last_time_s(&recording.frames) > limit_s {
            self.close_gap(&mut recording);
        }
        self.explain(&recording);

        let dropped = drop_after(&mut recording, limit_s);
        self.totals.losses.add(Loss::FramesAheadOfTime, dropped as u64);
        self.add_audio(&recording, limit_s);
        self.description = recording.description;
        self.pending.extend(recording.frames);

        let pending_s = last_time_s(&self.pending) - self.length_s();
        let pending_bytes: usize =
            self.pending.iter().map(|frame| frame.data.len() + size_of::<Packet>()).sum();
        if dropped > 0 {
            // Without a minimum, the timestamps of a publisher could cause a task for each frame.
            self.flush(if self.pending.is_empty() { 0.0 } else { SHORTEST_S })
        } else if pending_s >= SHORTEST_S || pending_bytes > MAX_PENDING_BYTES {
            self.cut(0.0)
        } else {
            None
        }
    }

    /// Says that the next recording does not continue the last one. Returns what has waited for it.
    pub fn interrupt(&mut self) -> Option<Appended> {
        self.flush(0.0)
    }

    /// As [`Self::interrupt`], at the end of a connection.
    pub fn disconnect(&mut self) -> Option<Appended> {
        let appended = self.interrupt();
        let Some(connected_s) = self.connected_s.take() else { return appended };
        // With SRT, ffmpeg discards its send buffer at the end. Only its speed gives that away.
        let is_far_ahead = self.length_s() - self.earlier_s > 2.0 * connected_s;
        self.totals.losses.add(Loss::EndsAheadOfTime, is_far_ahead.into());

        // A publisher gains no new lead by reconnecting, and cannot save up time.
        self.earlier_s = self.length_s().min(self.earlier_s + connected_s * MAX_SPEED);
        appended
    }

    /// The remaining ranges. The last one has only the rest of the audio.
    pub fn end(&mut self) -> Vec<Appended> {
        let rest = self.interrupt();
        let audio_origin_s = self.audio_origin_s();
        let input = self.audio.write_from(audio_origin_s);
        let range = LiveChunk { audio_origin_s, ..self.advance(self.ticks, 0.0) };
        let last = Appended { input, ranges: vec![range], notes: Vec::new() };
        rest.into_iter().chain([last]).collect()
    }

    /// Removes a jump of the timestamps before or in the recording, if there is one.
    fn close_gap(&mut self, Recording { frames, audio, .. }: &mut Recording) {
        let frame_s = 1.0 / float(self.video_track.timing.rate);
        let mut times_s = Vec::from_iter(frames.iter().map(|frame| frame.time_s));
        times_s.push(last_time_s(&self.pending).max(self.length_s() - frame_s));
        times_s.sort_by(f64::total_cmp);
        let mut gaps = times_s.windows(2).map(|pair| pair[0]..pair[1]);
        let Some(gap) = gaps.find(|gap| gap.end - gap.start > RANGE_S) else { return };

        let jump_s = gap.end - gap.start - frame_s;
        for packet in frames.iter_mut().chain(audio) {
            if packet.time_s > gap.start.midpoint(gap.end) {
                packet.time_s -= jump_s;
            }
        }
        self.shift_s = self.shift_s.map(|shift_s| shift_s - jump_s);
        self.totals.losses.add(Loss::TimestampJumps, 1);
    }

    fn move_to_timeline(&mut self, recording: &mut Recording) {
        let shift_s = self.shift_s.unwrap_or_else(|| self.begin_anew(recording));
        self.shift_s = Some(shift_s);
        for packet in recording.frames.iter_mut().chain(&mut recording.audio) {
            packet.time_s += shift_s;
        }
    }

    /// Removes what depends on an earlier recording. Returns the shift that puts the rest at the
    /// end of the timeline.
    fn begin_anew(&mut self, Recording { frames, audio, .. }: &mut Recording) -> f64 {
        let received = frames.len();
        let keyframe = frames.iter().position(|frame| frame.is_key).unwrap_or_default();
        let keyframe_s = frames[keyframe].time_s;
        frames.drain(..keyframe);
        frames.retain(|frame| frame.time_s >= keyframe_s);
        self.totals.losses.add(Loss::FramesWithoutKeyframe, (received - frames.len()) as u64);

        let audio_lead_s = keyframe_s - first_time_s(audio);
        if audio_lead_s > LONGEST_S / 2.0 {
            // This audio stays before the timeline, and `add_audio` counts it.
            return self.length_s() - keyframe_s;
        }
        let start_s = if audio_lead_s > EDGE_S { first_time_s(audio) } else { keyframe_s };
        let shift_s = self.length_s() - start_s;
        audio.retain(|packet| packet.time_s + shift_s >= self.audio.end_s());
        shift_s
    }

    fn add_audio(&mut self, recording: &Recording, limit_s: f64) {
        let allowed_s = audio_s(self.audio_frames)..limit_s + EDGE_S;
        let placement = self.audio.add(&recording.audio_format, &recording.audio, allowed_s);
        self.totals.losses.add(Loss::MisplacedAudioMs, (placement.dropped_s * 1000.0) as u64);
        if placement.drift_s.abs() > MAX_DRIFT_S {
            self.shift_s = self.shift_s.map(|shift_s| shift_s + placement.drift_s);
        }

        // A recording has the audio up to the decoding time of its last frame.
        let missing_s = recording.reorder_delay_s + AUDIO_DELAY_S / 2.0;
        self.audio_delay_s = missing_s.clamp(AUDIO_DELAY_S, LONGEST_S);
    }

    /// As [`Self::cut`], when no recording continues the pending frames.
    fn flush(&mut self, shortest_s: f64) -> Option<Appended> {
        // The last frame is shown for as long as the audio goes on.
        let audio_s = self.audio.end_s() - self.length_s() - EDGE_S;
        let appended = self.cut(shortest_s.max(audio_s));
        self.previous_gop.clear();
        self.shift_s = None;
        appended
    }

    /// Makes ranges of the pending frames. Together they last at least `shortest_s`.
    fn cut(&mut self, shortest_s: f64) -> Option<Appended> {
        let frames = mem::take(&mut self.pending);
        let mut times_s = Vec::from_iter(frames.iter().map(|frame| frame.time_s - self.length_s()));
        times_s.sort_by(f64::total_cmp);
        let grid = Grid::choose(&times_s, self.video_track.timing.rate);
        let rate = float(grid.rate);
        let slot_count = grid.end().max((shortest_s * rate).ceil() as u64);
        if slot_count == 0 {
            return None;
        }
        let surplus = frames.len() - grid.filled().count();
        self.totals.losses.add(Loss::FramesAboveMaxRate, surplus as u64);
        self.totals.highest_rate = self.totals.highest_rate.max(grid.rate);

        let pre_roll = if needs_pre_roll(&frames, &grid) { &self.previous_gop[..] } else { &[] };
        let first_slot = pre_roll.len() as u64;
        let video = self.write_video(pre_roll, &frames, &grid);
        let audio_origin_s = self.audio_origin_s();
        let audio = self.audio.write_from(audio_origin_s);
        let last_keyframe = frames.iter().rposition(|frame| frame.is_key).unwrap_or_default();
        self.previous_gop = frames[last_keyframe..].to_vec();

        let start = self.ticks;
        let black_until = grid.filled().next().filter(|_| start == 0).unwrap_or(0);
        let chunk_count = (slot_count as f64 / rate / RANGE_S).round().max(1.0) as u64;
        let mut ranges = Vec::new();
        for index in 0..chunk_count {
            let slots = slot_count * index / chunk_count..slot_count * (index + 1) / chunk_count;
            let end = start + CLOCK.ticks(slots.end as f64 / rate);
            self.totals.frames += slots.end - slots.start;
            ranges.push(LiveChunk {
                rate: grid.rate,
                frames: first_slot + slots.start..first_slot + slots.end,
                received_frames: grid.filled().filter(|slot| slots.contains(slot)).count() as u64,
                black_until,
                recording_bytes: video.len() as u64,
                audio_origin_s,
                ..self.advance(end, self.audio_delay_s)
            });
        }
        Some(Appended { input: [video, audio].concat(), ranges, notes: self.notes.clone() })
    }

    /// The range up to the tick `end`. It has no input yet.
    fn advance(&mut self, end: i64, audio_delay_s: f64) -> LiveChunk {
        let audio_end_s = CLOCK.seconds(end) - audio_delay_s;
        let audio_end = ((audio_end_s / audio_s(1)).ceil() as i64).max(self.audio_frames + 1);
        let range = LiveChunk {
            number: self.number,
            ticks: self.ticks..end,
            rate: self.video_track.timing.rate,
            frames: 0..0,
            received_frames: 0,
            black_until: 0,
            audio_track: self.audio_frames..audio_end,
            recording_bytes: 0,
            audio_origin_s: 0,
            totals: self.totals.clone(),
        };
        self.number += 1;
        self.ticks = end;
        self.audio_frames = audio_end;
        range
    }

    /// The whole second from which the next range needs audio.
    fn audio_origin_s(&self) -> i64 {
        audio_s((self.audio_frames - OVERLAP.0).max(0)) as i64
    }

    /// An MP4 in which the frames of `pre_roll` have the first slots, and the grid follows.
    fn write_video(&self, pre_roll: &[Packet], frames: &[Packet], grid: &Grid) -> Vec<u8> {
        let first_slot = pre_roll.len() as u64;
        let slots = (0..first_slot).chain(grid.slots.iter().map(|slot| first_slot + slot));
        let mut times = Vec::<i64>::new();
        for slot in slots.chain([first_slot + grid.end()]) {
            // Frames that share a slot still need different times.
            let earliest = times.last().map_or(0, |last| last + 1);
            times.push(CLOCK.ticks(slot as f64 / float(grid.rate)).max(earliest));
        }

        let own_ranks = rank(frames).into_iter().map(|rank| pre_roll.len() + rank);
        let ranks = rank(pre_roll).into_iter().chain(own_ranks);
        let shown = Vec::from_iter(ranks.map(|rank| times[rank]));
        let delay = times.iter().zip(&shown).map(|(dts, pts)| dts - pts).max().unwrap_or(0);
        let samples = pre_roll.iter().chain(frames).enumerate().map(|(index, frame)| {
            let dts = times[index] - delay;
            let sample = Sample {
                dts: dts + CLOCK.ticks(LiveChunk::VIDEO_ORIGIN_S),
                duration: (times[index + 1] - times[index]) as u32,
                offset: (shown[index] - dts) as i32,
                is_key: frame.is_key,
                ..Sample::default()
            };
            (sample, &*frame.data)
        });

        // Without a size in the track's header, ffmpeg takes the shape from the frames.
        let content = Content::Video(&self.video_track, Size { width: 0, height: 0 });
        write_track(content, self.video_track.timing.timescale(), &self.description, samples)
    }

    /// Notes what is unusual about the recording.
    fn explain(&mut self, recording: &Recording) {
        let length_s = last_time_s(&recording.frames) - first_time_s(&recording.frames);
        if recording.has_mistimed_audio() {
            self.totals.losses.add(Loss::MistimedAudioMs, (length_s * 1000.0) as u64);
        }
        if recording.has_extra_tracks {
            self.totals.losses.add(Loss::ExtraTrackMs, (length_s * 1000.0) as u64);
        }

        self.notes.clear();
        // A very short recording can be between two packets of audio.
        if recording.audio.is_empty() && length_s > EDGE_S {
            self.notes.push("The stream has no audio.".to_owned());
        }
        if length_s > RARE_KEYFRAMES_S {
            self.notes.push(format!(
                "Keyframes are {length_s:.0} s apart, which delays the stream. \
                 Set the keyframe interval of the publisher to 2 s."
            ));
        }
        let first = self.video_track.size;
        if let Some(Size { width, height }) =
            coded_size(&recording.description).filter(|size| *size != first)
        {
            self.notes.push(format!(
                "The picture has changed to {width} × {height}. It is scaled to its first size, \
                 {} × {}.",
                first.width, first.height
            ));
        }
    }
}

/// Drops the frames after `limit_s` with their audio, and all if only a glimpse would remain.
/// Returns their number.
fn drop_after(Recording { frames, audio, .. }: &mut Recording, limit_s: f64) -> usize {
    let received = frames.len();
    let Some(in_time) = frames.iter().position(|frame| frame.time_s > limit_s) else { return 0 };
    let room_s = limit_s - first_time_s(frames);
    frames.truncate(if room_s < RANGE_S { 0 } else { in_time });

    let end_s = last_time_s(frames);
    audio.retain(|packet| packet.time_s <= end_s);
    received - frames.len()
}

/// Whether the GOP before these frames must be decoded too: because they refer to it, as in an open
/// GOP, or because its last frame is still shown in the first slot.
fn needs_pre_roll(frames: &[Packet], grid: &Grid) -> bool {
    let Some(keyframe) = frames.first() else { return true };
    keyframe.is_recovery_point || first_time_s(frames) < keyframe.time_s || grid.slots[0] > 0
}

/// The position of each frame in the order of presentation.
fn rank(frames: &[Packet]) -> Vec<usize> {
    let mut order = Vec::from_iter(0..frames.len());
    order.sort_by(|one, other| frames[*one].time_s.total_cmp(&frames[*other].time_s));
    let mut ranks = vec![0; frames.len()];
    for (rank, index) in order.into_iter().enumerate() {
        ranks[index] = rank;
    }
    ranks
}
