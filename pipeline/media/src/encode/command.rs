//! The complete command lines of ffmpeg, one for each kind of task.

use crate::encode::args::{Args, args};
use crate::encode::audio_outputs::AudioOutputs;
use crate::encode::encoders::Scope;
use crate::encode::files::{self, FIRST_FRAME, INPUT, NEXT_FRAME, PCM, PCM_RATE};
use crate::encode::filters::{audio, scaling, timing};
use crate::encode::loudness::Gain;
use crate::encode::video_outputs::VideoOutputs;
use crate::encode::{encoders, inputs};
use crate::model::limits::Limits;
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Size, Source, VideoTrack};
use crate::model::stills::{Purpose, Stills};
use crate::model::task::{AudioChunk, VideoChunk};
use crate::model::time::SEGMENT_OFFSET_S;

/// Builds the commands of one job.
///
/// A list of gains has one entry for each audio track of the source. It is empty if the job does
/// not normalize loudness, and before the first loudness pass.
#[derive(Clone, Copy)]
pub struct Commands<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    pub limits: &'a Limits,
}

impl Commands<'_> {
    /// Encodes the video renditions and stills of a chunk. It also writes the checksums of the
    /// frames at both boundaries, which are compared with those of the neighbouring chunks.
    /// If the job has a transform, the frames go to that instead of to encoders.
    pub fn encode_video_chunk(&self, track: &VideoTrack, chunk: &VideoChunk) -> Args {
        self.decode_chunk(track, chunk, self.renditions.transform())
    }

    /// Decodes a chunk for the function with this index, or else for the renditions.
    pub(super) fn decode_chunk(
        &self,
        track: &VideoTrack,
        chunk: &VideoChunk,
        function: Option<usize>,
    ) -> Args {
        let Some(stream) = chunk.input.stream(&track.stream) else { return Args::new() };
        let ticks = chunk.input_ticks(stream.shift);

        let mut outputs = VideoOutputs::new(self.source, self.renditions, track, stream.shift);
        outputs.add_function_or_renditions(function, Some(chunk));
        outputs.add_checksum(ticks.clone(), FIRST_FRAME);
        if !chunk.is_last {
            outputs.add_checksum(ticks.end..i64::MAX / 2, NEXT_FRAME);
        }

        // Each core runs a task of its own, so more threads would only cost memory.
        let mut args = inputs::set_threads(1);
        args.extend(inputs::configure_video(track, &stream.specifier));
        args.extend(inputs::open_chunk(self.source, self.limits));
        args.extend(inputs::open_watermark(self.renditions));
        args.extend(outputs.into_args(&stream.specifier, Some(timing::trim_for_progress(ticks))));
        args
    }

    /// Encodes the video renditions and stills from the frames that a function returns.
    pub(super) fn encode_transformed(
        &self,
        track: &VideoTrack,
        size: Size,
        chunk: Option<&VideoChunk>,
    ) -> Args {
        let mut track = track.clone();
        track.colours = scaling::describe_transformed(&track.colours, size);
        // The frame after a chunk or a trim does not arrive, so the last one must serve any still.
        track.timing.last_frame_s = track.timing.duration_s;

        let mut outputs =
            VideoOutputs::from_transformed(self.source, self.renditions, &track, size);
        outputs.add_renditions(chunk);

        let mut args = inputs::set_threads(1);
        args.extend(inputs::open_transformed());
        args.extend(inputs::open_watermark(self.renditions));
        args.extend(outputs.into_args("0", None));
        args
    }

    /// Encodes the audio renditions of a chunk, and extracts its subtitles.
    pub fn encode_audio_chunk(&self, chunk: &AudioChunk, gains: &[Gain]) -> Args {
        let outputs = self.audio_outputs(Some(chunk));

        let mut args = outputs.keep_all_cues();
        args.extend(inputs::open_audio_chunk(self.source, self.limits, chunk));
        args.extend(outputs.encode_renditions(gains));
        if chunk.input.is_estimated {
            args.extend(outputs.list_packets());
        }
        args.extend(outputs.extract_subtitles());
        args
    }

    /// Runs one loudness pass over a chunk.
    pub fn measure_chunk(&self, chunk: &AudioChunk, previous_gains: &[Gain]) -> Args {
        let mut args = inputs::open_audio_chunk(self.source, self.limits, chunk);
        args.extend(self.audio_outputs(Some(chunk)).measure_loudness(previous_gains));
        args
    }

    /// Copies each AMR track to a file of its own, which the unchunked commands then read. Returns
    /// `None` if there is no such track. [`AudioTrack::is_amr`] explains why this is needed.
    pub fn extract_amr(&self, file: &str) -> Option<Args> {
        let mut outputs = Args::new();
        for track_index in inputs::list_amr_tracks(self.source) {
            let stream = format!("0:{}", self.source.audio_tracks[track_index].stream.index);
            outputs.extend(args!["-map", stream, "-c", "copy", files::amr_file(track_index)]);
        }
        if outputs.is_empty() {
            return None;
        }
        Some(
            [inputs::allow_containers(&self.source.container), args!["-i", file], outputs].concat(),
        )
    }

    /// Encodes all renditions of the entire file. There is no `-copyts` here, so ffmpeg places the
    /// streams on the timeline by its own rules.
    pub fn encode_unchunked(&self, file: &str, gains: &[Gain]) -> Args {
        let audio_outputs = self.audio_outputs(None);

        let mut args = audio_outputs.keep_all_cues();
        args.extend(self.open_unchunked_video(file));
        args.extend(inputs::open_watermark(self.renditions));

        args.extend(self.build_unchunked_video_outputs(self.renditions.transform()));
        args.extend(audio_outputs.encode_renditions(gains));
        args.extend(audio_outputs.extract_subtitles());
        args.extend(self.pin_start_time());
        args
    }

    /// Decodes the entire file for the function with this index.
    pub(super) fn decode_unchunked_for_rows(&self, file: &str, function: usize) -> Args {
        let mut args = self.open_unchunked_video(file);
        args.extend(self.build_unchunked_video_outputs(Some(function)));
        args.extend(self.map_first_stream());
        args
    }

    /// Encodes only the audio renditions of [`Self::encode_unchunked`].
    pub fn encode_unchunked_audio(&self, file: &str, gains: &[Gain]) -> Args {
        let mut args = inputs::open_unchunked(self.source, self.limits, file);
        args.extend(self.audio_outputs(None).encode_renditions(gains));
        args.extend(self.pin_start_time());
        args
    }

    /// Runs one loudness pass over the entire file.
    pub fn measure_unchunked(&self, file: &str, previous_gains: &[Gain]) -> Args {
        let mut args = inputs::open_unchunked(self.source, self.limits, file);
        args.extend(self.audio_outputs(None).measure_loudness(previous_gains));
        args.extend(self.pin_start_time());
        args
    }

    /// Decodes a segment of the video rendition with this index from [`INPUT`], and encodes `count`
    /// copies of its frame with the number `frame`. They begin at 0, and have the same format.
    pub(crate) fn repeat_frame(
        &self,
        track: &VideoTrack,
        index: usize,
        frame: usize,
        count: i64,
        interval_ticks: i64,
    ) -> Args {
        let filters = [
            format!("trim=start_frame={frame}:end_frame={}", frame + 1),
            // Each copy would otherwise repeat the frame's part of the closed captions.
            "sidedata=mode=delete:type=A53_CC".to_owned(),
            format!("tpad=stop_mode=clone:stop={}", count - 1),
            format!("settb={},setpts=N*{interval_ticks}", track.timing.clock().0),
        ];
        let video = &self.renditions.videos[index];

        let mut args = inputs::set_threads(1);
        args.extend(inputs::open_mp4(INPUT, "mov"));
        args.extend(args!["-filter_complex", filters.join(",")]);
        args.extend(encoders::encode_video(&track.timing, video, index, Scope::Chunk));
        args
    }

    /// Encodes this many samples of silence in the format of the audio rendition with this index.
    pub(crate) fn encode_silence(&self, index: usize, samples: i64) -> Args {
        let rendition = &self.renditions.audios[index];
        let track = &self.source.audio_tracks[rendition.track_index];
        let layout = if track.channels == 1 { "mono" } else { "stereo" };
        let silence = format!("anullsrc=r={}:cl={layout}", track.output_rate());

        let mut args = args!["-filter_complex", format!("{silence},atrim=end_sample={samples}")];
        args.extend(encoders::encode_audio(rendition, index));
        args
    }

    fn open_unchunked_video(&self, file: &str) -> Args {
        let mut args = inputs::set_threads(2);
        if let Some(track) = &self.source.video_track {
            args.extend(inputs::configure_video(track, &track.stream.index.to_string()));
        }
        args.extend(inputs::open_unchunked(self.source, self.limits, file));
        args
    }

    fn build_unchunked_video_outputs(&self, function: Option<usize>) -> Args {
        let Some(track) = &self.source.video_track else { return Args::new() };
        let clock = track.timing.clock();
        let shift = clock.at(-clock.ticks(self.source.skipped_s()));
        let mut outputs = VideoOutputs::new(self.source, self.renditions, track, shift);
        outputs.add_function_or_renditions(function, None);

        // The progress output must end with the trim, or ffmpeg would decode the rest of the file.
        let end_s = self.source.trim.and_then(|trim| Some(trim.start_s + trim.duration_s?));
        let progress_trim = end_s.map(|end_s| format!("trim=end={end_s:.6}"));
        outputs.into_args(&track.stream.index.to_string(), progress_trim)
    }

    fn pin_start_time(&self) -> Args {
        if self.source.trim.is_some() { self.map_first_stream() } else { Args::new() }
    }

    /// Adds a dummy output for the stream that starts first. In a transport stream, ffmpeg counts
    /// time from the first stream that is mapped, but trims and rows count from the first of all.
    fn map_first_stream(&self) -> Args {
        let Some(index) = self.source.first_stream else { return Args::new() };
        args!["-map", format!("0:{index}"), "-c", "copy", "-frames", 1, "-f", "null", "-"]
    }

    fn audio_outputs<'a>(&'a self, chunk: Option<&'a AudioChunk>) -> AudioOutputs<'a> {
        AudioOutputs { source: self.source, renditions: self.renditions, chunk }
    }
}

