//! Finds out what the upload is, and whether it can be cut exactly. If it is unusable, the error is
//! a sentence for the person who uploaded it.

use std::{collections::BTreeSet, path::Path, time::Duration};

use serde_json::Value;
use tokio::io::AsyncReadExt;
use vp_jobs::plan::Video;

use crate::error::{IngestError, bad};
use crate::length::{ENDS_EARLY, Timeline, in_words, ratio, unit_s};
use crate::media;

/// Videos up to this length are converted as a whole: cutting, sending and joining cost more than
/// they save.
const SHORT_S: f64 = 30.0;

/// The most silence that is filled in at once, samples: 1 GB of memory, or 43 minutes of stereo.
const MAX_GAP_SAMPLES: f64 = 250e6;

/// One video packet in decoding order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Presentation time, stream units.
    pub pts: i64,
    /// How long it is shown, stream units; 0 if unknown.
    pub duration: i64,
    /// True if a decoder can begin here and needs nothing before it.
    pub entry: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Source {
    /// Container format, as ffprobe names it.
    pub format: String,
    /// The video stream; `None` if the file has only sound.
    pub video: Option<Video>,
    /// Index of the video stream in the file.
    pub stream: u64,
    /// The video's packets in decoding order, or why it cannot be cut exactly.
    pub packets: Result<Vec<Packet>, String>,
    /// Length of a stream unit, seconds.
    pub unit_s: f64,
    /// Where the latest frame ends, stream units.
    pub end_pts: i64,
    /// Length of the longest video or audio stream, seconds.
    pub length_s: f64,
    /// A sentence for the user if a part of the file is missing.
    pub warning: Option<String>,
}

/// The file to examine, and the time for each pass over it.
struct Input<'a> {
    folder: &'a Path,
    name: &'a str,
    timeout: Duration,
    /// Its incomplete end was removed.
    is_shortened: bool,
}

impl Input<'_> {
    async fn read(&self, program: &str, arguments: &str) -> Result<media::Output, IngestError> {
        let run = media::run(program, self.folder, arguments);
        let Ok(output) = tokio::time::timeout(self.timeout, run).await else {
            return bad(format!(
                "The file cannot be examined within the limit of {}: it is damaged or too large.",
                in_words(self.timeout.as_secs_f64())
            ));
        };
        Ok(output?)
    }
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

/// Whether a file begins with a box that MP4 and MOV files begin with.
async fn begins_as_mp4(path: &Path) -> bool {
    let (mut size, mut kind) = ([0; 4], [0; 4]);
    let read = async {
        let mut file = tokio::fs::File::open(path).await?;
        file.read_exact(&mut size).await?;
        file.read_exact(&mut kind).await
    };
    read.await.is_ok() && [b"ftyp", b"mdat", b"moov", b"free", b"skip", b"wide"].contains(&&kind)
}

