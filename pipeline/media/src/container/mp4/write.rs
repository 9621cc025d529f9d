//! Writes the index of an MP4, and the headers of CMAF tracks and segments (ISO 23000-19).

use mp4_atom::{
    Co64, Ctts, CttsEntry, Elst, ElstEntry, FixedPoint, Ftyp, Hdlr, Mdhd, Mfhd, Moof, Mvex, Mvhd,
    Nmhd, Smhd, Stsc, StscEntry, Stss, Stsz, StszSamples, Stts, SttsEntry, Tfdt, Tfhd, Tkhd, Traf,
    Trex, Trun, TrunEntry, Vmhd,
};

use super::{NOT_KEY, Sample, box_header, encode, is_av1, sample_entry, wrap};
use crate::model::source::{Label, Mapping, Size, VideoTrack};
use crate::model::time::TimeBase;
use crate::package::text::Cue;

const MOVIE_TIMESCALE: u32 = 90_000;
/// The first bytes of a box of version 0 without flags.
const FULL_BOX: &[u8] = &[0; 4];
/// `sample_depends_on` in a sample's flags: on other samples, and on none.
const DEPENDENT: u32 = 1 << 24;
const INDEPENDENT: u32 = 2 << 24;

#[derive(Clone, Copy)]
pub enum Content<'a> {
    Video(&'a VideoTrack, Size),
    Audio,
    Subtitles,
    /// The titles of chapters, as Apple's players read them.
    Chapters,
}

pub struct Track<'a> {
    pub content: Content<'a>,
    pub label: Label,
    pub timescale: u32,
    /// The content of the box `stsd`.
    pub description: Vec<u8>,
    /// Their times are on the timeline, and their positions count from the content of `mdat`.
    pub samples: Vec<Sample>,
}

/// The content of a box `stsd` with this sample entry.
pub fn description(entry: &[u8]) -> Vec<u8> {
    [FULL_BOX, &1_u32.to_be_bytes(), entry].concat()
}

fn file_type(brands: &[&[u8; 4]]) -> Vec<u8> {
    let compatible_brands = brands.iter().map(|brand| (*brand).into()).collect();
    encode(&Ftyp { major_brand: brands[0].into(), minor_version: 0, compatible_brands })
}

/// All that is before the samples of a file with so many `bytes` of them. `moov` returns the
/// content of that box, for samples that begin at a position.
pub(super) fn header(moov: impl Fn(u64) -> Vec<u8>, bytes: u64, has_av1: bool) -> Vec<u8> {
    let with = |base| {
        let brands =
            file_type(&[b"isom", b"iso2", if has_av1 { b"av01" } else { b"avc1" }, b"mp41"]);
        [brands, wrap(b"moov", &[&moov(base)]), box_header(b"mdat", bytes)].concat()
    };
    // The size of the index does not depend on the positions in it.
    with(with(0).len() as u64)
}

/// The same for new tracks.
pub fn movie_header(tracks: &[Track], chapters: &[Cue], bytes: u64) -> Vec<u8> {
    let ids = || (1_u32..).zip(tracks);
    let titles = ids().find(|(_, track)| matches!(track.content, Content::Chapters));
    let reference = titles.map(|(id, _)| wrap(b"tref", &[&wrap(b"chap", &[&id.to_be_bytes()])]));
    let moov = |base| {
        let duration = tracks.iter().map(|track| track.edits().1).max().unwrap_or_default();
        let mut moov = movie_properties(duration, tracks.len());
        for (id, track) in ids() {
            let is_media = matches!(track.content, Content::Video(..) | Content::Audio);
            let mut more = wrap(b"edts", &[&encode(&track.edits().0)]);
            more.extend(reference.iter().flatten().filter(|_| is_media));
            moov.extend(track.encode(id, base, &more));
        }
        moov.extend(nero_chapters(chapters));
        moov
    };
    header(moov, bytes, tracks.iter().any(|track| is_av1(&track.description)))
}

