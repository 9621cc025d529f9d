//! Builds the description of a source from its header and its packets.

use super::channels::{AudioChoice, MAX_CHANNELS, find_speaker};
use super::damage::find_flaws;
use super::ffprobe::{Header, MAX_TAG_CHARACTERS, Packets, StreamHeader, Tags};
use super::timeline::{FileTimeline, list_frames};
use super::timing::measure_timing;
use super::tracks::{CEA_608, Choice, choose_tracks, find_purpose};
use super::video::{check_dolby_vision, describe_video_track};
use crate::error::{BadVideo, bad};
use crate::model::source::{
    AudioTrack, Chapter, Label, MAX_CHAPTERS, Source, Subtitles, VideoTrack,
};
use crate::model::time::{TimeBase, format_duration, format_position};
use crate::model::warning::{Warning, WarningCode};

/// ffmpeg writes no later time to ASS, whose hours have one digit.
const MAX_ASS_TIME_S: f64 = 36_000.0;
const FALLBACK_SAMPLE_RATE: u32 = 48_000;
/// No codec compresses audio in shorter packets. Those of TrueHD last 0.83 ms.
const MIN_PACKET_S: f64 = 0.0005;
/// This many samples of silence take 1 GB of memory, and are 43 minutes of stereo.
const MAX_GAP_SAMPLES: f64 = 250e6;

/// Describes a file whose packets are all known.
///
/// # Errors
/// Fails if there is nothing to transcode, if the video is empty or cannot be decoded, or if the
/// audio has a gap that is too long to fill.
pub fn describe(header: &Header, packets: &Packets) -> Result<Source, BadVideo> {
    let Choice { video, audios, subtitles, program, tracks, mut warnings } =
        choose_tracks(header, packets)?;
    let header = &keep_program(header, program.as_deref());
    let first_stream = find_first_stream(header);

    // The tracks that are left out must not decide how long the outputs are.
    let mut used = header.clone();
    let audio_streams = audios.iter().flat_map(|audio| audio.streams.iter().copied());
    used.streams = video.into_iter().chain(audio_streams).cloned().collect();
    let file = ProbedFile {
        header: &used,
        packets,
        timeline: FileTimeline::new(&used, packets),
        origin_s: header.format.start_time.parse().unwrap_or(0.0),
    };
    file.check_audio_gaps()?;

    let audio_tracks: Vec<_> = audios.into_iter().map(|audio| file.describe_audio(audio)).collect();
    let has_audio = !audio_tracks.is_empty();
    let video_track = video.map(|stream| file.describe_video(stream, has_audio)).transpose()?;
    warnings.extend(video.and_then(check_dolby_vision));

    warnings.extend(file.check_limits(&subtitles));

    let fits_ass = file.origin_s + file.timeline.duration_s() < MAX_ASS_TIME_S;
    let subtitles = subtitles
        .iter()
        .map(|stream| Subtitles {
            stream: stream.to_stream(),
            label: read_label(stream),
            is_ass: matches!(stream.codec_name.as_str(), "ass" | "ssa") && fits_ass,
            is_cea608: stream.codec_name == CEA_608,
        })
        .collect();

    Ok(Source {
        container: header.format.format_name.clone(),
        origin_s: file.origin_s,
        first_stream: first_stream.map(|(index, _)| index),
        video_track,
        audio_tracks,
        subtitles,
        chapters: file.list_chapters(),
        duration_s: file.timeline.duration_s(),
        tracks,
        warnings,
        flaws: find_flaws(&used, packets, file.origin_s),
        has_sections: false,
        trim: None,
        fitting: None,
    })
}

/// Returns the header as if the file had only the streams of `program`. The start time changes too,
/// because each program can have a clock of its own.
fn keep_program(header: &Header, program: Option<&[usize]>) -> Header {
    let mut header = header.clone();
    if let Some(indexes) = program {
        header.streams.retain(|stream| indexes.contains(&stream.index));
        if let Some((_, start_s)) = find_first_stream(&header) {
            header.format.start_time = start_s.to_string();
        }
    }
    header
}

/// Lists the time of each video frame on the untrimmed timeline, in seconds and in order. The list
/// is empty if there is no video or it has no timestamps.
pub fn list_frame_times(header: &Header, packets: &Packets, source: &Source) -> Vec<f64> {
    let Some(track) = &source.video_track else { return Vec::new() };
    let origin_s = round_origin(source.origin_s, track.stream.time_base);
    let frames = list_frames(header, packets, track.stream).unwrap_or_default();
    frames.iter().map(|frame| frame.start_s - origin_s).collect()
}

struct ProbedFile<'a> {
    header: &'a Header,
    packets: &'a Packets,
    timeline: FileTimeline<'a>,
    origin_s: f64,
}

