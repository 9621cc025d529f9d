//! Parses the output of ffprobe. The fields have ffprobe's names, and are empty or 0 if it does not
//! print them. A video may have exploited ffprobe, so whatever gets into a plan is bounded here.

use std::collections::{BTreeMap, BTreeSet};

use num_rational::Rational64;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::wrap::PERIOD;
use crate::container::{Aperture, Packet};
use crate::error::{BadVideo, bad};
use crate::model::language::normalize_language_tag;
use crate::model::source::Stream;
use crate::model::time::{MAX_TICKS, TimeBase, parse_ratio};

pub(super) const MAX_TAG_CHARACTERS: usize = 200;
/// ffmpeg's names of formats, codecs and colours are far shorter.
const MAX_NAME_BYTES: usize = 64;

/// The format, streams, chapters and programs of a file, as ffprobe prints them in JSON.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Header {
    pub(super) streams: Vec<StreamHeader>,
    pub(super) format: Format,
    pub(super) chapters: Vec<ChapterHeader>,
    programs: Vec<Program>,
}

impl Header {
    /// Parses ffprobe's JSON. Its `log`, and whether the file begins like an MP4, help to explain
    /// why it has found no streams.
    ///
    /// # Errors
    /// Fails if ffprobe could not read the file, or if the file is a still image.
    pub fn parse(json: &str, log: &str, is_mp4: bool) -> Result<Self, BadVideo> {
        // The detour through `Value` tolerates duplicate keys.
        let value: Value = serde_json::from_str(json).unwrap_or_default();
        let header: Self = serde_json::from_value(value).unwrap_or_default();
        let format = &header.format.format_name;

        // ffprobe also logs this for files that are merely named like an MP4.
        let lacks_moov = is_mp4 && log.contains("moov atom not found");
        if header.streams.is_empty() && lacks_moov {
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

    /// Adds what vp has read from the container itself.
    pub fn add_apertures(&mut self, apertures: &[Aperture]) {
        for stream in &mut self.streams {
            let is_own = |aperture: &&Aperture| aperture.stream_index == stream.index;
            stream.aperture = apertures.iter().find(is_own).copied();
        }
    }

    /// Returns ffmpeg's name for the codec of a stream.
    pub fn find_codec(&self, stream_index: usize) -> Option<&str> {
        let stream = self.streams.iter().find(|stream| stream.index == stream_index)?;
        Some(&stream.codec_name)
    }

    pub(super) fn select_streams(&self, codec_type: &str) -> impl Iterator<Item = &StreamHeader> {
        self.streams.iter().filter(move |stream| stream.codec_type == codec_type)
    }

    pub(super) fn media_streams(&self) -> impl Iterator<Item = &StreamHeader> {
        self.select_streams("video").chain(self.select_streams("audio"))
    }

    /// Lists the streams of the first program that has this one. Returns `None` unless there are
    /// several programs, not counting those that a recording merely announces.
    pub(super) fn find_program(&self, stream_index: usize) -> Option<Vec<usize>> {
        let programs: Vec<Vec<usize>> = self
            .programs
            .iter()
            .filter(|program| !program.streams.is_empty())
            .map(|program| program.streams.iter().map(|stream| stream.index).collect())
            .collect();
        if programs.len() < 2 {
            return None;
        }
        programs.into_iter().find(|indexes| indexes.contains(&stream_index))
    }

    /// Returns whether files of this format can be concatenated, so that timestamps may jump.
    pub(super) fn allows_discontinuities(&self) -> bool {
        matches!(self.format.format_name.as_str(), "mpegts" | "mpeg" | "ogg")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Format {
    #[serde(deserialize_with = "read_name")]
    pub format_name: String,
    #[serde(deserialize_with = "read_number")]
    pub start_time: String,
    #[serde(deserialize_with = "read_number")]
    pub duration: String,
}

/// One service of a transport stream, such as a television channel.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Program {
    /// Only their indexes are printed.
    streams: Vec<StreamHeader>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ChapterHeader {
    #[serde(deserialize_with = "read_number")]
    pub start_time: String,
    pub tags: Tags,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamHeader {
    pub index: usize,
    id: String,
    time_base: String,
    disposition: BTreeMap<String, i64>,
    side_data_list: Vec<Value>,
    pub tags: Tags,
    #[serde(deserialize_with = "read_name")]
    pub codec_type: String,
    #[serde(deserialize_with = "read_name")]
    pub codec_name: String,
    #[serde(deserialize_with = "read_name")]
    pub codec_tag_string: String,
    #[serde(deserialize_with = "read_number")]
    pub duration: String,
    #[serde(deserialize_with = "read_number")]
    pub start_time: String,
    pub duration_ts: i64,
    pub nb_frames: String,

    pub width: u32,
    pub height: u32,
    #[serde(skip)]
    pub aperture: Option<Aperture>,
    #[serde(deserialize_with = "read_name")]
    pub pix_fmt: String,
    pub sample_aspect_ratio: String,
    pub field_order: String,
    pub has_b_frames: u32,
    pub color_range: String,
    pub color_space: String,
    #[serde(deserialize_with = "read_option_value")]
    pub color_primaries: String,
    pub color_transfer: String,
    pub r_frame_rate: String,
    pub avg_frame_rate: String,

    pub channels: u32,
    pub channel_layout: String,
    pub sample_rate: String,
    pub sample_fmt: String,
}

impl StreamHeader {
    pub fn has_disposition(&self, name: &str) -> bool {
        self.disposition.get(name) == Some(&1)
    }

    pub fn is_cover_art(&self) -> bool {
        self.has_disposition("attached_pic")
    }

    pub fn is_decodable_video(&self) -> bool {
        self.width > 0 && self.height > 0 && !self.pix_fmt.is_empty()
    }

    /// A stream has no sample format if ffmpeg has no decoder for it.
    pub fn is_decodable_audio(&self) -> bool {
        self.codec_type == "audio" && self.channels > 0 && !self.sample_fmt.is_empty()
    }

    pub fn is_pcm(&self) -> bool {
        self.codec_name.starts_with("pcm")
    }

    /// MXF keeps closed captions in such a stream (SMPTE ST 436).
    pub fn is_ancillary_data(&self) -> bool {
        let data_type = self.tags.get("data_type").unwrap_or_default();
        data_type.contains("smpte_436") || self.codec_name.contains("smpte_436")
    }

    /// Returns a three-letter code.
    pub fn language(&self) -> Option<String> {
        normalize_language_tag(&self.tags.get("language")?)
    }

    pub fn title(&self) -> Option<String> {
        // ffprobe calls the title of an MP4 track `name`.
        self.tags.get("title").or_else(|| self.tags.get("name"))
    }

    /// Returns the words of the title, in lower case. MP4 and MOV often have it as the name of the
    /// handler, which otherwise only names the muxer, as in `L-SMASH Audio Handler`.
    pub fn list_title_words(&self) -> Vec<String> {
        self.list_title_phrases().concat()
    }

    /// Returns the words of each part of the title, such as `Dr. No` and `Commentary`.
    pub fn list_title_phrases(&self) -> Vec<Vec<String>> {
        let handler = self.tags.get("handler_name").filter(|name| !name.contains("Handle"));
        let title = self.title().or(handler).unwrap_or_default().to_lowercase();

        let list_words = |phrase: &str| {
            let words = phrase.split(|character: char| !character.is_alphabetic());
            words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
        };
        let phrases = title.split(" - ").flat_map(|part| part.split([',', ':', '(', '[', '–']));
        phrases.map(list_words).collect()
    }

    pub fn time_base(&self) -> TimeBase {
        TimeBase(parse_ratio(&self.time_base).unwrap_or(Rational64::ONE))
    }

    pub fn to_stream(&self) -> Stream {
        let id = self.id.strip_prefix("0x").and_then(|hex| u32::from_str_radix(hex, 16).ok());
        Stream { index: self.index, id, time_base: self.time_base() }
    }

    pub fn find_side_data(&self, kind: &str) -> Option<&Value> {
        self.side_data_list.iter().find(|data| data["side_data_type"] == kind)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Tags(BTreeMap<String, String>);

impl Tags {
    /// Looks up a tag regardless of case, and returns it as one short line unless it is blank.
    pub fn get(&self, name: &str) -> Option<String> {
        let (_, value) = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        let line = value.replace(char::is_control, " ");
        let line: String = line.trim().chars().take(MAX_TAG_CHARACTERS).collect();
        (!line.is_empty()).then_some(line)
    }

    /// Returns whether [`Self::get`] shortens the title.
    pub fn has_long_title(&self) -> bool {
        let is_title =
            |key: &str| ["title", "name"].iter().any(|name| key.eq_ignore_ascii_case(name));
        let is_long = |value: &str| value.trim().chars().count() > MAX_TAG_CHARACTERS;
        self.0.iter().any(|(key, value)| is_title(key) && is_long(value))
    }
}

/// The packets of each stream, in decode order.
#[derive(Clone, Debug, Default)]
pub struct Packets {
    pub(super) by_stream: BTreeMap<usize, Vec<Packet>>,
}

impl Packets {
    /// Adds a line of ffprobe's CSV packet list. Lines that describe no packet are ignored.
    pub fn add_line(&mut self, line: &str) {
        let fields: Vec<&str> = line.split(',').collect();
        let [stream_index, pts, dts, duration, position, flags, ..] = fields[..] else { return };
        let Ok(stream_index) = stream_index.parse() else { return };

        self.by_stream.entry(stream_index).or_default().push(Packet {
            pts: parse_ticks(pts),
            dts: parse_ticks(dts),
            duration: parse_ticks(duration).unwrap_or_default(),
            position: position.parse().ok(),
            is_keyframe: flags.starts_with('K'),
            is_hidden: flags.contains('D'),
            is_corrupt: false,
        });
    }

    /// Marks the packets whose stream index and DTS the demuxer has logged as corrupt. ffprobe 5
    /// prints no such flag, and the log has the timestamps from before they were unwrapped.
    pub fn mark_corrupt(&mut self, logged: &BTreeSet<(usize, i64)>) {
        for (index, packets) in &mut self.by_stream {
            // The last packet is often cut off, and no later one could reveal a loss.
            for packet in packets.iter_mut().rev().skip(1) {
                let is_logged = |dts: i64| logged.contains(&(*index, dts.rem_euclid(PERIOD)));
                packet.is_corrupt = packet.dts.is_some_and(is_logged);
            }
        }
    }

    pub(super) fn get(&self, stream_index: usize) -> &[Packet] {
        self.by_stream.get(&stream_index).map_or(&[], Vec::as_slice)
    }

    /// Iterates over the packets of a stream that no edit list hides.
    pub(super) fn iter_visible(&self, stream_index: usize) -> impl Iterator<Item = &Packet> {
        self.get(stream_index).iter().filter(|packet| !packet.is_hidden)
    }
}

fn parse_ticks(text: &str) -> Option<i64> {
    text.parse::<i64>().ok().and_then(limit_ticks)
}

/// Drops a time that is so large that calculations with it could overflow.
pub(super) fn limit_ticks(ticks: i64) -> Option<i64> {
    (ticks.unsigned_abs() < MAX_TICKS).then_some(ticks)
}

fn read_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    let is_name = name.len() <= MAX_NAME_BYTES && !name.contains(char::is_control);
    Ok(if is_name { name } else { String::new() })
}

/// Reads a name that is passed to ffmpeg, so it must not have the punctuation of a filter graph.
fn read_option_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = read_name(deserializer)?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    Ok(if is_plain { name } else { String::new() })
}

/// Drops `NaN` and infinities, because comparisons with limits do not catch them reliably.
fn read_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let number = String::deserialize(deserializer)?;
    Ok(if number.parse().is_ok_and(f64::is_finite) { number } else { String::new() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_that_only_an_exploited_ffprobe_would_print_are_dropped() {
        let genuine = ["matroska,webm", "-0.007000", "pcm_s16le", "[0][0]a ", "jedec-p22"];
        let long = "a".repeat(MAX_NAME_BYTES + 1);
        let forged = [long.as_str(), "NaN", &long, "\u{1b}[2J", "bt709,movie=secret"];

        for (values, expected) in [(genuine, genuine), (forged, [""; 5])] {
            let [container, start, codec, tag, primaries] = values;
            let json = json!({
                "format": {"format_name": container, "start_time": start},
                "streams": [
                    {"codec_name": codec, "codec_tag_string": tag, "color_primaries": primaries},
                ],
            });

            let header = Header::parse(&json.to_string(), "", false).unwrap();
            let Format { format_name, start_time, .. } = &header.format;
            let StreamHeader { codec_name, codec_tag_string, color_primaries, .. } =
                &header.streams[0];
            let parsed = [format_name, start_time, codec_name, codec_tag_string, color_primaries];
            assert_eq!(parsed, expected);
        }
    }
}
