//! From an upload to a job with a plan and tasks.

use bytes::Bytes;
use futures::future::try_join_all;
use serde::de::IgnoredAny;
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Task, Tasks};
use vp_jobs::{Plan, Recipe, hash, keys};
use vp_media::encode::command::WATERMARK;
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::package::hls;
use vp_media::package::report;
use vp_media::plan::chunks::{ChunkPlan, ChunkTask, JobSpec, TASK_OVERHEAD_S, Work, cost_s};
use vp_media::plan::limits::Limits;
use vp_media::probe::index::{Index, ReadAt};

use crate::edits::gain_task;
use crate::ffmpeg::Tools;
use crate::files::Scratch;
use crate::upload::{Original, blocks_of};
use crate::{Failure, Transcoder, bad, probing};

const DEFAULT_RECIPE: &str = "web";
/// Largest value of a Kafka record.
pub const BLOCK_BYTES: u64 = 1_000_000;
/// The number of records that carry the ranges of a large upload.
const RANGE_RECORDS: u64 = 16;
/// The limit for ffprobe applies to each part of this size, because a pass reads the whole file.
const PROBE_BYTES: u64 = 10_000_000_000;
/// For the cost of an upload that was not probed: 1080p at 8 Mbit/s.
const ASSUMED_BYTES_PER_CPU_S: f64 = 700_000.0;
pub(crate) const ASSEMBLE: &str = "assemble";

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub limits: Limits,
    /// Up to this size, the bytes of an upload travel through Kafka.
    pub kafka_bytes: u64,
    /// Up to this size, an upload without an index is downloaded to find its keyframes. It must
    /// fit on Lambda's disk of 10 GB.
    pub scan_bytes: u64,
    /// If not, a worker probes the upload and transcodes it as a whole.
    pub probes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            kafka_bytes: 256_000_000,
            scan_bytes: 4_000_000_000,
            probes: true,
        }
    }
}

/// The record of an upload as it would be written now. `None` if the object no longer exists.
///
/// # Errors
/// S3 is unavailable.
pub async fn identify(
    store: &ObjectStore,
    bucket: &str,
    key: &str,
) -> Result<Option<Submitted>, StoreError> {
    let head = match store.head(bucket, key).await {
        Err(StoreError::NotFound { .. }) => return Ok(None),
        head => head?,
    };
    let recipe = head.metadata.get("vp-recipe").map_or(DEFAULT_RECIPE, String::as_str);
    let edits = head.metadata.get(keys::EDITS_METADATA).filter(|json| !json.is_empty()).cloned();
    Ok(Some(Submitted::now(bucket, key, &head.etag, head.size, recipe).with_edits(edits)))
}

impl Transcoder {
    /// Makes an upload a job, unless it is one. The markers are written again, because the first
    /// writer may have died before them.
    ///
    /// # Errors
    /// S3 is unavailable.
    pub async fn register(&self, upload: Submitted) -> Result<Submitted, Failure> {
        let stored = self.settle(&keys::submitted(&upload.job), upload).await?;
        let markers = stored.markers();
        try_join_all(markers.iter().map(|key| self.put(key, Vec::new()))).await?;
        Ok(stored)
    }

    /// Probes an upload and writes its plan, unless it has one.
    ///
    /// # Errors
    /// `Failure::Bad` if the job must fail. After other errors the caller can try again.
    pub async fn plan(
        &self,
        upload: &Submitted,
        recipe: Recipe,
        settings: Settings,
    ) -> Result<Plan, Failure> {
        // The future is large.
        Box::pin(self.write_plan(upload, recipe, settings)).await
    }

