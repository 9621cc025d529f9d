//! The arguments of ffprobe and ffmpeg. One decode feeds all renditions.
//!
//! All files are in the working directory. The results get no metadata of the source, so never its
//! location. Thread counts are fixed and exact algorithms chosen, so that other machines write the
//! same bytes. `docs/video.md` says how far that goes.

use std::ops::Range;

use crate::encode::audio_clock::input_scale;
use crate::encode::bitrate::AV1_OVERSHOOT_PERCENT;
use crate::encode::filters::{self, Chain, SCALER, Target};
use crate::encode::loudness::{Gain, list_trials};
use crate::live::{AUDIO_RATE, LiveChunk};
use crate::model::edits::MAX_IMAGE_SIDE;
use crate::model::recipe::{Codec, Effect};
use crate::model::renditions::{AudioRendition, Renditions, VideoRendition};
use crate::model::source::{AudioTrack, Size, Source, Stream, Subtitles, Timing, VideoTrack};
use crate::model::time::{SEGMENT_OFFSET_S, Timestamp, float};
use crate::package::captions;
use crate::package::segments::{AAC_FRAME, OVERLAP, audio_boundary};
use crate::package::stills::{Purpose, Stills};
use crate::plan::chunks::{AudioChunk, VideoChunk};
use crate::plan::limits::{Limits, pad_pixel_limit};

/// The containers that ffmpeg may read: all except playlists, which could make it open other files.
const CONTAINERS: &str = "\
    3dostr,4xm,aac,ac3,aiff,amr,amrnb,amrwb,apng,asf,asf_o,au,av1,avi,avr,avs,avs2,avs3,bink,\
    bmp_pipe,c93,caf,cavsvideo,cdxl,dhav,dirac,dnxhd,dsicin,dts,dtshd,dv,dxa,ea,eac3,film_cpk,flac,\
    flic,flv,gdv,gif,gif_pipe,gxf,h261,h263,h264,hevc,idcin,ifv,image2,ipmovie,ivf,ivr,jpeg_pipe,\
    jv,kux,live_flv,lmlm4,loas,lxf,m4v,matroska,webm,mjpeg,mjpeg_2000,mlp,mlv,mm,moflex,mov,mp4,\
    m4a,3gp,3g2,mj2,mp3,mpc,mpc8,mpeg,mpegts,mpegtsraw,mpegvideo,mpjpeg,mtv,mv,mvi,mxf,mxg,nc,nsv,\
    nut,nuv,obu,ogg,oma,paf,pmp,png_pipe,pva,qcp,r3d,rl2,rm,roq,rpl,smjpeg,smk,smush,sol,swf,tak,\
    thp,tiertexseq,tiff_pipe,tmv,truehd,tta,ty,vc1,vc1test,vividas,vivo,vmd,vob,voc,w64,wav,\
    wc3movie,webp_pipe,wsvqa,wtv,wv,xmv,xwma,yop,yuv4mpegpipe";
const EXACT: &str = "-map_metadata -1 -map_chapters -1 -flags +bitexact -fflags +bitexact";
/// Keeps the time stamps as they are. Without `frag_discont` they would begin at 0.
const FRAGMENTED: &str = "-movflags +empty_moov+default_base_moof+skip_trailer+frag_discont \
    -frag_duration 4000000 -use_editlist 0 -avoid_negative_ts disabled -write_btrt 0";
/// The distance of keyframes in the variants of a video that is transcoded as a whole.
const KEYFRAME_S: f64 = 5.99;

/// The file that a task for a range reads.
pub const INPUT: &str = "input";
/// The audio that a task for a live range reads. Its pictures are in [`INPUT`].
pub const AUDIO_INPUT: &str = "audio";
/// Lists the frames that a task for a live range has decoded.
pub const DECODED_FRAMES: &str = "decoded.txt";
/// The checksums of the first frame of a range, and of the first one after it.
pub const FIRST_FRAME: &str = "first.txt";
pub const NEXT_FRAME: &str = "next.txt";
pub const WATERMARK: &str = "watermark.png";
/// The audio that the recognizer gets.
pub const PCM: &str = "audio.pcm";

pub fn video_file(video: usize) -> String {
    format!("video-{video}.mp4")
}

pub fn audio_file(audio: usize) -> String {
    format!("audio-{audio}.mp4")
}

pub fn subtitles_file(track: usize) -> String {
    format!("subtitles-{track}.vtt")
}

