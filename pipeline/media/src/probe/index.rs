//! Maps times to packets, and packets to the bytes of the source that a task must download.
//!
//! A task reads a [`Slice`], a small file that consists of a header and those bytes. It therefore
//! never seeks, and its input does not grow with the size of the source.
//!
//! | container | the index comes from | the header of a slice is |
//! |---|---|---|
//! | MP4, QuickTime | the sample tables or fragments | a new `moov` with only its samples |
//! | Matroska, WebM | the cues, or all packets of a local file | that of the source |
//! | MXF OP1a | the index table | a new index, before the metadata of the source |
//! | FLV | all packets | that of the source |
//! | MPEG-TS, MPEG-PS | all packets | empty |

use std::collections::BTreeMap;
use std::ops::Range;

use super::ffprobe::{Header, Packets};
use super::timeline::FileTimeline;
use super::wrap;
use crate::container::matroska::Matroska;
use crate::container::mp4::{Movie, Track};
use crate::container::mxf::Mxf;
use crate::container::{Packet, ReadAt, Slice};
use crate::error::{BadVideo, MediaError, bad};
use crate::model::edits::Edits;
use crate::model::source::{Source, Stream};
use crate::model::time::Timestamp;

/// This number of ticks is later than every real timestamp.
pub(crate) const END: i64 = 1 << 60;
const MAX_FLV_HEADER_BYTES: u64 = 8 << 20;
/// MPEG slices get extra packets, because a frame's end can be stored with the frames after it.
const SPARE_PACKETS: usize = 2;
/// No spare packets follow the last packet of a stream, so this many bytes are added instead.
const LAST_PACKET_BYTES: u64 = 8 << 20;
/// Audio and subtitles are read this far beyond the end of a trim.
const DECODER_MARGIN_S: f64 = 1.0;

/// The times and positions of a source's packets.
#[derive(Clone)]
pub struct Index {
    layout: Layout,
    /// The key is the stream index.
    tables: BTreeMap<usize, PacketTable>,
    /// Only Matroska's cues are known, so a chunk may start between two frames, and a slice may
    /// lack some of its audio.
    pub(crate) is_estimated: bool,
}

/// How a container is sliced.
#[derive(Clone)]
pub(super) enum Layout {
    Mp4(Movie),
    Mxf(Mxf),
    /// The packets lie in the byte range `data`, and `header` with any run of them is a valid file.
    Sequential {
        header: Vec<u8>,
        data: Range<u64>,
    },
}

/// How a stream of the source appears in a slice.
pub(crate) struct SliceStream {
    /// The ffmpeg stream specifier that selects it.
    pub specifier: String,
    /// Adding this to a timestamp in the slice gives the time on the timeline.
    pub shift: Timestamp,
}

/// The beginning of an MPEG slice. The default is that of the source.
#[derive(Default)]
struct MpegStart {
    position: u64,
    /// Adding this to a timestamp in the slice gives that in the source.
    wrap_offset: i64,
}

impl Index {
    /// Builds the index from ffprobe's list of all packets of a local file.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if its format or timestamps do not allow slicing. The
    /// message then completes the sentence "The video is not split because".
    pub fn from_packets(
        file: &mut dyn ReadAt,
        header: &Header,
        mut packets: Packets,
        source: &Source,
    ) -> Result<Self, MediaError> {
        if source.has_sections {
            return Err(BadVideo("it consists of several recordings".into()).into());
        }
        let timeline = FileTimeline::new(header, &packets);
        if source.streams().any(|stream| timeline.has_discontinuity(stream.index)) {
            return Err(BadVideo("its timestamps jump".into()).into());
        }

        let is_mpeg = matches!(source.container.as_str(), "mpegts" | "mpeg");
        let layout = if let Some(matroska) = Matroska::read(file)? {
            snap_to_clusters(&mut packets, &matroska.locate_clusters(file)?);
            let header = matroska.read_header(file)?;
            Layout::Sequential { header, data: matroska.first_cluster..file.size() }
        } else if source.container == "flv" {
            read_flv_layout(file, &packets)?
        } else if is_mpeg {
            Layout::Sequential { header: Vec::new(), data: 0..file.size() }
        } else {
            return Err(BadVideo("it has no index by which vp can split it".into()).into());
        };
        Ok(Self::new(layout, source, &packets)?)
    }

