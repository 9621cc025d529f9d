//! Finds the bytes of a file that a range of time needs. A *slice* is a small file of its own: a
//! header, then these bytes. So a task never seeks, and its size does not depend on the whole file.
//!
//! | container | the index comes from | the header of a slice |
//! |---|---|---|
//! | MP4, QuickTime | its sample tables or fragments | an index of only these samples |
//! | Matroska, WebM | its cues; a local file: its packets | that of the file |
//! | MPEG-TS, MPEG-PS, FLV | its packets | that of the file |

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crate::container::matroska::{CuePoint, Matroska};
use crate::container::mp4::{Movie, begins_as_mp4};
use crate::model::edits::Edits;
use crate::model::source::{Source, Stream};
use crate::model::time::{Timestamp, float};
use crate::probe::duration::Timeline;
use crate::probe::ffprobe::{self, Header, Packet, Packets};
use crate::{BadVideo, MediaError, bad};

/// ffprobe gets so much of the clusters of a Matroska file.
const PROBE_BYTES: u64 = 8 << 20;
/// The last packets of that part may lack frames that are shown before them.
const REORDERED_FRAMES: usize = 16;
/// MPEG counts 33 bits, and ffmpeg shifts the time stamps of a file that begins near their end.
const MPEG_TICKS: Range<i64> = 0..(1 << 33) - 60 * 90_000;
/// In MPEG's streams, which have no header, the end of a frame can share a packet with the next
/// frames.
const SPARE_PACKETS: usize = 2;
/// No spare packet follows the last one of a stream. It ends within so many bytes.
const LAST_PACKET_BYTES: u64 = 8 << 20;
/// A trimmed audio track is read so much further than its end.
const DECODER_MARGIN_S: f64 = 1.0;
/// Later than every time stamp.
pub(crate) const END: i64 = 1 << 60;

/// A file, local or not.
pub trait ReadAt {
    fn size(&self) -> u64;

    /// The range is inside the file, and may be empty.
    ///
    /// # Errors
    /// The bytes cannot be read.
    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>>;
}

impl ReadAt for File {
    fn size(&self) -> u64 {
        self.metadata().map_or(0, |found| found.len())
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes)
    }
}

/// A file that consists of `header` and these bytes of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    pub header: Vec<u8>,
    pub ranges: Vec<Range<u64>>,
}

/// The index that a file has itself. With it, most of the file need not be read.
pub struct OwnIndex {
    /// ffprobe must probe this.
    pub beginning: Slice,
    container: Container,
    /// Of each stream of a Matroska file.
    cues: Vec<Vec<CuePoint>>,
}

enum Container {
    Mp4(Movie),
    /// The header and the bytes from any packet on are a valid file. `data`: where the packets are.
    Sequence {
        header: Vec<u8>,
        data: Range<u64>,
    },
}

impl OwnIndex {
    /// Cues list only keyframes. `is_local`: the packets can be read instead.
    ///
    /// # Errors
    /// The file cannot be read, or has no usable index.
    pub fn read(file: &mut dyn ReadAt, is_local: bool) -> Result<Self, MediaError> {
        if begins_as_mp4(file)? {
            let movie = Movie::read(file)?;
            return Ok(Self {
                beginning: movie.beginning(),
                container: Container::Mp4(movie),
                cues: Vec::new(),
            });
        }
        let Some(matroska) = Matroska::read(file)?.filter(|_| !is_local) else {
            return Ok(bad("The file has no index.")?);
        };
        let header = matroska.header(file)?;
        let data = matroska.first_cluster..file.size();
        let first_clusters = data.start..data.end.min(data.start + PROBE_BYTES);
        let with_chapters = [header.clone(), matroska.chapters(file)?].concat();
        Ok(Self {
            beginning: Slice { header: with_chapters, ranges: vec![first_clusters] },
            container: Container::Sequence { header, data },
            cues: matroska.cues(file)?,
        })
    }

    /// Whether [`Self::describe`] needs the packets of the beginning.
    pub fn needs_packets(&self) -> bool {
        !matches!(self.container, Container::Mp4(_))
    }

    /// `header` and `packets` are those of the beginning.
    ///
    /// # Errors
    /// Only all packets of the file can tell what it is.
    pub fn describe(
        self,
        mut header: Header,
        mut packets: Packets,
    ) -> Result<(Source, Index), BadVideo> {
        let Container::Mp4(movie) = &self.container else {
            let source = estimate(&header, &mut packets)?;
            return self.with_cues(source);
        };
        for stream in &header.streams {
            let track = movie.tracks.iter().find(|track| Some(track.id) == stream.stream().id);
            let track = track.filter(|track| track.time_base == stream.time_base());
            packets.0.extend(track.map(|track| (stream.index, track.packets())));
        }
        let starts = header.of_kind("video").chain(header.of_kind("audio")).filter_map(|stream| {
            let shown = packets.of(stream.index).iter().filter(|packet| !packet.is_hidden);
            Some(stream.time_base().seconds(shown.filter_map(|packet| packet.pts).min()?.max(0)))
        });
        header.format.start_time = starts.reduce(f64::min).unwrap_or_default().to_string();
        let source = ffprobe::describe(&header, &packets)?;
        let index = Index::new(self.container, &source, &packets, false)?;
        Ok((source, index))
    }

