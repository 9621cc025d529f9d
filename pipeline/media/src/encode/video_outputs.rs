//! Splits the decoded video into one branch for each output, and writes the filter graphs.

use std::cmp::Reverse;
use std::ops::Range;

use num_rational::Rational64;

use crate::encode::args::{Args, args};
use crate::encode::encoders::{self, KEYFRAME_INTERVAL_S, Scope};
use crate::encode::filters::scaling::{self, Base, SCALER_FLAGS, Target};
use crate::encode::filters::{timing, watermark};
use crate::encode::{files, inputs};
use crate::model::recipe::Codec;
use crate::model::renditions::Renditions;
use crate::model::source::{Size, Source, VideoTrack};
use crate::model::stills::Stills;
use crate::model::task::VideoChunk;
use crate::model::time::Timestamp;
use crate::model::video_rendition::VideoRendition;

/// An excerpt of a slide show gets this frame rate, unless the recipe limits it.
const REPEAT_RATE: Rational64 = Rational64::new_raw(30, 1);

/// One output of a `split` filter.
pub(super) struct Branch {
    /// A number for the branch's link labels, which must be unique in the command.
    pub label: usize,
    pub filters: Vec<String>,
    /// The output options, ending with the file name.
    pub output: Args,
}

/// Returns a `-filter_complex` that feeds `branches` from a common filter chain. `input` is the
/// link label that the chain reads, or is empty if the chain begins with a source filter.
pub(super) fn split_into(input: &str, mut common: Vec<String>, branches: &[Branch]) -> Args {
    common.push(format!("split={}", branches.len()));
    // `sws_flags` applies to the scalers that ffmpeg inserts by itself.
    let mut graph = format!("sws_flags={SCALER_FLAGS};{input}{}", common.join(","));
    for Branch { label, .. } in branches {
        graph += &format!("[in{label}]");
    }
    for Branch { label, filters, .. } in branches {
        graph += &format!(";[in{label}]{}[out{label}]", filters.join(","));
    }
    args!["-filter_complex", graph]
}

/// A branch, and the filters before it whose frames also go on to the next stage.
struct Stage {
    shared: Vec<String>,
    branch: Branch,
}

/// Works like [`split_into`], but feeds each stage from the previous one.
fn cascade(input: &str, stages: &[Stage]) -> Args {
    let mut graph = format!("sws_flags={SCALER_FLAGS};{input}");
    for (position, Stage { shared, branch }) in stages.iter().enumerate() {
        let Branch { label, filters, .. } = branch;
        graph.extend(shared.iter().map(|filter| format!("{filter},")));
        let own = format!("{}[out{label}]", filters.join(","));
        if position + 1 == stages.len() {
            graph += &own;
        } else {
            graph += &format!("split[in{label}][next{label}];[in{label}]{own};[next{label}]");
        }
    }
    args!["-filter_complex", graph]
}

/// Connects the ends of the branches of [`split_into`] to their outputs.
pub(super) fn map_outputs<'a>(branches: impl IntoIterator<Item = &'a Branch>) -> Args {
    let mut args = Args::new();
    for Branch { label, output, .. } in branches {
        args.extend(args!["-map", format!("[out{label}]")]);
        args.extend_from_slice(output);
    }
    args
}

/// Returns the filters that make progressive, cropped and opaque frames of the decoded ones.
pub(super) fn prepare_frames(track: &VideoTrack) -> Vec<String> {
    [
        scaling::clear_refused_matrix(track),
        timing::deinterlace(track),
        scaling::crop(track),
        scaling::composite_over_black(track),
    ]
    .concat()
}