pub fn still_file(stills: usize, number: impl std::fmt::Display) -> String {
    format!("still-{stills}-{number}.raw")
}

pub fn sheet_file(sheet: impl std::fmt::Display) -> String {
    format!("sheet-{sheet}.jpg")
}

/// Lists the packets of an audio track that a task has read.
pub fn packets_file(audio_track: usize) -> String {
    format!("packets-{audio_track}.txt")
}

/// Has the loudness of each block of an audio track.
pub fn loudness_file(audio_track: usize, trial: usize) -> String {
    format!("loudness-{audio_track}-{trial}.txt")
}

/// Has the `loudness` or the `peak` of an encoded audio rendition.
pub fn meter_file(audio: usize, quantity: &str) -> String {
    format!("audio-{audio}-{quantity}.txt")
}

fn amr_file(audio_track: usize) -> String {
    format!("audio-{audio_track}.amr")
}

/// No argument contains a space.
fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The streams of some files begin later than the 5 s after which ffmpeg stops looking for them.
fn allow(containers: &str) -> String {
    format!("-analyzeduration 30M -protocol_whitelist file,pipe -format_whitelist {containers}")
}

/// For ffprobe. [`crate::probe::ffprobe::Header`] reads what it prints.
pub fn header(file: &str, limits: &Limits) -> Vec<String> {
    let entries = "-show_streams -show_format -show_chapters -of json";
    let pixels = pad_pixel_limit(limits.pixels);
    words(&format!("{} -max_pixels {pixels} {entries} {file}", allow(CONTAINERS)))
}

/// For ffprobe. [`crate::probe::ffprobe::Packets`] reads what it prints.
pub fn packets(file: &str, limits: &Limits) -> Vec<String> {
    let entries = "-show_entries packet=stream_index,pts,dts,duration,pos,flags -of csv=p=0";
    let pixels = pad_pixel_limit(limits.pixels);
    words(&format!("{} -max_pixels {pixels} {entries} {file}", allow(CONTAINERS)))
}

/// For ffprobe. It prints a line if [`WATERMARK`] can be decoded.
pub fn watermark_frames() -> Vec<String> {
    let entries = "-err_detect crccheck+explode -show_entries frame=width -of csv=p=0";
    let input = allow("png_pipe");
    let pixels = pad_pixel_limit(u64::from(MAX_IMAGE_SIDE).pow(2));
    words(&format!("{input} -max_pixels {pixels} -f png_pipe {entries} {WATERMARK}"))
}

/// The size of a frame, from a line that ffmpeg logs during a transcode.
pub fn logged_size(line: &str) -> Option<Size> {
    let (_, rest) = line.strip_prefix("[Parsed_showinfo")?.split_once(" s:")?;
    let (width, height) = rest.split(' ').next()?.split_once('x')?;
    Some(Size { width: width.parse().ok()?, height: height.parse().ok()? })
}

/// Builds the commands of one job.
pub struct Commands<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    pub limits: &'a Limits,
}

/// Which files a task for a live range has. Without them it is black, or silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveInputs {
    pub has_video: bool,
    pub has_audio: bool,
}

/// A chain of filters that begins with the decoded frames, and the options of its output.
struct Branch {
    chain: Chain,
    options: String,
    /// Whether it drops frames that others keep.
    is_sparse: bool,
}

