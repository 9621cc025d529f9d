//! Plans broadcasts and exports, and turns what a publisher sends into segments. Live ingest calls
//! this (`docs/internals/live.md`).

use std::fs;
use std::io::Read;

use vp_jobs::archive::{Retention, Series, parse_part, search_parts};
use vp_jobs::input::{Broadcast, Interval};
use vp_jobs::live::Variant;
use vp_jobs::plan::{PlannedBroadcast, PlannedExport, PlannedInput, PlannedOutput};
use vp_jobs::records::Submitted;
use vp_jobs::segment::Segment;
use vp_jobs::tasks::Task;
use vp_jobs::{Plan, Recipe, keys};
use vp_media::encode::files::{INPUT, WATERMARK};
use vp_media::live::{self, Cutting, Keyframe, PackedChunk, Recording, Timeline};
use vp_media::model::function::EntryPoint;
use vp_media::model::limits::Limits;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::source::Source;
use vp_media::model::task::{JobSpec, Work};
use vp_media::model::video_rendition::VideoRendition;
use vp_media::package::report::Report;

use crate::archive::Archive;
use crate::failure::Failure;
use crate::probe;
use crate::segments::{NewSegment, Segments};
use crate::tools::Tools;
use crate::transcoder::Transcoder;

/// DCI 4K is the limit, because a task must be faster than its segment plays.
const MAX_PIXELS: u64 = 4096 * 2160;
/// A broadcast is resumed after the newest intact one of so many segments.
const MAX_DAMAGED_SEGMENTS: usize = 30;
const DESCRIBED_KEYFRAME: &str = "keyframe.mp4";

/// How a broadcast is archived.
#[derive(Clone, Copy, Debug)]
pub struct Archiving {
    pub part_s: f64,
    /// A longer broadcast does not become a recording.
    pub max_recording_s: f64,
    pub retention: Retention,
}

/// Where a broadcast's stored segments end.
pub struct Resumption {
    /// It is `None` if the broadcast has ended.
    pub timeline: Option<Timeline>,
    pub end_segment: u64,
    pub end_s: f64,
}

/// Reads the recordings of one stream in order, and gives each the description that fits it.
#[derive(Default)]
pub struct RecordingReader {
    description: Vec<u8>,
}

impl RecordingReader {
    /// Returns the file in pieces, between which the parameter sets change.
    ///
    /// # Errors
    /// [`Failure::Bad`] if the file is unusable. After other errors the caller can try again.
    pub async fn read(
        &mut self,
        file: &[u8],
        is_first_of_run: bool,
    ) -> Result<Vec<Recording>, Failure> {
        let recording = Recording::parse(file)?;
        if is_first_of_run || self.description.is_empty() {
            self.description = recording.description().to_vec();
        }

        let mut pieces = recording.split();
        for piece in &mut pieces {
            if let Some(keyframe) = piece.inherit_description(&self.description) {
                match describe_keyframe(&keyframe).await {
                    Ok(mp4) => piece.adopt_description(&mp4),
                    // Lost packets can damage a parameter set, and the next keyframe has it again.
                    Err(Failure::Bad(_) | Failure::Crashed(_)) => {}
                    Err(failure) => return Err(failure),
                }
                self.description = piece.description().to_vec();
            }
        }
        Ok(pieces)
    }
}

async fn describe_keyframe(keyframe: &Keyframe) -> Result<Vec<u8>, Failure> {
    let tools = Tools::new(Limits::default())?;
    fs::write(tools.scratch.path(INPUT), &keyframe.stream)?;
    tools.run_ffmpeg(keyframe.build_arguments(DESCRIBED_KEYFRAME)).await?;
    let mut mp4 = Vec::new();
    tools.scratch.open_file(DESCRIBED_KEYFRAME)?.read_to_end(&mut mp4)?;
    Ok(mp4)
}