/// Collects the video outputs of one command.
pub(super) struct VideoOutputs<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    track: &'a VideoTrack,
    /// Adding this to a timestamp of the input gives the time on the timeline.
    shift: Timestamp,
    /// The filters with which each graph begins.
    preparation: Vec<String>,
    /// The filters that give frames the orientation and the colours of `track`. They are slow, so
    /// dense branches share them, and a sparse branch first selects its frames.
    conversion: Vec<String>,
    /// The frames come from a function, and not from a decoder.
    is_transformed: bool,
    watermark_input: usize,
    /// The videos that cover the entire input share one graph, in which each is scaled from the
    /// next larger one. So colours are converted only once, and scalers read fewer pixels.
    dense: Vec<Stage>,
    /// Each branch that skips frames gets its own graph. While one output of a graph waits for a
    /// frame, ffmpeg 7 buffers the frames of all others, which takes 1.6 GB for a chunk of 1080p.
    sparse: Vec<Branch>,
}

impl<'a> VideoOutputs<'a> {
    pub fn new(
        source: &'a Source,
        renditions: &'a Renditions,
        track: &'a VideoTrack,
        shift: Timestamp,
    ) -> Self {
        Self {
            source,
            renditions,
            track,
            shift,
            preparation: prepare_frames(track),
            conversion: scaling::turn(track),
            is_transformed: false,
            watermark_input: inputs::locate_watermark(source),
            dense: Vec::new(),
            sparse: Vec::new(),
        }
    }

    /// Works like [`Self::new`], for an input of RGB frames of this size from a function.
    pub fn from_transformed(
        source: &'a Source,
        renditions: &'a Renditions,
        track: &'a VideoTrack,
        size: Size,
    ) -> Self {
        let time_base = track.stream.time_base;
        Self {
            preparation: vec![format!("settb={}", time_base.0)],
            conversion: scaling::convert_transformed(track, size),
            is_transformed: true,
            watermark_input: 1,
            ..Self::new(source, renditions, track, time_base.at(0))
        }
    }

    /// Adds the frames for the function with this index, or else the renditions.
    pub fn add_function_or_renditions(
        &mut self,
        function: Option<usize>,
        chunk: Option<&VideoChunk>,
    ) {
        let Some(index) = function else { return self.add_renditions(chunk) };
        let Self { track, shift, .. } = *self;
        let function = &self.renditions.functions[index];
        let window = timing::find_window(track, self.source.trim, chunk, index);

        let mut filters =
            timing::sample(track, shift, window.decoded, function.interval_ticks(track));
        filters.extend_from_slice(&self.conversion);
        filters.extend(scaling::scale_for_function(track, function.size(track)));
        let output = encoders::write_to_function(track.stream.time_base);
        self.sparse.push(self.create_branch(filters, output));
    }

    /// Adds the video renditions and stills of a chunk, or of the entire source.
    pub fn add_renditions(&mut self, chunk: Option<&VideoChunk>) {
        let span = chunk.map_or(f64::MIN..f64::MAX, VideoChunk::span);
        let videos = self.renditions.videos.iter().enumerate();
        let (mut dense, sparse): (Vec<_>, Vec<_>) = videos
            .filter(|(_, video)| !video.is_copy && video.overlaps(&span))
            .partition(|(_, video)| video.excerpt.is_none() && !video.repeats_frames);

        dense.sort_by_key(|(_, video)| Reverse(video.size.pixels()));
        self.add_dense_videos(&dense, chunk);
        for (index, video) in sparse {
            self.add_sparse_video(index, video, chunk);
        }
        for (index, stills) in self.renditions.stills.iter().enumerate() {
            let numbers = stills.find_between(&span);
            if !numbers.is_empty() {
                self.add_stills(index, stills, &numbers);
            }
        }
    }

