//! Reads the index of a file, which is its `moov` box and the `moof` boxes of any fragments.

use std::ops::Range;

use mp4_atom::{Atom, Decode, Header, Moof, Mvex, Mvhd, Traf, Trex};

use super::boxes::{FourCc, decode, decode_required, parse_boxes, reject_index};
use super::sample::{NON_SYNC_SAMPLE, Sample};
use super::track::Track;
use crate::container::bytes::{ReadAt, read_up_to};
use crate::error::MediaError;
use crate::model::time::{MAX_TICKS, TimeBase};

/// Two days at 30 frames per second with audio have 13 million samples, in an index of 190 MB.
const MAX_SAMPLES: usize = 16_000_000;
const MAX_INDEX_BYTES: u64 = 256 << 20;
const MAX_TRACKS: usize = 1000;
pub(super) const MAX_BOX_HEADER_BYTES: u64 = 16;
/// Up to this many bytes after the last fragment may be anything, such as a camera's notes.
const MAX_TRAILER_BYTES: u64 = 64 << 10;

/// The index of an MP4 file, whether fragmented or not.
#[derive(Clone)]
pub struct Movie {
    /// The content of the `moov` box.
    pub(super) moov: Vec<u8>,
    pub tracks: Vec<Track>,
}

impl Movie {
    /// Reads the index, and skips the media data.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is truncated, or uses a feature that only ffmpeg supports.
    pub fn read(file: &mut dyn ReadAt) -> Result<Self, MediaError> {
        let file_size = file.size();
        // A short table can declare millions of samples, but each needs a byte of the file.
        let max_samples = MAX_SAMPLES.min(file_size as usize);

        let mut builder: Option<MovieBuilder> = None;
        let mut position = 0;
        // ffmpeg would ignore whatever follows a damaged fragment.
        let mut intact_end = 0;
        while let Some(location) = locate_box(file, position)? {
            if intact_end == position && location.is_plausible(file_size) {
                intact_end = location.content.end;
            }
            let BoxLocation { kind, content } = location;
            match (&kind, &mut builder) {
                (b"ftyp", Some(builder)) if !builder.is_fragmented() => {
                    return Err(reject_index("another file follows"));
                }
                (b"moov", Some(builder)) if builder.is_fragmented() => {
                    if !has_same_tracks(&builder.movie.moov, &read_index_box(file, &content)?) {
                        return Err(reject_index("its tracks change"));
                    }
                }
                (b"moov", None) => {
                    let moov = read_index_box(file, &content)?;
                    builder = Some(MovieBuilder::from_moov(moov, max_samples)?);
                }
                (b"moof", Some(builder)) => {
                    let moof = Moof::decode_body(&mut read_index_box(file, &content)?.as_slice())?;
                    builder.add_fragment(&moof, position)?;
                }
                (b"mdat", _) => check_inside_file(content.end, file_size)?,
                _ => {}
            }
            position = content.end;
        }

        let builder = builder.ok_or_else(|| reject_index("there is none"))?;
        if builder.is_fragmented() && file_size - intact_end > MAX_TRAILER_BYTES {
            return Err(reject_index("a fragment is damaged"));
        }
        let movie = builder.movie;
        for sample in movie.tracks.iter().flat_map(|track| &track.samples) {
            check_inside_file(sample.position.saturating_add(sample.size.into()), file_size)?;
        }
        Ok(movie)
    }

    /// Returns an upper bound for the duration. It includes samples that an edit list cuts off.
    pub fn longest_track_s(&self) -> f64 {
        let find_end_s = |track: &Track| {
            let packets = track.packets();
            let ends = packets.iter().filter_map(|packet| Some(packet.pts? + packet.duration));
            track.time_base.seconds(ends.max().unwrap_or_default())
        };
        self.tracks.iter().map(find_end_s).fold(0.0, f64::max)
    }

    pub(crate) fn find_track(&self, id: u32) -> Option<&Track> {
        self.tracks.iter().find(|track| track.id == id)
    }
}

