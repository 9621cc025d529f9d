//! Reads what ffprobe prints, and describes the source. If the file is unusable, the error says
//! why.

use std::collections::BTreeMap;

use isolang::Language;
use num_rational::Rational64;
use serde::Deserialize;
use serde_json::Value;

use crate::model::source::{
    AudioTrack, Chapter, Colours, Label, Mapping, Matrix, Projection, Size, Source, Stream,
    Subtitles, Timing, Transfer, VideoTrack,
};
use crate::model::time::{TimeBase, float, parse_ratio};
use crate::probe::duration::{JOINED, Timeline};
use crate::{BadVideo, bad};

const TEXT_SUBTITLES: &[&str] =
    &["ass", "ssa", "subrip", "srt", "webvtt", "mov_text", "text", "microdvd", "subviewer"];
/// With these codecs, the header may lack the field order.
const MAYBE_INTERLACED: &[&str] =
    &["mpeg2video", "mpeg4", "dvvideo", "vc1", "wmv3", "mjpeg", "prores", "dnxhd", "h264"];
/// A higher frame rate in a header is only the stream's time base.
const MAX_RATE: i64 = 1000;
/// How far a frame may be from its place at a constant rate. Some containers count milliseconds.
pub(crate) const ROUNDING_S: f64 = 0.0015;
/// Of each kind. Every audio track needs an encoder.
const MAX_TRACKS: usize = 64;
const MAX_CHAPTERS: usize = 1000;
const MAX_TITLE_CHARACTERS: usize = 200;

/// What [`crate::encode::command::header`] prints.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Header {
    pub(crate) streams: Vec<StreamHeader>,
    pub(crate) format: Format,
    chapters: Vec<ChapterHeader>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Format {
    pub format_name: String,
    pub start_time: String,
    pub duration: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ChapterHeader {
    start_time: String,
    tags: BTreeMap<String, String>,
}

/// A text is empty if ffprobe does not know it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamHeader {
    pub index: usize,
    id: String,
    pub codec_type: String,
    codec_name: String,
    codec_tag_string: String,
    time_base: String,
    pub duration: String,
    start_time: String,
    pub duration_ts: i64,
    pub nb_frames: String,
    width: u32,
    height: u32,
    pix_fmt: String,
    sample_aspect_ratio: String,
    field_order: String,
    color_range: String,
    color_space: String,
    color_primaries: String,
    color_transfer: String,
    r_frame_rate: String,
    avg_frame_rate: String,
    pub channels: u32,
    pub sample_rate: String,
    sample_fmt: String,
    disposition: BTreeMap<String, i64>,
    tags: BTreeMap<String, String>,
    side_data_list: Vec<Value>,
}

/// Times are ticks of its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    pub pts: Option<i64>,
    pub dts: Option<i64>,
    /// 0 if unknown.
    pub duration: i64,
    /// In the file, bytes.
    pub position: Option<u64>,
    pub is_key: bool,
    /// An edit list hides it.
    pub is_hidden: bool,
}

/// The packets of each stream in decoding order, by the index of the stream.
#[derive(Clone, Debug, Default)]
pub struct Packets(pub(crate) BTreeMap<usize, Vec<Packet>>);

impl Packets {
    /// Adds a line that [`crate::encode::command::packets`] prints.
    pub fn add_line(&mut self, line: &str) {
        let fields: Vec<&str> = line.split(',').collect();
        let [stream, pts, dts, duration, position, flags, ..] = fields[..] else { return };
        let Ok(stream) = stream.parse() else { return };
        // With this limit no sum of a few time stamps overflows.
        let ticks = |text: &str| text.parse::<i64>().ok().filter(|at| at.unsigned_abs() < 1 << 56);
        self.0.entry(stream).or_default().push(Packet {
            pts: ticks(pts),
            dts: ticks(dts),
            duration: ticks(duration).unwrap_or_default(),
            position: position.parse().ok(),
            is_key: flags.starts_with('K'),
            is_hidden: flags.contains('D'),
        });
    }

    pub(crate) fn of(&self, stream: usize) -> &[Packet] {
        self.0.get(&stream).map_or(&[], Vec::as_slice)
    }
}

