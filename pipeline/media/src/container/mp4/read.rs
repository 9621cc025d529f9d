//! Reads the index of a file: the sample tables, and the fragments if it has some.

use std::ops::Range;

use mp4_atom::{
    Atom, Co64, Ctts, Decode, Elst, Header, Mdhd, Moof, Mvex, Mvhd, Stco, Stsc, Stss, Stsz,
    StszSamples, Stts, Tkhd,
};

use super::{NOT_KEY, Sample, children, decode, find, sample_entry};
use crate::model::time::TimeBase;
use crate::probe::ffprobe::Packet;
use crate::probe::index::ReadAt;
use crate::{BadVideo, MediaError};

/// Two days of 30 frames per second with audio have 13 million samples, in an index of 190 MB.
const MAX_SAMPLES: usize = 16_000_000;
const MAX_TRACKS: usize = 1000;
const MAX_INDEX_BYTES: u64 = 256 << 20;
/// The tables of PCM count single samples. So many of them become one [`Sample`].
const PCM_RUN: u32 = 1 << 15;
/// With this limit no sum of a few time stamps overflows.
const MAX_TICKS: u64 = 1 << 56;

fn invalid(what: &str) -> MediaError {
    BadVideo(format!("The index of the MP4 cannot be used: {what}.")).into()
}

impl From<mp4_atom::Error> for MediaError {
    fn from(error: mp4_atom::Error) -> Self {
        invalid(&error.to_string())
    }
}

fn required<T: Atom>(parent: &[u8]) -> Result<T, MediaError> {
    decode(parent)?.ok_or_else(|| invalid(&format!("it has no {}", T::KIND)))
}

pub struct Movie {
    /// The content of the box `moov`.
    pub(super) moov: Vec<u8>,
    /// Only those with pictures, audio or text.
    pub tracks: Vec<Track>,
}

pub struct Track {
    pub id: u32,
    pub(super) handler: [u8; 4],
    pub time_base: TimeBase,
    /// The content of the box `stsd`.
    pub description: Vec<u8>,
    pub samples: Vec<Sample>,
    /// For PCM: the size of a sample as `stsz` gives it.
    pub(super) pcm_size: Option<u32>,
    edit: Option<Edit>,
}

/// What an edit list shows, in ticks of the track.
struct Edit {
    media: Range<i64>,
    /// The time at which `media` begins to be shown.
    delay: i64,
}

/// The type of a box, and where its content is.
type Located = ([u8; 4], Range<u64>);

/// The box at `position`. It may end after the file.
fn next_box(file: &mut dyn ReadAt, position: u64) -> Result<Option<Located>, MediaError> {
    let size = file.size();
    let bytes = file.read(position.min(size)..position.saturating_add(16).min(size))?;
    let mut rest = bytes.as_slice();
    let Ok(header) = Header::decode(&mut rest) else { return Ok(None) };
    let start = position + (bytes.len() - rest.len()) as u64;
    let end = header.size.map_or(size, |bytes| start.saturating_add(bytes as u64));
    Ok(Some((header.kind.into(), start..end)))
}

/// # Errors
/// The file cannot be read.
pub fn begins_as_mp4(file: &mut dyn ReadAt) -> Result<bool, MediaError> {
    let kinds = [b"ftyp", b"mdat", b"moov", b"free", b"skip", b"wide"];
    Ok(next_box(file, 0)?.is_some_and(|(kind, _)| kinds.contains(&&kind)))
}

/// If a fragmented MP4 ends inside the index of a fragment, ffmpeg refuses the whole file. Returns
/// where that box begins.
///
/// # Errors
/// The file cannot be read.
pub fn incomplete_fragment(file: &mut dyn ReadAt) -> Result<Option<u64>, MediaError> {
    let mut position = 0;
    while let Some((kind, content)) = next_box(file, position)? {
        if &kind == b"moof" && content.end > file.size() {
            return Ok(Some(position));
        }
        position = content.end;
    }
    Ok(None)
}

impl Movie {
    /// No track is shown for longer.
    pub fn longest_s(&self) -> f64 {
        let end_s = |track: &Track| {
            let ends = track.packets().into_iter().filter_map(|one| Some(one.pts? + one.duration));
            track.time_base.seconds(ends.max().unwrap_or_default())
        };
        self.tracks.iter().map(end_s).fold(0.0, f64::max)
    }

