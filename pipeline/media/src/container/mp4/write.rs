//! Encodes the headers of MP4 files and of CMAF segments (ISO 23000-19). A *header* is everything
//! before the sample data, which the caller appends.

use mp4_atom::{
    Elst, ElstEntry, FixedPoint, Ftyp, Hdlr, Mdhd, Mfhd, Moof, Mvex, Mvhd, Nmhd, Smhd, Tfdt, Tfhd,
    Tkhd, Traf, Trex, Trun, TrunEntry, Vmhd,
};

use super::boxes::{FourCc, VERSION_0, encode, encode_box_header, wrap};
use super::description::{ONE_ENTRY, is_av1, sample_entry};
use super::sample::{NON_SYNC_SAMPLE, Sample};
use super::sample_table::SampleTable;
use crate::model::cue::Cue;
use crate::model::source::{Label, Mapping, Projection, Size, VideoTrack};
use crate::model::time::TimeBase;

pub(super) const MOVIE_TIMESCALE: u32 = 90_000;
/// A CMAF file has only one track.
const CMAF_TRACK_ID: u32 = 1;
const VERSION_1: &[u8] = &[1, 0, 0, 0];
/// These flags of a data reference say that the samples are in the same file.
const SELF_CONTAINED: &[u8] = &[0, 0, 0, 1];
/// In the flags of a sample, `sample_depends_on` is 2 if it needs no other sample, and 1 otherwise.
const KEYFRAME_FLAGS: u32 = 2 << 24;
const NON_KEYFRAME_FLAGS: u32 = 1 << 24 | NON_SYNC_SAMPLE;

/// What a track holds.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// A rendition of this source track at this size.
    Video(&'a VideoTrack, Size),
    /// Video of a broadcast that is shown at this size.
    LiveVideo(Size),
    Audio,
    Subtitles,
    /// Chapter titles as a text track, which is the form that Apple's players read.
    Chapters,
}

/// A track of a file that is being written.
pub struct Track<'a> {
    pub content: Content<'a>,
    pub label: Label,
    pub timescale: u32,
    /// The content of the `stsd` box.
    pub description: Vec<u8>,
    /// Times count from the start of the output, and positions from the content of `mdat`.
    pub samples: Vec<Sample>,
}

/// Encodes the content of an `stsd` box that has one sample entry.
pub fn encode_description(entry: &[u8]) -> Vec<u8> {
    [VERSION_0, ONE_ENTRY, entry].concat()
}

/// Encodes the header of a progressive ("faststart") MP4 whose samples take `data_bytes`.
pub fn encode_movie_header(tracks: &[Track], chapters: &[Cue], data_bytes: u64) -> Vec<u8> {
    let duration = tracks.iter().map(Track::movie_duration).max().unwrap_or_default();
    let chapter_reference = encode_chapter_reference(tracks);

    let encode_moov = |data_start| {
        let mut moov = encode_mvhd(duration, tracks.len());
        for (id, track) in (1..).zip(tracks) {
            let is_media = matches!(track.content, Content::Video(..) | Content::Audio);
            let tref = if is_media { chapter_reference.as_slice() } else { &[] };
            moov.extend(track.encode_progressive_trak(id, data_start, tref));
        }
        moov.extend(encode_nero_chapters(chapters));
        moov
    };

    let has_av1 = tracks.iter().any(|track| is_av1(&track.description));
    let codec_brand = if has_av1 { b"av01" } else { b"avc1" };
    encode_file_header(codec_brand, encode_moov, data_bytes)
}

/// Encodes `ftyp`, `moov` and the box header of `mdat`. `encode_moov` is given the byte offset at
/// which the sample data starts, and returns the content of `moov`.
pub(super) fn encode_file_header(
    codec_brand: &FourCc,
    encode_moov: impl Fn(u64) -> Vec<u8>,
    data_bytes: u64,
) -> Vec<u8> {
    encode_with_own_size(|data_start| {
        let ftyp = encode_ftyp(&[b"isom", b"iso2", codec_brand, b"mp41"]);
        let moov = wrap(b"moov", &[&encode_moov(data_start)]);
        [ftyp, moov, encode_box_header(b"mdat", data_bytes)].concat()
    })
}