impl Header {
    /// `errors`: what ffprobe has logged. `is_mp4`: the file begins like one.
    ///
    /// # Errors
    /// The file is no video.
    pub fn parse(json: &str, errors: &str, is_mp4: bool) -> Result<Self, BadVideo> {
        // Through `Value`, which allows a key twice.
        let value = serde_json::from_str::<Value>(json).unwrap_or_default();
        let header: Self = serde_json::from_value(value).unwrap_or_default();
        let format = &header.format.format_name;
        // ffprobe also reports this for other files that are named like an MP4.
        if header.streams.is_empty() && errors.contains("moov atom not found") && is_mp4 {
            bad("The file is an MP4 whose index is missing: it was cut off before its end, or its \
                 recording was not finished.")
        } else if header.streams.is_empty() {
            bad("The file is not a video that can be read: its content is of no known video \
                 format, is encrypted, or is damaged at its beginning.")
        } else if format.ends_with("_pipe") || format == "image2" {
            bad("The file is a picture, not a video.")
        } else {
            Ok(header)
        }
    }

    pub(crate) fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = &StreamHeader> {
        self.streams.iter().filter(move |stream| stream.codec_type == kind)
    }

    /// See [`Source::first_stream`].
    fn first_stream(&self) -> Option<usize> {
        let known = self.streams.iter().filter(|one| one.has_frames() || one.channels > 0);
        let starts = known.filter_map(|one| Some((one.start_time.parse::<f64>().ok()?, one.index)));
        let (_, index) = starts.min_by(|one, other| one.0.total_cmp(&other.0))?;
        JOINED.contains(&&*self.format.format_name).then_some(index)
    }

    /// The stream that a player shows. The cover of a song counts if there is no other.
    fn video(&self) -> Result<Option<&StreamHeader>, BadVideo> {
        let rank =
            |one: &&StreamHeader| (one.is("attached_pic"), !one.has_frames(), !one.is("default"));
        match self.of_kind("video").min_by_key(rank) {
            Some(stream) if stream.has_frames() => Ok(Some(stream)),
            Some(stream) if stream.is("attached_pic") => Ok(None),
            Some(stream) if matches!(stream.codec_name.as_str(), "" | "unknown") => bad(format!(
                "The video's codec is not supported ({}): export it as H.264 or H.265.",
                stream.codec_tag_string
            )),
            Some(_) => {
                bad("The video holds no picture that can be decoded: it is damaged or empty.")
            }
            None => Ok(None),
        }
    }
}

/// No codec compresses audio in shorter packets. Those of TrueHD have 0.83 ms.
const MIN_PACKET_S: f64 = 0.0005;

