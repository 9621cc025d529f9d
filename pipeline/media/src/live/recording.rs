//! Reads the packets of a recording.

use std::sync::Arc;

use super::{InMemory, NO_VIDEO, SUPPORTED_CODECS};
use crate::container::mp4::{Movie, Sample, Track, find, sample_entry};
use crate::{MediaError, bad};

/// By `samplingFrequencyIndex` (ISO 14496-3, 1.6.3.4).
const AAC_RATES: [u32; 13] =
    [96000, 88200, 64000, 48000, 44100, 32000, 24000, 22050, 16000, 12000, 11025, 8000, 7350];

/// A compressed frame of video or audio.
#[derive(Clone, Default)]
pub(super) struct Packet {
    /// Its presentation time.
    pub time_s: f64,
    pub is_key: bool,
    /// A keyframe of H.264 that is no IDR frame. Frames after it may need frames before it.
    pub is_recovery_point: bool,
    pub data: Arc<[u8]>,
}

#[derive(Clone, Default)]
pub(super) struct AudioFormat {
    /// The content of the box `stsd`.
    pub description: Vec<u8>,
    /// What a decoder needs of it. The rest, such as the bit rate, differs in each recording.
    pub codec: Vec<u8>,
    pub sample_rate: u32,
    pub packet_samples: u32,
}

/// One file of [`super::record`]. Its times are on the publisher's clock.
#[derive(Default)]
pub struct Recording {
    /// The content of the video's box `stsd`.
    pub(super) description: Vec<u8>,
    /// In decoding order. At least one is a keyframe.
    pub(super) frames: Vec<Packet>,
    /// How long the last frame is shown after it is decoded.
    pub(super) reorder_delay_s: f64,
    pub(super) audio_format: AudioFormat,
    pub(super) audio: Vec<Packet>,
    pub(super) has_extra_tracks: bool,
}

impl Recording {
    /// # Errors
    /// The file is damaged, has no keyframe, or has audio of an unknown codec.
    pub fn parse(file: &[u8]) -> Result<Self, MediaError> {
        let movie = Movie::read(&mut InMemory(file))?;
        let samples = movie.tracks.iter().flat_map(|track| &track.samples);
        if samples.map(|sample| sample.size as usize).sum::<usize>() > file.len() {
            return Ok(bad("The packets of the stream overlap.")?);
        }

        let first_track = |kind| movie.tracks.iter().find(|track| track.is(kind));
        let has_keyframe = |track: &&Track| track.samples.iter().any(|sample| sample.is_key);
        let Some(video) = first_track(b"vide").filter(has_keyframe) else {
            return Ok(bad(NO_VIDEO)?);
        };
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
            let Some(format) = read_format(audio, &recording.audio) else {
                return Ok(bad(format!("The audio cannot be read. {SUPPORTED_CODECS}"))?);
            };
            recording.audio_format = format;
        }
        Ok(recording)
    }

    /// Whether its audio is too fast or too slow throughout, unlike with jitter or a gap. ffmpeg
    /// keeps the first sample rate of AAC in MPEG-TS, so only this shows that it has changed.
    pub(super) fn has_mistimed_audio(&self) -> bool {
        // In MPEG-TS several packets share one timestamp.
        const PACKETS: usize = 16;
        // The nearest usual rates, 44.1 and 48 kHz, differ by 8 %.
        const TOLERANCE: f64 = 0.03;

        let AudioFormat { packet_samples, sample_rate, .. } = self.audio_format;
        let expected_s = PACKETS as f64 * f64::from(packet_samples) / f64::from(sample_rate);
        let spans = self.audio.windows(PACKETS + 1);
        let mut errors =
            spans.map(|span| (span[PACKETS].time_s - span[0].time_s) / expected_s - 1.0);
        errors.len() > PACKETS
            && (errors.clone().all(|error| error > TOLERANCE)
                || errors.all(|error| error < -TOLERANCE))
    }
}

fn read_packets(track: &Track, file: &[u8]) -> Vec<Packet> {
    let is_h264 = sample_entry(&track.description).is_some_and(|(kind, _)| &kind == b"avc1");
    let read = |sample: &Sample| {
        let data = &file[sample.position as usize..sample.bytes().end as usize];
        Packet {
            time_s: track.time_base.seconds(sample.pts()),
            is_key: sample.is_key,
            is_recovery_point: is_h264 && sample.is_key && !has_idr_slice(data),
            data: data.into(),
        }
    };
    track.samples.iter().map(read).collect()
}

/// `units`: NAL units of H.264, each after its length.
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