/// Examines the file `name` in `folder`. Each pass over it may take `timeout`. `is_shortened`: its
/// incomplete end was removed.
pub async fn probe(
    folder: &Path,
    name: &str,
    timeout: Duration,
    is_shortened: bool,
) -> Result<Source, IngestError> {
    let input = Input { folder, name, timeout, is_shortened };
    let show = format!("-show_streams -show_format -of json {name}");
    let shown = input.read("ffprobe", &show).await?;
    let header: Value = serde_json::from_str(&shown.out).unwrap_or_default();
    let streams = header["streams"].as_array().cloned().unwrap_or_default();
    let format = text(&header["format"], "format_name").to_owned();
    if !shown.ok || streams.is_empty() {
        // ffprobe also reports this for other files that are named like an MP4.
        if shown.err.contains("moov atom not found") && begins_as_mp4(&folder.join(name)).await {
            return bad(
                "The file is an MP4 whose index is missing: it was cut off before its end, \
                 or its recording was not finished.",
            );
        }
        return bad(
            "The file is not a video that can be read: its content is of no known video format, \
             is encrypted, or is damaged at its beginning.",
        );
    }
    if format.ends_with("_pipe") || format == "image2" {
        return bad("The file is a picture, not a video.");
    }
    let of_kind = |kind: &'static str| {
        streams.iter().filter(move |stream| text(stream, "codec_type") == kind)
    };
    let is_set = |stream: &Value, flag: &str| stream["disposition"][flag] == 1;
    let mut videos: Vec<&Value> =
        of_kind("video").filter(|stream| !is_set(stream, "attached_pic")).collect();
    // The sort is stable: of several default streams, the first is used, as in players.
    videos.sort_by_key(|stream| !is_set(stream, "default"));
    let Some(stream) = videos.first().copied() else {
        if of_kind("audio").next().is_none() {
            return bad("The file has neither pictures nor sound.");
        }
        let Listed { length_s, warning, .. } = packets(&input, &header, None).await?;
        return Ok(Source {
            format,
            video: None,
            stream: 0,
            packets: Err("it has sound but no pictures".to_owned()),
            unit_s: 1.0,
            end_pts: 0,
            length_s,
            warning,
        });
    };
    if stream["codec_name"].as_str().is_none_or(|codec| codec == "unknown") {
        let tag = text(stream, "codec_tag_string");
        return bad(format!(
            "The video's codec is not supported ({tag}): export it as H.264 or H.265."
        ));
    }
    if stream["width"].as_u64().unwrap_or_default() == 0 || stream["pix_fmt"].as_str().is_none() {
        return bad("The video holds no picture that can be decoded: it is damaged or empty.");
    }
    let (index, unit_s) = (stream["index"].as_u64().unwrap_or_default(), unit_s(stream));
    let listed = packets(&input, &header, Some(index)).await?;
    if listed.packets.is_empty() {
        return bad("The video holds no frames.");
    }
    let begins_s = text(&header["format"], "start_time").parse::<f64>().unwrap_or_default();
    let (video, end_pts) = describe(stream, &listed.packets, unit_s, begins_s);
    let packets = match listed.obstacle.or_else(|| obstacle(stream, &video)) {
        Some(reason) => Err(reason.to_owned()),
        None => with_entries(&input, stream, listed.packets).await?,
    };
    let (video, length_s, warning) = (Some(video), listed.length_s, listed.warning);
    Ok(Source { format, video, stream: index, packets, unit_s, end_pts, length_s, warning })
}

/// Why a readable video is not cut. `packets` finds the reasons that depend on single frames.
fn obstacle(stream: &Value, video: &Video) -> Option<&'static str> {
    let frames_a_second = video.frames as f64 / video.duration_s;
    if video.duration_s <= SHORT_S {
        Some("it is short")
    } else if frames_a_second < 5.0 {
        Some("its pictures change slowly")
    } else if matches!(text(stream, "field_order"), "tt" | "bb" | "tb" | "bt") {
        Some("it is interlaced")
    } else {
        None
    }
}

/// Rounds to six decimals. Then the number survives JSON unchanged, and so does the plan's hash.
fn microseconds(seconds: f64) -> f64 {
    (seconds * 1e6).round() / 1e6
}

fn describe(stream: &Value, packets: &[Packet], unit_s: f64, begins_s: f64) -> (Video, i64) {
    let rates = [text(stream, "r_frame_rate"), text(stream, "avg_frame_rate")];
    let (constant, end_pts) = timing(packets, unit_s, rates);
    let start_pts = packets.iter().map(|packet| packet.pts).min().unwrap_or_default();
    let average = rates.into_iter().rev().find(|rate| ratio(rate).is_some()).unwrap_or("25/1");
    let video = Video {
        frames: packets.len() as u64,
        time_base: text(stream, "time_base").to_owned(),
        start_pts,
        delay_s: microseconds((start_pts as f64 * unit_s - begins_s).max(0.0)),
        // Exact below 2^53 units.
        duration_s: microseconds((end_pts - start_pts) as f64 * unit_s),
        average_frame_rate: constant.unwrap_or(average).to_owned(),
        variable: constant.is_none(),
        stream: stream.clone(),
    };
    (video, end_pts)
}

