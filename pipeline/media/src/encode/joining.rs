//! Joins the [sections](crate::container::find_changes) of a file into one transport stream, whose
//! format may change midway.
//!
//! Each section is written with the same PIDs and codecs and with a clock that continues, so that
//! the results can be concatenated. Packets are copied if possible, and otherwise encoded at a
//! quality that the outputs do not reach.

use std::ops::Range;

use crate::encode::args::{Args, args};
use crate::encode::filters::audio;
use crate::encode::filters::scaling::{self, SCALER_FLAGS};
use crate::encode::inputs;
use crate::encode::video_outputs::prepare_frames;
use crate::model::flaw::{Flaw, merge_flaws};
use crate::model::limits::Limits;
use crate::model::source::{AudioTrack, Mix, Source, VideoTrack};
use crate::model::time::{SEGMENT_OFFSET_S, describe_spans};
use crate::model::warning::{Warning, WarningCode};

const COPIED_VIDEO: [&str; 3] = ["h264", "hevc", "mpeg2video"];
const COPIED_AUDIO: [&str; 5] = ["aac", "mp2", "mp3", "ac3", "eac3"];
/// A section continues the clock of the previous one if it begins this long after the end of that.
/// It can begin earlier, because a cut between B-frames leaves later frames in the previous one.
const CONTINUATION_S: Range<f64> = -0.25..1.0;

/// A section that was probed as a file of its own.
pub struct Recording {
    pub file: String,
    pub source: Source,
    /// ffmpeg's name for the codec of the video, or empty.
    pub video_codec: String,
    pub ends_in_damage: bool,
}

pub struct Joiner<'a> {
    sections: &'a [Recording],
    /// Where each section begins in the joined file, and then where the last one ends.
    starts_s: Vec<f64>,
    /// The first video, and the first instance of each audio track. A section that lacks one of
    /// them gets black or silence.
    video: Option<&'a VideoTrack>,
    audios: Vec<&'a AudioTrack>,
    copies_video: bool,
    copies_audio: bool,
}

impl<'a> Joiner<'a> {
    pub fn new(sections: &'a [Recording]) -> Self {
        let sources = || sections.iter().map(|section| &section.source);
        let find_audio = |index| sources().find_map(|source| source.audio_tracks.get(index));
        let audios: Vec<&AudioTrack> = (0..).map_while(find_audio).collect();

        let copies_video = sections.iter().all(|Recording { source, video_codec, .. }| {
            // A transport stream has no place for these properties.
            let is_plain = |track: &VideoTrack| {
                let keeps_aspect = track.pixel_aspect == 1.into() || source.container == "mpegts";
                keeps_aspect && !track.has_display_matrix && track.crop.is_none()
            };
            *video_codec == sections[0].video_codec
                && COPIED_VIDEO.contains(&video_codec.as_str())
                && source.video_track.as_ref().is_some_and(is_plain)
        });
        let is_copyable = |(track, first): (&AudioTrack, &&AudioTrack)| {
            (&track.codec, track.sample_rate, track.channels)
                == (&first.codec, first.sample_rate, first.channels)
                && COPIED_AUDIO.contains(&track.codec.as_str())
                && track.streams().len() == 1
        };
        let copies_audio = sources().map(|source| &source.audio_tracks).all(|tracks| {
            tracks.len() == audios.len() && tracks.iter().zip(&audios).all(is_copyable)
        });

        let mut starts_s = vec![0.0];
        for (index, [earlier, later]) in sections.array_windows().enumerate() {
            starts_s.push(starts_s[index] + find_distance_s(&earlier.source, &later.source));
        }
        let last_end_s =
            sections.last().map(|last| starts_s[sections.len() - 1] + last.source.end_s());
        starts_s.extend(last_end_s);

        let video = sources().find_map(|source| source.video_track.as_ref());
        Self { sections, starts_s, video, audios, copies_video, copies_audio }
    }

    /// Makes [`Self::convert`] encode all tracks, because damaged packets cannot be copied. Returns
    /// false if it does so already.
    pub fn stop_copying(&mut self) -> bool {
        std::mem::take(&mut self.copies_video) | std::mem::take(&mut self.copies_audio)
    }