    pub(super) fn new(
        layout: Layout,
        source: &Source,
        packets: &Packets,
    ) -> Result<Self, BadVideo> {
        let mut tables = BTreeMap::new();
        for stream in source.streams() {
            let origin = stream.time_base.ticks(source.origin_s).clamp(-END, END);
            tables.insert(stream.index, PacketTable::new(packets.get(stream.index), origin));
        }

        let is_ordered = tables.values().all(|table| table.is_ordered(&layout));
        let has_keyframes = tables.values().any(|table| !table.keyframes.is_empty());
        if !is_ordered || !has_keyframes {
            return bad("its index is not in order");
        }
        Ok(Self { layout, tables, is_estimated: false })
    }

    /// Trims the source, and moves the index to the new timeline.
    ///
    /// # Errors
    /// Fails if nothing would be left.
    pub fn apply_trim(&mut self, source: &mut Source, edits: &Edits) -> Result<(), BadVideo> {
        let video_stream = source.video_track.as_ref().map(|track| track.stream);
        let frame_times_s = match video_stream {
            Some(stream) if edits.has_trim() && !self.is_estimated => {
                let times = &self.packet_table(&stream).presentation_times;
                times.iter().map(|&time| stream.time_base.seconds(time)).collect()
            }
            _ => Vec::new(),
        };
        source.apply_trim(edits, &frame_times_s)?;

        let Some(trim) = source.trim else { return Ok(()) };
        for stream in source.streams() {
            let Some(table) = self.tables.get_mut(&stream.index) else { continue };
            let margin_s = if Some(*stream) == video_stream { 0.0 } else { DECODER_MARGIN_S };
            table.move_origin(stream.time_base.ticks(trim.start_s));
            table.end = table.end.min(stream.time_base.ticks(trim.frames_s().end + margin_s));
        }
        Ok(())
    }

    pub(crate) fn packet_table(&self, stream: &Stream) -> &PacketTable {
        &self.tables[&stream.index]
    }

    /// Returns a stream's samples and format, if the file is an MP4.
    pub(crate) fn find_mp4_track(&self, stream: &Stream) -> Option<&Track> {
        let Layout::Mp4(movie) = &self.layout else { return None };
        movie.find_track(stream.id?).filter(|track| track.time_base == stream.time_base)
    }

    /// Builds the slice that holds a non-empty range of packets from each of some streams. It also
    /// returns how these streams appear in the slice, in the same order.
    pub(crate) fn slice(&self, selection: &[(Stream, Range<usize>)]) -> (Slice, Vec<SliceStream>) {
        let mut wrap_offset = 0;
        let slice = match &self.layout {
            Layout::Mp4(movie) => {
                let sample_ranges = selection
                    .iter()
                    .filter_map(|(stream, packets)| Some((stream.id?, packets.clone())));
                movie.slice(sample_ranges)
            }
            // A chunk has the video or the audio, and all audio streams have the same packets.
            Layout::Mxf(mxf) => {
                let (stream, packets) = &selection[0];
                let positions = &self.packet_table(stream).positions;
                mxf.slice(positions[packets.start], positions.get(packets.end).copied())
            }
            Layout::Sequential { header, data } => {
                let is_mpeg = header.is_empty();
                let spare_packets = if is_mpeg { SPARE_PACKETS } else { 0 };
                let mut byte_range = selection
                    .iter()
                    .map(|(stream, packets)| self.locate(stream, packets, spare_packets, data))
                    .reduce(|left, right| left.start.min(right.start)..left.end.max(right.end));
                if is_mpeg && let Some(range) = &mut byte_range {
                    let start = self.choose_mpeg_start(selection);
                    range.start = start.position;
                    wrap_offset = start.wrap_offset;
                }
                Slice { header: header.clone(), ranges: byte_range.into_iter().collect() }
            }
        };
        let streams = selection
            .iter()
            .map(|(stream, packets)| self.describe_slice_stream(stream, packets.start, wrap_offset))
            .collect();
        (slice, streams)
    }

    /// Chooses where an MPEG slice begins. That is earlier than its packets if its timestamps would
    /// otherwise be unpredictable.
    fn choose_mpeg_start(&self, selection: &[(Stream, Range<usize>)]) -> MpegStart {
        let source_start = self.tables.values().map(|table| table.first_dts).min();
        let source_start = source_start.unwrap_or_default();

        let starts = selection.iter().map(|(stream, packets)| {
            let table = self.packet_table(stream);
            let timestamp = |packet: usize| table.earliest_times[packet] + table.origin;
            let count = table.keyframes.partition_point(|key| key.packet < packets.start);
            let earlier_keyframes = table.keyframes[..count].iter().rev().map(|key| key.packet);

            let mut candidates = std::iter::once(packets.start).chain(earlier_keyframes);
            match candidates.find(|packet| !wrap::is_ambiguous(timestamp(*packet), source_start)) {
                None | Some(0) => MpegStart::default(),
                Some(packet) => MpegStart {
                    position: table.positions[packet],
                    wrap_offset: wrap::find_offset(timestamp(packet)),
                },
            }
        });
        starts.min_by_key(|start| start.position).unwrap_or_default()
    }