impl Commands<'_> {
    /// Must run before [`Self::whole`], if there is one. See [`AudioTrack::is_amr`].
    pub fn extract_amr(&self, file: &str) -> Option<Vec<String>> {
        let copy = |(number, audio_track): (usize, &AudioTrack)| {
            format!(" -map 0:{} -c copy {}", audio_track.stream.index, amr_file(number))
        };
        let outputs: String = self.amr_audio_tracks().map(copy).collect();
        let input = format!("{} -i {file}", allow(&self.source.container));
        (!outputs.is_empty()).then(|| words(&(input + &outputs)))
    }

    fn amr_audio_tracks(&self) -> impl Iterator<Item = (usize, &AudioTrack)> {
        self.source.audio_tracks.iter().enumerate().filter(|(_, audio_track)| audio_track.is_amr())
    }

    fn unchunked_input(&self, file: &str) -> String {
        let raw =
            self.source.video_track.iter().filter(|video_track| !video_track.timing.has_stamps);
        let rate: String =
            raw.map(|video_track| format!("-r {}", video_track.timing.rate)).collect();
        let mut line = format!("{} {rate} -i {file}", self.input_options());
        line.extend(self.amr_audio_tracks().map(|(number, _)| format!(" -i {}", amr_file(number))));
        line
    }

    /// An output for [`Self::unchunked_input`]. In a transport stream ffmpeg counts the time from the
    /// first stream that it uses, but a trim counts from the first of all.
    fn use_first_stream(&self) -> String {
        let Source { trim, first_stream, .. } = self.source;
        let output = |(_, index)| format!(" -map 0:{index} -c copy -frames 1 -f null -");
        trim.zip(*first_stream).map(output).unwrap_or_default()
    }

    /// It must be the last input.
    fn watermark_input(&self) -> String {
        let input = format!(" -threads 1 {} -loop 1 -f png_pipe -i {WATERMARK}", allow("png_pipe"));
        if self.renditions.watermark.is_some() { input } else { String::new() }
    }

    /// The audio track with this number: its stream in [`Self::unchunked_input`], and its filters.
    fn unchunked_audio_output(&self, number: usize, gain: Option<&Gain>) -> (String, Chain) {
        let audio_track = &self.source.audio_tracks[number];
        let stream = match self.amr_audio_tracks().position(|(other, _)| other == number) {
            Some(input) => format!("{}:0", input + 1),
            None => format!("0:{}", audio_track.stream.index),
        };
        (stream, filters::unchunked_audio_output(audio_track, self.source.trim, gain))
    }

    /// The same in the slice of a range, if that has it. It overlaps its neighbours.
    fn audio_of(
        &self,
        range: &AudioChunk,
        number: usize,
        gain: Option<&Gain>,
    ) -> Option<(String, Chain)> {
        let audio_track = &self.source.audio_tracks[number];
        let stream = range.input.stream(&audio_track.stream)?;
        let start = audio_boundary(audio_track, range.segments.start) - OVERLAP.0 * AAC_FRAME;
        let end = if range.has_end_of(audio_track) {
            let is_cut = self.source.trim.is_some_and(|trim| trim.length_s.is_some());
            is_cut
                .then(|| (audio_track.end_s * f64::from(audio_track.output_rate())).round() as i64)
        } else {
            Some(audio_boundary(audio_track, range.segments.end) + OVERLAP.1 * AAC_FRAME)
        };
        let chain = filters::audio_chunk(audio_track, stream.shift, (start.max(0), end), gain);
        Some((format!("0:{}", stream.specifier), chain))
    }

    /// Measures the loudness of a whole file. `earlier`: from the measurement before, if any.
    pub fn measure_unchunked(&self, file: &str, earlier: &[Gain]) -> Vec<String> {
        let outputs = self.measure(earlier, |audio_track, gain| {
            Some(self.unchunked_audio_output(audio_track, gain))
        });
        words(&(self.unchunked_input(file) + &outputs + &self.use_first_stream()))
    }

    pub fn measure_chunk(&self, range: &AudioChunk, earlier: &[Gain]) -> Vec<String> {
        let outputs =
            self.measure(earlier, |audio_track, gain| self.audio_of(range, audio_track, gain));
        words(&(self.audio_chunk_input(range) + &outputs))
    }

    /// `amplified` returns the stream and the filters for a track's number and a gain.
    fn measure(
        &self,
        earlier: &[Gain],
        amplified: impl Fn(usize, Option<&Gain>) -> Option<(String, Chain)>,
    ) -> String {
        let mut outputs = String::new();
        for (audio_track, track) in self.renditions.audio_tracks(self.source) {
            for (trial, gain) in list_trials(earlier.get(audio_track)).into_iter().enumerate() {
                let Some((stream, mut chain)) = amplified(audio_track, gain.as_ref()) else {
                    continue;
                };
                chain.push(filters::measured(track, &loudness_file(audio_track, trial)));
                outputs += &format!(" -map {stream} -af {} -f null -", chain.join(","));
            }
        }
        outputs
    }

    /// All renditions of a whole file. ffmpeg places them on the timeline by its own rules.
    /// `gains`: one for each audio track, or none.
    pub fn whole(&self, file: &str, gains: &[Gain]) -> Vec<String> {
        let source = self.source;
        let inputs = self.unchunked_input(file) + &self.watermark_input();
        // By default there is a thread for each core, and their number changes what zscale gives.
        let mut line = format!("-filter_complex_threads 2 -threads 2 {inputs}");
        if let Some(video_track) = &source.video_track {
            let clock = video_track.timing.clock();
            let branches =
                self.branches(video_track, clock.at(-clock.ticks(source.skipped_s())), None);
            // So that ffmpeg stops after a trim's end.
            let end_s = source.trim.and_then(|trim| Some(trim.start_s + trim.length_s?));
            let counted = Vec::from_iter(end_s.map(|end_s| format!("trim=end={end_s:.6}")));
            line += &graphs(video_track, &video_track.stream.index.to_string(), counted, branches);
        }
        line += &self.audio_outputs(gains);
        line += &self.subtitles(|stream| Some(stream.index.to_string()));
        words(&(line + &self.use_first_stream()))
    }

    /// Only the audio renditions of [`Self::whole`].
    pub fn whole_audio(&self, file: &str, gains: &[Gain]) -> Vec<String> {
        words(&(self.unchunked_input(file) + &self.audio_outputs(gains) + &self.use_first_stream()))
    }

    fn audio_outputs(&self, gains: &[Gain]) -> String {
        let output = |(number, audio): (usize, &AudioRendition)| {
            aac(
                self.unchunked_audio_output(audio.audio_track, gains.get(audio.audio_track)),
                audio,
                number,
            )
        };
        self.renditions.audios.iter().enumerate().map(output).collect()
    }

    /// The videos and stills of a range, and the checksums that its neighbours compare.
    pub fn video_chunk(&self, video_track: &VideoTrack, range: &VideoChunk) -> Vec<String> {
        let Some(stream) = range.input.stream(&video_track.stream) else { return Vec::new() };
        let Range { start, end } = range.input_ticks(stream.shift);
        let checksum = |ticks: Range<i64>, file| {
            let chain =
                [vec![filters::trim(ticks)], filters::timed(video_track, stream.shift)].concat();
            let clock = video_track.timing.timescale();
            let options = "-frames:v 1 -fps_mode passthrough -noautoscale -f framecrc";
            let options = format!("-enc_time_base 1:{clock} {options} {file}");
            Branch { chain, options, is_sparse: true }
        };
        let mut branches = self.branches(video_track, stream.shift, Some(range));
        branches.push(checksum(start..end, FIRST_FRAME));
        if !range.is_last {
            branches.push(checksum(end..i64::MAX / 2, NEXT_FRAME));
        }
        let graphs =
            graphs(video_track, &stream.specifier, vec![filters::trim(start..end)], branches);
        // Each core has a task of its own, so more threads would only cost memory.
        let inputs = self.chunk_input() + &self.watermark_input();
        words(&format!("-filter_complex_threads 1 -threads 1 {inputs}{graphs}"))
    }

    /// The audios and subtitles of a range. `gains`: one for each audio track, or none.
    pub fn audio_chunk(&self, range: &AudioChunk, gains: &[Gain]) -> Vec<String> {
        let mut line = self.audio_chunk_input(range);
        for (number, audio) in self.renditions.audios.iter().enumerate() {
            let audio_track = self.audio_of(range, audio.audio_track, gains.get(audio.audio_track));
            line.extend(audio_track.map(|audio_track| aac(audio_track, audio, number)));
        }
        for (number, audio_track) in self.source.audio_tracks.iter().enumerate() {
            if let Some(stream) =
                range.input.stream(&audio_track.stream).filter(|_| range.input.is_estimated)
            {
                let stream = &stream.specifier;
                let file = packets_file(number);
                line += &format!(" -map 0:{stream} -c copy -f framecrc {file}");
            }
        }
        let specifier = |stream: &Stream| Some(range.input.stream(stream)?.specifier.clone());
        words(&(line + &self.subtitles(specifier)))
    }

    /// A live range, without the `dropped` largest videos. Its outputs begin at 0.
    pub fn live_chunk(
        &self,
        video_track: &VideoTrack,
        range: &LiveChunk,
        dropped: usize,
        LiveInputs { has_video, has_audio }: LiveInputs,
    ) -> Vec<String> {
        let mut line = "-filter_complex_threads 1 -threads 1 ".to_owned();
        let Size { width, height } = video_track.size;
        let mut pictures = format!("color=black:s={width}x{height},");
        let mut audio_track = format!("anullsrc=r={AUDIO_RATE},");
        if has_video {
            line += &self.chunk_input();
            pictures = "[0:v:0]".to_owned();
            pictures
                .extend(filters::decoded(video_track).iter().map(|filter| format!("{filter},")));
        }
        if has_audio {
            line += &format!(" -copyts {} -f mov -i {AUDIO_INPUT}", allow(&self.source.container));
            audio_track = format!("[{}:a:0]", u8::from(has_video));
        }
        let audio = &self.renditions.audios[0];
        let chain = filters::live_audio(&self.source.audio_tracks[audio.audio_track], range);
        let mut graph = format!("{audio_track}{}[audio]", chain.join(","));
        let mut outputs = format!(" -map [audio] {}", aac_options(audio, 0));
        let videos = self.renditions.videos.iter().enumerate().skip(dropped);
        if !range.frames.is_empty() {
            let origin_s = if has_video { LiveChunk::VIDEO_ORIGIN_S } else { 0.0 };
            let chain =
                filters::live_frames(video_track, range, origin_s, DECODED_FRAMES).join(",");
            graph += &format!(" -filter_complex sws_{SCALER};");
            graph += &format!("{pictures}{chain},split={}", videos.len());
            graph.extend(videos.clone().map(|(number, _)| format!("[in{number}]")));
            for (number, video) in videos {
                let chain = filters::shown(video_track, video.size, Target::Video(Effect::None));
                graph += &format!(";[in{number}]{}[out{number}]", chain.join(","));
                let options = encoder(video_track, video, true);
                let file = mp4(&video_file(number));
                outputs += &format!(" -map [out{number}] {options} {file}");
            }
        }
        words(&format!("{line} -filter_complex {graph}{outputs}"))
    }

    fn input_options(&self) -> String {
        let pixels = pad_pixel_limit(self.limits.pixels);
        let of_picture = self.source.video_track.as_ref().map(|video_track| {
            // When ffmpeg 7 builds its filters anew for another size, it loses a few frames. Only
            // the filters that turn or deinterlace need that.
            let rebuilds = u8::from(video_track.is_turned || video_track.may_be_interlaced);
            format!("-max_pixels {pixels} -flags:v +bitexact -reinit_filter:v {rebuilds}")
        });
        format!("{} {}", of_picture.unwrap_or_default(), allow(&self.source.container))
    }

    fn chunk_input(&self) -> String {
        let container = self.source.container.split(',').next().unwrap_or_default();
        format!("-copyts {} -f {container} -i {INPUT}", self.input_options())
    }

    fn audio_chunk_input(&self, range: &AudioChunk) -> String {
        let scale = |audio_track: &AudioTrack| {
            let stream = range.input.stream(&audio_track.stream)?;
            Some(format!("-itsscale:{} {} ", stream.specifier, input_scale(audio_track)))
        };
        self.source.audio_tracks.iter().filter_map(scale).chain([self.chunk_input()]).collect()
    }

    /// The videos and stills of a range, or of everything.
    fn branches(
        &self,
        video_track: &VideoTrack,
        shift: Timestamp,
        range: Option<&VideoChunk>,
    ) -> Vec<Branch> {
        let span = range.map_or(f64::MIN..f64::MAX, VideoChunk::span);
        let clock = video_track.timing.clock();
        let mut branches = Vec::new();
        // A file with AMR has no ranges.
        let input = 1 + self.amr_audio_tracks().count();
        let watermark = |look, label| {
            let watermark = self.renditions.watermark.as_ref()?;
            Some(filters::watermarked(video_track, look, watermark, (input, label)))
        };
        for (number, video) in self.renditions.videos.iter().enumerate() {
            if !video.overlaps(&span) {
                continue;
            }
            let mut chain =
                Vec::from_iter(range.map(|range| filters::trim(range.input_ticks(shift))));
            let timed = if video.repeats_frames { filters::repeated } else { filters::timed };
            chain.extend(timed(video_track, shift));
            match (&video.excerpt, &self.source.trim) {
                (Some(at), _) => {
                    chain.push(filters::trim(clock.ticks(at.start)..clock.ticks(at.end)))
                }
                (None, Some(trim)) => chain.extend(filters::kept(video_track, trim)),
                (None, None) => {}
            }
            let target = Target::Video(video.settings.effect);
            chain.extend(filters::shown(video_track, video.size, target));
            chain.extend(watermark((video.size, target), branches.len()));
            let options =
                [encoder(video_track, video, range.is_some()), mp4(&video_file(number))].join(" ");
            branches.push(Branch { chain, options, is_sparse: video.excerpt.is_some() });
        }
        for (number, stills) in self.renditions.stills.iter().enumerate() {
            let numbers = stills.between(&span);
            if numbers.is_empty() {
                continue;
            }
            let options = format!(
                "-frames:v {} -fps_mode passthrough -c:v rawvideo -f image2 -frame_pts 1 {}",
                numbers.end - numbers.start,
                still_file(number, "%d")
            );
            let mut chain = filters::sampled(video_track, shift, stills, &numbers);
            chain.extend(watermark((stills.size, Target::Still), branches.len()));
            branches.push(Branch { chain, options, is_sparse: true });
        }
        branches
    }

    fn subtitles(&self, specifier: impl Fn(&Stream) -> Option<String>) -> String {
        let tracks = self.source.subtitles.iter().filter(|_| self.renditions.has_subtitles());
        let output = |(number, track): (usize, &Subtitles)| {
            let stream = specifier(&track.stream)?;
            let file = subtitles_file(number);
            Some(format!(" -map 0:{stream} -c:s webvtt -f webvtt {file}"))
        };
        tracks.enumerate().filter_map(output).collect()
    }
}