    /// # Errors
    /// The file cannot be read, is cut off, or uses a feature that only ffmpeg knows.
    pub fn read(file: &mut dyn ReadAt) -> Result<Self, MediaError> {
        let mut movie = None::<(Self, Mvex)>;
        let mut position = 0;
        // A short table can declare millions of samples, but each needs a byte of the file.
        let mut room = MAX_SAMPLES.min(file.size() as usize);
        while let Some((kind, content)) = next_box(file, position)? {
            let is_index = matches!((&kind, &movie), (b"moov", None) | (b"moof", Some(_)));
            if content.end > file.size() && (is_index || &kind == b"mdat") {
                return Err(invalid("the file is cut off"));
            }
            if is_index && content.end - content.start > MAX_INDEX_BYTES {
                return Err(invalid("it is too large"));
            }
            match &mut movie {
                None if is_index => {
                    movie = Some(Self::parse(file.read(content.clone())?, &mut room)?)
                }
                Some((movie, defaults)) if is_index => {
                    let fragment = Moof::decode_body(&mut file.read(content.clone())?.as_slice())?;
                    movie.add_fragment(&fragment, position, defaults, &mut room)?;
                }
                _ => {}
            }
            position = content.end;
        }
        let (movie, _) = movie.ok_or_else(|| invalid("there is none"))?;
        let mut samples = movie.tracks.iter().flat_map(|track| &track.samples);
        match samples
            .all(|sample| sample.position.saturating_add(sample.size.into()) <= file.size())
        {
            true => Ok(movie),
            false => Err(invalid("the file is cut off")),
        }
    }

    /// `room`: the number of samples that are still allowed.
    fn parse(moov: Vec<u8>, room: &mut usize) -> Result<(Self, Mvex), MediaError> {
        let base = TimeBase::per_second(required::<Mvhd>(&moov)?.timescale);
        let defaults = decode::<Mvex>(&moov)?;
        if children(&moov).count() + defaults.as_ref().map_or(0, |all| all.trex.len()) > MAX_TRACKS
        {
            return Err(invalid("it has too many tracks"));
        }
        let mut tracks = Vec::<Track>::new();
        for (_, trak) in children(&moov).filter(|(kind, _)| kind == b"trak") {
            let handler = find(trak, &[b"mdia", b"hdlr"]).and_then(|hdlr| hdlr.get(8..12));
            let kinds = [*b"vide", *b"soun", *b"sbtl", *b"text"];
            let Some(handler) = kinds.into_iter().find(|kind| handler == Some(kind)) else {
                continue;
            };
            let mut track = Track::parse(trak, handler, *room)?;
            track.edit = read_edit(trak, base, track.time_base, defaults.is_some())?;
            if tracks.iter().any(|other| other.id == track.id) {
                return Err(invalid("two tracks have the same id"));
            }
            *room -= track.samples.len();
            tracks.push(track);
        }
        Ok((Self { moov, tracks }, defaults.unwrap_or_default()))
    }

    /// `position`: of the box `moof` (8.8.7).
    fn add_fragment(
        &mut self,
        moof: &Moof,
        position: u64,
        mvex: &Mvex,
        room: &mut usize,
    ) -> Result<(), MediaError> {
        let mut next = position;
        for traf in &moof.traf {
            let count = traf.trun.iter().map(|run| run.samples.len()).sum();
            *room = room.checked_sub(count).ok_or_else(|| invalid("it has too many samples"))?;
            let header = &traf.tfhd;
            let trex = mvex.trex.iter().find(|trex| trex.track_id == header.track_id);
            let trex = trex.ok_or_else(|| invalid("a fragment has no track"))?;
            let implied = if header.default_base_is_moof { position } else { next };
            let base = header.base_data_offset.unwrap_or(implied);
            let mut ignored = Vec::new();
            let track = self.tracks.iter_mut().find(|track| track.id == header.track_id);
            let samples = track.map_or(&mut ignored, |track| &mut track.samples);
            let mut dts = samples.last().map_or(0, |last| last.dts + i64::from(last.duration));
            if let Some(tfdt) = &traf.tfdt {
                dts = tfdt.base_media_decode_time.cast_signed();
                if dts.unsigned_abs() > MAX_TICKS {
                    return Err(invalid("a time stamp is too large"));
                }
                if let Some(last) = samples.last_mut() {
                    last.duration =
                        (dts - last.dts).try_into().map_err(|_| invalid("its clock jumps"))?;
                }
            }
            next = base;
            for run in &traf.trun {
                next = run
                    .data_offset
                    .map_or(next, |offset| base.saturating_add_signed(offset.into()));
                for entry in &run.samples {
                    let size = entry.size.or(header.default_sample_size);
                    let duration = entry.duration.or(header.default_sample_duration);
                    let flags = entry.flags.or(header.default_sample_flags);
                    let sample = Sample {
                        position: next,
                        size: size.unwrap_or(trex.default_sample_size),
                        dts,
                        duration: duration.unwrap_or(trex.default_sample_duration),
                        offset: entry.cts.unwrap_or_default() as i32,
                        is_key: flags.unwrap_or(trex.default_sample_flags) & NOT_KEY == 0,
                    };
                    next = next.saturating_add(sample.size.into());
                    dts += i64::from(sample.duration);
                    samples.push(sample);
                }
            }
        }
        Ok(())
    }