/// Tiles each series of raw images in its [`files::stills_file`] into JPEG sheets. For a poster,
/// that is a single image. One ffmpeg does all, because it takes longer to start than to encode.
pub fn tile_sheets<'a>(all_stills: impl IntoIterator<Item = &'a Stills>) -> Args {
    let mut inputs = Args::new();
    let mut outputs = Args::new();
    for (series, stills) in all_stills.into_iter().enumerate() {
        let Stills { size: Size { width, height }, columns, rows, .. } = stills;
        inputs.extend(args!["-f", "rawvideo", "-pix_fmt", "yuvj420p"]);
        inputs.extend(args!["-video_size", format!("{width}x{height}")]);
        inputs.extend(args!["-i", files::stills_file(series)]);

        // Thumbnails have no border, because the coordinates in their WebVTT cues assume none.
        let border = if stills.purpose == Purpose::ContactSheet { 4 } else { 0 };
        let tile = if columns * rows > 1 {
            format!("tile={columns}x{rows}:padding={border}:margin={border}")
        } else {
            "null".to_owned()
        };
        outputs.extend(args!["-map", series, "-vf", format!("setsar=1,{tile}")]);
        outputs.extend(args!["-c:v", "mjpeg", "-q:v", 3, "-dct", "int", "-threads:v", 1]);
        outputs.extend(encoders::strip_metadata());
        outputs.extend(args!["-f", "image2", "-start_number", 0, files::sheet_file(series, "%d")]);
    }
    [inputs, outputs].concat()
}