    /// The cues of one stream stand for the packets of all, because clusters are in order of time.
    fn with_cues(self, source: Source) -> Result<(Source, Index), BadVideo> {
        let main = streams(&source).next().and_then(|stream| self.cues.get(stream.index));
        let packet = |cue: &CuePoint| Packet {
            pts: Some(cue.time),
            position: Some(cue.position),
            is_key: true,
            ..Packet::default()
        };
        let cues: Vec<Packet> = main.into_iter().flatten().map(packet).collect();
        let mut packets =
            Packets(streams(&source).map(|stream| (stream.index, cues.clone())).collect());
        for stream in source.subtitles.iter().map(|track| track.stream.index) {
            let subtitles = self.cues.get(stream).map_or(&[][..], Vec::as_slice);
            extend_over_subtitles(packets.0.entry(stream).or_default(), subtitles);
        }
        let index = Index::new(self.container, &source, &packets, true)?;
        Ok((source, index))
    }
}

/// Each of `packets` stands for the clusters up to the next one. Makes it last until all subtitles
/// in those clusters have ended. What the index does not tell may last for ever.
fn extend_over_subtitles(packets: &mut [Packet], subtitles: &[CuePoint]) {
    let unknown = [CuePoint { time: 0, duration: None, position: 0 }];
    let subtitles = if subtitles.is_empty() { &unknown } else { subtitles };

    for subtitle in subtitles {
        let next = packets.partition_point(|packet| packet.position <= Some(subtitle.position));
        let Some(packet) = packets.get_mut(next.saturating_sub(1)) else { return };
        let end = subtitle.duration.map_or(END, |duration| subtitle.time + duration);
        packet.duration = packet.duration.max(end - packet.pts.unwrap_or_default());
    }
}

/// Assumes that a file goes on as it begins, for as long as its header says.
fn estimate(header: &Header, packets: &mut Packets) -> Result<Source, BadVideo> {
    for stream in header.of_kind("video") {
        let frames = packets.0.entry(stream.index).or_default();
        frames.sort_by_key(|packet| packet.pts);
        frames.truncate(frames.len().saturating_sub(REORDERED_FRAMES).max(2));
    }
    let mut source = ffprobe::describe(header, packets)?;
    let is_seen = |stream: &Stream| packets.of(stream.index).len() > 1;
    let media = source
        .video_track
        .iter()
        .map(|one| &one.stream)
        .chain(source.audio_tracks.iter().map(|one| &one.stream));
    let (Ok(end_s), true) = (header.format.duration.parse::<f64>(), media.into_iter().all(is_seen))
    else {
        return bad("The beginning of the file does not describe all of it.");
    };
    source.length_s = end_s - source.origin_s;
    for audio_track in &mut source.audio_tracks {
        audio_track.end_s = source.length_s;
    }
    if let Some(timing) = source.video_track.as_mut().map(|video_track| &mut video_track.timing) {
        timing.duration_s = source.length_s - timing.start_s;
        timing.frames = (timing.duration_s * float(timing.rate)).round() as u64;
    }
    Ok(source)
}

fn streams(source: &Source) -> impl Iterator<Item = &Stream> {
    let video_track = source.video_track.iter().map(|video_track| &video_track.stream);
    let audio_tracks = source.audio_tracks.iter().map(|audio_track| &audio_track.stream);
    video_track
        .chain(audio_tracks)
        .chain(source.subtitles.iter().map(|subtitles| &subtitles.stream))
}

pub struct Index {
    container: Container,
    /// By the index of their stream.
    streams: BTreeMap<usize, Entries>,
    /// Only cues are known. So a range may begin between frames, and a slice may lack audio.
    pub(crate) is_estimated: bool,
}

/// The packets of a stream. Times are on the timeline, in ticks of the stream.
pub(crate) struct Entries {
    /// The time stamp of the file that is 0 on the timeline.
    origin: i64,
    /// For each packet: the earliest time of it and all after it. So this list is sorted.
    earliest: Vec<i64>,
    /// When each packet ends. Subtitles overlap, so this list is not sorted.
    ends: Vec<i64>,
    positions: Vec<u64>,
    /// The time of the first packet minus its time in the container, without the edit list.
    edit: i64,
    /// The time of each keyframe, and the number of its packet.
    pub keys: Vec<(i64, usize)>,
    /// The times of all packets that are shown, sorted.
    pub shown: Vec<i64>,
    /// An edit list or a trim hides the packets from this time on.
    pub end: i64,
}

