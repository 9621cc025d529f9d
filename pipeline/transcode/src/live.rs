//! The records of a broadcast: its plan, and one record for each segment. Live ingest writes them
//! (`docs/internals/live.md`).

use std::fs;

use vp_jobs::live::Durations;
use vp_jobs::plan::{PlannedBroadcast, PlannedInput, PlannedOutput};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::Segment;
use vp_jobs::tasks::Task;
use vp_jobs::{JobId, Plan, Recipe, hash, keys};
use vp_media::encode::files::INPUT;
use vp_media::live::{self, ChunkBatch, Timeline};
use vp_media::model::function::EntryPoint;
use vp_media::model::limits::Limits;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::source::Source;
use vp_media::model::task::{JobSpec, Work};
use vp_media::package::hls;

use crate::failure::Failure;
use crate::probe;
use crate::tools::Tools;
use crate::transcoder::Transcoder;

/// DCI 4K is the limit, because a task must be faster than its segment plays.
const MAX_PIXELS: u64 = 4096 * 2160;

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
            rows: (has_rows && !is_end_marker(chunk))
                .then(|| create_task(LiveChunk::rows_task_name(number), EntryPoint::Rows, rows)),
            durations: Durations { video_s: chunk.video_s(), audio_s: chunk.audio_s() },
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
        recording: &[u8],
    ) -> Result<Plan, Failure> {
        let job = &submitted.job;
        let broadcast =
            submitted.input.broadcast().ok_or_else(|| Failure::missing("the broadcast"))?;

        // Refusing a large result would lose the recording, so live ingest limits the duration.
        let limits = Limits { pixels: MAX_PIXELS, output_bytes: u64::MAX, ..Limits::default() };
        let source = probe_recording(recording, limits).await?;
        let recipe = live::adapt_recipe(recipe)
            .map_err(|reason| Failure::bad_video(format!("It is refused: {reason}.")))?;
        let renditions = live::plan_renditions(&recipe, &source)?;
        limits.check(&source, &renditions)?;

        let mp4 = PlannedOutput {
            name: live::MP4.to_owned(),
            kind: "transcode".to_owned(),
            columns: None,
            rows: None,
        };
        let track = live::video_track(&source)?;
        let plan = Plan {
            job: job.clone(),
            owner: broadcast.owner.clone(),
            input: PlannedInput::Broadcast(PlannedBroadcast {
                stream: broadcast.stream.clone(),
                renditions: renditions.videos.len(),
                rows_lookahead_s: live::find_lookahead_s(&renditions, track, EntryPoint::Rows),
                transform_lookahead_s: live::find_lookahead_s(
                    &renditions,
                    track,
                    EntryPoint::Transform,
                ),
            }),
            outputs: recipe.outputs.iter().map(Into::into).chain([mp4]).collect(),
            duration_s: None,
            planning: None,
            sample_factor: None,
            batch: None,
            destination: None,
            spec: JobSpec { recipe, limits, source: Some(source) },
        };

        // Only decoding reveals closed captions, so a task that meets them writes this again.
        let master_playlist = hls::write_live_master(&renditions, false);
        self.store.write(&keys::artifact(job, hls::LIVE), master_playlist).await?;
        let plan = self.store.get_or_insert(&keys::plan(job), plan).await?;
        // The job is registered last, so that every open broadcast has a plan.
        self.register(submitted).await?;
        Ok(plan)
    }

    /// Reads where a broadcast continues. Returns `None` if it has ended.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn read_timeline(&self, plan: &Plan) -> Result<Option<Timeline>, Failure> {
        let last_chunk = self.read_last_chunk(&plan.job).await?;
        if last_chunk.as_ref().is_some_and(is_end_marker) {
            return Ok(None);
        }
        let track = live::video_track(require_source(plan)?)?;
        Ok(Some(Timeline::new(track, last_chunk.as_ref())))
    }

    /// Stores a segment's record. Returns false if another live ingest has taken its number.
    ///
    /// # Errors
    /// The store is unavailable. The caller can try again.
    pub async fn add_segment(&self, job: &JobId, segment: &Segment) -> Result<bool, Failure> {
        let key = keys::segment(job, &require_chunk(segment)?.number.to_string());
        let stored = self.store.get_or_insert(&key, segment.clone()).await?;
        Ok(stored.task.work == segment.task.work)
    }

    pub(crate) async fn read_segment(&self, job: &JobId, number: u64) -> Result<Segment, Failure> {
        self.store.require_json(&keys::segment(job, &number.to_string())).await
    }

    pub(crate) async fn read_last_chunk(&self, job: &JobId) -> Result<Option<LiveChunk>, Failure> {
        let count = self.store.list(&keys::segment(job, "")).await?.len();
        let Some(number) = count.checked_sub(1) else { return Ok(None) };
        let segment = self.read_segment(job, number as u64).await?;
        Ok(Some(require_chunk(&segment)?.clone()))
    }
}

/// Live ingest ends a broadcast with a chunk that has no video frames.
pub(crate) fn is_end_marker(chunk: &LiveChunk) -> bool {
    chunk.frames.is_empty()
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
