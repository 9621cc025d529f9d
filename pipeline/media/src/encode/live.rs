//! The commands of a live chunk. They yield exactly the planned frames and samples even if input is
//! missing, because a broadcast cannot start over.

use std::ops::Range;

use serde_json::json;

use crate::encode::args::{Args, args};
use crate::encode::command::Commands;
use crate::encode::encoders::{self, Scope};
use crate::encode::files::{AUDIO_INPUT, DECODED_FRAMES, INPUT, neighbour_file};
use crate::encode::filters::scaling::{self, Target};
use crate::encode::filters::{audio, timing};
use crate::encode::inputs;
use crate::encode::passes::{FunctionStep, Pass};
use crate::encode::video_outputs::{Branch, map_outputs, split_into};
use crate::model::aac::AAC_FRAME;
use crate::model::function::{EntryPoint, Window};
use crate::model::live_chunk::{AUDIO_RATE, CLOCK, LiveChunk, Surroundings};
use crate::model::live_chunk::{MAX_LAG_SLOTS, count_slot_ticks};
use crate::model::source::VideoTrack;
use crate::model::time::to_f64;

/// Gaps and overlaps in the audio are filled or cut only if they are longer than this. It is less
/// than one packet.
const MIN_AUDIO_GAP_S: f64 = 0.015;

/// Which input files a live chunk has. Missing video becomes black, and missing audio silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveInputs {
    pub has_video: bool,
    pub has_audio: bool,
}

/// Builds the commands of one chunk. The timestamps of its renditions count from its start.
pub struct LiveCommands<'a> {
    pub job: Commands<'a>,
    pub track: &'a VideoTrack,
    pub around: &'a Surroundings<'a>,
}