/// Describes a file of which all packets are known.
///
/// # Errors
/// It has nothing that can be transcoded.
pub fn describe(header: &Header, packets: &Packets) -> Result<Source, BadVideo> {
    let timeline = Timeline::new(header, packets);
    timeline.check_audio_gaps(header)?;
    let origin_s = header.format.start_time.parse().unwrap_or(0.0);
    let length_s = timeline.length_s(header);
    // The origin as a whole number of the stream's ticks, so that tasks can subtract it exactly.
    let origin_of = |base: TimeBase| base.seconds(base.ticks(origin_s));
    let audio_track = |stream: &StreamHeader| {
        let (start_s, end_s) = timeline.extent_s(stream.index).unwrap_or((origin_s, origin_s));
        let origin_s = origin_of(stream.time_base());
        let is_compressed = !stream.codec_name.starts_with("pcm");
        let packets = Vec::from_iter(packets.of(stream.index).iter().filter(|it| !it.is_hidden));
        let last_s = packets.last().map_or(0.0, |last| stream.time_base().seconds(last.duration));
        let step_s = (end_s - last_s - start_s) / packets.len() as f64;
        let is_too_dense = packets.len() > 2 && step_s > 0.0 && step_s < MIN_PACKET_S;
        AudioTrack {
            stream: stream.stream(),
            label: stream.label(),
            codec: stream.codec_name.clone(),
            channels: stream.channels,
            sample_rate: stream.sample_rate.parse().ok().filter(|rate| *rate > 0).unwrap_or(48_000),
            start_s: start_s - origin_s,
            end_s: end_s - origin_s,
            has_overlapping_packets: is_compressed && is_too_dense,
        }
    };
    let audio_streams = || header.of_kind("audio").filter(|one| one.channels > 0);
    // Without a decoder, a stream has no sample format.
    let audible = audio_streams().filter(|one| !one.sample_fmt.is_empty());
    let mut audio_tracks: Vec<AudioTrack> = audible.take(MAX_TRACKS).map(audio_track).collect();
    audio_tracks.sort_by_key(|audio_track| !audio_track.label.is_default);
    let mut video_track = None;
    if let Some(stream) = header.video()? {
        let mut timing = stream.timing(packets.of(stream.index), &timeline)?;
        timing.start_s = (timing.start_s - origin_of(stream.time_base())).max(0.0);
        if stream.is("attached_pic") {
            timing.start_s = 0.0;
        }
        if timing.frames == 1 && !audio_tracks.is_empty() {
            // A song with one picture, which is shown until the song ends.
            timing.duration_s = timing.duration_s.max(length_s);
            (timing.last_frame_s, timing.longest_frame_s) = (timing.duration_s, timing.duration_s);
        }
        video_track = Some(stream.video_track(timing));
    } else if audio_tracks.is_empty() {
        return bad("The file holds neither pictures nor audio that can be decoded.");
    }
    let is_text = |stream: &&StreamHeader| TEXT_SUBTITLES.contains(&&*stream.codec_name);
    let texts = header.of_kind("subtitle").filter(is_text);
    let text = |stream: &StreamHeader| Subtitles { stream: stream.stream(), label: stream.label() };
    let chapter = |chapter: &ChapterHeader| {
        // The origin is negative if audio has priming samples. A chapter at 0 stays there.
        let start_s = Some(chapter.start_time.parse().unwrap_or(0.0)).filter(|at| *at > 0.0);
        Chapter {
            start_s: start_s.map_or(0.0, |at| (at - origin_s).max(0.0)),
            title: tag(&chapter.tags, "title").unwrap_or_default(),
        }
    };
    let mut chapters: Vec<Chapter> =
        header.chapters.iter().take(MAX_CHAPTERS).map(chapter).collect();
    chapters.sort_by(|one, other| one.start_s.total_cmp(&other.start_s));
    Ok(Source {
        container: header.format.format_name.clone(),
        origin_s,
        first_stream: header.first_stream(),
        video_track,
        audio_tracks,
        subtitles: texts.take(MAX_TRACKS).map(text).collect(),
        chapters,
        length_s,
        has_other_subtitles: header.of_kind("subtitle").any(|one| !is_text(&one)),
        has_other_audio_tracks: audio_streams().any(|one| one.sample_fmt.is_empty()),
        warnings: Vec::new(),
        trim: None,
    })
}

/// When each frame of a source from [`describe`] is shown, sorted. Empty without time stamps.
pub fn frame_times(header: &Header, packets: &Packets, source: &Source) -> Vec<f64> {
    let Some(VideoTrack { stream, .. }) = &source.video_track else { return Vec::new() };
    let shown: Vec<&Packet> =
        packets.of(stream.index).iter().filter(|one| !one.is_hidden).collect();
    let frames = Timeline::new(header, packets).frames(stream.time_base, &shown);
    let origin_s = stream.time_base.seconds(stream.time_base.ticks(source.origin_s));
    frames.into_iter().flatten().map(|(time_s, _)| time_s - origin_s).collect()
}

/// A sentence for the user if a part of the file is missing. `errors`: what ffprobe has logged
/// while it read the packets. `is_shortened`: an incomplete end was removed before.
pub fn truncation(
    header: &Header,
    packets: &Packets,
    errors: &str,
    is_shortened: bool,
) -> Option<String> {
    let ends_early = ["partial file", "File ended prematurely"].iter().any(|w| errors.contains(w));
    Timeline::new(header, packets).truncation(header, ends_early || is_shortened)
}

/// A tag as one line of limited length.
fn tag(tags: &BTreeMap<String, String>, name: &str) -> Option<String> {
    let (_, value) = tags.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    let line = value.replace(char::is_control, " ");
    Some(line.trim().chars().take(MAX_TITLE_CHARACTERS).collect())
        .filter(|text: &String| !text.is_empty())
}

impl StreamHeader {
    fn is(&self, disposition: &str) -> bool {
        self.disposition.get(disposition) == Some(&1)
    }

    fn has_frames(&self) -> bool {
        self.width > 0 && self.height > 0 && !self.pix_fmt.is_empty()
    }

    pub(crate) fn time_base(&self) -> TimeBase {
        TimeBase(parse_ratio(&self.time_base).unwrap_or(1.into()))
    }

    pub(crate) fn stream(&self) -> Stream {
        let id = self.id.strip_prefix("0x").and_then(|hex| u32::from_str_radix(hex, 16).ok());
        Stream { index: self.index, id, time_base: self.time_base() }
    }

