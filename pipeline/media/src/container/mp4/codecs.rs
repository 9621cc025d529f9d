//! Reads the H.264 and AAC of an upload, and describes them anew for a copy. Nothing is carried
//! over that a decoder does not need, because anything else can tell where a video was recorded.

use h264_reader::nal::sps::{FrameMbsFlags, SeqParameterSet};
use h264_reader::nal::{Nal, RefNal};
use mp4_atom::esds::{DecoderConfig, DecoderSpecific, EsDescriptor};
use mp4_atom::{Atom, Audio, Avcc, Colr, Esds, Mp4a, Visual};

use super::boxes::{encode, wrap};
use super::description::{coded_size, sample_entry, video_configuration};
use super::sample::Sample;
use super::write::encode_description;
use crate::container::bytes::ReadAt;
use crate::error::{BadVideo, MediaError};
use crate::model::colours::{Colours, Matrix};
use crate::model::fitting::DAMAGED;

// These are the types of NAL units (ITU-T H.264, table 7-1).
const SLICE: u8 = 1;
const IDR_SLICE: u8 = 5;
const SEQUENCE_PARAMETERS: u8 = 7;
const PICTURE_PARAMETERS: u8 = 8;
/// Each NAL unit of a sample follows its size, which has this many bytes.
const LENGTH_BYTES: usize = 4;
const MACROBLOCK_SIDE: u32 = 16;
/// A frame within the levels that are copied is far smaller.
const MAX_FRAME_BYTES: u32 = 16 << 20;

// These values of a decoder configuration mean MPEG-4 audio (ISO 14496-1, 7.2.6.6).
const MPEG_4_AUDIO: u8 = 0x40;
const AUDIO_STREAM: u8 = 5;
const AAC_LC: u8 = 2;

/// The decoder configuration of an H.264 track.
pub struct H264 {
    record: Avcc,
    width: u16,
    height: u16,
}

impl H264 {
    /// Returns `None` for another codec, and if the parameter sets may be only in the samples.
    pub fn parse(description: &[u8]) -> Option<Self> {
        let (kind, _) = sample_entry(description)?;
        let record = Avcc::decode_body(&mut video_configuration(description)?).ok()?;
        let size = coded_size(description)?;

        let is_complete = &kind == b"avc1"
            && usize::from(record.length_size) == LENGTH_BYTES
            && record.sequence_parameter_sets.len() == 1
            && !record.picture_parameter_sets.is_empty();
        is_complete.then_some(Self { record, width: size.width as u16, height: size.height as u16 })
    }

    /// Returns `profile_idc`, such as 100 for High.
    pub fn profile(&self) -> u8 {
        self.record.avc_profile_indication
    }

    /// Returns ten times the level.
    pub fn level(&self) -> u8 {
        self.record.avc_level_indication
    }

    /// Returns whether the frames are progressive, and no more is cropped than a part of their last
    /// macroblocks. A larger crop may hide something, which a copy would still contain.
    pub fn shows_whole_frames(&self) -> bool {
        let unit = &self.record.sequence_parameter_sets[0];
        let parse = || SeqParameterSet::from_bits(RefNal::new(unit, &[], true).rbsp_bits()).ok();
        let Some(sps) = (!unit.is_empty()).then(parse).flatten() else { return false };

        let count_macroblocks = |pixels: u32| pixels.div_ceil(MACROBLOCK_SIDE);
        let coded = (sps.pic_width_in_mbs(), sps.pic_height_in_map_units());
        matches!(sps.frame_mbs_flags, FrameMbsFlags::Frames)
            && sps.pixel_dimensions().is_ok_and(|(width, height)| {
                (count_macroblocks(width), count_macroblocks(height)) == coded
            })
    }

    /// Writes the description of a copy. Returns `None` for colours that not every player shows.
    pub fn describe(&self, colours: &Colours) -> Option<Vec<u8>> {
        let tags = Colr::Nclx {
            colour_primaries: find_code_point(&colours.primaries)?,
            transfer_characteristics: find_code_point(Matrix::Bt709.name())?,
            matrix_coefficients: find_code_point(colours.matrix.name())?,
            full_range_flag: false,
        };
        let Self { width, height, .. } = *self;
        let visual = Visual { data_reference_index: 1, width, height, ..Visual::default() };

        let entry = wrap(b"avc1", &[&encode(&visual), &encode(&self.record), &encode(&tags)]);
        Some(encode_description(&entry))
    }

    /// Narrows each sample to its slices, which leaves out all supplemental information.
    ///
    /// # Errors
    /// The file cannot be read, or a segment of these samples would not play by itself. The message
    /// then completes the sentence "The track is encoded, because".
    pub fn keep_slices(
        &self,
        file: &mut dyn ReadAt,
        samples: &[Sample],
    ) -> Result<Vec<Sample>, MediaError> {
        let mut narrowed = Vec::new();
        for sample in samples {
            if sample.size > MAX_FRAME_BYTES || sample.bytes().end > file.size() {
                return Err(BadVideo(DAMAGED.to_owned()).into());
            }
            let frame = file.read(sample.bytes())?;
            let slices = self.find_slices(sample, &frame);
            narrowed.push(slices.map_err(|obstacle| BadVideo(obstacle.to_owned()))?);
        }
        Ok(narrowed)
    }

