//! The audio of a broadcast. Its packets follow each other sample by sample, whatever rounding,
//! jitter or drift their timestamps have. Only missing packets leave a gap.

use std::ops::Range;
use std::sync::Arc;

use super::audio_format::AudioFormat;
use super::mux::write_track;
use super::recording::Packet;
use crate::container::mp4::Sample;
use crate::container::mp4::write::Content;
use crate::model::time::TimeBase;

/// A packet that is nearer than this to the end of the last one follows it without a gap.
const MAX_JITTER_S: f64 = 0.06;
/// This applies instead to a publisher that reads a clock, because it may send audio in bursts.
const MAX_CLOCK_JITTER_S: f64 = 0.15;
/// The video follows the clock of the audio once the two have drifted this far apart.
const MAX_DRIFT_S: f64 = 0.01;
/// RTMP rounds timestamps to milliseconds.
const MAX_ROUNDING_S: f64 = 0.0015;
/// This is ten times what the longest recording of good audio has. Further packets are dropped.
const MAX_BYTES: usize = 10_000_000;

/// The packets that later chunks need.
#[derive(Clone, Default)]
pub(super) struct AudioBuffer {
    format: AudioFormat,
    /// Their timestamps count samples on the timeline.
    packets: Vec<(Sample, Arc<[u8]>)>,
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
    fn clock(&self) -> TimeBase {
        TimeBase::per_second(self.format.sample_rate)
    }

    /// Returns where the audio ends on the timeline, or 0 if there is none.
    pub fn end_s(&self) -> f64 {
        let end = self.packets.last().map_or(0, |(last, _)| last.dts + i64::from(last.duration));
        self.clock().seconds(end)
    }

    /// Adds the packets whose times on the timeline are within `allowed_s`. If the format has
    /// changed, all earlier packets are dropped, because they share one sample description.
    pub fn add(
        &mut self,
        format: &AudioFormat,
        packets: &[Packet],
        allowed_s: Range<f64>,
    ) -> Placement {
        let mut placement = Placement::default();
        if packets.is_empty() {
            return placement;
        }

        if self.format.codec != format.codec || self.format.sample_rate != format.sample_rate {
            placement.dropped_s = (self.end_s() - allowed_s.start).max(0.0);
            self.packets.clear();
        }
        self.format = format.clone();

        let clock = self.clock();
        let duration = format.packet_samples;
        let packet_s = clock.seconds(duration.into());
        let is_exact = has_exact_timestamps(packets, packet_s);
        let max_jitter_s = if is_exact { MAX_JITTER_S } else { MAX_CLOCK_JITTER_S };

        let mut drift_s = 0.0;
        let memory_bytes = |data: &[u8]| data.len() + size_of::<Sample>();
        let mut bytes: usize = self.packets.iter().map(|(_, data)| memory_bytes(data)).sum();
        for packet in packets {
            bytes += memory_bytes(&packet.data);
            let gap_s = packet.time_s - self.end_s();
            let is_misplaced = gap_s < -max_jitter_s || !allowed_s.contains(&packet.time_s);
            if is_misplaced || bytes > MAX_BYTES {
                placement.dropped_s += packet_s;
                continue;
            }

            // Taken for jitter, a missing packet would pull the video ahead of its frame rate.
            let missing = count_missing(packet.time_s - self.last_time_s, packet_s);
            let missing = missing.filter(|_| is_exact).unwrap_or(0);
            let jitter_s = gap_s - f64::from(missing) * packet_s;
            self.last_time_s = packet.time_s;

            let mut dts = clock.ticks(packet.time_s);
            match self.packets.last_mut() {
                Some((last, _)) if jitter_s < max_jitter_s => {
                    last.duration = last.duration.saturating_add(missing.saturating_mul(duration));
                    dts = last.dts + i64::from(last.duration);
                    drift_s -= jitter_s / packets.len() as f64;
                }
                // ffmpeg fills the gap with silence.
                Some((last, _)) => last.duration = (dts - last.dts) as u32,
                None => {}
            }
            let sample = Sample { dts, duration, is_keyframe: true, ..Sample::default() };
            self.packets.push((sample, packet.data.clone()));
        }

        if drift_s.abs() > MAX_DRIFT_S {
            placement.correction_s = drift_s;
            self.last_time_s += drift_s;
        }
        placement
    }

    /// Forgets the packets before `origin_s`, and returns the others as an MP4 whose time 0 is
    /// there. It is empty if there are none.
    pub fn write_from(&mut self, origin_s: i64) -> Vec<u8> {
        let AudioFormat { description, sample_rate, .. } = &self.format;
        let origin = origin_s * i64::from(*sample_rate);
        self.packets.retain(|(sample, _)| sample.dts >= origin);

        let shifted_packets = self
            .packets
            .iter()
            .map(|(sample, data)| (Sample { dts: sample.dts - origin, ..*sample }, &**data));
        write_track(Content::Audio, *sample_rate, description, shifted_packets)
    }
}

/// Returns how many packets are missing between two, unless their distance is no whole number of
/// packets.
fn count_missing(interval_s: f64, packet_s: f64) -> Option<u32> {
    let count = (interval_s / packet_s).round();
    let is_whole = count >= 1.0 && (interval_s - count * packet_s).abs() < MAX_ROUNDING_S;
    is_whole.then(|| count as u32 - 1)
}

/// Whether the publisher counts samples for its timestamps, instead of reading a clock.
fn has_exact_timestamps(packets: &[Packet], packet_s: f64) -> bool {
    let intervals_s = packets.windows(2).map(|pair| pair[1].time_s - pair[0].time_s);
    let inexact = intervals_s.filter(|interval_s| count_missing(*interval_s, packet_s).is_none());
    10 * inexact.count() < packets.len()
}
