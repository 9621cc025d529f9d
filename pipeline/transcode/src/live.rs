//! The records of a broadcast: its plan, and one record for each segment. Live ingest writes them
//! (`docs/internals/live.md`).

use std::collections::BTreeSet;
use std::fs;

use vp_jobs::archive::Retention;
use vp_jobs::input::{Broadcast, Interval};
use vp_jobs::live::Durations;
use vp_jobs::plan::{PlannedBroadcast, PlannedExport, PlannedInput, PlannedOutput};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::Segment;
use vp_jobs::tasks::Task;
use vp_jobs::{JobId, Plan, Recipe, hash, keys};
use vp_media::encode::files::INPUT;
use vp_media::live::{self, ChunkBatch, Cutting, Timeline};
use vp_media::model::function::EntryPoint;
use vp_media::model::limits::Limits;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::source::Source;
use vp_media::model::task::{JobSpec, Work};

use crate::failure::Failure;
use crate::probe;
use crate::tools::Tools;
use crate::transcoder::Transcoder;

/// DCI 4K is the limit, because a task must be faster than its segment plays.
const MAX_PIXELS: u64 = 4096 * 2160;

/// How a broadcast is archived.
#[derive(Clone, Copy, Debug)]
pub struct Archiving {
    pub part_s: f64,
    /// A longer broadcast does not become a recording.
    pub max_recording_s: f64,
    pub retention: Retention,
}

/// Returns the spec of every export. The archives have the rest.
pub fn build_export_spec() -> JobSpec {
    // The web app writes this too, and JavaScript has no larger integers.
    let limits = Limits { output_bytes: 1 << 50, ..Limits::default() };
    JobSpec { recipe: live::recipe(), limits, source: None }
}