fn movie_properties(duration: u64, tracks: usize) -> Vec<u8> {
    let rate = FixedPoint::new(1, 0);
    let volume = FixedPoint::new(1, 0);
    let timescale = MOVIE_TIMESCALE;
    let next_track_id = tracks as u32 + 1;
    encode(&Mvhd { timescale, duration, rate, volume, next_track_id, ..Mvhd::default() })
}

/// The chapters as most other players read them. The box counts 8 bits and units of 100 ns.
fn nero_chapters(chapters: &[Cue]) -> Vec<u8> {
    let Ok(count @ 1..) = u8::try_from(chapters.len()) else { return Vec::new() };
    let mut list = vec![1, 0, 0, 0, 0, 0, 0, 0, count];
    for Cue { start_ms, text, .. } in chapters {
        let title = &text[..text.floor_char_boundary(u8::MAX.into())];
        list.extend(
            [&(start_ms * 10_000).to_be_bytes()[..], &[title.len() as u8], title.as_bytes()]
                .concat(),
        );
    }
    wrap(b"udta", &[&wrap(b"chpl", &[&list])])
}

/// The initialization section of a track's segments. `track` has no samples.
pub fn initialization(track: &Track) -> Vec<u8> {
    let trex = vec![Trex { track_id: 1, default_sample_description_index: 1, ..Trex::default() }];
    let mvex = encode(&Mvex { mehd: None, trex });
    let moov = wrap(b"moov", &[&movie_properties(0, 1), &track.encode(1, 0, &[]), &mvex]);
    let brand = if is_av1(&track.description) { b"av01" } else { b"mp41" };
    [file_type(&[b"iso6", b"cmfc", brand]), moov].concat()
}

/// All that is before the samples of a segment. `number` counts the segments from 0.
pub fn segment_header(number: u32, decode_time: u64, samples: &[Sample]) -> Vec<u8> {
    let has_offsets = samples.iter().any(|sample| sample.offset != 0);
    let has_only_keys = samples.iter().all(|sample| sample.is_key);
    let flags = |is_key| if is_key { INDEPENDENT } else { DEPENDENT | NOT_KEY };
    let entry = |sample: &Sample| TrunEntry {
        duration: Some(sample.duration),
        size: Some(sample.size),
        flags: (!has_only_keys).then(|| flags(sample.is_key)),
        cts: has_offsets.then_some(sample.offset.into()),
    };
    let bytes = samples.iter().map(|sample| u64::from(sample.size)).sum();
    let with = |data_offset| {
        let default_sample_flags = Some(flags(true));
        let default_base_is_moof = true;
        let traf = Traf {
            tfhd: Tfhd {
                track_id: 1,
                default_sample_flags,
                default_base_is_moof,
                ..Tfhd::default()
            },
            tfdt: Some(Tfdt { base_media_decode_time: decode_time }),
            trun: vec![Trun {
                data_offset,
                samples: Vec::from_iter(samples.iter().map(entry)).into(),
            }],
            ..Traf::default()
        };
        let moof = Moof { mfhd: Mfhd { sequence_number: number + 1 }, traf: vec![traf] };
        [encode(&moof), box_header(b"mdat", bytes)].concat()
    };
    with(Some(with(Some(0)).len() as i32))
}