    fn label(&self) -> Label {
        let language = tag(&self.tags, "language").and_then(|tag| {
            let code = tag.split('-').next()?.to_ascii_lowercase();
            let code =
                Language::from_639_1(&code).map_or(code, |known| known.to_639_3().to_owned());
            let is_code = code.len() == 3 && code.bytes().all(|byte| byte.is_ascii_lowercase());
            (is_code && code != "und").then_some(code)
        });
        Label {
            language,
            // ffprobe calls the title of an MP4's track `name`.
            title: tag(&self.tags, "title").or_else(|| tag(&self.tags, "name")),
            is_default: self.is("default"),
            is_forced: self.is("forced"),
        }
    }

    fn side_data(&self, kind: &str) -> Option<&Value> {
        self.side_data_list.iter().find(|data| data["side_data_type"] == kind)
    }

    fn video_track(&self, timing: Timing) -> VideoTrack {
        let mut size = Size { width: self.width, height: self.height };
        let mut pixel_aspect = parse_ratio(&self.sample_aspect_ratio).unwrap_or(1.into());
        let turn = self.side_data("Display Matrix").and_then(|data| data["rotation"].as_f64());
        if turn.is_some_and(|degrees| (degrees / 90.0).round() % 2.0 != 0.0) {
            size = Size { width: self.height, height: self.width };
            pixel_aspect = pixel_aspect.recip();
        }
        let may_be_interlaced = match self.field_order.as_str() {
            "" | "unknown" => MAYBE_INTERLACED.contains(&&*self.codec_name),
            // Broadcasts and DVDs often begin with a progressive logo.
            order => order != "progressive" || self.codec_name == "mpeg2video",
        };
        let stereo_mode = match self.side_data("Stereo 3D").and_then(|data| data["type"].as_str()) {
            Some("top and bottom") => Some(1),
            Some("side by side") => Some(2),
            _ => None,
        };
        let stream = self.stream();
        let colours = self.colours(size);
        let projection = self.projection();
        VideoTrack {
            stream,
            size,
            pixel_aspect,
            is_turned: turn.is_some(),
            colours,
            may_be_interlaced,
            timing,
            projection,
            stereo_mode,
        }
    }

    fn colours(&self, size: Size) -> Colours {
        let assumed = Matrix::assumed(size);
        let named = Matrix::ALL.into_iter().find(|matrix| matrix.names()[0] == self.color_space);
        Colours {
            is_rgb: self.color_space == "gbr"
                || ["rgb", "bgr", "gbr", "pal8"].iter().any(|name| self.pix_fmt.contains(name)),
            is_full_range: self.color_range == "pc" || self.pix_fmt.starts_with("yuvj"),
            matrix: named.unwrap_or(assumed),
            primaries: match self.color_primaries.as_str() {
                "" | "unknown" | "unspecified" | "reserved" => assumed.names()[0].to_owned(),
                name => name.to_owned(),
            },
            transfer: match self.color_transfer.as_str() {
                "smpte2084" => Transfer::Pq,
                "arib-std-b67" => Transfer::Hlg,
                _ => Transfer::Sdr,
            },
        }
    }

    fn projection(&self) -> Option<Projection> {
        let data = self.side_data("Spherical Mapping")?;
        let number = |name: &str| data[name].as_f64().unwrap_or(0.0);
        // ffprobe gives the bounds in pixels that are missing from the whole sphere.
        let shares = |names: [&str; 2], shown: u32| {
            let whole = f64::from(shown) + number(names[0]) + number(names[1]);
            names.map(|name| (number(name) / whole * f64::from(u32::MAX)) as u32)
        };
        let [top, bottom] = shares(["bound_top", "bound_bottom"], self.height);
        let [left, right] = shares(["bound_left", "bound_right"], self.width);
        let mapping = match data["projection"].as_str()? {
            "equirectangular" | "tiled equirectangular" => {
                Mapping::Equirectangular { bounds: [top, bottom, left, right] }
            }
            "cubemap" => Mapping::Cubemap { padding: number("padding") as u32 },
            _ => return None,
        };
        Some(Projection { pose: ["yaw", "pitch", "roll"].map(|name| number(name) as i32), mapping })
    }