    fn describe_slice_stream(
        &self,
        stream: &Stream,
        first_packet: usize,
        wrap_offset: i64,
    ) -> SliceStream {
        let table = self.packet_table(stream);
        // Slices of MP4 and MXF restart at 0, whereas others keep the timestamps of the source.
        let slice_origin = match &self.layout {
            Layout::Mp4(movie) => {
                let track = stream.id.and_then(|id| movie.find_track(id));
                let samples = track.map(|track| track.samples.as_slice()).unwrap_or_default();
                let skipped_ticks =
                    samples.get(first_packet).map_or(0, |first| first.dts - samples[0].dts);
                table.first_dts + skipped_ticks
            }
            Layout::Sequential { .. } => wrap_offset,
            // The frames are counted from the keyframe, because the decoder drops those before it.
            Layout::Mxf(mxf) if mxf.lacks_frame_order => {
                let keyframe = table.keyframes.iter().find(|key| key.packet >= first_packet);
                table.origin + keyframe.map_or(0, |keyframe| keyframe.time)
            }
            Layout::Mxf(_) => table.origin + table.earliest_times[first_packet],
        };

        // The id is preferred, because the order of streams can depend on where a slice starts.
        let specifier = match stream.id {
            Some(id) => format!("i:{id}"),
            None => stream.index.to_string(),
        };
        SliceStream { specifier, shift: stream.time_base.at(slice_origin - table.origin) }
    }

    /// Returns the byte range of a sequential file that holds `packets` and `spare_packets` more.
    fn locate(
        &self,
        stream: &Stream,
        packets: &Range<usize>,
        spare_packets: usize,
        data: &Range<u64>,
    ) -> Range<u64> {
        let positions = &self.packet_table(stream).positions;
        let start = if packets.start == 0 { data.start } else { positions[packets.start] };

        // Packet sizes are unknown, so the range ends where the next packet of any stream starts.
        let end_packet = packets.end + spare_packets;
        let last_position = positions[end_packet.min(positions.len()) - 1];
        let next_position =
            self.tables.values().filter_map(|table| table.find_position_after(last_position)).min();
        let Some(mut end) = next_position else { return start..data.end };

        if spare_packets > 0 && end_packet > positions.len() {
            end += LAST_PACKET_BYTES;
        }
        start..end.min(data.end)
    }
}

/// Gives each packet the position of its cluster, because Matroska can be cut only there.
fn snap_to_clusters(packets: &mut Packets, clusters: &[u64]) {
    for packet in packets.by_stream.values_mut().flatten() {
        if let Some(position) = packet.position {
            let next_cluster = clusters.partition_point(|&cluster| cluster <= position);
            packet.position = Some(clusters[next_cluster.saturating_sub(1)]);
        }
    }
}

/// Takes everything before the first packet as the header.
fn read_flv_layout(file: &mut dyn ReadAt, packets: &Packets) -> Result<Layout, MediaError> {
    let positions = packets.by_stream.values().flatten().filter_map(|packet| packet.position);
    let data_start = positions.min().unwrap_or_default();
    let header = file.read(0..data_start.min(file.size()).min(MAX_FLV_HEADER_BYTES))?;
    Ok(Layout::Sequential { header, data: data_start..file.size() })
}

#[derive(Clone, Copy)]
pub(crate) struct Keyframe {
    pub time: i64,
    /// The index of its packet in decode order.
    pub packet: usize,
}

/// The packets of one stream. Times are on the timeline, in the stream's time base.
#[derive(Clone)]
pub(crate) struct PacketTable {
    /// The timestamp in the file that is 0 on the timeline.
    origin: i64,
    /// The DTS of the first packet, as a timestamp in the file with any edit list applied.
    first_dts: i64,
    /// For each packet, the earliest time among it and all later packets. Unlike the PTS, these
    /// times are sorted even with B-frames, which allows a binary search.
    earliest_times: Vec<i64>,
    /// When each packet ends. These times are not sorted, because subtitles can overlap.
    end_times: Vec<i64>,
    /// The byte offset of each packet, or that of the previous one if it is unknown.
    positions: Vec<u64>,
    pub keyframes: Vec<Keyframe>,
    /// The times of all visible packets, in ascending order.
    pub presentation_times: Vec<i64>,
    /// An edit list or a trim hides the packets from this time on.
    pub end: i64,
}