impl LiveCommands<'_> {
    /// Lists the passes that encode the chunk, without the `dropped_renditions` largest videos.
    pub fn list_passes(&self, dropped_renditions: usize, inputs: LiveInputs) -> Vec<Pass> {
        let Surroundings { chunk, .. } = self.around;
        if chunk.is_end_marker() || self.job.renditions.copies_video() {
            let ffmpeg = self.encode(LiveInputs { has_video: false, ..inputs }, &[]);
            return vec![Pass { ffmpeg, function: None }];
        }

        // Without a frame for the transform, the video is not opened, so none can bypass it.
        let transform = self.job.renditions.transform();
        let has_frames = transform.is_none() || !chunk.sent.shown_ticks().is_empty();
        let inputs = LiveInputs { has_video: inputs.has_video && has_frames, ..inputs };
        let Some(index) = transform.filter(|_| inputs.has_video) else {
            let branches = self.create_branches(self.track, dropped_renditions);
            return vec![Pass { ffmpeg: self.encode(inputs, &branches), function: None }];
        };

        let audio = self.encode(LiveInputs { has_video: false, ..inputs }, &[]);
        let encoder = self.encode_transformed(index, dropped_renditions);
        vec![
            Pass { ffmpeg: audio, function: None },
            self.create_function_pass(index, Some(encoder)),
        ]
    }

    /// Returns the pass that makes the rows of the function with this index, unless the chunk has
    /// no frame for it.
    pub fn create_rows_pass(&self, index: usize) -> Option<Pass> {
        let has_frames = !self.find_window(index).called.is_empty();
        has_frames.then(|| self.create_function_pass(index, None))
    }

    /// Writes the row that stands for all those that this function has not made for the chunk.
    pub fn write_gap(&self, index: usize, reason: &str) -> Vec<u8> {
        let to_rounded_s = |tick| (CLOCK.seconds(tick) * 1e6).round() / 1e6;
        let called = self.find_window(index).called;
        let time_s = to_rounded_s(called.start);
        let unix_ms = self.around.chunk.wall_clock.to_unix_ms(time_s);

        let end_s = to_rounded_s(called.end.max(self.around.chunk.ticks.end));
        let gap = json!({"end_s": end_s, "reason": reason});
        format!("{{\"time_s\": {time_s:?}, \"unix_ms\": {unix_ms}, \"vp_gap\": {gap}}}\n").into()
    }

    /// Returns the interval of the timeline that the functions with this entry point need to see.
    pub fn find_decoded_ticks(&self, entry_point: EntryPoint) -> Range<i64> {
        let mut ticks = self.around.chunk.sent.ticks.clone();
        for index in self.job.renditions.find_functions(entry_point) {
            let Window { called, decoded } = self.find_window(index);
            if !called.is_empty() {
                ticks = ticks.start.min(decoded.start)..ticks.end.max(decoded.end);
            }
        }
        ticks
    }

    fn find_window(&self, index: usize) -> Window {
        self.job.renditions.functions[index].find_live_window(self.track, self.around)
    }

    /// Encodes the audio, and the video if there are branches.
    fn encode(&self, available: LiveInputs, branches: &[Branch]) -> Args {
        let mut args = inputs::set_threads(1);
        if available.has_video {
            args.extend(inputs::configure_video(self.track, "v:0"));
            args.extend(inputs::open_chunk(self.job.source, self.job.limits));
        }
        if available.has_audio {
            args.extend(inputs::open_mp4(AUDIO_INPUT, &self.job.source.container));
        }

        args.extend(self.build_audio_graph(available));
        if !branches.is_empty() {
            args.extend(self.build_video_graph(available, branches));
        }

        args.extend(args!["-map", "[audio]"]);
        args.extend(encoders::encode_audio(&self.job.renditions.audios[0], 0));
        args.extend(map_outputs(branches));
        args
    }

    fn create_function_pass(&self, index: usize, encoder: Option<Args>) -> Pass {
        let Surroundings { chunk, neighbours } = self.around;
        let Window { called, decoded } = self.find_window(index);

        let mut step = FunctionStep::new(self.job.renditions, index, self.track, called);
        step.encoder = encoder;
        step.settings.wall_clock = Some(chunk.wall_clock);
        for neighbour in neighbours {
            if intersect(&neighbour.sent.ticks, &decoded).is_empty() {
                continue;
            }
            let decoder = self.decode_for_function(index, neighbour);
            if neighbour.number < chunk.number {
                step.earlier_decoders.push(decoder);
            } else {
                step.later_decoders.push(decoder);
            }
        }
        Pass { ffmpeg: self.decode_for_function(index, chunk), function: Some(step) }
    }

    /// Decodes the frames that were sent for the chunk or a neighbour, with their own times.
    fn decode_for_function(&self, index: usize, chunk: &LiveChunk) -> Args {
        let function = &self.job.renditions.functions[index];
        let shift = CLOCK.at(-LiveChunk::VIDEO_OFFSET_TICKS);
        let needs_shown = self.is_own(chunk) && function.entry_point == EntryPoint::Transform;
        let ticks = if needs_shown { chunk.sent.shown_ticks() } else { chunk.sent.ticks.clone() };
        let decoded = intersect(&ticks, &self.find_window(index).decoded);

        let mut filters =
            timing::sample(self.track, shift, decoded, function.interval_ticks(self.track));
        filters.extend(scaling::scale_for_function(self.track, function.size(self.track)));
        let branches = [Branch { label: 0, filters, output: encoders::write_to_function(CLOCK) }];

        let file = if self.is_own(chunk) { INPUT.to_owned() } else { neighbour_file(chunk.number) };
        let mut args = inputs::set_threads(1);
        args.extend(inputs::configure_video(self.track, "v:0"));
        args.extend(inputs::open_chunk_in(&file, self.job.source, self.job.limits));
        args.extend(split_into("[0:v:0]", self.prepare_frames(chunk), &branches));
        args.extend(map_outputs(&branches));
        args
    }

    fn encode_transformed(&self, index: usize, dropped_renditions: usize) -> Args {
        let size = self.job.renditions.functions[index].size(self.track);
        let mut track = self.track.clone();
        track.colours = scaling::describe_transformed(&track.colours, size);

        let mut filters = vec![format!("settb={}", CLOCK.0)];
        filters.extend(scaling::convert_transformed(&track, size));
        filters.extend(self.conform_frames(0));
        let branches = self.create_branches(&track, dropped_renditions);

        let mut args = inputs::set_threads(1);
        args.extend(inputs::open_transformed());
        args.extend(split_into("[0:0]", filters, &branches));
        args.extend(map_outputs(&branches));
        args
    }

    fn is_own(&self, chunk: &LiveChunk) -> bool {
        chunk.number == self.around.chunk.number
    }

    /// Pads and cuts the audio to the chunk and its overlap, and moves it to time 0.
    fn build_audio_graph(&self, available: LiveInputs) -> Args {
        let input = if available.has_audio {
            let input_index = if available.has_video { 1 } else { 0 };
            format!("[{input_index}:a:0]")
        } else {
            format!("anullsrc=r={AUDIO_RATE},")
        };

        let frames = self.around.chunk.audio_frames_with_overlap();
        let origin_sample = self.around.chunk.audio_origin_s * AUDIO_RATE;
        let start = frames.start * AAC_FRAME - origin_sample;
        let end = frames.end * AAC_FRAME - origin_sample;

        let track = &self.job.source.audio_tracks[self.job.renditions.audios[0].track_index];
        let follow_timestamps = format!("async=1:min_hard_comp={MIN_AUDIO_GAP_S}:min_comp=0");
        let filters = [
            format!("aresample={AUDIO_RATE}:{follow_timestamps}:first_pts=0"),
            audio::downmix(track),
            format!("apad,atrim=start_sample={start}:end_sample={end},asetpts=N/SR/TB"),
        ];
        args!["-filter_complex", format!("{input}{}[audio]", filters.join(","))]
    }

    fn build_video_graph(&self, available: LiveInputs, branches: &[Branch]) -> Args {
        let chunk = self.around.chunk;
        if available.has_video {
            let mut filters = self.prepare_frames(chunk);
            filters.extend(self.conform_frames(LiveChunk::VIDEO_OFFSET_TICKS));
            return split_into("[0:v:0]", filters, branches);
        }

        let size = self.track.size;
        let filters = vec![
            format!("color=black:s={}x{}:r={}", size.width, size.height, chunk.rate),
            format!("trim=end_frame={},settb={}", chunk.frame_count, CLOCK.0),
        ];
        split_into("", filters, branches)
    }

    fn prepare_frames(&self, chunk: &LiveChunk) -> Vec<String> {
        // The log of `showinfo` tells whether there are closed captions.
        let mut filters = vec!["showinfo=checksum=0".to_owned()];
        filters.extend(scaling::clear_refused_matrix(self.track));
        filters.extend(timing::deinterlace(self.track));
        filters.extend(scaling::turn(self.track));
        if self.is_own(chunk) {
            // Each frame gets a key, because the filter prints only frames that have metadata.
            filters.push("metadata=add:key=decoded:value=1".to_owned());
            filters.push(format!("metadata=print:key=decoded:file={DECODED_FRAMES}"));
        }
        filters
    }

    /// Yields exactly the chunk's frames at its constant rate, from time 0, and fills empty slots
    /// with the previous frame. The input is `offset_ticks` later than the timeline.
    fn conform_frames(&self, offset_ticks: i64) -> Vec<String> {
        let LiveChunk { ticks, rate, frame_count, black_frames, sent, .. } = self.around.chunk;
        let [start, first_sent, sent_end] =
            [ticks.start, sent.ticks.start, sent.ticks.end].map(|tick| tick + offset_ticks);
        let slot_ticks = count_slot_ticks(*rate);

        // This is the rule of `FrameGrid`. Variable 0 has the nearest slot, and 1 the next free
        // one. Here slots count from 1, because 0 takes the frames before the chunk.
        let nearest = format!("st(0,max(round((PTS-{start})/{slot_ticks}),0))");
        let own_slot = format!("{nearest};st(1,clip(ld(1),ld(0),ld(0)+{MAX_LAG_SLOTS})+1)");
        let end = frame_count + 1;
        let slot = format!("if(lt(PTS,{first_sent}),0,if(gte(PTS,{sent_end}),{end},{own_slot}))");

        // Slot 0 is output only if no other has a frame, because its copy of the first frame would
        // take that frame's closed captions.
        let hidden = u64::from(sent.count == 0);
        let first_s = (1 - hidden) as f64 / to_f64(*rate);
        let output_end = frame_count + hidden;
        vec![
            format!("setpts='round({slot_ticks}*{slot})'"),
            format!("fps={rate}:start_time={first_s:.6}:eof_action=pass"),
            match black_frames {
                0 => "null".to_owned(),
                count => {
                    format!("drawbox=color=black:thickness=fill:enable='lt(n,{})'", count + hidden)
                }
            },
            format!("tpad=stop_mode=clone:stop={end}"),
            format!("trim=start_frame={hidden}:end_frame={output_end}"),
            format!("setpts=PTS-STARTPTS,settb={}", self.track.timing.clock().0),
        ]
    }

    /// `track` describes the frames that reach the branches.
    fn create_branches(&self, track: &VideoTrack, dropped_renditions: usize) -> Vec<Branch> {
        let videos = self.job.renditions.videos.iter().enumerate().skip(dropped_renditions);
        videos
            .map(|(index, video)| Branch {
                label: index,
                filters: scaling::scale(
                    track,
                    video.size,
                    Target::Video(video.settings.effect, video.matrix),
                ),
                output: encoders::encode_video(&track.timing, video, index, Scope::Chunk),
            })
            .collect()
    }
}

fn intersect(one: &Range<i64>, other: &Range<i64>) -> Range<i64> {
    one.start.max(other.start)..one.end.min(other.end)
}