/// Measures the loudness and the true peak of an audio rendition that was encoded from `track`.
pub fn measure_encoded(track: &AudioTrack, rendition: usize) -> Args {
    let to_timeline = format!("asetpts=PTS-{SEGMENT_OFFSET_S}/TB");
    let loudness_meter = audio::measure_loudness(track, &files::meter_file(rendition, "loudness"));
    let peak_meter = audio::measure_peak(track, &files::meter_file(rendition, "peak"));

    let mut args = inputs::open_mp4(&files::audio_file(rendition), "mov");
    args.extend(args!["-af", format!("{to_timeline},{loudness_meter}"), "-f", "null", "-"]);
    args.extend(args!["-af", peak_meter, "-f", "null", "-"]);
    args
}

/// Decodes the audio segments in [`INPUT`] to [`PCM`], which starts at 0 on the timeline.
pub fn extract_pcm() -> Args {
    let first_sample = SEGMENT_OFFSET_S.cast_unsigned() * PCM_RATE;
    // `first_pts` counts samples of the filter's input, so a separate filter changes the rate.
    let resample = format!("aresample={PCM_RATE},aresample=async=1:first_pts={first_sample}");
    let filters = format!("{resample},{}", audio::MIX_FOR_SPEECH);

    let mut args = inputs::open_mp4(INPUT, "mov");
    args.extend(args!["-af", filters, "-f", "s16le", PCM]);
    args
}

/// Reads the size of a decoded frame from a line of ffmpeg's log, if `showinfo` has written it.
pub fn parse_frame_size(line: &str) -> Option<Size> {
    let (_, rest) = line.strip_prefix("[Parsed_showinfo")?.split_once(" s:")?;
    let (width, height) = rest.split(' ').next()?.split_once('x')?;
    Some(Size { width: width.parse().ok()?, height: height.parse().ok()? })
}

/// Returns whether `showinfo` has logged in this line that a frame carries CEA-608 captions.
pub fn mentions_closed_captions(line: &str) -> bool {
    // The first name is that of ffmpeg 5, and the second that of ffmpeg 7.
    let names = ["A/53 closed captions", "A53 Part 4 Closed Captions"];
    line.starts_with("[Parsed_showinfo") && names.iter().any(|name| line.contains(name))
}
