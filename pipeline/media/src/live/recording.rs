//! Reads the packets of a recording.

use std::sync::Arc;

use super::audio_format::AudioFormat;
use super::recorder::{CODEC_ADVICE, NO_VIDEO};
use crate::container::InMemory;
use crate::container::mp4::{Movie, Sample, Track, sample_entry};
use crate::error::{MediaError, bad};

/// A compressed frame of video or audio.
#[derive(Clone, Default)]
pub(super) struct Packet {
    /// Its presentation time.
    pub time_s: f64,
    pub is_keyframe: bool,
    /// Whether it is an H.264 keyframe but no IDR frame, so later frames may refer to earlier ones.
    pub is_recovery_point: bool,
    pub data: Arc<[u8]>,
}

/// Returns the earliest presentation time, or infinity if there are no packets.
pub(super) fn first_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::INFINITY, f64::min)
}

/// Returns the latest presentation time, or minus infinity if there are no packets.
pub(super) fn last_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::NEG_INFINITY, f64::max)
}

/// The packets of one file that the recorder has written. Their times are on the publisher's clock
/// until the timeline shifts them.
#[derive(Default)]
pub struct Recording {
    /// The content of the video's `stsd` box.
    pub(super) description: Vec<u8>,
    /// The video frames in decoding order. At least one is a keyframe.
    pub(super) frames: Vec<Packet>,
    /// The distance from the last decoding time to the last presentation time.
    pub(super) reorder_delay_s: f64,
    pub(super) audio_format: AudioFormat,
    pub(super) audio: Vec<Packet>,
    pub(super) has_extra_tracks: bool,
}

impl Recording {
    /// Reads the first video track and the first audio track of a fragmented MP4.
    ///
    /// # Errors
    /// The file is damaged, has no keyframe, or has audio of an unknown codec.
    pub fn parse(file: &[u8]) -> Result<Self, MediaError> {
        let movie = Movie::read(&mut InMemory(file))?;
        let samples = movie.tracks.iter().flat_map(|track| &track.samples);
        let packet_bytes: usize = samples.map(|sample| sample.size as usize).sum();
        // Each packet is copied, so overlapping ones could take far more memory than the file.
        if packet_bytes > file.len() {
            return Ok(bad("The packets of the stream overlap.")?);
        }

        let first_track = |kind| movie.tracks.iter().find(|track| track.has_handler(kind));
        let Some(video) = first_track(b"vide").filter(|track| !track.samples.is_empty()) else {
            return Ok(bad(NO_VIDEO)?);
        };
        if !video.samples.iter().any(|sample| sample.is_keyframe) {
            return Ok(bad("Its video has no keyframe.")?);
        }
        let audio = first_track(b"soun");

        let last_pts = video.samples.iter().map(Sample::pts).max().unwrap_or_default();
        let last_dts = video.samples.last().map_or(0, |sample| sample.dts);
        let mut recording = Self {
            description: video.description.clone(),
            frames: read_packets(video, file),
            reorder_delay_s: video.time_base.seconds(last_pts - last_dts),
            has_extra_tracks: movie.tracks.len() > 1 + usize::from(audio.is_some()),
            ..Self::default()
        };

        if let Some(audio) = audio.filter(|track| !track.samples.is_empty()) {
            recording.audio = read_packets(audio, file);
            let payloads = recording.audio.iter().map(|packet| &*packet.data);
            let Some(format) = AudioFormat::read(audio, payloads) else {
                return Ok(bad(format!("The audio cannot be read. {CODEC_ADVICE}"))?);
            };
            recording.audio_format = format;
        }
        Ok(recording)
    }

    /// The time from its first frame to its last.
    pub(super) fn span_s(&self) -> f64 {
        last_time_s(&self.frames) - first_time_s(&self.frames)
    }

    pub(super) fn packets_mut(&mut self) -> impl Iterator<Item = &mut Packet> {
        self.frames.iter_mut().chain(&mut self.audio)
    }

    /// Whether its audio is too fast or too slow throughout, unlike with jitter or a gap. ffmpeg
    /// keeps the first sample rate of AAC in MPEG-TS, so only this shows that it has changed.
    pub(super) fn has_mistimed_audio(&self) -> bool {
        // In MPEG-TS several packets share one timestamp, so the speed is measured over many.
        const PACKETS: usize = 16;
        // The nearest usual rates, 44.1 and 48 kHz, differ by 8 %.
        const TOLERANCE: f64 = 0.03;

        let AudioFormat { packet_samples, sample_rate, .. } = self.audio_format;
        let expected_s = PACKETS as f64 * f64::from(packet_samples) / f64::from(sample_rate);
        let errors: Vec<f64> = self
            .audio
            .windows(PACKETS + 1)
            .map(|window| (window[PACKETS].time_s - window[0].time_s) / expected_s - 1.0)
            .collect();

        let is_stretched = errors.iter().all(|error| *error > TOLERANCE);
        let is_squeezed = errors.iter().all(|error| *error < -TOLERANCE);
        errors.len() > PACKETS && (is_stretched || is_squeezed)
    }
}

fn read_packets(track: &Track, file: &[u8]) -> Vec<Packet> {
    let is_h264 = sample_entry(&track.description).is_some_and(|(kind, _)| &kind == b"avc1");
    let read = |sample: &Sample| {
        let data = &file[sample.position as usize..sample.bytes().end as usize];
        Packet {
            time_s: track.time_base.seconds(sample.pts()),
            is_keyframe: sample.is_keyframe,
            is_recovery_point: is_h264 && sample.is_keyframe && !has_idr_slice(data),
            data: data.into(),
        }
    };
    track.samples.iter().map(read).collect()
}

/// Searches H.264 NAL units, each of which has a length prefix of four bytes.
fn has_idr_slice(mut units: &[u8]) -> bool {
    const IDR_SLICE: u8 = 5;
    while let Some((length, rest)) = units.split_first_chunk() {
        if rest.first().is_some_and(|header| header & 0x1f == IDR_SLICE) {
            return true;
        }
        units = rest.get(u32::from_be_bytes(*length) as usize..).unwrap_or_default();
    }
    false
}
