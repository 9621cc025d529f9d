//! Finds out how long the packets of an audio track last.
//!
//! That must come from the codec's own headers, because timestamps are rounded or jitter, and
//! because ffmpeg guesses the sample rate of audio that begins late.

use crate::container::mp4::{Track, find, sample_entry};

// These are offsets in an audio sample entry (ISO 14496-12, 12.2.3.2).
const CHANNEL_COUNT_OFFSET: usize = 17;
const CHILD_BOXES_OFFSET: usize = 28;
// These are offsets in the `esds` box as ffmpeg writes it (ISO 14496-1, 7.2.6).
const OBJECT_TYPE_OFFSET: usize = 17;
const DECODER_CONFIG_OFFSET: usize = 35;

const OBJECT_TYPE_AAC: u8 = 0x40;
const OBJECT_TYPE_MPEG_2: u8 = 0x69;
const OBJECT_TYPE_MPEG_1: u8 = 0x6b;

/// The sample rate for each `samplingFrequencyIndex` (ISO 14496-3, 1.6.3.4).
const AAC_RATES: [u32; 13] =
    [96000, 88200, 64000, 48000, 44100, 32000, 24000, 22050, 16000, 12000, 11025, 8000, 7350];

#[derive(Clone, Default)]
pub(super) struct AudioFormat {
    /// The content of the `stsd` box.
    pub description: Vec<u8>,
    /// The parts of `description` that matter to a decoder. The rest, such as the bit rate, differs
    /// from one recording to the next.
    pub codec: Vec<u8>,
    pub sample_rate: u32,
    pub packet_samples: u32,
}

struct PacketDuration {
    samples: u32,
    sample_rate: u32,
}

impl AudioFormat {
    /// Returns `None` if the codec is unknown or its headers are damaged.
    pub fn read<'a>(track: &Track, mut packets: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let (fourcc, entry) = sample_entry(&track.description)?;
        let esds = find(entry.get(CHILD_BOXES_OFFSET..)?, &[b"esds"]).unwrap_or_default();
        let decoder_config = esds.get(DECODER_CONFIG_OFFSET..).unwrap_or_default();

        let duration = match (&fourcc, esds.get(OBJECT_TYPE_OFFSET).copied()) {
            (b"ac-3" | b"ec-3", _) => {
                PacketDuration { samples: 1536, sample_rate: track.time_base.ticks(1.0) as u32 }
            }
            (b"Opus", _) => packets.find_map(measure_opus)?,
            (b"mp4a", Some(OBJECT_TYPE_AAC)) => measure_aac(decoder_config)?,
            (b"mp4a", Some(OBJECT_TYPE_MPEG_1 | OBJECT_TYPE_MPEG_2)) => {
                packets.find_map(measure_mpeg_audio)?
            }
            _ => return None,
        };

        let mut codec = fourcc.to_vec();
        codec.push(entry[CHANNEL_COUNT_OFFSET]);
        codec.extend(decoder_config.get(..2).unwrap_or_default());
        Some(Self {
            description: track.description.clone(),
            codec,
            sample_rate: duration.sample_rate,
            packet_samples: duration.samples,
        })
    }
}

/// Reads an `AudioSpecificConfig`. For HE-AAC both numbers are those of the core, so half as large.
fn measure_aac(config: &[u8]) -> Option<PacketDuration> {
    let bits = u16::from_be_bytes(*config.first_chunk()?);
    let rate_index = usize::from((bits >> 7) & 15);
    Some(PacketDuration { samples: 1024, sample_rate: *AAC_RATES.get(rate_index)? })
}

/// Reads the header of an MP2 or MP3 frame (ISO 11172-3, 2.4.1.3).
fn measure_mpeg_audio(frame: &[u8]) -> Option<PacketDuration> {
    let [0xff, format, rates] = *frame.first_chunk()? else { return None };
    let version = (format >> 3) & 3;
    let layer = 4 - ((format >> 1) & 3);
    let rate_index = usize::from((rates >> 2) & 3);

    // MPEG-2 halves the sample rates of MPEG-1, and MPEG-2.5 halves them again.
    let mpeg_1_rate = [44_100, 48_000, 32_000].get(rate_index)?;
    let divisor = match version {
        3 => 1,
        2 => 2,
        _ => 4,
    };
    let samples = match layer {
        1 => 384,
        3 if divisor > 1 => 576,
        _ => 1152,
    };
    Some(PacketDuration { samples, sample_rate: mpeg_1_rate / divisor })
}

/// Reads the table of contents of an Opus packet (RFC 6716, 3.1).
fn measure_opus(packet: &[u8]) -> Option<PacketDuration> {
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
    Some(PacketDuration { samples: frame_samples * u32::from(frames), sample_rate: 48_000 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_of_an_audio_packet_comes_from_its_codec() {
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
        for (name, duration, expected) in cases {
            let actual = duration.map(|duration| (duration.sample_rate, duration.samples));
            assert_eq!(actual, expected, "{name}");
        }
    }
}