/// Encodes the CMAF initialization segment of a track, which must have no samples.
pub fn encode_init_segment(track: &Track) -> Vec<u8> {
    let brand = if is_av1(&track.description) { b"av01" } else { b"mp41" };
    let ftyp = encode_ftyp(&[b"iso6", b"cmfc", brand]);

    let mvhd = encode_mvhd(0, 1);
    let trak = track.encode_trak(CMAF_TRACK_ID, 0, &[]);
    let trex =
        Trex { track_id: CMAF_TRACK_ID, default_sample_description_index: 1, ..Trex::default() };
    let mvex = encode(&Mvex { mehd: None, trex: vec![trex] });
    [ftyp, wrap(b"moov", &[&mvhd, &trak, &mvex])].concat()
}

/// Encodes the header of a CMAF media segment. `number` counts the segments from 0, and
/// `decode_time` is the DTS of the first sample.
pub fn encode_segment_header(number: u32, decode_time: u64, samples: &[Sample]) -> Vec<u8> {
    let data_bytes = samples.iter().map(|sample| u64::from(sample.size)).sum();
    encode_with_own_size(|data_start| {
        let traf = Traf {
            tfhd: Tfhd {
                track_id: CMAF_TRACK_ID,
                default_sample_flags: Some(KEYFRAME_FLAGS),
                default_base_is_moof: true,
                ..Tfhd::default()
            },
            tfdt: Some(Tfdt { base_media_decode_time: decode_time }),
            trun: vec![build_trun(samples, data_start)],
            ..Traf::default()
        };
        let moof = Moof { mfhd: Mfhd { sequence_number: number + 1 }, traf: vec![traf] };
        [encode(&moof), encode_box_header(b"mdat", data_bytes)].concat()
    })
}

/// A header points to the data behind it, so it must know its own size. A trial run finds that
/// size, which does not depend on the offsets in the header.
pub(super) fn encode_with_own_size(encode_header: impl Fn(u64) -> Vec<u8>) -> Vec<u8> {
    let size = encode_header(0).len();
    encode_header(size as u64)
}

fn build_trun(samples: &[Sample], data_start: u64) -> Trun {
    let needs_flags = samples.iter().any(|sample| !sample.is_keyframe);
    let needs_offsets = samples.iter().any(|sample| sample.composition_offset != 0);

    let mut entries = Vec::new();
    for sample in samples {
        let flags = if sample.is_keyframe { KEYFRAME_FLAGS } else { NON_KEYFRAME_FLAGS };
        entries.push(TrunEntry {
            duration: Some(sample.duration),
            size: Some(sample.size),
            flags: needs_flags.then_some(flags),
            cts: needs_offsets.then_some(sample.composition_offset.into()),
        });
    }
    Trun { data_offset: Some(data_start as i32), samples: entries.into() }
}

fn encode_ftyp(brands: &[&FourCc]) -> Vec<u8> {
    let compatible_brands = brands.iter().map(|&brand| brand.into()).collect();
    encode(&Ftyp { major_brand: brands[0].into(), minor_version: 0, compatible_brands })
}

fn encode_mvhd(duration: u64, track_count: usize) -> Vec<u8> {
    encode(&Mvhd {
        timescale: MOVIE_TIMESCALE,
        duration,
        rate: FixedPoint::new(1, 0),
        volume: FixedPoint::new(1, 0),
        next_track_id: track_count as u32 + 1,
        ..Mvhd::default()
    })
}

/// Encodes the `tref` box that points to the chapter track, or nothing if there is no such track.
fn encode_chapter_reference(tracks: &[Track]) -> Vec<u8> {
    let index = tracks.iter().position(|track| matches!(track.content, Content::Chapters));
    let Some(index) = index else { return Vec::new() };
    let track_id = index as u32 + 1;
    wrap(b"tref", &[&wrap(b"chap", &[&track_id.to_be_bytes()])])
}