/// Returns whether the file starts with a box that MP4 and QuickTime files start with.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn begins_as_mp4(file: &mut dyn ReadAt) -> Result<bool, MediaError> {
    let Some(first_box) = locate_box(file, 0)? else { return Ok(false) };
    Ok(matches!(&first_box.kind, b"ftyp" | b"mdat" | b"moov" | b"free" | b"skip" | b"wide"))
}

/// Returns the byte offset of a `moof` box in the middle of which the file ends. ffmpeg refuses
/// such a file altogether, unless it is truncated at that offset.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn find_incomplete_fragment(file: &mut dyn ReadAt) -> Result<Option<u64>, MediaError> {
    let mut position = 0;
    while let Some(BoxLocation { kind, content }) = locate_box(file, position)? {
        if &kind == b"moof" && content.end > file.size() {
            return Ok(Some(position));
        }
        position = content.end;
    }
    Ok(None)
}

/// Returns the content of the `moov` box, which is empty if there is none.
pub(super) fn read_moov(file: &mut dyn ReadAt) -> Result<Vec<u8>, MediaError> {
    let mut position = 0;
    while let Some(BoxLocation { kind, content }) = locate_box(file, position)? {
        if &kind == b"moov" {
            return read_index_box(file, &content);
        }
        position = content.end;
    }
    Ok(Vec::new())
}

pub(super) struct BoxLocation {
    pub kind: FourCc,
    /// The declared byte range of the content, which can reach beyond the end of the file.
    pub content: Range<u64>,
}

impl BoxLocation {
    /// Returns false if media data was mistaken for a box, or if the box is incomplete.
    pub fn is_plausible(&self, file_size: u64) -> bool {
        let has_name = self.kind.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ');
        has_name && self.content.end <= file_size
    }
}

/// Returns whether the fragments for one `moov` box can be read with the other.
pub(super) fn has_same_tracks(moov: &[u8], other: &[u8]) -> bool {
    let describe = |moov: &[u8]| {
        let builder = MovieBuilder::from_moov(moov.to_vec(), moov.len()).ok()?;
        let tracks = builder.movie.tracks.into_iter();
        let formats = tracks.map(|track| (track.id, track.time_base, track.description));
        Some((Vec::from_iter(formats), builder.fragment_defaults))
    };
    let is_equivalent = || describe(moov).is_some_and(|tracks| Some(tracks) == describe(other));
    moov == other || (moov.len() == other.len() && is_equivalent())
}

pub(super) fn locate_box(
    file: &mut dyn ReadAt,
    position: u64,
) -> Result<Option<BoxLocation>, MediaError> {
    let bytes = read_up_to(file, position, MAX_BOX_HEADER_BYTES)?;
    let mut rest = bytes.as_slice();
    let Ok(header) = Header::decode(&mut rest) else { return Ok(None) };

    let start = position + (bytes.len() - rest.len()) as u64;
    let end = match header.size {
        Some(size) => start.saturating_add(size as u64),
        None => file.size(),
    };
    Ok(Some(BoxLocation { kind: header.kind.into(), content: start..end }))
}

pub(super) fn read_index_box(
    file: &mut dyn ReadAt,
    content: &Range<u64>,
) -> Result<Vec<u8>, MediaError> {
    check_inside_file(content.end, file.size())?;
    if content.end - content.start > MAX_INDEX_BYTES {
        return Err(reject_index("it is too large"));
    }
    Ok(file.read(content.clone())?)
}

fn check_inside_file(end: u64, file_size: u64) -> Result<(), MediaError> {
    if end > file_size {
        return Err(reject_index("the file is cut off"));
    }
    Ok(())
}

/// A movie to which fragments can still be added.
struct MovieBuilder {
    movie: Movie,
    fragment_defaults: Vec<Trex>,
    /// The number of samples that may still be added.
    sample_budget: usize,
}