impl Track<'_> {
    fn duration(&self) -> i64 {
        self.samples.iter().map(|sample| i64::from(sample.duration)).sum()
    }

    /// The edit list that puts the samples on the timeline, and its duration in the movie's ticks.
    /// What is before 0 is hidden: the priming samples of AAC.
    fn edits(&self) -> (Elst, u64) {
        let first = self.samples.first().copied().unwrap_or_default();
        let base = TimeBase::per_second(self.timescale);
        let movie = TimeBase::per_second(MOVIE_TIMESCALE);
        let entry = |ticks: i64, media_time| ElstEntry {
            segment_duration: base.at(ticks.max(0)).rescale(movie).cast_unsigned(),
            media_time,
            media_rate: FixedPoint::new(1, 0),
        };
        let start = first.pts().max(0);
        let shown = entry(
            first.pts() + self.duration() - start,
            Some((start - first.dts).max(0).cast_unsigned()),
        );
        let entries: Vec<_> =
            (start > 0).then(|| entry(start, None)).into_iter().chain([shown]).collect();
        let duration = entries.iter().map(|entry| entry.segment_duration).sum();
        (Elst { entries }, duration)
    }

    /// The box `trak`, with `more` children. Its samples begin at `base`.
    fn encode(&self, track_id: u32, base: u64, more: &[u8]) -> Vec<u8> {
        let (handler, alternate_group, media_header) = match self.content {
            Content::Video(..) => (b"vide", 0, encode(&Vmhd::default())),
            Content::Audio => (b"soun", 1, encode(&Smhd::default())),
            Content::Subtitles => (b"sbtl", 2, encode(&Nmhd {})),
            Content::Chapters => (b"text", 0, encode(&Nmhd {})),
        };
        let duration = self.edits().1;
        let enabled = self.label.is_default;
        let mut tkhd = Tkhd {
            track_id,
            duration,
            alternate_group,
            enabled,
            in_movie: true,
            ..Tkhd::default()
        };
        let moved = |sample: &Sample| Sample { position: base + sample.position, ..*sample };
        let samples: Vec<Sample> = self.samples.iter().map(moved).collect();
        let mut stbl = sample_table(&self.spherical_description(), &samples, None);
        match self.content {
            Content::Video(video_track, size) => {
                let fixed =
                    |value: f64| FixedPoint::new(value as u16, (value.fract() * 65536.0) as u16);
                tkhd.width = fixed(f64::from(size.width) * video_track.pixel_aspect_at(size));
                tkhd.height = fixed(size.height.into());
            }
            Content::Audio => {
                tkhd.volume = FixedPoint::new(1, 0);
                stbl.extend(pre_roll(samples.len() as u32));
            }
            Content::Subtitles | Content::Chapters => {}
        }
        let language = self.label.language.as_deref().unwrap_or("und").to_owned();
        let timescale = self.timescale;
        let duration = self.duration().cast_unsigned();
        let mdhd = encode(&Mdhd { timescale, duration, language, ..Mdhd::default() });
        let title = self.label.title.as_ref();
        let hdlr =
            encode(&Hdlr { handler: handler.into(), name: title.cloned().unwrap_or_default() });
        let in_this_file = wrap(b"url ", &[&[0, 0, 0, 1]]);
        let dinf = wrap(b"dinf", &[&wrap(b"dref", &[&description(&in_this_file)])]);
        let minf = wrap(b"minf", &[&media_header, &dinf, &wrap(b"stbl", &[&stbl])]);
        let name = title.map(|title| wrap(b"udta", &[&wrap(b"name", &[title.as_bytes()])]));
        let mdia = wrap(b"mdia", &[&mdhd, &hdlr, &minf]);
        wrap(b"trak", &[&encode(&tkhd), more, &mdia, &name.unwrap_or_default()])
    }

    /// The description with the boxes of Google's Spherical Video V2, if the source had such data.
    fn spherical_description(&self) -> Vec<u8> {
        let (Content::Video(video_track, _), Some((kind, entry))) =
            (self.content, sample_entry(&self.description))
        else {
            return self.description.clone();
        };
        let stereo = video_track.stereo_mode.map(|mode| wrap(b"st3d", &[FULL_BOX, &[mode]]));
        let sphere = video_track.projection.as_ref().map(|projection| {
            let pose = projection.pose.map(|degrees| (degrees << 16).to_be_bytes());
            let mapping = match projection.mapping {
                Mapping::Equirectangular { bounds } => {
                    wrap(b"equi", &[FULL_BOX, bounds.map(u32::to_be_bytes).as_flattened()])
                }
                Mapping::Cubemap { padding } => {
                    wrap(b"cbmp", &[FULL_BOX, &[0; 4], &padding.to_be_bytes()])
                }
            };
            let proj = wrap(b"proj", &[&wrap(b"prhd", &[FULL_BOX, pose.as_flattened()]), &mapping]);
            wrap(b"sv3d", &[&wrap(b"svhd", &[FULL_BOX, b"vp\0"]), &proj])
        });
        description(&wrap(
            &kind,
            &[entry, &stereo.unwrap_or_default(), &sphere.unwrap_or_default()],
        ))
    }
}