/// The frame rate when it is constant (up to rounding), and where the latest frame ends.
fn timing<'a>(packets: &[Packet], unit_s: f64, rates: [&'a str; 2]) -> (Option<&'a str>, i64) {
    let mut shown: Vec<(i64, i64)> =
        packets.iter().map(|packet| (packet.pts, packet.duration)).collect();
    shown.sort_unstable();
    let Some((&(first, _), &(last, duration))) = shown.first().zip(shown.last()) else {
        return (None, 0);
    };
    let frame = |rate: &str| ratio(rate).map(|(num, den)| den as f64 / num as f64 / unit_s);
    // Some containers round to milliseconds.
    let tolerance = (0.0015 / unit_s).max(1.0);
    let constant = rates.into_iter().find(|rate| {
        let Some(units) = frame(rate) else { return false };
        let expected = |number: usize| first as f64 + number as f64 * units;
        shown.len() > 1
            && shown
                .iter()
                .enumerate()
                .all(|(number, &(pts, _))| (pts as f64 - expected(number)).abs() <= tolerance)
    });
    let average = (last - first) / i64::try_from(shown.len() - 1).unwrap_or(i64::MAX).max(1);
    let by_rate = || frame(constant.unwrap_or(rates[1])).map(|units| units.round() as i64);
    let length = Some(duration).filter(|&d| d > 0).or_else(by_rate).unwrap_or(average);
    (constant, last + length.max(1))
}

struct Listed {
    /// Of the video stream.
    packets: Vec<Packet>,
    obstacle: Option<&'static str>,
    length_s: f64,
    warning: Option<String>,
}

/// Reads the packets of all streams. `video`: the index of the video stream.
async fn packets(
    input: &Input<'_>,
    header: &Value,
    video: Option<u64>,
) -> Result<Listed, IngestError> {
    let entries = "packet=stream_index,pts,dts,duration,flags";
    let show = format!("-show_entries {entries} -of csv=p=0 {}", input.name);
    let result = input.read("ffprobe", &show).await?;
    let units_s: Vec<f64> =
        header["streams"].as_array().into_iter().flatten().map(unit_s).collect();
    let mut timeline = Timeline::new(text(&header["format"], "format_name"));
    let (mut packets, mut obstacle) = (Vec::new(), None);
    for line in result.out.lines() {
        let fields: Vec<&str> = line.split(',').collect();
        let [index, pts, dts, duration, flags, ..] = fields[..] else { continue };
        // A stream may appear that the header does not have.
        let Some(&unit_s) = index.parse().ok().and_then(|at: usize| units_s.get(at)) else {
            continue;
        };
        let index = index.parse().unwrap_or_default();
        let [pts, dts, duration] = [pts, dts, duration].map(|text| text.parse::<i64>().ok());
        let (duration, hidden) = (duration.unwrap_or_default(), flags.contains('D'));
        if !hidden {
            let seconds = |units: i64| units as f64 * unit_s;
            timeline.add(index, pts.map(seconds), dts.map(seconds), seconds(duration));
        }
        if Some(index) != video {
            continue;
        }
        if hidden {
            obstacle = obstacle.or(Some("an edit list hides some of its frames"));
            continue;
        }
        if flags.contains('C') {
            obstacle = obstacle.or(Some("some of its frames are damaged"));
        }
        if timeline.jumps(index) {
            obstacle = obstacle.or(Some("its clock jumps"));
        }
        if pts.is_none() {
            obstacle = obstacle.or(Some("its frames have no time stamps"));
        }
        let pts = pts.or(dts).unwrap_or_default();
        packets.push(Packet { pts, duration, entry: flags.starts_with('K') });
    }
    let (gap_s, samples) = timeline.largest_sound_gap(header);
    if samples > MAX_GAP_SAMPLES {
        return bad(format!(
            "The sound has a gap of {}, which is too long to be filled with silence. Upload the \
             parts before and after it separately.",
            in_words(gap_s)
        ));
    }
    let ends_early = ENDS_EARLY.iter().any(|words| result.err.contains(words));
    let warning = timeline.truncation(header, ends_early || input.is_shortened);
    if warning.is_some() {
        // Its last frame is incomplete, so the last segment would fail.
        obstacle = obstacle.or(Some("it is cut off"));
    }
    let stamps: BTreeSet<i64> = packets.iter().map(|packet| packet.pts).collect();
    if stamps.len() < packets.len() {
        obstacle = obstacle.or(Some("some frames have the same time stamp"));
    }
    Ok(Listed { packets, obstacle, length_s: timeline.length_s(header), warning })
}