impl MovieBuilder {
    fn from_moov(moov: Vec<u8>, mut sample_budget: usize) -> Result<Self, MediaError> {
        let time_base = TimeBase::per_second(decode_required::<Mvhd>(&moov)?.timescale);
        let mvex: Option<Mvex> = decode(&moov)?;
        let is_fragmented = mvex.is_some();
        let fragment_defaults = mvex.unwrap_or_default().trex;
        if parse_boxes(&moov).count() + fragment_defaults.len() > MAX_TRACKS {
            return Err(reject_index("it has too many tracks"));
        }

        let mut tracks: Vec<Track> = Vec::new();
        for (_, trak) in parse_boxes(&moov).filter(|(kind, _)| kind == b"trak") {
            let Some(track) = Track::parse(trak, time_base, is_fragmented, sample_budget)? else {
                continue;
            };
            if tracks.iter().any(|other| other.id == track.id) {
                return Err(reject_index("two tracks have the same id"));
            }
            sample_budget -= track.samples.len();
            tracks.push(track);
        }
        Ok(Self { movie: Movie { moov, tracks }, fragment_defaults, sample_budget })
    }

    fn is_fragmented(&self) -> bool {
        !self.fragment_defaults.is_empty()
    }

    /// Appends the samples of a fragment to their tracks (ISO 14496-12, 8.8.7).
    fn add_fragment(&mut self, moof: &Moof, moof_position: u64) -> Result<(), MediaError> {
        let mut data_end = moof_position;
        for traf in &moof.traf {
            let sample_count: usize = traf.trun.iter().map(|run| run.samples.len()).sum();
            if sample_count > self.sample_budget {
                return Err(reject_index("it has too many samples"));
            }
            self.sample_budget -= sample_count;

            let tfhd = &traf.tfhd;
            let trex = self.fragment_defaults.iter().find(|trex| trex.track_id == tfhd.track_id);
            let trex = trex.ok_or_else(|| reject_index("a fragment has no track"))?;
            let default_base = if tfhd.default_base_is_moof { moof_position } else { data_end };
            let base_offset = tfhd.base_data_offset.unwrap_or(default_base);

            // Even an ignored track is read, because the next track's data can start at its end.
            let mut ignored = Vec::new();
            let track = self.movie.tracks.iter_mut().find(|track| track.id == tfhd.track_id);
            let samples = track.map_or(&mut ignored, |track| &mut track.samples);
            data_end = append_track_fragment(samples, traf, trex, base_offset)?;
        }
        Ok(())
    }
}

/// Appends the samples of a `traf` box, and returns the byte offset at which their data ends.
fn append_track_fragment(
    samples: &mut Vec<Sample>,
    traf: &Traf,
    trex: &Trex,
    base_offset: u64,
) -> Result<u64, MediaError> {
    let default_size = traf.tfhd.default_sample_size.unwrap_or(trex.default_sample_size);
    let default_duration =
        traf.tfhd.default_sample_duration.unwrap_or(trex.default_sample_duration);
    let default_flags = traf.tfhd.default_sample_flags.unwrap_or(trex.default_sample_flags);

    let mut dts = join_fragment(samples.last_mut(), traf)?;
    let mut position = base_offset;
    for run in &traf.trun {
        if let Some(offset) = run.data_offset {
            position = base_offset.saturating_add_signed(offset.into());
        }
        for entry in &run.samples {
            let sample = Sample {
                position,
                size: entry.size.unwrap_or(default_size),
                dts,
                duration: entry.duration.unwrap_or(default_duration),
                composition_offset: entry.cts.unwrap_or_default() as i32,
                is_keyframe: entry.flags.unwrap_or(default_flags) & NON_SYNC_SAMPLE == 0,
            };
            position = position.saturating_add(sample.size.into());
            dts += i64::from(sample.duration);
            samples.push(sample);
        }
    }
    Ok(position)
}

/// Returns the first DTS of a track fragment, and makes the previous sample last until then.
fn join_fragment(previous: Option<&mut Sample>, traf: &Traf) -> Result<i64, MediaError> {
    let Some(tfdt) = &traf.tfdt else {
        return Ok(previous.map_or(0, |sample| sample.dts + i64::from(sample.duration)));
    };
    let dts = tfdt.base_media_decode_time.cast_signed();
    if dts.unsigned_abs() > MAX_TICKS {
        return Err(reject_index("a timestamp is too large"));
    }
    if let Some(sample) = previous {
        sample.duration =
            (dts - sample.dts).try_into().map_err(|_| reject_index("its clock jumps"))?;
    }
    Ok(dts)
}