    /// The ids of the tracks whose samples are the titles of chapters.
    pub(super) fn chapter_tracks(&self) -> Vec<u32> {
        let lists = children(&self.moov).filter_map(|(_, trak)| find(trak, &[b"tref", b"chap"]));
        lists.flat_map(|ids| ids.as_chunks().0).map(|id| u32::from_be_bytes(*id)).collect()
    }
}

/// Only a pause and then one part of the media is supported: that is what trimming leaves.
fn read_edit(
    trak: &[u8],
    movie: TimeBase,
    track: TimeBase,
    is_fragmented: bool,
) -> Result<Option<Edit>, MediaError> {
    let list =
        find(trak, &[b"edts"]).map(decode::<Elst>).transpose()?.flatten().unwrap_or_default();
    let ticks =
        |duration: u64| movie.at(duration.min(MAX_TICKS).cast_signed()).rescale(track).min(1 << 56);
    let (delay, shown) = match list.entries.as_slice() {
        [] => return Ok(None),
        [shown] => (0, shown),
        [pause, shown] if pause.media_time.is_none() => (ticks(pause.segment_duration), shown),
        _ => return Err(invalid("its edit list has several parts")),
    };
    let start =
        shown.media_time.filter(|time| *time < MAX_TICKS && shown.media_rate.integer() == 1);
    let start = start.ok_or_else(|| invalid("its edit list changes the speed"))?.cast_signed();
    let is_open = is_fragmented || shown.segment_duration == 0;
    let end = if is_open { i64::MAX } else { start + ticks(shown.segment_duration) };
    Ok(Some(Edit { media: start..end, delay }))
}

impl Track {
    /// `handler`: `vide` or `soun`, for example.
    pub(crate) fn is(&self, handler: &[u8; 4]) -> bool {
        self.handler == *handler
    }

    /// It may have `room` samples.
    fn parse(trak: &[u8], handler: [u8; 4], room: usize) -> Result<Self, MediaError> {
        let mdia = find(trak, &[b"mdia"]).unwrap_or_default();
        let stbl = find(mdia, &[b"minf", b"stbl"]).unwrap_or_default();
        let description = find(stbl, &[b"stsd"]).unwrap_or_default().to_vec();
        let entry =
            sample_entry(&description).ok_or_else(|| invalid("a track has several formats"))?;
        let sizes = required::<Stsz>(stbl)?.samples;
        let stts = required::<Stts>(stbl)?.entries;
        let chunks = read_chunks(stbl)?;
        let counts_samples = &handler == b"soun" && stts.iter().all(|run| run.sample_delta == 1);
        let (mut samples, pcm_size) = match sizes {
            StszSamples::Identical { size, .. } if counts_samples => {
                let bytes = if size > 1 { Some(size) } else { pcm_bytes(entry) };
                let bytes = bytes.filter(|bytes| *bytes < 1 << 16);
                let bytes = bytes.ok_or_else(|| invalid("its audio has an old format"))?;
                (place_pcm(&chunks, bytes).take(room + 1).collect(), Some(size))
            }
            StszSamples::Identical { count, size } => {
                (place(&chunks, std::iter::repeat_n(size, (room + 1).min(count as usize))), None)
            }
            StszSamples::Different { sizes } => {
                (place(&chunks, sizes.into_iter().take(room + 1)), None)
            }
        };
        if samples.len() > room {
            return Err(invalid("it has too many samples"));
        }
        let mut durations = stts.iter().flat_map(|run| repeat(run.sample_delta, run.sample_count));
        let ctts = decode::<Ctts>(stbl)?.unwrap_or_default().entries;
        // Some writers put negative numbers into the unsigned version of the box.
        let mut offsets =
            ctts.iter().flat_map(|run| repeat(run.sample_offset as i32, run.sample_count));
        let keys = decode::<Stss>(stbl)?.filter(|_| &handler == b"vide");
        let mut dts = 0;
        for sample in &mut samples {
            if pcm_size.is_none() {
                let duration = durations.next().filter(|ticks| i32::try_from(*ticks).is_ok());
                sample.duration =
                    duration.ok_or_else(|| invalid("a sample has no valid duration"))?;
            }
            sample.dts = dts;
            sample.offset = offsets.next().unwrap_or_default();
            sample.is_key = keys.is_none();
            dts += i64::from(sample.duration);
        }
        for number in keys.unwrap_or_default().entries {
            if let Some(sample) = samples.get_mut((number as usize).wrapping_sub(1)) {
                sample.is_key = true;
            }
        }
        let id = required::<Tkhd>(trak)?.track_id;
        let time_base = TimeBase::per_second(required::<Mdhd>(mdia)?.timescale);
        Ok(Self { id, handler, time_base, description, samples, pcm_size, edit: None })
    }