/// Encodes the chapters in the form that most players other than Apple's read. The box is left out
/// if there are no chapters, or more than its 8-bit count allows.
fn encode_nero_chapters(chapters: &[Cue]) -> Vec<u8> {
    const TICKS_PER_MS: i64 = 10_000;
    let Ok(count @ 1..) = u8::try_from(chapters.len()) else { return Vec::new() };

    let mut entries = Vec::new();
    for Cue { start_ms, text, .. } in chapters {
        let title = &text[..text.floor_char_boundary(u8::MAX.into())];
        entries.extend((start_ms * TICKS_PER_MS).to_be_bytes());
        entries.push(title.len() as u8);
        entries.extend(title.as_bytes());
    }
    let reserved = [0; 4];
    wrap(b"udta", &[&wrap(b"chpl", &[VERSION_1, &reserved, &[count], &entries])])
}

impl Track<'_> {
    /// Returns the duration of all samples, in the track's timescale.
    fn media_duration(&self) -> i64 {
        self.samples.iter().map(|sample| i64::from(sample.duration)).sum()
    }

    /// Returns the duration after the edit list is applied, in the movie's timescale.
    fn movie_duration(&self) -> u64 {
        self.build_edit_list().entries.iter().map(|entry| entry.segment_duration).sum()
    }

    /// Builds the edit list that puts the samples on the output's timeline. It delays a track that
    /// starts after 0, and hides what lies before 0, such as AAC's priming samples.
    fn build_edit_list(&self) -> Elst {
        let time_base = TimeBase::per_second(self.timescale);
        let movie_time_base = TimeBase::per_second(MOVIE_TIMESCALE);
        let build_entry = |ticks: i64, media_time| ElstEntry {
            segment_duration: time_base.at(ticks.max(0)).rescale(movie_time_base).cast_unsigned(),
            media_time,
            media_rate: FixedPoint::new(1, 0),
        };

        let first = self.samples.first().copied().unwrap_or_default();
        let start = first.pts().max(0);
        let end = first.pts() + self.media_duration();
        let media_start = (start - first.dts).max(0).cast_unsigned();

        let mut entries = Vec::new();
        if start > 0 {
            entries.push(build_entry(start, None));
        }
        entries.push(build_entry(end - start, Some(media_start)));
        Elst { entries }
    }

    /// Works like [`Self::encode_trak`], and adds the edit list.
    pub(super) fn encode_progressive_trak(&self, id: u32, data_start: u64, tref: &[u8]) -> Vec<u8> {
        let edts = wrap(b"edts", &[&encode(&self.build_edit_list())]);
        self.encode_trak(id, data_start, &[&edts, tref].concat())
    }

    /// Encodes the track for a file whose sample data starts at the byte offset `data_start`.
    fn encode_trak(&self, track_id: u32, data_start: u64, extra_boxes: &[u8]) -> Vec<u8> {
        let tkhd = self.encode_tkhd(track_id);
        let mdia = self.encode_mdia(data_start);
        let udta = match &self.label.title {
            Some(title) => wrap(b"udta", &[&wrap(b"name", &[title.as_bytes()])]),
            None => Vec::new(),
        };
        wrap(b"trak", &[&tkhd, extra_boxes, &mdia, &udta])
    }

    fn encode_tkhd(&self, track_id: u32) -> Vec<u8> {
        let mut tkhd = Tkhd {
            track_id,
            duration: self.movie_duration(),
            enabled: self.label.is_default,
            in_movie: true,
            ..Tkhd::default()
        };
        // A player plays only one track of each alternate group.
        match self.content {
            Content::Video(source, size) => {
                tkhd.width = to_fixed_point(f64::from(size.width) * source.pixel_aspect_at(size));
                tkhd.height = to_fixed_point(size.height.into());
            }
            Content::LiveVideo(size) => {
                tkhd.width = to_fixed_point(size.width.into());
                tkhd.height = to_fixed_point(size.height.into());
            }
            Content::Audio => {
                tkhd.alternate_group = 1;
                tkhd.volume = FixedPoint::new(1, 0);
            }
            Content::Subtitles => tkhd.alternate_group = 2,
            Content::Chapters => {}
        }
        encode(&tkhd)
    }

    fn encode_mdia(&self, data_start: u64) -> Vec<u8> {
        let mdhd = encode(&Mdhd {
            timescale: self.timescale,
            duration: self.media_duration().cast_unsigned(),
            language: self.label.language.as_deref().unwrap_or("und").to_owned(),
            ..Mdhd::default()
        });

        let (handler, media_header) = match self.content {
            Content::Video(..) | Content::LiveVideo(_) => (b"vide", encode(&Vmhd::default())),
            Content::Audio => (b"soun", encode(&Smhd::default())),
            Content::Subtitles => (b"sbtl", encode(&Nmhd {})),
            Content::Chapters => (b"text", encode(&Nmhd {})),
        };
        let name = self.label.title.clone().unwrap_or_default();
        let hdlr = encode(&Hdlr { handler: handler.into(), name });

        let dref = wrap(b"dref", &[VERSION_0, ONE_ENTRY, &wrap(b"url ", &[SELF_CONTAINED])]);
        let dinf = wrap(b"dinf", &[&dref]);
        let minf = wrap(b"minf", &[&media_header, &dinf, &self.encode_stbl(data_start)]);
        wrap(b"mdia", &[&mdhd, &hdlr, &minf])
    }

    fn encode_stbl(&self, data_start: u64) -> Vec<u8> {
        let description = match self.content {
            Content::Video(source, _) => add_spherical_metadata(&self.description, source),
            _ => self.description.clone(),
        };
        let samples = self
            .samples
            .iter()
            .map(|sample| Sample { position: data_start + sample.position, ..*sample })
            .collect();

        let mut stbl = SampleTable { samples, pcm_size: None }.encode(&description);
        if matches!(self.content, Content::Audio) && !self.samples.is_empty() {
            stbl.extend(encode_preroll_group(self.samples.len() as u32));
        }
        wrap(b"stbl", &[&stbl])
    }
}