impl Entries {
    fn new(packets: &[Packet], origin: i64) -> Self {
        let time = |packet: &Packet| Some(packet.pts? - origin);
        let mut earliest: Vec<i64> = (packets.iter().rev())
            .scan(END, |later, packet| {
                *later = packet.pts.or(packet.dts).map_or(*later, |at| (at - origin).min(*later));
                Some(*later)
            })
            .collect();
        earliest.reverse();
        let positions = packets.iter().scan(0, |before, packet| {
            *before = packet.position.unwrap_or(*before);
            Some(*before)
        });
        let keys = packets
            .iter()
            .zip(0..)
            .filter(|(packet, _)| packet.is_key && packet.position.is_some());
        let mut shown: Vec<i64> =
            packets.iter().filter(|packet| !packet.is_hidden).filter_map(time).collect();
        shown.sort_unstable();
        let hidden = packets.iter().filter(|packet| packet.is_hidden).filter_map(time);
        let end = |packet: &Packet| time(packet).map_or(-END, |start| start + packet.duration);
        Self {
            origin,
            earliest,
            ends: packets.iter().map(end).collect(),
            positions: positions.collect(),
            edit: packets.first().and_then(|first| first.dts).unwrap_or_default(),
            keys: keys.filter_map(|(packet, number)| Some((time(packet)?, number))).collect(),
            end: hidden.filter(|time| Some(time) > shown.last()).min().unwrap_or(END),
            shown,
        }
    }

    /// Makes `origin` the time 0.
    fn shift(&mut self, origin: i64) {
        let keys = self.keys.iter_mut().map(|key| &mut key.0);
        let times = self.earliest.iter_mut().chain(&mut self.shown).chain(keys);
        times.chain(&mut self.ends).chain([&mut self.end]).for_each(|time| *time -= origin);
        self.origin += origin;
    }

    /// The number of packets before the first one that has not ended at `time`.
    pub fn count_ended(&self, time: i64) -> usize {
        self.ends.iter().take_while(|end| **end <= time).count()
    }

    /// The number of packets up to the last one that is shown at `time` or before.
    pub fn count_until(&self, time: i64) -> usize {
        self.earliest.partition_point(|earliest| *earliest <= time)
    }
}

impl Index {
    /// From all packets of a local file.
    ///
    /// # Errors
    /// The file cannot be read or sliced.
    pub fn of_packets(
        file: &mut dyn ReadAt,
        header: &Header,
        mut packets: Packets,
        source: &Source,
    ) -> Result<Self, MediaError> {
        let timeline = Timeline::new(header, &packets);
        if streams(source).any(|stream| timeline.restarts(stream.index)) {
            return Ok(bad("The clock of the file jumps.")?);
        }
        let mut all = packets.0.values_mut().flatten();
        let (header, start) = match (source.container.as_str(), Matroska::read(file)?) {
            (_, Some(matroska)) => {
                let clusters = matroska.clusters(file)?;
                for position in all.filter_map(|packet| packet.position.as_mut()) {
                    *position = clusters[clusters.partition_point(|at| at <= position).max(1) - 1];
                }
                (matroska.header(file)?, matroska.first_cluster)
            }
            ("flv", _) => {
                let start = all.filter_map(|packet| packet.position).min().unwrap_or_default();
                (file.read(0..start.min(file.size()).min(PROBE_BYTES))?, start)
            }
            ("mpegts" | "mpeg", _)
                if all.all(|one| one.pts.is_none_or(|pts| MPEG_TICKS.contains(&pts))) =>
            {
                (Vec::new(), 0)
            }
            _ => return Ok(bad("The file cannot be read from the middle.")?),
        };
        Ok(Self::new(
            Container::Sequence { header, data: start..file.size() },
            source,
            &packets,
            false,
        )?)
    }

    fn new(
        container: Container,
        source: &Source,
        packets: &Packets,
        is_estimated: bool,
    ) -> Result<Self, BadVideo> {
        let entries = |stream: &Stream| {
            let origin = stream.time_base.ticks(source.origin_s).clamp(-END, END);
            (stream.index, Entries::new(packets.of(stream.index), origin))
        };
        let streams: BTreeMap<_, _> = streams(source).map(entries).collect();
        let is_in_order = |entries: &Entries| match &container {
            Container::Mp4(_) => entries.keys.is_sorted(),
            Container::Sequence { data, .. } => {
                let is_inside = entries.positions.last().is_none_or(|last| data.contains(last));
                entries.keys.is_sorted() && entries.positions.is_sorted() && is_inside
            }
        };
        match streams.values().all(is_in_order) && streams.values().any(|one| !one.keys.is_empty())
        {
            true => Ok(Self { container, streams, is_estimated }),
            false => bad("The index of the file is not in order."),
        }
    }