    fn find_slices(&self, sample: &Sample, frame: &[u8]) -> Result<Sample, &'static str> {
        let mut slices = 0..0;
        let mut start = 0;
        while start < frame.len() {
            let unit = read_unit(&frame[start..]).ok_or(DAMAGED)?;
            let end = start + LENGTH_BYTES + unit.len();

            match unit[0] & 0x1f {
                SLICE if sample.is_keyframe => {
                    return Err("not all of its keyframes are IDR frames");
                }
                SLICE | IDR_SLICE if slices.is_empty() => slices = start..end,
                SLICE | IDR_SLICE if slices.end == start => slices.end = end,
                SLICE | IDR_SLICE => return Err("it has other data amid its frames"),
                SEQUENCE_PARAMETERS | PICTURE_PARAMETERS if !self.has_parameter_set(unit) => {
                    return Err("its format changes midway");
                }
                _ => {}
            }
            start = end;
        }

        if slices.is_empty() {
            return Err(DAMAGED);
        }
        let position = sample.position + slices.start as u64;
        Ok(Sample { position, size: slices.len() as u32, ..*sample })
    }

    fn has_parameter_set(&self, unit: &[u8]) -> bool {
        let Avcc { sequence_parameter_sets, picture_parameter_sets, .. } = &self.record;
        sequence_parameter_sets.iter().chain(picture_parameter_sets).any(|known| known == unit)
    }
}

/// Returns the first NAL unit, unless it is empty or incomplete.
fn read_unit(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    rest.get(..u32::from_be_bytes(*length) as usize).filter(|unit| !unit.is_empty())
}

/// Returns the number of ITU-T H.273 for the primaries or the matrix of HD or SD.
fn find_code_point(name: &str) -> Option<u16> {
    match name {
        "bt709" => Some(1),
        "bt470bg" => Some(5),
        "smpte170m" => Some(6),
        _ => None,
    }
}

/// Writes the description for a copy of plain AAC-LC with this many channels and this sample rate.
/// Returns `None` if `description` says anything else. HE-AAC that hides behind such a description
/// does, because it decodes to twice the rate.
pub fn describe_aac(description: &[u8], channels: u32, sample_rate: u32) -> Option<Vec<u8>> {
    let freq_index = match sample_rate {
        48_000 => 3,
        44_100 => 4,
        _ => return None,
    };
    let chan_conf = u8::try_from(channels).ok().filter(|count| (1..=2).contains(count))?;
    // This is an `AudioSpecificConfig` without any extension (ISO 14496-3, 1.6.2.1).
    let raw = vec![AAC_LC << 3 | freq_index >> 1, freq_index << 7 | chan_conf << 3];

    let (kind, mut entry) = sample_entry(description)?;
    let source = Mp4a::decode_body(&mut entry).ok()?.esds.es_desc.dec_config;
    let is_plain = &kind == b"mp4a"
        && source.object_type_indication == MPEG_4_AUDIO
        && source.dec_specific?.raw.starts_with(&raw);
    if !is_plain {
        return None;
    }

    let dec_config = DecoderConfig {
        object_type_indication: MPEG_4_AUDIO,
        stream_type: AUDIO_STREAM,
        dec_specific: Some(DecoderSpecific { profile: AAC_LC, freq_index, chan_conf, raw }),
        ..DecoderConfig::default()
    };
    let audio = Audio {
        data_reference_index: 1,
        channel_count: chan_conf.into(),
        sample_size: 16,
        sample_rate: (sample_rate as u16).into(),
    };
    let esds = Esds { es_desc: EsDescriptor { es_id: 1, dec_config, ..EsDescriptor::default() } };
    Some(encode_description(&encode(&Mp4a { audio, esds, btrt: None, taic: None })))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARAMETERS: &[u8] = &[0x67, 1];
    const OTHER_PARAMETERS: &[u8] = &[0x67, 2];
    const PLACE: &[u8] = b"\x06+48.1+11.5/";
    const IDR: &[u8] = &[0x65, 0];
    const PREDICTED: &[u8] = &[0x41, 0];
    const FILLER: &[u8] = &[0x0c, 0xff];

    fn join(units: &[&[u8]]) -> Vec<u8> {
        units.iter().flat_map(|unit| [&(unit.len() as u32).to_be_bytes(), *unit].concat()).collect()
    }

    fn narrow(frame: &[u8]) -> Result<Vec<u8>, &'static str> {
        let record = Avcc { sequence_parameter_sets: vec![PARAMETERS.into()], ..Avcc::default() };
        let keyframe = Sample { is_keyframe: true, ..Sample::default() };
        let bytes = H264 { record, width: 2, height: 2 }.find_slices(&keyframe, frame)?.bytes();
        Ok(frame[bytes.start as usize..bytes.end as usize].to_vec())
    }

    #[test]
    fn only_the_slices_of_a_frame_are_kept() {
        assert_eq!(narrow(&join(&[PARAMETERS, PLACE, IDR, IDR, FILLER])), Ok(join(&[IDR, IDR])));
    }

    #[test]
    fn a_keyframe_that_would_not_play_by_itself_is_refused() {
        for (frame, obstacle) in [
            (join(&[PREDICTED]), "not all of its keyframes are IDR frames"),
            (join(&[OTHER_PARAMETERS, IDR]), "its format changes midway"),
            (join(&[IDR, PLACE, IDR]), "it has other data amid its frames"),
            (join(&[PLACE]), DAMAGED),
            (join(&[IDR, &[]]), DAMAGED),
            (join(&[IDR])[..5].to_vec(), DAMAGED),
        ] {
            assert_eq!(narrow(&frame), Err(obstacle));
        }
    }
}