impl PacketTable {
    pub(super) fn new(packets: &[Packet], origin: i64) -> Self {
        let to_time = |packet: &Packet| Some(packet.pts? - origin);

        let mut presentation_times: Vec<i64> =
            packets.iter().filter(|packet| !packet.is_hidden).filter_map(to_time).collect();
        presentation_times.sort_unstable();

        let hidden_times = packets.iter().filter(|packet| packet.is_hidden).filter_map(to_time);
        let end = hidden_times.filter(|time| Some(time) > presentation_times.last()).min();

        let keyframes = packets
            .iter()
            .enumerate()
            .filter(|(_, packet)| packet.is_keyframe && packet.position.is_some())
            .filter_map(|(index, packet)| Some(Keyframe { time: to_time(packet)?, packet: index }))
            .collect();
        let end_times = packets
            .iter()
            .map(|packet| to_time(packet).map_or(-END, |start| start + packet.duration))
            .collect();

        Self {
            origin,
            first_dts: packets.first().and_then(|packet| packet.dts).unwrap_or_default(),
            earliest_times: list_earliest_times(packets, origin),
            end_times,
            positions: list_positions(packets),
            keyframes,
            presentation_times,
            end: end.unwrap_or(END),
        }
    }

    /// Counts the packets before the first one that has not yet ended at `time`.
    pub fn count_ended(&self, time: i64) -> usize {
        self.end_times.iter().take_while(|&&end| end <= time).count()
    }

    /// Counts the packets that must be read to get all that are presented at or before `time`.
    pub fn count_until(&self, time: i64) -> usize {
        self.earliest_times.partition_point(|&earliest| earliest <= time)
    }

    /// Measures the file between the keyframes that enclose `ticks`. Returns 0 without two of them.
    pub fn measure_bytes_per_tick(&self, ticks: &Range<i64>) -> f64 {
        let Some(last_index) = self.keyframes.len().checked_sub(1).filter(|index| *index > 0)
        else {
            return 0.0;
        };
        let count_until = |time| self.keyframes.partition_point(|key| key.time <= time);
        let first = count_until(ticks.start).saturating_sub(1).min(last_index - 1);
        let last = count_until(ticks.end - 1).clamp(first + 1, last_index);

        let [first, last] = [first, last].map(|index| self.keyframes[index]);
        let bytes = self.positions[last.packet].saturating_sub(self.positions[first.packet]);
        bytes as f64 / (last.time - first.time).max(1) as f64
    }

    fn find_position_after(&self, offset: u64) -> Option<u64> {
        let next = self.positions.partition_point(|&position| position <= offset);
        self.positions.get(next).copied()
    }

    fn is_ordered(&self, layout: &Layout) -> bool {
        let has_valid_positions = match layout {
            Layout::Mp4(_) | Layout::Mxf(_) => true,
            Layout::Sequential { data, .. } => {
                self.positions.is_sorted()
                    && self.positions.last().is_none_or(|last| data.contains(last))
            }
        };
        has_valid_positions && self.keyframes.is_sorted_by_key(|keyframe| keyframe.time)
    }

    /// Shifts all times so that `new_origin` becomes 0.
    fn move_origin(&mut self, new_origin: i64) {
        let lists = [&mut self.earliest_times, &mut self.end_times, &mut self.presentation_times];
        for time in lists.into_iter().flatten() {
            *time -= new_origin;
        }
        for keyframe in &mut self.keyframes {
            keyframe.time -= new_origin;
        }
        self.end -= new_origin;
        self.origin += new_origin;
    }
}

fn list_earliest_times(packets: &[Packet], origin: i64) -> Vec<i64> {
    let mut times = Vec::with_capacity(packets.len());
    let mut earliest = END;
    for packet in packets.iter().rev() {
        if let Some(timestamp) = packet.pts.or(packet.dts) {
            earliest = earliest.min(timestamp - origin);
        }
        times.push(earliest);
    }
    times.reverse();
    times
}

fn list_positions(packets: &[Packet]) -> Vec<u64> {
    let mut positions = Vec::with_capacity(packets.len());
    let mut position = 0;
    for packet in packets {
        position = packet.position.unwrap_or(position);
        positions.push(position);
    }
    positions
}