/// Builds the record of each chunk in a batch. `blocks` numbers the Kafka records with its input.
///
/// # Errors
/// The plan is not that of a broadcast.
pub fn build_segments(
    plan: &Plan,
    batch: &ChunkBatch,
    blocks: &[u64],
) -> Result<Vec<Segment>, Failure> {
    let source = require_source(plan)?;
    let renditions = live::plan_renditions(&plan.spec.recipe, source)?;
    let sha256 = hash::digest(&batch.input);
    let has_rows = renditions.find_functions(EntryPoint::Rows).next().is_some();

    let build_segment = |chunk: &LiveChunk| {
        let create_task = |name: String, entry_point, work| {
            let cost_s = live::estimate_cost_s(source, &renditions, chunk, entry_point);
            let task = Task::new(&name, cost_s, work);
            Task { start_s: chunk.start_s(), blocks: blocks.to_vec(), ..task }
        };
        let number = chunk.number;
        let encoding = Work::Live { chunk: chunk.clone(), sha256: sha256.clone() };
        let rows = Work::LiveRows { number };

        Segment {
            task: create_task(LiveChunk::task_name(number), EntryPoint::Transform, encoding),
            rows: (has_rows && !chunk.is_end_marker())
                .then(|| create_task(LiveChunk::rows_task_name(number), EntryPoint::Rows, rows)),
            durations: Durations {
                video_s: chunk.video_s(),
                audio_s: chunk.audio_s(),
                format: chunk.format,
            },
            frames: chunk.sent.count,
            is_recorded: true,
            is_quota_low: false,
            notes: batch.notes.clone(),
        }
    };
    Ok(batch.chunks.iter().map(build_segment).collect())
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
        let job = &submitted.job;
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
        let transform_lookahead = live::find_lookahead(&renditions, track, EntryPoint::Transform);
        let Archiving { part_s, max_recording_s, retention } = archiving;
        let outputs = recipe.outputs.iter().map(Into::into).chain([PlannedOutput::recording()]);
        let plan = Plan {
            job: job.clone(),
            owner: broadcast.owner.clone(),
            input: PlannedInput::Broadcast(PlannedBroadcast {
                stream: broadcast.stream.clone(),
                renditions: renditions.videos.len(),
                is_encoded: recipe.live_video.is_ladder(),
                rows_lookahead_s: rows_lookahead.map(|(span_s, _)| span_s),
                rows_lookahead_frames: rows_lookahead.map_or(0, |(_, frames)| frames),
                transform_lookahead_s: transform_lookahead.map(|(span_s, _)| span_s),
                transform_lookahead_frames: transform_lookahead.map_or(0, |(_, frames)| frames),
                part_s,
                max_recording_s: if retention.keep_s.is_some() { 0.0 } else { max_recording_s },
                retention,
            }),
            outputs: outputs.collect(),
            duration_s: None,
            planning: None,
            sample_factor: None,
            batch: None,
            destination: None,
            spec: JobSpec { recipe, limits, source: Some(source) },
        };

        let plan = self.store.get_or_insert(&keys::plan(job), plan).await?;
        // The job is registered last, so that every open broadcast has a plan.
        self.register(submitted).await?;
        Ok(plan)
    }

    /// Plans an export and registers its job, unless that exists.
    ///
    /// # Errors
    /// The store is unavailable, or the job is no export.
    pub async fn begin_export(&self, submitted: Submitted) -> Result<(), Failure> {
        let broadcast = submitted.input.broadcast();
        let Some(Broadcast { owner, stream, export: Some(interval), .. }) = broadcast else {
            return Err(Failure::missing("the export's interval"));
        };
        let Interval { from_unix_ms, to_unix_ms } = *interval;

        let export = PlannedExport { stream: stream.clone(), from_unix_ms, to_unix_ms };
        let plan = Plan {
            job: submitted.job.clone(),
            owner: owner.clone(),
            input: PlannedInput::Export(export),
            outputs: vec![PlannedOutput::recording()],
            duration_s: None,
            planning: None,
            sample_factor: None,
            batch: None,
            destination: None,
            spec: build_export_spec(),
        };
        self.store.get_or_insert(&keys::plan(&submitted.job), plan).await?;
        self.register(submitted).await.map(drop)
    }

    /// Reads where a broadcast continues. Returns `None` if it has ended.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn read_timeline(&self, plan: &Plan) -> Result<Option<Timeline>, Failure> {
        let prefix = keys::segment(&plan.job, "");
        let stored_keys = self.store.list(&prefix).await?;
        let numbers = stored_keys.iter().filter_map(|key| key[prefix.len()..].parse::<u64>().ok());
        let numbers: BTreeSet<u64> = numbers.collect();

        let mut last_intact = None;
        for number in numbers.iter().rev() {
            last_intact = self.find_segment(&plan.job, *number).await?;
            if last_intact.is_some() {
                break;
            }
        }
        let last_chunk = last_intact.as_ref().map(require_chunk).transpose()?;
        if last_chunk.is_some_and(LiveChunk::is_end_marker) {
            return Ok(None);
        }

        let track = live::video_track(require_source(plan)?)?;
        let mut timeline = Timeline::new(track, Cutting::choose(&plan.spec.recipe), last_chunk);
        timeline.skip_to(numbers.last().map_or(0, |last| last + 1));
        Ok(Some(timeline))
    }

    /// Stores a segment's record. Returns false if another live ingest has taken its number.
    ///
    /// # Errors
    /// The store is unavailable. The caller can try again.
    pub async fn add_segment(&self, job: &JobId, segment: &Segment) -> Result<bool, Failure> {
        let key = keys::segment(job, &require_chunk(segment)?.number.to_string());
        if self.store.put_if_absent(&key, serde_json::to_vec(segment)?.into()).await? {
            return Ok(true);
        }
        let stored = self.store.read_intact::<Segment>(&key).await?;
        Ok(stored.is_some_and(|stored| stored.task.work == segment.task.work))
    }

    pub(crate) async fn read_segment(&self, job: &JobId, number: u64) -> Result<Segment, Failure> {
        self.store.require_json(&keys::segment(job, &number.to_string())).await
    }

    /// Returns `None` if the record is missing or damaged.
    pub(crate) async fn find_segment(
        &self,
        job: &JobId,
        number: u64,
    ) -> Result<Option<Segment>, Failure> {
        let segment = self.store.read_intact(&keys::segment(job, &number.to_string())).await?;
        let is_own = |chunk: &LiveChunk| chunk.number == number;
        Ok(segment.filter(|segment| require_chunk(segment).is_ok_and(is_own)))
    }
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

/// Returns the chunk that a segment encodes.
///
/// # Errors
/// The segment has another kind of task.
pub fn require_chunk(segment: &Segment) -> Result<&LiveChunk, Failure> {
    match &segment.task.work {
        Work::Live { chunk, .. } => Ok(chunk),
        _ => Err(Failure::missing("the live task of a segment")),
    }
}