/// Keeps `entry` only where the video can be cut: at the beginning of a closed group of pictures.
async fn with_entries(
    input: &Input<'_>,
    stream: &Value,
    mut packets: Vec<Packet>,
) -> Result<Result<Vec<Packet>, String>, IngestError> {
    let codec = text(stream, "codec_name");
    if matches!(codec, "h264" | "hevc") {
        let idr = idr_pts(input, &stream["index"], codec).await?;
        for packet in &mut packets {
            packet.entry &= idr.contains(&packet.pts);
        }
    }
    clear_open_groups(&mut packets);
    if !packets[0].entry {
        return Ok(Err("it does not begin with a key frame".to_owned()));
    }
    Ok(Ok(packets))
}

/// Clears `entry` at open groups of pictures: a later packet is shown before the key frame, or an
/// earlier one after it.
fn clear_open_groups(packets: &mut [Packet]) {
    let mut latest_before = i64::MIN;
    for packet in packets.iter_mut() {
        packet.entry &= latest_before <= packet.pts;
        latest_before = latest_before.max(packet.pts);
    }
    let mut earliest_after = i64::MAX;
    for packet in packets.iter_mut().rev() {
        packet.entry &= earliest_after > packet.pts;
        earliest_after = earliest_after.min(packet.pts);
    }
}

/// Presentation times of the packets with an IDR picture. Containers also mark recovery points and
/// open groups as key frames. Only an IDR picture guarantees that nothing before it is needed.
async fn idr_pts(
    input: &Input<'_>,
    stream: &Value,
    codec: &str,
) -> Result<BTreeSet<i64>, IngestError> {
    let name = input.name;
    let units = if codec == "h264" { "5" } else { "19-20" };
    let arguments = format!(
        "-nostdin -copyts -i {name} -map 0:{stream} -c copy -bsf:v filter_units=pass_types={units} \
         -avoid_negative_ts disabled -f framecrc -",
    );
    let result = input.read("ffmpeg", &arguments).await?;
    let lines = result.out.lines().filter(|line| !line.starts_with('#'));
    Ok(lines.filter_map(|line| line.split(',').nth(2)?.trim().parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packets(list: &[(i64, bool)]) -> Vec<Packet> {
        list.iter().map(|&(pts, entry)| Packet { pts, duration: 1, entry }).collect()
    }

    fn entries(list: &[(i64, bool)]) -> Vec<i64> {
        let mut packets = packets(list);
        clear_open_groups(&mut packets);
        packets.iter().filter(|packet| packet.entry).map(|packet| packet.pts).collect()
    }

    #[test]
    fn a_closed_group_with_b_frames_may_be_cut() {
        assert_eq!(
            entries(&[
                (0, true),
                (3, false),
                (1, false),
                (2, false),
                (4, true),
                (6, false),
                (5, false)
            ]),
            [0, 4]
        );
    }

    #[test]
    fn an_open_group_may_not_be_cut() {
        // Frame 3 follows key frame 4, but is shown before it.
        assert_eq!(
            entries(&[(0, true), (2, false), (1, false), (4, true), (3, false), (5, true)]),
            [0, 5]
        );
    }

    #[test]
    fn a_rate_is_constant_when_every_frame_is_where_it_says() {
        let rounded = packets(&[(0, true), (33, false), (67, false), (100, false)]);
        assert_eq!(timing(&rounded, 0.001, ["30/1", "30/1"]), (Some("30/1"), 101));
        // Recordings from browsers may declare a rate that they do not keep.
        assert_eq!(timing(&rounded, 0.001, ["1000/1", "29/1"]).0, None);
        assert_eq!(
            timing(&packets(&[(0, true), (33, false), (90, false)]), 0.001, ["30/1", "30/1"]).0,
            None
        );
    }

    #[test]
    fn the_last_frame_ends_by_its_duration_else_by_the_rate_else_by_the_average() {
        let mut list = packets(&[(0, true), (40, false)]);
        list[1].duration = 25;
        assert_eq!(timing(&list, 0.001, ["25/1"; 2]).1, 65);
        list[1].duration = 0;
        assert_eq!(timing(&list, 0.001, ["20/1"; 2]).1, 90);
        assert_eq!(timing(&list, 0.001, ["0/0"; 2]).1, 80);
    }
}