/// The filter graphs and the outputs of these branches. The first output gets each frame that
/// passes `counted`: ffmpeg reports its progress by that output, and logs the size of its frames.
fn graphs(
    video_track: &VideoTrack,
    stream: &str,
    mut counted: Chain,
    branches: Vec<Branch>,
) -> String {
    if branches.is_empty() {
        return String::new();
    }
    counted.push("showinfo=checksum=0".to_owned());
    let clock = video_track.timing.timescale();
    let options = format!("-fps_mode vfr -enc_time_base 1:{clock} -noautoscale -f null -");
    let counter = Branch { chain: counted, options, is_sparse: false };
    // While one output of a graph waits for a frame, ffmpeg 7 keeps the frames of all its other
    // outputs in memory: 1.6 GB for a range of 1080p.
    let all = (0..).zip([counter].into_iter().chain(branches));
    let (sparse, dense): (Vec<_>, Vec<_>) = all.partition(|(_, branch)| branch.is_sparse);
    let graph = |branches: &[(u32, Branch)]| {
        let mut common = filters::decoded(video_track);
        common.push(format!("split={}", branches.len()));
        let mut graph = format!("[0:{stream}]{}", common.join(","));
        graph.extend(branches.iter().map(|(number, _)| format!("[in{number}]")));
        let mut outputs = String::new();
        for (number, Branch { chain, options, .. }) in branches {
            graph += &format!(";[in{number}]{}[out{number}]", chain.join(","));
            outputs += &format!(" -map [out{number}] {options}");
        }
        // These flags are for the scalers that ffmpeg inserts by itself.
        format!(" -filter_complex sws_{SCALER};{graph}{outputs}")
    };
    [&dense[..]].into_iter().chain(sparse.chunks(1)).map(graph).collect()
}