fn to_fixed_point(value: f64) -> FixedPoint<u16> {
    FixedPoint::new(value as u16, (value.fract() * 65536.0) as u16)
}

/// Adds the source's 3D and 360° metadata to a sample description (Google's Spherical Video V2).
fn add_spherical_metadata(description: &[u8], source: &VideoTrack) -> Vec<u8> {
    let Some((kind, entry)) = sample_entry(description) else { return description.to_vec() };
    let mut entry = entry.to_vec();
    if let Some(mode) = source.stereo_mode {
        entry.extend(wrap(b"st3d", &[VERSION_0, &[mode]]));
    }
    if let Some(projection) = &source.projection {
        entry.extend(encode_projection(projection));
    }
    encode_description(&wrap(&kind, &[&entry]))
}

fn encode_projection(projection: &Projection) -> Vec<u8> {
    let fixed_point_pose = projection.pose.map(|degrees| (degrees << 16).to_be_bytes());
    let prhd = wrap(b"prhd", &[VERSION_0, fixed_point_pose.as_flattened()]);
    let mapping = match projection.mapping {
        Mapping::Equirectangular { bounds } => {
            wrap(b"equi", &[VERSION_0, bounds.map(u32::to_be_bytes).as_flattened()])
        }
        Mapping::Cubemap { padding } => {
            let layout = 0_u32.to_be_bytes();
            wrap(b"cbmp", &[VERSION_0, &layout, &padding.to_be_bytes()])
        }
    };
    let svhd = wrap(b"svhd", &[VERSION_0, b"vp\0"]);
    wrap(b"sv3d", &[&svhd, &wrap(b"proj", &[&prhd, &mapping])])
}

/// Declares that each AAC frame needs the one before it. Without this, Apple's players skip their
/// own number of priming samples instead of the number in the edit list.
fn encode_preroll_group(frame_count: u32) -> Vec<u8> {
    let roll_distance = (-1_i16).to_be_bytes();
    let entry_size = (roll_distance.len() as u32).to_be_bytes();
    let sgpd = wrap(b"sgpd", &[VERSION_1, b"roll", &entry_size, ONE_ENTRY, &roll_distance]);

    let sample_count = frame_count.to_be_bytes();
    let group_index = 1_u32.to_be_bytes();
    let sbgp = wrap(b"sbgp", &[VERSION_0, b"roll", ONE_ENTRY, &sample_count, &group_index]);
    [sgpd, sbgp].concat()
}
