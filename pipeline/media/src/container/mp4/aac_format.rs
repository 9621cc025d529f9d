//! The decoder configuration of AAC (ISO 14496-3), and frames of silence for it.

use mp4_atom::{Atom, Mp4a};

use super::description::sample_entry;

const MPEG_4_AUDIO: u8 = 0x40;
/// The sample rate for each `samplingFrequencyIndex` (1.6.3.4).
const RATES: [u32; 13] =
    [96000, 88200, 64000, 48000, 44100, 32000, 24000, 22050, 16000, 12000, 11025, 8000, 7350];

// These are the ids of the elements of a frame (table 4.85).
const SINGLE: u32 = 0;
const PAIR: u32 = 1;
const LOW_FREQUENCY: u32 = 3;
const END: u32 = 7;
/// The elements of each channel configuration from 1 on (table 1.19).
const LAYOUTS: [&[u32]; 7] = [
    &[SINGLE],
    &[PAIR],
    &[SINGLE, PAIR],
    &[SINGLE, PAIR, SINGLE],
    &[SINGLE, PAIR, PAIR],
    &[SINGLE, PAIR, PAIR, LOW_FREQUENCY],
    &[SINGLE, PAIR, PAIR, PAIR, LOW_FREQUENCY],
];
/// A channel without spectral data is this many zero bits (table 4.50).
const SILENT_CHANNEL_BITS: usize = 22;

/// What matters to a decoder in a sample description. The rest, such as the bit rate, can differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AacFormat {
    pub object_type: u8,
    /// For HE-AAC this is the rate of the core, so a frame always has 1,024 samples.
    pub sample_rate: u32,
    pub channel_configuration: u8,
}

impl AacFormat {
    /// Returns `None` for another codec.
    pub fn read(description: &[u8]) -> Option<Self> {
        let (kind, mut entry) = sample_entry(description)?;
        let decoder = Mp4a::decode_body(&mut entry).ok()?.esds.es_desc.dec_config;
        let is_aac = &kind == b"mp4a" && decoder.object_type_indication == MPEG_4_AUDIO;
        let config = decoder.dec_specific.filter(|_| is_aac)?;
        Some(Self {
            object_type: config.profile,
            sample_rate: *RATES.get(usize::from(config.freq_index))?,
            channel_configuration: config.chan_conf,
        })
    }

    /// Writes a frame of silence, for which no encoder is needed.
    pub fn write_silence(self) -> Vec<u8> {
        let layout = usize::from(self.channel_configuration).checked_sub(1);
        let elements = layout.and_then(|index| LAYOUTS.get(index)).copied().unwrap_or(&[PAIR]);

        let mut bits = String::new();
        for (index, id) in elements.iter().enumerate() {
            let tag = elements[..index].iter().filter(|earlier| *earlier == id).count();
            // A pair begins with a flag for a common window.
            let zeros = if *id == PAIR { 1 + 2 * SILENT_CHANNEL_BITS } else { SILENT_CHANNEL_BITS };
            bits += &format!("{id:03b}{tag:04b}{}", "0".repeat(zeros));
        }
        bits += &format!("{END:03b}");

        let to_byte = |digits: &[u8]| {
            let shifted = digits.iter().zip((0..8).rev());
            shifted.map(|(digit, shift)| u8::from(*digit == b'1') << shift).sum()
        };
        bits.as_bytes().chunks(8).map(to_byte).collect()
    }
}