/// The length of a packet comes from the codec, because timestamps are rounded or jitter, and
/// ffmpeg guesses the sample rate of audio that begins late.
fn read_format(track: &Track, packets: &[Packet]) -> Option<AudioFormat> {
    // Positions in the sample entry (ISO 14496-12, 12.2.3.2).
    const CHANNELS_AT: usize = 17;
    const AUDIO_FIELDS_BYTES: usize = 28;
    // Positions in the box `esds` as ffmpeg writes it (ISO 14496-1, 7.2.6).
    const OBJECT_TYPE_AT: usize = 17;
    const CONFIGURATION_AT: usize = 35;

    let (kind, entry) = sample_entry(&track.description)?;
    let esds = find(entry.get(AUDIO_FIELDS_BYTES..)?, &[b"esds"]).unwrap_or_default();
    let configuration = esds.get(CONFIGURATION_AT..).unwrap_or_default();
    let mut data = packets.iter().map(|packet| &*packet.data);
    let (sample_rate, packet_samples) = match (&kind, esds.get(OBJECT_TYPE_AT)) {
        (b"ac-3" | b"ec-3", _) => (track.time_base.ticks(1.0) as u32, 1536),
        (b"Opus", _) => data.find_map(measure_opus)?,
        (b"mp4a", Some(0x40)) => measure_aac(configuration)?,
        (b"mp4a", Some(0x69 | 0x6b)) => data.find_map(measure_mpeg_audio)?,
        _ => return None,
    };
    let codec = [&kind[..], &[entry[CHANNELS_AT]], configuration.get(..2).unwrap_or_default()];
    let description = track.description.clone();
    Some(AudioFormat { description, codec: codec.concat(), sample_rate, packet_samples })
}

/// The sample rate and the samples in a packet, from an `AudioSpecificConfig`. For HE-AAC both are
/// those of its core, so half as large.
fn measure_aac(configuration: &[u8]) -> Option<(u32, u32)> {
    let bits = u16::from_be_bytes(*configuration.first_chunk()?);
    let rate_index = usize::from((bits >> 7) & 15);
    Some((*AAC_RATES.get(rate_index)?, 1024))
}

/// The same from the header of a frame of MP2 or MP3 (ISO 11172-3, 2.4.1.3).
fn measure_mpeg_audio(frame: &[u8]) -> Option<(u32, u32)> {
    let [0xff, format, rates] = *frame.first_chunk()? else { return None };
    let full_rate = [44_100, 48_000, 32_000].get(usize::from((rates >> 2) & 3))?;
    let divisor = match (format >> 3) & 3 {
        3 => 1,
        2 => 2,
        _ => 4,
    };
    let layer = 4 - ((format >> 1) & 3);
    let samples = match layer {
        1 => 384,
        3 if divisor > 1 => 576,
        _ => 1152,
    };
    Some((full_rate / divisor, samples))
}

/// The same from the first bytes of a packet (RFC 6716, 3.1).
fn measure_opus(packet: &[u8]) -> Option<(u32, u32)> {
    let toc = packet.first()?;
    let frame_samples = match usize::from(toc >> 3) {
        silk @ 0..12 => [480, 960, 1920, 2880][silk % 4],
        hybrid @ 12..16 => 480 << (hybrid % 2),
        celt => 120 << (celt % 4),
    };
    let frames = match toc & 3 {
        0 => 1,
        1 | 2 => 2,
        _ => packet.get(1)? & 0x3f,
    };
    Some((48_000, frame_samples * u32::from(frames)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_an_audio_packet_comes_from_its_codec() {
        let cases = [
            ("AAC", measure_aac(&[0x11, 0x90]), Some((48_000, 1024))),
            ("HE-AAC", measure_aac(&[0x2b, 0x92]), Some((22_050, 1024))),
            ("MP3", measure_mpeg_audio(&[0xff, 0xfb, 0x90]), Some((44_100, 1152))),
            ("MP3, half rate", measure_mpeg_audio(&[0xff, 0xf3, 0x90]), Some((22_050, 576))),
            ("MP2, half rate", measure_mpeg_audio(&[0xff, 0xf5, 0x94]), Some((24_000, 1152))),
            ("no header", measure_mpeg_audio(&[1, 2, 3]), None),
            ("Opus", measure_opus(&[0xfc]), Some((48_000, 960))),
            ("Opus, 3 frames", measure_opus(&[0xff, 3]), Some((48_000, 2880))),
        ];
        for (name, found, expected) in cases {
            assert_eq!(found, expected, "{name}");
        }
    }
}