    /// Trims the source, and moves these packets to its new timeline.
    ///
    /// # Errors
    /// Nothing would be left.
    pub fn apply_trim(&mut self, source: &mut Source, edits: &Edits) -> Result<(), BadVideo> {
        let video_track = source.video_track.as_ref().map(|video_track| video_track.stream);
        let known = video_track.iter().filter(|_| edits.has_trim() && !self.is_estimated);
        let shown_s = known.flat_map(|stream| {
            self.entries(stream).shown.iter().map(|time| stream.time_base.seconds(*time))
        });
        source.apply_trim(edits, &Vec::from_iter(shown_s))?;
        let Some(trim) = source.trim else { return Ok(()) };
        for stream in streams(source) {
            let Some(entries) = self.streams.get_mut(&stream.index) else { continue };
            let margin_s = if Some(*stream) == video_track { 0.0 } else { DECODER_MARGIN_S };
            let end = stream.time_base.ticks(trim.frames_s().end + margin_s);
            entries.shift(stream.time_base.ticks(trim.start_s));
            entries.end = entries.end.min(end);
        }
        Ok(())
    }

    pub(crate) fn entries(&self, stream: &Stream) -> &Entries {
        &self.streams[&stream.index]
    }

    /// The slice with these packets of each stream. For each stream it also returns how ffmpeg
    /// selects it there, and what moves its time stamps to the timeline.
    pub(crate) fn slice(
        &self,
        wanted: &[(Stream, Range<usize>)],
    ) -> (Slice, Vec<(String, Timestamp)>) {
        let place = |(stream, packets): &(Stream, Range<usize>)| {
            let entries = self.entries(stream);
            let start = match &self.container {
                Container::Mp4(movie) => {
                    let track = movie.tracks.iter().find(|track| Some(track.id) == stream.id);
                    let samples = track.map_or(&[][..], |track| &track.samples);
                    let skipped =
                        samples.get(packets.start).map_or(0, |first| first.dts - samples[0].dts);
                    entries.edit + skipped
                }
                Container::Sequence { .. } => 0,
            };
            // The order of the streams can depend on where a file begins.
            let specifier = stream.id.map_or(stream.index.to_string(), |id| format!("i:{id}"));
            (specifier, stream.time_base.at(start - entries.origin))
        };
        let slice = match &self.container {
            Container::Mp4(movie) => {
                let tracks = wanted
                    .iter()
                    .filter_map(|(stream, packets)| Some((stream.id?, packets.clone())));
                movie.slice(&tracks.collect::<Vec<_>>())
            }
            Container::Sequence { header, data } => {
                let spare = if header.is_empty() { SPARE_PACKETS } else { 0 };
                let ranges =
                    wanted.iter().map(|(stream, packets)| self.bytes(stream, packets, spare, data));
                let all =
                    ranges.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end));
                Slice { header: header.clone(), ranges: all.into_iter().collect() }
            }
        };
        (slice, wanted.iter().map(place).collect())
    }

    /// Where these packets and `spare` more are in a sequence; there is at least one.
    fn bytes(
        &self,
        stream: &Stream,
        packets: &Range<usize>,
        spare: usize,
        data: &Range<u64>,
    ) -> Range<u64> {
        let positions = &self.entries(stream).positions;
        let last = positions[(packets.end - 1 + spare).min(positions.len() - 1)];
        let next =
            |all: &Vec<u64>| all.get(all.partition_point(|position| *position <= last)).copied();
        let after = self.streams.values().filter_map(|entries| next(&entries.positions)).min();
        let start = if packets.start == 0 { data.start } else { positions[packets.start] };
        let rest =
            if spare > 0 && packets.end + spare > positions.len() { LAST_PACKET_BYTES } else { 0 };
        start..after.map_or(data.end, |after| data.end.min(after + rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clusters_whose_subtitles_are_known_to_have_ended_are_skipped() {
        let subtitle = |time: i64, duration| CuePoint { time, duration, position: time as u64 };
        for (subtitles, skipped) in [
            (vec![subtitle(12, Some(3))], 3),
            (vec![subtitle(12, Some(20)), subtitle(13, Some(1))], 1),
            (vec![subtitle(12, None)], 1),
            (vec![], 0),
        ] {
            let mut keyframes = [0, 10, 20, 30].map(|time| Packet {
                pts: Some(time),
                position: Some(time as u64),
                ..Packet::default()
            });
            extend_over_subtitles(&mut keyframes, &subtitles);
            assert_eq!(Entries::new(&keyframes, 0).count_ended(25), skipped);
        }
    }
}