/// Builds the segment of a chunk, with the tasks that it needs.
///
/// # Errors
/// The plan is not that of a broadcast.
pub fn build_segment(plan: &Plan, packed: PackedChunk) -> Result<NewSegment, Failure> {
    let PackedChunk { chunk, video, audio, obstacle, has_closed_captions, notes } = packed;
    let source = require_source(plan)?;
    let renditions = live::plan_renditions(&plan.spec.recipe, source)?;
    let track = live::video_track(source)?;
    let is_playable = live::is_served_as_sent(&renditions, track, obstacle.is_none());
    let first_rendition = live::find_first_rendition(&renditions, is_playable);

    let create_task = |name: String, entry_point, indexes: &[usize], work| {
        let cost_s = live::estimate_cost_s(source, &renditions, &chunk, entry_point, indexes);
        Task { start_s: chunk.start_s(), ..Task::new(&name, cost_s, work) }
    };
    let number = chunk.number;
    let indexes = live::list_encoded(&renditions, Some(first_rendition));
    // Only a task can add a segment to an encoded archive, even one without frames.
    let has_task = indexes.contains(&0) || (!indexes.is_empty() && video.is_some());
    let has_rows = renditions.find_functions(EntryPoint::Rows).next().is_some();

    let record = Segment {
        number,
        start_s: chunk.start_s(),
        duration_s: chunk.video_s(),
        unix_ms: chunk.span_unix_ms().start,
        format: chunk.format,
        frames: chunk.sent.count,
        video: None,
        audio: None,
        report_bytes: 0,
        is_playable,
        has_closed_captions,
        first_rendition,
        task: has_task.then(|| {
            let name = LiveChunk::task_name(number);
            create_task(name, EntryPoint::Transform, &indexes, Work::Live { number })
        }),
        rows: (has_rows && !chunk.is_end_marker()).then(|| {
            let name = LiveChunk::rows_task_name(number);
            create_task(name, EntryPoint::Rows, &[], Work::LiveRows { number })
        }),
        is_recorded: true,
        is_quota_low: false,
        notes,
        chunk,
    };
    Ok(NewSegment { record, report: Report::default(), video, audio })
}

impl Transcoder {
    /// Plans a broadcast from its first recording and registers its job, unless that exists.
    ///
    /// # Errors
    /// [`Failure::Bad`] if it cannot be transcoded. After other errors the caller can try again.
    pub async fn begin_broadcast(
        &self,
        submitted: Submitted,
        recipe: Recipe,
        archiving: Archiving,
        recording: &[u8],
    ) -> Result<Plan, Failure> {
        let broadcast =
            submitted.input.broadcast().ok_or_else(|| Failure::missing("the broadcast"))?;

        // Refusing a large result would lose the recording, so only its duration is limited.
        let limits = Limits { pixels: MAX_PIXELS, output_bytes: u64::MAX, ..Limits::default() };
        let source = probe_recording(recording, limits).await?;
        let recipe = live::adapt_recipe(recipe)
            .map_err(|reason| Failure::bad_video(format!("It is refused: {reason}.")))?;
        let renditions = live::plan_renditions(&recipe, &source)?;
        limits.check(&source, &renditions)?;

        let track = live::video_track(&source)?;
        let rows_lookahead = live::find_lookahead(&renditions, track, EntryPoint::Rows);
        let encodes_archive = !live::list_encoded(&renditions, None).is_empty();
        let transform_lookahead = live::find_lookahead(&renditions, track, EntryPoint::Transform)
            .or(encodes_archive.then_some((0.0, 0)));
        let Archiving { part_s, max_recording_s, retention } = archiving;
        let input = PlannedInput::Broadcast(PlannedBroadcast {
            stream: broadcast.stream.clone(),
            renditions: renditions.videos.len(),
            variants: renditions.videos.iter().skip(1).map(describe_variant).collect(),
            target_s: Cutting::choose(&recipe).target_s,
            hides_original: !renditions.copies_video(),
            rows_lookahead_s: rows_lookahead.map(|(span_s, _)| span_s),
            rows_lookahead_frames: rows_lookahead.map_or(0, |(_, frames)| frames),
            transform_lookahead_s: transform_lookahead.map(|(span_s, _)| span_s),
            transform_lookahead_frames: transform_lookahead.map_or(0, |(_, frames)| frames),
            part_s,
            max_recording_s: if retention.keep_s.is_some() { 0.0 } else { max_recording_s },
            retention,
        });

        let plan = build_plan(&submitted, input, JobSpec { recipe, limits, source: Some(source) });
        let plan = self.store.get_or_insert(&keys::plan(&submitted.job), plan).await?;
        // The job is registered last, so that every open broadcast has a plan.
        self.register(submitted).await?;
        Ok(plan)
    }