impl ProbedFile<'_> {
    /// Refuses very long gaps, because ffmpeg allocates the silence for a gap all at once.
    fn check_audio_gaps(&self) -> Result<(), BadVideo> {
        for stream in self.header.select_streams("audio") {
            let Some(span) = self.timeline.span(stream.index) else { continue };
            let sample_rate = stream.sample_rate.parse().unwrap_or(0.0);
            if span.longest_step_s * sample_rate * f64::from(stream.channels) > MAX_GAP_SAMPLES {
                return bad(format!(
                    "The audio has a gap of {}, which is too long to be filled with silence. \
                     Upload the parts before and after it separately.",
                    format_duration(span.longest_step_s)
                ));
            }
        }
        Ok(())
    }

    fn describe_audio(&self, audio: AudioChoice<'_>) -> AudioTrack {
        let stream = audio.streams[0];
        let spans = || audio.streams.iter().filter_map(|stream| self.timeline.span(stream.index));
        let start_s = spans().map(|span| span.start_s).reduce(f64::min).unwrap_or(self.origin_s);
        let end_s = spans().map(|span| span.end_s).reduce(f64::max).unwrap_or(self.origin_s);
        let origin_s = round_origin(self.origin_s, stream.time_base());
        let sample_rate = stream.sample_rate.parse().ok().filter(|rate| *rate > 0);

        // Without a title, a player's menu would not tell a commentary from the main audio.
        let mut label = read_label(stream);
        let is_named_after_channel = audio.streams.len() > 1 && find_speaker(stream).is_some();
        label.title.take_if(|_| is_named_after_channel);
        label.purpose = find_purpose(stream);
        label.title = label.title.or(label.purpose.map(|purpose| purpose.title().to_owned()));

        AudioTrack {
            stream: stream.to_stream(),
            label,
            codec: stream.codec_name.clone(),
            channels: audio.streams.iter().map(|stream| stream.channels).sum(),
            mix: audio.mix,
            sample_rate: sample_rate.unwrap_or(FALLBACK_SAMPLE_RATE),
            start_s: start_s - origin_s,
            end_s: end_s - origin_s,
            has_overlapping_packets: self.has_overlapping_packets(stream, start_s, end_s),
        }
    }

    /// Returns whether compressed audio has more packets than can fit between its start and end.
    fn has_overlapping_packets(&self, stream: &StreamHeader, start_s: f64, end_s: f64) -> bool {
        // The timeline's count would be too low, because it skips packets without a timestamp.
        let packet_count = self.packets.iter_visible(stream.index).count();
        let Some(last) = self.packets.iter_visible(stream.index).last() else { return false };
        let last_start_s = end_s - stream.time_base().seconds(last.duration);
        let average_step_s = (last_start_s - start_s) / packet_count as f64;

        !stream.is_pcm()
            && packet_count > 2
            && average_step_s > 0.0
            && average_step_s < MIN_PACKET_S
    }

    fn describe_video(
        &self,
        stream: &StreamHeader,
        has_audio: bool,
    ) -> Result<VideoTrack, BadVideo> {
        let has_discontinuity = self.timeline.has_discontinuity(stream.index);
        let mut timing = measure_timing(self.header, self.packets, stream, has_discontinuity)?;
        timing.start_s = if stream.is_cover_art() {
            0.0
        } else {
            (timing.start_s - round_origin(self.origin_s, stream.time_base())).max(0.0)
        };

        if timing.frames == 1 && has_audio {
            // A single image, such as the cover of a song, stays on screen until the audio ends.
            timing.duration_s = timing.duration_s.max(self.timeline.duration_s());
            timing.last_frame_s = timing.duration_s;
            timing.longest_frame_s = timing.duration_s;
        }
        Ok(describe_video_track(stream, timing))
    }

    /// Warns of whatever the description leaves out to stay small.
    fn check_limits(&self, subtitles: &[&StreamHeader]) -> Vec<Warning> {
        let Header { streams, chapters, .. } = self.header;
        let mut messages = Vec::new();
        if let Some(first_left_out) = chapters.get(MAX_CHAPTERS) {
            let start_s = first_left_out.start_time.parse::<f64>().unwrap_or(0.0) - self.origin_s;
            messages.push(format!(
                "Only the first {MAX_CHAPTERS} chapters are kept. Those from {} on are left out.",
                format_position(start_s)
            ));
        }

        let titled_streams = self.header.select_streams("audio").chain(subtitles.iter().copied());
        let stream_tags = titled_streams.map(|stream| &stream.tags);
        let mut all_tags = stream_tags.chain(chapters.iter().map(|chapter| &chapter.tags));
        if all_tags.any(Tags::has_long_title) {
            messages.push(format!(
                "Titles of tracks and chapters are cut off after {MAX_TAG_CHARACTERS} characters."
            ));
        }

        if streams.iter().any(|stream| stream.channels as usize > MAX_CHANNELS) {
            messages.push(format!("Only the first {MAX_CHANNELS} channels of a track are kept."));
        }
        messages.into_iter().map(|text| Warning::new(WarningCode::LimitReached, text)).collect()
    }

    fn list_chapters(&self) -> Vec<Chapter> {
        let mut chapters = Vec::new();
        for chapter in self.header.chapters.iter().take(MAX_CHAPTERS) {
            let time_s: f64 = chapter.start_time.parse().unwrap_or(0.0);
            // A chapter at 0 stays there, even if priming samples make the origin negative.
            let start_s = if time_s > 0.0 { (time_s - self.origin_s).max(0.0) } else { 0.0 };
            let title = chapter.tags.get("title").unwrap_or_default();
            chapters.push(Chapter { start_s, title });
        }
        chapters.sort_by(|left, right| left.start_s.total_cmp(&right.start_s));
        chapters
    }
}

/// Rounds the origin to a tick of a stream, so that tasks can subtract it exactly.
fn round_origin(origin_s: f64, time_base: TimeBase) -> f64 {
    time_base.seconds(time_base.ticks(origin_s))
}

/// Finds the index for [`Source::first_stream`], and the start time of that stream.
fn find_first_stream(header: &Header) -> Option<(usize, f64)> {
    if !header.allows_discontinuities() {
        return None;
    }
    header
        .streams
        .iter()
        .filter(|stream| stream.is_decodable_video() || stream.channels > 0)
        .filter_map(|stream| Some((stream.index, stream.start_time.parse::<f64>().ok()?)))
        .min_by(|(_, left_s), (_, right_s)| left_s.total_cmp(right_s))
}

fn read_label(stream: &StreamHeader) -> Label {
    Label {
        language: stream.language(),
        subtag: None,
        title: stream.title(),
        is_default: stream.has_disposition("default"),
        is_forced: stream.has_disposition("forced"),
        purpose: None,
    }
}