fn encoder(video_track: &VideoTrack, video: &VideoRendition, is_chunk: bool) -> String {
    let timing = &video_track.timing;
    let settings = &video.settings;
    // With a limit of the bit rate, the bytes of several threads depend on their speed.
    let threads = if is_chunk || video.max_kbps.is_some() { 1 } else { settings.threads };
    let options = match settings.codec {
        Codec::H264 => h264(timing, video, is_chunk, threads),
        Codec::Av1 => av1(timing, video, is_chunk, threads),
    };
    let clock = timing.timescale();
    format!(
        "{options} -preset {} -crf {} -fps_mode vfr -enc_time_base 1:{clock} \
         -video_track_timescale {clock}",
        settings.preset, settings.crf
    )
}

fn av1(timing: &Timing, video: &VideoRendition, is_chunk: bool, threads: u32) -> String {
    let rate = timing.encoder_rate().max(1.into());
    let mut parameters =
        format!("lp={threads}:fps-num={}:fps-denom={}", rate.numer(), rate.denom());
    // Counted in frames, because ffmpeg 5 cannot force a keyframe of this encoder.
    let distance = if is_chunk { -1.0 } else { (KEYFRAME_S * float(timing.encoder_rate())).ceil() };
    parameters += &format!(":keyint={distance}");
    if let Some(kbps) = video.max_kbps {
        parameters += &format!(":mbr={kbps}:mbr-overshoot-pct={AV1_OVERSHOOT_PERCENT}");
    }
    format!("-c:v libsvtav1 -svtav1-params {parameters}")
}

