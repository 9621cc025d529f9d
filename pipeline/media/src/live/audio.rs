//! The audio of a broadcast. Its packets follow each other sample by sample, whatever rounding,
//! jitter or drift their timestamps have. Silent packets take the place of missing ones.

use std::iter;
use std::sync::Arc;

use super::recording::Packet;
use crate::container::mp4::{AacFormat, Sample};
use crate::model::aac::AAC_FRAME;
use crate::model::task::RenditionId;
use crate::model::time::TimeBase;
use crate::package::live::PackedTrack;

/// A packet that is nearer than this to the end of the last one follows it without a gap.
const MAX_JITTER_S: f64 = 0.06;
/// This applies instead to a publisher that reads a clock, because it may send audio in bursts.
const MAX_CLOCK_JITTER_S: f64 = 0.15;
/// The video follows the clock of the audio once the two have drifted this far apart. They may
/// begin half a packet apart, which is no drift.
const MAX_DRIFT_S: f64 = 0.015;
/// RTMP rounds timestamps to milliseconds.
const MAX_ROUNDING_S: f64 = 0.0015;
/// This is ten times what the longest recording of good audio has. Further packets are dropped.
const MAX_BYTES: usize = 10_000_000;

/// The packets of one format that are in no chunk yet.
#[derive(Clone)]
pub(super) struct AudioBuffer {
    pub format: AacFormat,
    /// The content of the `stsd` box.
    description: Vec<u8>,
    /// Where the packets begin on the timeline, in samples.
    start: i64,
    packets: Vec<Arc<[u8]>>,
    /// The time that the publisher has given the last packet, shifted onto the timeline.
    last_time_s: f64,
}

/// What has become of the packets of one recording.
#[derive(Default)]
pub(super) struct Placement {
    pub dropped_s: f64,
    /// What to add to all later timestamps, so that the video stays in step with the audio.
    pub correction_s: f64,
}

impl AudioBuffer {
    pub fn new(format: AacFormat, description: Vec<u8>, start: i64) -> Self {
        Self { format, description, start, packets: Vec::new(), last_time_s: f64::NEG_INFINITY }
    }

    fn clock(&self) -> TimeBase {
        TimeBase::per_second(self.format.sample_rate)
    }

    /// Returns where the audio ends on the timeline.
    pub fn end_s(&self) -> f64 {
        self.clock().seconds(self.start + AAC_FRAME * self.packets.len() as i64)
    }

    /// Adds the packets that lie between the end of the audio and `limit_s`.
    pub fn add(&mut self, packets: &[Packet], limit_s: f64) -> Placement {
        let packet_s = self.clock().seconds(AAC_FRAME);
        let is_exact = has_exact_timestamps(packets, packet_s);
        let max_jitter_s = if is_exact { MAX_JITTER_S } else { MAX_CLOCK_JITTER_S };
        // Silence fills a gap only to the nearest packet, and those are long at a low rate.
        let max_jitter_s = max_jitter_s.max(0.75 * packet_s);

        let mut placement = Placement::default();
        let mut drift_s = 0.0;
        let mut bytes: usize = self.packets.iter().map(|data| data.len()).sum();
        for packet in packets {
            bytes += packet.data.len() + size_of::<Packet>();
            let gap_s = packet.time_s - self.end_s();
            if gap_s < -max_jitter_s || packet.time_s >= limit_s || bytes > MAX_BYTES {
                placement.dropped_s += packet_s;
                continue;
            }

            // Taken for jitter, a missing packet would pull the video ahead of its frame rate.
            let counted = count_missing(packet.time_s - self.last_time_s, packet_s);
            let mut missing = counted.filter(|_| is_exact).unwrap_or(0.0);
            if (gap_s - missing * packet_s).abs() > max_jitter_s {
                missing = (gap_s / packet_s).round().max(0.0);
            }
            self.add_silence(missing);
            self.packets.push(packet.data.clone());
            self.last_time_s = packet.time_s;
            drift_s -= (gap_s - missing * packet_s) / packets.len() as f64;
        }

        if drift_s.abs() > MAX_DRIFT_S {
            placement.correction_s = drift_s;
            self.last_time_s += drift_s;
        }
        placement
    }

    /// Extends the audio by silence, to the packet boundary that is nearest to this time.
    pub fn pad_to(&mut self, end_s: f64) {
        self.add_silence(((end_s - self.end_s()) / self.clock().seconds(AAC_FRAME)).round());
    }

    fn add_silence(&mut self, packets: f64) {
        if packets > 0.0 {
            let silence = Arc::from(self.format.write_silence());
            self.packets.extend(iter::repeat_n(silence, packets as usize));
        }
    }

    /// Removes the packets that begin before `end_s`, and returns them as the audio of a chunk.
    pub fn take(&mut self, number: u64, end_s: f64) -> Option<PackedTrack> {
        let due_samples = (self.clock().ticks(end_s) - self.start).max(0).cast_unsigned();
        let count = self.packets.len().min(due_samples.div_ceil(AAC_FRAME as u64) as usize);
        let packets: Vec<_> = self.packets.drain(..count).collect();

        let mut samples = Vec::new();
        for data in &packets {
            let sample = Sample {
                dts: self.start,
                duration: AAC_FRAME as u32,
                is_keyframe: true,
                ..Sample::default()
            };
            samples.push((sample, &**data));
            self.start += AAC_FRAME;
        }
        PackedTrack::new(RenditionId::Audio(0), &self.description, number, samples)
    }
}

/// Returns how many packets are missing between two, unless their distance is no whole number of
/// packets.
fn count_missing(interval_s: f64, packet_s: f64) -> Option<f64> {
    let count = (interval_s / packet_s).round();
    let is_whole = count >= 1.0 && (interval_s - count * packet_s).abs() < MAX_ROUNDING_S;
    is_whole.then_some(count - 1.0)
}

/// Whether the publisher counts samples for its timestamps, instead of reading a clock.
fn has_exact_timestamps(packets: &[Packet], packet_s: f64) -> bool {
    let intervals_s = packets.windows(2).map(|pair| pair[1].time_s - pair[0].time_s);
    let inexact = intervals_s.filter(|interval_s| count_missing(*interval_s, packet_s).is_none());
    10 * inexact.count() < packets.len()
}