    /// Adds a stage for each of these videos, which have their indexes and get smaller.
    fn add_dense_videos(
        &mut self,
        videos: &[(usize, &VideoRendition)],
        chunk: Option<&VideoChunk>,
    ) {
        let Some((_, largest)) = videos.first() else { return };
        let track = self.track;
        // A stage gets all the frames that it or a later one needs.
        let find_shared_step = |position: usize| {
            videos[position..].iter().map(|(_, video)| self.choose_step(video)).min().unwrap_or(1)
        };
        let shared_steps: Vec<u32> = (0..videos.len()).map(find_shared_step).collect();

        // Without chunks, SVT-AV1 places its keyframes by counting frames.
        let counts_frames =
            chunk.is_none() && videos.iter().any(|(_, video)| video.settings.codec == Codec::Av1);
        let drop_repeats = timing::drop_repeats(&track.timing, shared_steps[0])
            .filter(|_| self.renditions.drops_repeats && !counts_frames);
        let Base { filters: base_filters, mut size, matrix } =
            scaling::prepare_base(track, largest, !self.is_transformed, drop_repeats.as_deref());

        let mut step = 1;
        for (position, &(index, video)) in videos.iter().enumerate() {
            let is_first = position == 0;
            let mut shared = if is_first { self.select_frames(video, chunk) } else { Vec::new() };

            shared.extend(self.limit_rate(step, shared_steps[position], chunk));
            step = shared_steps[position];
            if is_first {
                shared.extend_from_slice(&base_filters);
            }
            if video.size != size {
                size = video.size;
                shared.extend(scaling::resize(track, size));
            }

            let effect = video.settings.effect;
            let mut filters = Vec::from_iter(self.limit_rate(step, self.choose_step(video), chunk));
            filters.extend(scaling::finish(track, matrix, effect, video.matrix));
            filters.extend(self.overlay_watermark(size, Target::Video(effect, video.matrix)));
            let branch = self.create_branch(filters, self.encode(index, video, chunk));
            self.dense.push(Stage { shared, branch });
        }
    }

    fn add_sparse_video(
        &mut self,
        index: usize,
        video: &VideoRendition,
        chunk: Option<&VideoChunk>,
    ) {
        let mut filters = self.select_frames(video, chunk);
        if !video.repeats_frames {
            filters.extend(self.limit_rate(1, video.frame_step, chunk));
        }
        filters.extend_from_slice(&self.conversion);
        let target = Target::Video(video.settings.effect, video.matrix);
        filters.extend(self.scale_and_watermark(video.size, target));
        self.sparse.push(self.create_branch(filters, self.encode(index, video, chunk)));
    }

    fn encode(&self, index: usize, video: &VideoRendition, chunk: Option<&VideoChunk>) -> Args {
        let scope = if chunk.is_some() { Scope::Chunk } else { Scope::Unchunked };
        encoders::encode_video(&self.track.timing, video, index, scope)
    }

    fn choose_step(&self, video: &VideoRendition) -> u32 {
        let needs_every_frame =
            self.renditions.saves_closed_captions && self.renditions.keeps_closed_captions(video);
        if needs_every_frame { 1 } else { video.frame_step }
    }

    /// Returns the filter that takes frames from one [`VideoRendition::frame_step`] to another.
    fn limit_rate(&self, from: u32, to: u32, chunk: Option<&VideoChunk>) -> Option<String> {
        let keyframe_interval_s = chunk.is_none().then_some(KEYFRAME_INTERVAL_S);
        let rate = self.track.timing.rate / i64::from(to);
        (from != to).then(|| timing::limit_rate(rate, keyframe_interval_s))
    }

    /// Keeps the frames that belong to the chunk and the rendition, and puts them on the timeline.
    fn select_frames(&self, video: &VideoRendition, chunk: Option<&VideoChunk>) -> Vec<String> {
        let mut filters = Vec::new();
        if let Some(chunk) = chunk {
            filters.push(timing::trim_ticks(chunk.input_ticks(self.shift)));
        }

        if video.repeats_frames {
            let rate = match video.settings.max_fps {
                Some(_) if video.is_rate_limited => video.rate(&self.track.timing),
                Some(max_fps) => REPEAT_RATE.min(i64::from(max_fps).into()),
                None => REPEAT_RATE,
            };
            filters.extend(timing::retime_and_repeat(self.track, self.shift, rate));
        } else {
            filters.extend(timing::retime(self.track, self.shift));
        }

        if let Some(excerpt) = &video.excerpt {
            filters.push(timing::trim_seconds(self.track, excerpt));
        } else if let Some(trim) = &self.source.trim {
            filters.extend(timing::apply_trim(self.track, trim));
        }
        filters
    }

