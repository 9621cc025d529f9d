//! The command that encodes a live chunk. It yields exactly the planned frames and samples even if
//! input is missing, because a broadcast cannot start over.

use std::ops::Range;

use crate::encode::args::{Args, args};
use crate::encode::encoders::{self, Scope};
use crate::encode::files::{AUDIO_INPUT, DECODED_FRAMES};
use crate::encode::filters::scaling::{self, Target};
use crate::encode::filters::{audio, timing};
use crate::encode::inputs;
use crate::encode::video_outputs::{Branch, map_outputs, split_into};
use crate::model::aac::AAC_FRAME;
use crate::model::limits::Limits;
use crate::model::live_chunk::{AUDIO_RATE, LiveChunk};
use crate::model::recipe::Effect;
use crate::model::renditions::Renditions;
use crate::model::source::{Source, VideoTrack};

/// Gaps and overlaps in the audio are filled or cut only if they are longer than this.
const MIN_AUDIO_GAP_S: f64 = 0.03;

/// Which input files a live chunk has. Missing video becomes black, and missing audio silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveInputs {
    pub has_video: bool,
    pub has_audio: bool,
}

pub(super) struct LiveCommand<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    pub track: &'a VideoTrack,
    pub chunk: &'a LiveChunk,
    pub inputs: LiveInputs,
}

impl LiveCommand<'_> {
    pub fn build(&self, limits: &Limits, dropped_renditions: usize) -> Args {
        let mut args = inputs::set_threads(1);
        if self.inputs.has_video {
            args.extend(inputs::open_chunk(self.source, limits));
        }
        if self.inputs.has_audio {
            args.extend(inputs::open_mp4(AUDIO_INPUT, &self.source.container));
        }

        args.extend(self.build_audio_graph());
        let mut outputs = args!["-map", "[audio]"];
        outputs.extend(encoders::encode_audio(&self.renditions.audios[0], 0));

        if !self.chunk.frames.is_empty() {
            let branches = self.create_branches(dropped_renditions);
            args.extend(self.build_video_graph(&branches));
            outputs.extend(map_outputs(&branches));
        }
        args.extend(outputs);
        args
    }

    /// Pads and cuts the audio to the chunk and its overlap, and moves it to time 0.
    fn build_audio_graph(&self) -> Args {
        let input = if self.inputs.has_audio {
            let input_index = if self.inputs.has_video { 1 } else { 0 };
            format!("[{input_index}:a:0]")
        } else {
            format!("anullsrc=r={AUDIO_RATE},")
        };

        let frames = self.chunk.audio_frames_with_overlap();
        let origin_sample = self.chunk.audio_origin_s * AUDIO_RATE;
        let start = frames.start * AAC_FRAME - origin_sample;
        let end = frames.end * AAC_FRAME - origin_sample;

        let track = &self.source.audio_tracks[self.renditions.audios[0].track_index];
        let follow_timestamps = format!("async=1:min_hard_comp={MIN_AUDIO_GAP_S}:min_comp=0");
        let filters = [
            format!("aresample={AUDIO_RATE}:{follow_timestamps}:first_pts=0"),
            audio::downmix(track),
            format!("apad,atrim=start_sample={start}:end_sample={end},asetpts=N/SR/TB"),
        ];
        args!["-filter_complex", format!("{input}{}[audio]", filters.join(","))]
    }

    fn build_video_graph(&self, branches: &[Branch]) -> Args {
        if self.inputs.has_video {
            // The log of `showinfo` tells whether there are closed captions.
            let mut filters = vec!["showinfo=checksum=0".to_owned()];
            filters.extend(timing::deinterlace(self.track));
            filters.extend(self.conform_frames(LiveChunk::VIDEO_ORIGIN_S));
            split_into("[0:v:0]", filters, branches)
        } else {
            let size = self.track.size;
            let mut filters = vec![format!("color=black:s={}x{}", size.width, size.height)];
            filters.extend(self.conform_frames(0.0));
            split_into("", filters, branches)
        }
    }

    /// Yields exactly the frames of the chunk, from time 0, and fills gaps with the previous frame.
    /// `origin_s` is the time of frame 0 in the input.
    fn conform_frames(&self, origin_s: f64) -> Vec<String> {
        let Range { start, end } = self.chunk.frames;
        vec![
            format!("setpts=PTS-round({origin_s}/TB)"),
            // Each frame gets a key, because the filter prints only frames that have metadata.
            "metadata=add:key=decoded:value=1".to_owned(),
            format!("metadata=print:key=decoded:file={DECODED_FRAMES}"),
            format!("fps={}:start_time=0:eof_action=pass", self.chunk.rate),
            match self.chunk.black_until {
                0 => "null".to_owned(),
                frame => format!("drawbox=color=black:thickness=fill:enable='lt(n,{frame})'"),
            },
            format!("tpad=stop_mode=clone:stop={end},trim=start_frame={start}:end_frame={end}"),
            format!("setpts=PTS-STARTPTS,settb={}", self.track.timing.clock().0),
        ]
    }

    fn create_branches(&self, dropped_renditions: usize) -> Vec<Branch> {
        let videos = self.renditions.videos.iter().enumerate().skip(dropped_renditions);
        videos
            .map(|(index, video)| Branch {
                label: index,
                filters: scaling::scale(
                    self.track,
                    video.size,
                    Target::Video(Effect::None, video.matrix),
                ),
                output: encoders::encode_video(&self.track.timing, video, index, Scope::Chunk),
            })
            .collect()
    }
}