fn h264(timing: &Timing, video: &VideoRendition, is_chunk: bool, threads: u32) -> String {
    let rate = timing.encoder_rate();
    // With `stitchable`, all ranges have the same parameter sets.
    let mut parameters = "stitchable=1:cpu-independent=1".to_owned();
    parameters += &format!(":fps={}/{}", rate.numer(), rate.denom());
    let mut options = format!("-c:v libx264 -threads:v {threads}");
    if timing.is_constant {
        parameters += ":force-cfr=1";
    }
    if is_chunk || video.max_kbps.is_some() {
        parameters += ":keyint=infinite";
    }
    if let Some(kbps) = video.max_kbps {
        parameters += &format!(":scenecut=0:vbv-maxrate={kbps}:vbv-bufsize={kbps}");
        if !is_chunk {
            let is_due = format!("if(isnan(prev_forced_t),1,gte(t,prev_forced_t+{KEYFRAME_S}))");
            options += &format!(" -force_key_frames expr:{is_due}");
        }
    }
    if !timing.allows_b_frames() {
        options += " -bf 0";
    }
    format!("{options} -x264-params {parameters}")
}

fn aac((stream, chain): (String, Chain), audio: &AudioRendition, number: usize) -> String {
    format!(" -map {stream} -af {} {}", chain.join(","), aac_options(audio, number))
}