    fn add_stills(&mut self, index: usize, stills: &Stills, numbers: &Range<u64>) {
        let mut filters = timing::select_stills(self.track, self.shift, stills, numbers);
        filters.extend_from_slice(&self.conversion);
        filters.extend(self.scale_and_watermark(stills.size, Target::Still));

        let mut output = args!["-frames:v", numbers.end - numbers.start];
        output.extend(args!["-fps_mode", "passthrough", "-c:v", "rawvideo"]);
        output.extend(args!["-f", "image2", "-frame_pts", 1, files::still_file(index, "%d")]);
        self.sparse.push(self.create_branch(filters, output));
    }

    fn scale_and_watermark(&self, size: Size, target: Target) -> Vec<String> {
        let mut filters = scaling::scale(self.track, size, target);
        filters.extend(self.overlay_watermark(size, target));
        filters
    }

    fn overlay_watermark(&self, size: Size, target: Target) -> Option<String> {
        let settings = self.renditions.watermark.as_ref()?;
        let label = self.branch_count();
        Some(watermark::overlay(self.track, size, target, settings, self.watermark_input, label))
    }

    /// Writes the checksum of the first frame within `input_ticks` to `file`.
    pub fn add_checksum(&mut self, input_ticks: Range<i64>, file: &str) {
        let mut filters = vec![timing::trim_ticks(input_ticks)];
        filters.extend(timing::retime(self.track, self.shift));

        let mut output = encoders::set_time_base(&self.track.timing);
        output.extend(args!["-frames:v", 1, "-fps_mode", "passthrough", "-noautoscale"]);
        output.extend(args!["-f", "framecrc", file]);
        self.sparse.push(self.create_branch(filters, output));
    }

    /// Returns the graphs and outputs for the stream of input 0 that has this specifier.
    /// `progress_trim` is a filter that limits which frames count as progress.
    pub fn into_args(mut self, specifier: &str, progress_trim: Option<String>) -> Args {
        if self.branch_count() == 0 {
            return Args::new();
        }
        let mut shared = self.preparation.clone();
        // The log must have the sizes of rotated frames, even if there is no dense branch.
        if !self.dense.is_empty() || !self.is_transformed {
            shared.extend_from_slice(&self.conversion);
        }
        self.dense.insert(0, Stage { shared, branch: self.create_progress_branch(progress_trim) });

        let input = format!("[0:{specifier}]");
        let mut args = cascade(&input, &self.dense);
        args.extend(map_outputs(self.dense.iter().map(|stage| &stage.branch)));
        for branches in self.sparse.chunks(1) {
            args.extend(split_into(&input, self.preparation.clone(), branches));
            args.extend(map_outputs(branches));
        }
        args
    }

    /// Creates a branch that logs the size of each frame and discards it. It must be the first
    /// output, because ffmpeg reports its progress by that one.
    fn create_progress_branch(&self, trim: Option<String>) -> Branch {
        let filters = trim.into_iter().chain(["showinfo=checksum=0".to_owned()]).collect();

        let mut output = args!["-fps_mode", "vfr"];
        output.extend(encoders::set_time_base(&self.track.timing));
        output.extend(args!["-noautoscale", "-f", "null", "-"]);
        Branch { label: 0, filters, output }
    }

    fn create_branch(&self, filters: Vec<String>, output: Args) -> Branch {
        // Label 0 is reserved for the progress branch.
        Branch { label: self.branch_count() + 1, filters, output }
    }

    fn branch_count(&self) -> usize {
        self.dense.len() + self.sparse.len()
    }
}