    /// Returns where the section with this index begins. After the last one, that is the end.
    pub fn start_s(&self, index: usize) -> f64 {
        self.starts_s[index]
    }

    /// Returns the command that writes the section with this index to `output`.
    pub fn convert(&self, index: usize, limits: &Limits, output: &str) -> Args {
        let Recording { file, source, .. } = &self.sections[index];
        let mut args = args!["-copyts"];
        args.extend(inputs::set_threads(2));
        if let Some(track) = source.video_track.as_ref().filter(|_| !self.copies_video) {
            args.extend(inputs::configure_video(track, &track.stream.index.to_string()));
        }
        args.extend(inputs::configure_decoding(source, limits));
        args.extend(args!["-i", file]);

        args.extend(self.video.map(|first| self.convert_video(source, first)).unwrap_or_default());
        for (number, first) in self.audios.iter().enumerate() {
            args.extend(self.convert_audio(source, number, first));
        }

        let offset_s = SEGMENT_OFFSET_S as f64 + self.starts_s[index] - source.origin_s;
        args.extend(args!["-output_ts_offset", format!("{offset_s:.6}")]);
        // Without this flag, a demuxer would take each join for lost packets.
        args.extend(args!["-mpegts_flags", "+initial_discontinuity", "-mpegts_copyts", 1]);
        args.extend(args!["-avoid_negative_ts", "disabled", "-f", "mpegts", output]);
        args
    }

    fn convert_video(&self, source: &Source, first: &VideoTrack) -> Args {
        let mut args = Args::new();
        let input = match &source.video_track {
            // A section can begin between two keyframes of video that goes on.
            Some(track) if self.copies_video => {
                let stream = format!("0:{}", track.stream.index);
                return args!["-map", stream, "-c:v", "copy", "-copyinkf:v"];
            }
            Some(track) => {
                let filters = [prepare_frames(track), scaling::turn(track), vec!["null".into()]];
                format!("[0:{}]{}", track.stream.index, filters.concat().join(","))
            }
            None => format!(
                "color=size={}x{}:duration={:.6},setpts=PTS+{:.6}/TB",
                first.size.width,
                first.size.height,
                source.end_s(),
                source.origin_s
            ),
        };

        let format = if first.pixel_format.contains("p1") { "yuv420p10le" } else { "yuv420p" };
        let scale = format!("scale=2*ceil(iw/2):2*ceil(ih/2):flags={SCALER_FLAGS}");
        args.extend(args!["-filter_complex", format!("{input},{scale},format={format}[video]")]);
        args.extend(args!["-map", "[video]", "-fps_mode", "vfr", "-enc_time_base:v", "1:90000"]);
        args.extend(args!["-c:v", "libx264", "-preset", "veryfast", "-crf", 12, "-bf", 0]);
        args.extend(args!["-threads:v", 2, "-x264-params", "cpu-independent=1"]);
        args
    }

    fn convert_audio(&self, source: &Source, number: usize, first: &AudioTrack) -> Args {
        let track = source.audio_tracks.get(number);
        let mut args = Args::new();
        if let Some(language) = &first.label.language {
            args.extend(args![format!("-metadata:s:a:{number}"), format!("language={language}")]);
        }
        if let Some(track) = track.filter(|_| self.copies_audio) {
            let stream = format!("0:{}", track.stream.index);
            args.extend(args!["-map", stream, format!("-c:a:{number}"), "copy"]);
            return args;
        }

        let input = match track {
            Some(track) => mix_down(track, number),
            None => format!(
                "anullsrc,atrim=duration={:.6},asetpts=PTS+{:.6}/TB",
                source.end_s(),
                source.origin_s
            ),
        };
        let layout = if first.channels == 1 { "mono" } else { "stereo" };
        let format =
            format!("aformat=sample_rates={}:channel_layouts={layout}", first.output_rate());
        args.extend(args!["-filter_complex", format!("{input},{format}[audio{number}]")]);
        args.extend(args!["-map", format!("[audio{number}]"), format!("-c:a:{number}"), "aac"]);
        args.extend(args![
            format!("-b:a:{number}"),
            "320k",
            format!("-aac_coder:a:{number}"),
            "fast"
        ]);
        args
    }