/// Says that each of so many frames of AAC needs the one before. Without it, Apple's players skip
/// their own number of priming samples, and not that of the edit list.
fn pre_roll(frames: u32) -> Vec<u8> {
    let numbers = |list: &[u32]| list.iter().flat_map(|one| one.to_be_bytes()).collect::<Vec<u8>>();
    let group =
        wrap(b"sgpd", &[&[1, 0, 0, 0], b"roll", &numbers(&[2, 1]), &(-1_i16).to_be_bytes()]);
    let members = wrap(b"sbgp", &[FULL_BOX, b"roll", &numbers(&[1, frames, 1])]);
    if frames == 0 { Vec::new() } else { [group, members].concat() }
}

/// Each value with the number of times that it occurs in a row.
fn runs<T: PartialEq + Copy>(values: impl Iterator<Item = T>) -> Vec<(T, u32)> {
    let values: Vec<T> = values.collect();
    values.chunk_by(T::eq).map(|run| (run[0], run.len() as u32)).collect()
}

/// The content of a box `stbl`. With `pcm_size`, each sample stands for as many as its duration.
pub(super) fn sample_table(
    description: &[u8],
    samples: &[Sample],
    pcm_size: Option<u32>,
) -> Vec<u8> {
    let count = |samples: &[Sample]| match pcm_size {
        Some(_) => samples.iter().fold(0, |sum: u32, sample| sum.saturating_add(sample.duration)),
        None => samples.len() as u32,
    };
    let (durations, sizes) = match pcm_size {
        Some(size) => {
            (vec![(1, count(samples))], StszSamples::Identical { count: count(samples), size })
        }
        None => (
            runs(samples.iter().map(|sample| sample.duration)),
            StszSamples::Different { sizes: samples.iter().map(|sample| sample.size).collect() },
        ),
    };
    let durations = durations
        .into_iter()
        .map(|(sample_delta, sample_count)| SttsEntry { sample_count, sample_delta });
    let mut table =
        [wrap(b"stsd", &[description]), encode(&Stts { entries: durations.collect() })].concat();
    if samples.iter().any(|sample| sample.offset != 0) {
        let offsets = runs(samples.iter().map(|sample| i64::from(sample.offset))).into_iter();
        let entries =
            offsets.map(|(sample_offset, sample_count)| CttsEntry { sample_count, sample_offset });
        table.extend(encode(&Ctts { entries: entries.collect() }));
    }
    if samples.iter().any(|sample| !sample.is_key) {
        let keys = (1..).zip(samples).filter(|(_, sample)| sample.is_key);
        table.extend(encode(&Stss { entries: keys.map(|(number, _)| number).collect() }));
    }
    let chunks = || samples.chunk_by(|one, next| one.bytes().end == next.position);
    let mut first_chunk = 1;
    let layout = runs(chunks().map(count)).into_iter().map(|(samples_per_chunk, chunks)| {
        let entry = StscEntry { first_chunk, samples_per_chunk, sample_description_index: 1 };
        first_chunk += chunks;
        entry
    });
    table.extend(encode(&Stsc { entries: layout.collect() }));
    table.extend(encode(&Stsz { samples: sizes }));
    table.extend(encode(&Co64 { entries: chunks().map(|chunk| chunk[0].position).collect() }));
    table
}