    /// `start_s` is still a time of the file.
    fn timing(&self, packets: &[Packet], timeline: &Timeline) -> Result<Timing, BadVideo> {
        let base = self.time_base();
        let shown: Vec<&Packet> = packets.iter().filter(|packet| !packet.is_hidden).collect();
        let Some(first) = shown.first() else { return bad("The video holds no frames.") };
        let Some(frames) = timeline.frames(base, &shown) else {
            return Ok(self.raw_timing(shown.len(), base.seconds(first.duration)));
        };
        let rates = [&self.r_frame_rate, &self.avg_frame_rate].map(|text| parse_ratio(text));
        let rates: Vec<_> =
            rates.into_iter().flatten().filter(|rate| *rate <= MAX_RATE.into()).collect();
        Ok(measure_timing(&frames, &rates, timeline.restarts(self.index)))
    }

    /// For a stream without time stamps. `frame_s` is 0 if its frames have no duration either.
    fn raw_timing(&self, frames: usize, frame_s: f64) -> Timing {
        // For H.264, ffmpeg 7 reports the rate of fields.
        let rates = parse_ratio(&self.r_frame_rate).into_iter().flat_map(|rate| [rate, rate / 2]);
        let distance = |rate: &Rational64| (1.0 / float(*rate) - frame_s).abs();
        let rates = rates.filter(|rate| *rate <= MAX_RATE.into());
        let rate = rates.min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(25.into());
        Timing {
            rate,
            is_constant: true,
            frames: frames as u64,
            start_s: 0.0,
            duration_s: frames as f64 / float(rate),
            last_frame_s: 1.0 / float(rate),
            longest_frame_s: 1.0 / float(rate),
            has_stamps: frame_s > 0.0,
        }
    }
}

/// `frames`: time and duration of each, in order; not empty. `rates`: those of the header, the more
/// likely one first. `is_joined`: the file has several recordings, so the distances vary.
fn measure_timing(frames: &[(f64, f64)], rates: &[Rational64], is_joined: bool) -> Timing {
    let count = frames.len();
    let start_s = frames[0].0;
    let span_s = frames[count - 1].0 - start_s;
    let declared_s = frames[count - 1].1;
    let last_frame_s = if declared_s > 0.0 {
        declared_s
    } else if span_s > 0.0 {
        span_s / (count - 1) as f64
    } else {
        1.0 / rates.first().map_or(25.0, |rate| float(*rate))
    };
    let duration_s = span_s + last_frame_s;
    let fits = |rate: &&Rational64| {
        let place_s = |number: usize| start_s + number as f64 / float(**rate);
        frames
            .iter()
            .enumerate()
            .all(|(number, frame)| (frame.0 - place_s(number)).abs() < ROUNDING_S)
    };
    let constant = rates.iter().find(fits).filter(|_| count > 1 && !is_joined);
    let thousandths = (count as f64 / duration_s * 1000.0).round().clamp(1.0, 1e9);
    let distances = frames.windows(2).map(|pair| pair[1].0 - pair[0].0);
    Timing {
        rate: constant.copied().unwrap_or(Rational64::new(thousandths as i64, 1000)),
        is_constant: constant.is_some(),
        frames: count as u64,
        start_s,
        duration_s,
        last_frame_s,
        longest_frame_s: distances.fold(last_frame_s, f64::max),
        has_stamps: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timing(times: &[f64], last_s: f64, rates: &[i64]) -> Timing {
        let frames: Vec<_> = times.iter().map(|time| (*time, last_s)).collect();
        measure_timing(&frames, &Vec::from_iter(rates.iter().map(|rate| (*rate).into())), false)
    }

    #[test]
    fn a_rate_is_constant_when_every_frame_is_where_it_says() {
        let rounded = [0.0, 0.033, 0.067, 0.1];
        assert!(timing(&rounded, 0.0, &[30]).is_constant);
        // Recordings from browsers may declare a rate that they do not keep.
        assert!(!timing(&rounded, 0.0, &[1000, 29]).is_constant);
        assert!(!timing(&[0.0, 0.033, 0.09], 0.0, &[30]).is_constant);
    }

    #[test]
    fn the_last_frame_ends_by_its_duration_else_by_the_average_else_by_the_rate() {
        assert_eq!(timing(&[0.0, 0.5], 0.25, &[25]).duration_s, 0.75);
        assert_eq!(timing(&[0.0, 0.5], 0.0, &[25]).duration_s, 1.0);
        assert_eq!(timing(&[0.0], 0.0, &[4]).duration_s, 0.25);
    }
}