    /// With the recipe of streams, an export only copies the packets.
    pub(crate) async fn plan_export(
        &self,
        submitted: &Submitted,
        mut recipe: Recipe,
        limits: Limits,
    ) -> Result<Plan, Failure> {
        let Some(Broadcast { stream, export: Some(interval), .. }) = submitted.input.broadcast()
        else {
            return Err(Failure::missing("the export's interval"));
        };
        let Interval { from_unix_ms, to_unix_ms } = *interval;
        let export = PlannedExport { stream: stream.clone(), from_unix_ms, to_unix_ms };
        if let Some(png) = recipe.watermark_png.take() {
            self.store.write(&keys::artifact(&submitted.job, WATERMARK), png).await?;
        }

        let outputs = if recipe.name == live::RECIPE {
            vec![PlannedOutput::recording()]
        } else {
            recipe.outputs.iter().map(Into::into).collect()
        };
        let spec = JobSpec { recipe, limits, source: None };
        let plan = Plan { outputs, ..build_plan(submitted, PlannedInput::Export(export), spec) };
        self.store.get_or_insert(&keys::plan(&submitted.job), plan).await
    }

    /// Reads where a broadcast continues.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn resume_broadcast(&self, plan: &Plan) -> Result<Resumption, Failure> {
        let segments = Segments::as_sent(&*self.store, plan);
        let first = if segments.are_originals {
            let oldest = self.store.find_first(&keys::original(&plan.job, "")).await?;
            oldest.as_deref().and_then(parse_part).unwrap_or(0)
        } else {
            let archive = Archive { store: &*self.store, job: &plan.job, series: Series::Video };
            archive.find_end().await?.segment
        };
        let end_segment = search_parts(first, |number| segments.exists_from(number)).await?;

        let mut last = None;
        for number in (0..end_segment).rev().take(MAX_DAMAGED_SEGMENTS) {
            last = segments.read_with_report(number).await?;
            if last.is_some() {
                break;
            }
        }
        let last = last.as_ref().map(|stored| (&stored.record.chunk, &stored.report));

        let track = live::video_track(require_source(plan)?)?;
        let mut timeline = Timeline::new(track, Cutting::choose(&plan.spec.recipe), last);
        timeline.skip_to(end_segment);
        let end_s = timeline.duration_s();
        let has_ended = last.is_some_and(|(chunk, _)| chunk.is_end_marker());
        Ok(Resumption { timeline: (!has_ended).then_some(timeline), end_segment, end_s })
    }
}

fn build_plan(submitted: &Submitted, input: PlannedInput, spec: JobSpec) -> Plan {
    let outputs = spec.recipe.outputs.iter().map(Into::into).chain([PlannedOutput::recording()]);
    Plan {
        job: submitted.job.clone(),
        owner: submitted.input.owner().to_owned(),
        input,
        outputs: outputs.collect(),
        duration_s: None,
        planning: None,
        sample_factor: None,
        batch: None,
        is_import: false,
        destination: None,
        joined: None,
        has_subtitle_files: false,
        media_of: None,
        spec,
    }
}

fn describe_variant(video: &VideoRendition) -> Variant {
    let max_kbps = video.max_kbps.unwrap_or_default();
    Variant { width: video.size.width, height: video.size.height, max_kbps }
}

async fn probe_recording(recording: &[u8], limits: Limits) -> Result<Source, Failure> {
    let tools = Tools::new(limits)?;
    fs::write(tools.scratch.path(INPUT), recording)?;
    let scan = probe::scan(&tools, INPUT).await?;
    Ok(live::describe_broadcast(scan.source)?)
}

fn require_source(plan: &Plan) -> Result<&Source, Failure> {
    plan.spec.source.as_ref().ok_or_else(|| Failure::missing("the plan's source"))
}