    /// The samples with the times at which they are shown. As in ffmpeg, a frame that begins before
    /// the edit is hidden, and the next one takes its place.
    pub(crate) fn packets(&self) -> Vec<Packet> {
        let is_video = &self.handler == b"vide";
        let is_shown = |sample: &Sample| {
            let last =
                sample.pts() + if is_video { 0 } else { i64::from(sample.duration.max(1)) - 1 };
            self.edit
                .as_ref()
                .is_none_or(|edit| last >= edit.media.start && sample.pts() < edit.media.end)
        };
        let first = self
            .samples
            .iter()
            .filter(|sample| is_video && is_shown(sample))
            .map(Sample::pts)
            .min();
        let shift =
            self.edit.as_ref().map_or(0, |edit| edit.delay - first.unwrap_or(edit.media.start));
        let packet = |sample: &Sample| Packet {
            pts: Some(sample.pts() + shift),
            dts: Some(sample.dts + shift),
            duration: sample.duration.into(),
            position: Some(sample.position),
            is_key: sample.is_key,
            is_hidden: !is_shown(sample),
        };
        self.samples.iter().map(packet).collect()
    }
}

fn repeat<T: Clone>(value: T, count: u32) -> impl Iterator<Item = T> {
    std::iter::repeat_n(value, count as usize)
}

/// The position of each chunk, and the number of its samples.
fn read_chunks(stbl: &[u8]) -> Result<Vec<(u64, u32)>, MediaError> {
    let positions = match decode::<Co64>(stbl)? {
        Some(wide) => wide.entries,
        None => required::<Stco>(stbl)?.entries.into_iter().map(u64::from).collect(),
    };
    let mut runs = required::<Stsc>(stbl)?.entries.into_iter().peekable();
    let mut count = 0;
    let chunk = |(number, position)| {
        while let Some(run) = runs.next_if(|run| run.first_chunk <= number) {
            count = run.samples_per_chunk;
        }
        (position, count)
    };
    Ok((1..).zip(positions).map(chunk).collect())
}

/// Samples with only their positions and sizes.
fn place(chunks: &[(u64, u32)], mut sizes: impl Iterator<Item = u32>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for &(mut position, count) in chunks {
        for size in sizes.by_ref().take(count as usize) {
            samples.push(Sample { position, size, ..Sample::default() });
            position = position.saturating_add(size.into());
        }
    }
    samples
}

/// The same with durations, for audio with so many `bytes` in a sample of all channels.
fn place_pcm(chunks: &[(u64, u32)], bytes: u32) -> impl Iterator<Item = Sample> {
    chunks.iter().flat_map(move |&(position, count)| {
        (0..count).step_by(PCM_RUN as usize).map(move |first| {
            let position = position.saturating_add(u64::from(first) * u64::from(bytes));
            let duration = PCM_RUN.min(count - first);
            Sample { position, size: duration * bytes, duration, ..Sample::default() }
        })
    })
}

/// The size of a sample of all channels, from an audio description of QuickTime.
fn pcm_bytes((kind, fields): ([u8; 4], &[u8])) -> Option<u32> {
    let short = |at: usize| Some(u32::from(u16::from_be_bytes(*fields.get(at..)?.first_chunk()?)));
    let long = |at: usize| Some(u32::from_be_bytes(*fields.get(at..)?.first_chunk()?));
    match (short(8)?, &kind) {
        // Channels and bits.
        (0, b"twos" | b"sowt" | b"raw ") => Some(short(16)? * short(18)? / 8),
        // Samples in a packet, and bytes in a frame.
        (1, _) if long(28)? == 1 => long(36),
        _ => None,
    }
}