    async fn write_plan(
        &self,
        upload: &Submitted,
        recipe: Recipe,
        settings: Settings,
    ) -> Result<Plan, Failure> {
        let Submitted { job, bucket, key, etag, size, .. } = upload.clone();
        if size == 0 {
            return bad("The file is empty.");
        }
        let probe_s = settings.limits.probe_s.saturating_mul(size.div_ceil(PROBE_BYTES));
        let mut plan = Plan {
            owner: keys::owner(&key).to_owned(),
            job,
            bucket,
            key,
            etag,
            size,
            block_bytes: size.div_ceil(RANGE_RECORDS),
            block_sha256: Vec::new(),
            outputs: recipe.outputs.iter().map(Into::into).collect(),
            duration_s: None,
            live_sizes: None,
            spec: JobSpec { recipe, limits: Limits { probe_s, ..settings.limits }, source: None },
        };
        let watermark = self.add_edits(&mut plan, upload.edits.as_deref()).await?;
        let probed = if settings.probes { self.probe(&mut plan, settings).await? } else { None };
        let mut chunk_plan = ChunkPlan::default();
        let mut preview = Vec::new();
        let mut whole_s = size as f64 / ASSUMED_BYTES_PER_CPU_S;
        if let Some((mut source, mut index)) = probed {
            let edits = &plan.spec.recipe.edits;
            match &mut index {
                Ok(index) => index.apply_trim(&mut source, edits)?,
                Err(_) => source.apply_trim(edits, &[])?,
            }
            let renditions = Renditions::new(&plan.spec.recipe, &source)?;
            plan.spec.limits.check(&source, &renditions)?;
            match index.and_then(|index| Ok(ChunkPlan::new(&source, &renditions, &index)?)) {
                Ok(found) => {
                    (preview, chunk_plan) = (hls::preview(&source, &renditions, &found), found)
                }
                Err(reason) => {
                    tracing::info!(job = %plan.job, reason, "one task transcodes the video")
                }
            }
            let (pictures_s, audio_s) = cost_s(&source, &renditions);
            whole_s = pictures_s + audio_s;
            plan.duration_s = Some(source.duration_s());
            plan.spec.source = Some(source);
        }
        // The job may have been cancelled or deleted meanwhile. Nothing would remove its files.
        let submitted = keys::submitted(&plan.job);
        let cancel = keys::cancel(&plan.job);
        if let (None, _) | (_, Some(IgnoredAny)) =
            tokio::try_join!(self.read::<IgnoredAny>(&submitted), self.read(&cancel))?
        {
            return Err(Failure::Cancelled);
        }
        let with_blocks = |tasks: Vec<ChunkTask>| {
            Vec::from_iter(tasks.into_iter().map(|task| chunk_task(task, plan.block_bytes)))
        };
        let measurements =
            (0..).zip(chunk_plan.measurements).filter(|(_, tasks)| !tasks.is_empty());
        let stages = |(turn, tasks)| [with_blocks(tasks), vec![gain_task(turn)]];
        let tasks = Tasks {
            measurements: measurements.flat_map(stages).collect(),
            ranges: with_blocks(chunk_plan.tasks),
            whole: Task {
                blocks: (0..plan.blocks()).collect(),
                ..task(report::WHOLE, whole_s, Work::Unchunked)
            },
            assemble: task(ASSEMBLE, 0.0, Work::Assemble),
            has_preview: !preview.is_empty(),
        };
        let artifacts = preview.into_iter().chain(watermark.map(|png| (WATERMARK.to_owned(), png)));
        let mut objects: Vec<_> =
            artifacts.map(|(name, bytes)| (keys::artifact(&plan.job, &name), bytes)).collect();
        objects.push((keys::tasks(&plan.job), serde_json::to_vec(&tasks)?));
        objects.extend(
            (!chunk_plan.headers.is_empty())
                .then(|| (keys::headers(&plan.job), chunk_plan.headers)),
        );
        try_join_all(objects.into_iter().map(async |(key, bytes)| self.put(&key, bytes).await))
            .await?;
        self.settle(&keys::plan(&plan.job), plan).await
    }

    /// The source with its index, or with the reason why it has none. `None` if it is too large to
    /// be probed here. The plan of a small upload gets the hashes of its blocks.
    async fn probe(
        &self,
        plan: &mut Plan,
        settings: Settings,
    ) -> Result<Option<(Source, Result<Index, String>)>, Failure> {
        let directory = Scratch::new()?;
        let limits = plan.spec.limits;
        let original = Original::of(self, plan);
        let tools = Tools { directory: &directory, limits: &limits, nice: 0 };
        let name = original.file_name();
        let is_small = plan.size <= settings.kafka_bytes;
        if is_small {
            original.download(&original.whole(), &directory.path(&name)).await?;
            plan.block_bytes = BLOCK_BYTES;
            let mut file = directory.file(&name)?;
            let hashes = (0..plan.blocks())
                .map(|number| Ok(hash::of_bytes(&file.read(plan.block(number))?)));
            plan.block_sha256 = hashes.collect::<std::io::Result<_>>()?;
        }
        match probing::by_index(&tools, &original, is_small.then_some(&name)).await {
            Err(Failure::Bad(reason)) => tracing::debug!(%reason, "the index is not used"),
            found => return found.map(|(source, index)| Some((source, Ok(index)))),
        }
        if !is_small {
            if plan.size > settings.scan_bytes {
                return Ok(None);
            }
            original.download(&original.whole(), &directory.path(&name)).await?;
        }
        let (source, header, packets) = probing::scan(&tools, &name).await?;
        match Index::of_packets(&mut directory.file(&name)?, &header, packets, &source) {
            Err(vp_media::MediaError::Io(error)) => Err(error.into()),
            index => Ok(Some((source, index.map_err(|reason| reason.to_string())))),
        }
    }

    /// The value of a Kafka record: a block of the upload, or nothing if it is large.
    ///
    /// # Errors
    /// S3 is unavailable, or the upload is gone.
    pub async fn record_value(&self, plan: &Plan, block: u64) -> Result<Bytes, Failure> {
        if plan.block_sha256.is_empty() {
            return Ok(Bytes::new());
        }
        Original::of(self, plan).read(plan.block(block)).await
    }
}

/// A task that needs no block.
pub(crate) fn task(name: &str, cost_s: f64, work: Work) -> Task {
    Task {
        name: name.to_owned(),
        start_s: 0.0,
        cost_s: cost_s + TASK_OVERHEAD_S,
        blocks: Vec::new(),
        work,
    }
}

fn chunk_task(ChunkTask { name, start_s, cost_s, work }: ChunkTask, block_bytes: u64) -> Task {
    let ranges = work.input().into_iter().flat_map(|input| &input.ranges);
    let mut blocks: Vec<u64> = ranges.flat_map(|range| blocks_of(range, block_bytes)).collect();
    blocks.dedup();
    Task { start_s, blocks, ..task(&name, cost_s, work) }
}