fn aac_options(audio: &AudioRendition, number: usize) -> String {
    let kbps = audio.settings.bitrate_kbps;
    let output = mp4(&audio_file(number));
    // The default coder raises peaks of loud speech by up to 3.5 dB, and they clip. This one stays
    // within 0.3 dB, and ffmpeg's manual recommends it from 64 kbit/s up.
    format!("-c:a aac -aac_coder fast -b:a {kbps}k -threads:a 1 {output}")
}

fn mp4(file: &str) -> String {
    format!("{EXACT} {FRAGMENTED} -output_ts_offset {SEGMENT_OFFSET_S} -f mp4 {file}")
}

/// JPEG sheets from the raw pictures in [`INPUT`]. A poster has only the chosen one.
pub fn sheets(stills: &Stills) -> Vec<String> {
    let Stills { size: Size { width, height }, columns, rows, .. } = stills;
    // The cues of thumbnails assume no border.
    let border = if stills.purpose == Purpose::ContactSheet { 4 } else { 0 };
    let tile = format!("tile={columns}x{rows}:padding={border}:margin={border}");
    let tile = if columns * rows > 1 { &tile } else { "null" };
    words(&format!(
        "-f rawvideo -pix_fmt yuvj420p -video_size {width}x{height} -i {INPUT} -vf setsar=1,{tile} \
         -c:v mjpeg -q:v 3 -dct int -threads:v 1 {EXACT} -f image2 -start_number 0 {}",
        sheet_file("%d")
    ))
}

/// Measures the encoded audio rendition with this number, which was made from `audio`.
pub fn measure_encoded(audio_track: &AudioTrack, audio: usize) -> Vec<String> {
    let input = format!("-copyts {} -f mov -i {}", allow("mov"), audio_file(audio));
    let to_timeline = format!("asetpts=PTS-{SEGMENT_OFFSET_S}/TB");
    let loudness = filters::measured(audio_track, &meter_file(audio, "loudness"));
    let peak = filters::measure_peak(audio_track, &meter_file(audio, "peak"));
    words(&format!("{input} -af {to_timeline},{loudness} -f null - -af {peak} -f null -"))
}

/// [`PCM`] from the segments in [`INPUT`]. It begins at 0 of the timeline.
pub fn pcm() -> Vec<String> {
    let rate = captions::RATE;
    let input = allow("mov");
    let first = SEGMENT_OFFSET_S.cast_unsigned() * rate;
    // `first_pts` counts samples of the input, so the rate is changed before.
    let resample = format!("aresample={rate},aresample=async=1:first_pts={first}");
    let mix = filters::mix_for_speech();
    words(&format!("-copyts {input} -f mov -i {INPUT} -af {resample},{mix} -f s16le {PCM}"))
}