    /// Adds what the sections have lost, before or while they were joined, to the joined source.
    pub fn carry_over(&self, joined: &mut Source) {
        let mut flaws = std::mem::take(&mut joined.flaws);
        let mut warnings = Vec::new();
        let mut cuts_s = Vec::new();
        for (Recording { source, ends_in_damage, .. }, &start_s) in
            self.sections.iter().zip(&self.starts_s)
        {
            let video = source.video_track.iter().zip(&joined.video_track);
            let audios = source.audio_tracks.iter().zip(&joined.audio_tracks);
            let streams = video
                .map(|(own, joined)| (own.stream, joined.stream))
                .chain(audios.map(|(own, joined)| (own.stream, joined.stream)));
            for (own, joined) in streams {
                let own_flaws = source.flaws.iter().filter(|flaw| flaw.stream == own.index);
                flaws.extend(
                    own_flaws.map(|flaw| Flaw { stream: joined.index, ..flaw.shift(start_s) }),
                );
            }

            let is_cut = |warning: &&Warning| warning.code == WarningCode::Truncated;
            warnings.extend(source.warnings.iter().filter(|warning| !is_cut(warning)).cloned());
            if *ends_in_damage || source.warnings.iter().any(|warning| is_cut(&warning)) {
                cuts_s.push(start_s + source.end_s());
            }
            if !source.subtitles.is_empty() || !source.chapters.is_empty() {
                let message = "The file consists of several recordings, whose subtitles and \
                               chapters are left out. Upload them separately to keep these.";
                warnings.push(Warning::new(WarningCode::SubtitlesLeftOut, message));
            }
        }

        if !cuts_s.is_empty() {
            let times =
                describe_spans(&Vec::from_iter(cuts_s.iter().map(|time_s| *time_s..*time_s)));
            let message = format!("The file is cut off or damaged, so a part is missing {times}.");
            warnings.push(Warning::new(WarningCode::Truncated, message));
        }

        // A transport stream has no titles, and only the colour tags that are in its frames.
        for (track, first) in joined.audio_tracks.iter_mut().zip(&self.audios) {
            track.label = first.label.clone();
        }
        if let Some((track, first)) = joined.video_track.as_mut().zip(self.video)
            && self.copies_video
        {
            track.colours = first.colours.clone();
        }
        joined.flaws = merge_flaws(flaws);
        for warning in warnings {
            if !joined.warnings.contains(&warning) {
                joined.warnings.push(warning);
            }
        }
    }
}

/// Returns the beginning of a graph that mixes a track of input 0 down to mono or stereo.
fn mix_down(track: &AudioTrack, number: usize) -> String {
    let Mix::Streams(channels) = &track.mix else {
        return format!("[0:{}]{}", track.stream.index, audio::downmix(track));
    };
    let mut graph = String::new();
    let mut links = String::new();
    for (stream, pan) in channels {
        let link = format!("[channel{number}_{}]", stream.index);
        let pan = audio::pan_to_stereo(&[("c0".to_owned(), *pan)]);
        graph += &format!("[0:{}]{pan}{link};", stream.index);
        links += &link;
    }
    format!("{graph}{links}amix=inputs={}:normalize=0,{}", channels.len(), audio::downmix(track))
}

/// Returns how long after the start of one section the next one begins in the joined file.
fn find_distance_s(earlier: &Source, later: &Source) -> f64 {
    let find_span_s = |source: &Source| match (&source.video_track, source.audio_tracks.first()) {
        (Some(track), _) => track.timing.start_s..track.timing.end_s(),
        (None, Some(track)) => track.start_s..track.end_s,
        (None, None) => 0.0..0.0,
    };
    let distance_s = later.origin_s - earlier.origin_s;
    let pause_s = distance_s + find_span_s(later).start - find_span_s(earlier).end;
    if distance_s > 0.0 && CONTINUATION_S.contains(&pause_s) { distance_s } else { earlier.end_s() }
}
