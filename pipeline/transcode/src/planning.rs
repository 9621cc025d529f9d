//! Probes an upload, lets `vp-media` plan it, and stores the plan with its tasks.

use std::fs::File;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::task::spawn_blocking;
use vp_common::clock::unix_ms;
use vp_jobs::input::JobInput;
use vp_jobs::plan::{PlannedInput, PlannedUpload};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Task, Tasks};
use vp_jobs::trace::Period;
use vp_jobs::{Edits, JobId, Plan, PlanOutline, Recipe, hash, keys};
use vp_media::container::ReadAt;
use vp_media::encode::files::WATERMARK;
use vp_media::model::limits::Limits;
use vp_media::model::source::Source;
use vp_media::model::task::JobSpec;
use vp_media::package::hls;
use vp_media::plan::chunks::ChunkPlan;
use vp_media::plan::cost::TASK_OVERHEAD_S;
use vp_media::plan::indexing::divide_file;
use vp_media::plan::job::{JobPlan, Probe, scale_limits};
use vp_media::plan::sample::SamplePlan;
use vp_media::plan::trial::TrialPlan;

use crate::edits;
use crate::failure::Failure;
use crate::ffprobe::Ffprobe;
use crate::probe::Prober;
use crate::scratch::Scratch;
use crate::subtitles::{self, JobSubtitles};
use crate::task_list::{create_trial_task, list_indexing_stages, list_tasks};
use crate::transcoder::Transcoder;
use crate::upload::{BlockingReader, UploadReader};

/// The most that one Kafka record carries.
pub const BLOCK_BYTES: u64 = 1_000_000;
/// Reading an index may take this many requests, one after the other, which is about a second.
const MAX_INDEX_REQUESTS: u32 = 32;

/// How much work planning may do, and how much it may cause.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub limits: Limits,
    /// Without Kafka, the blocks of an upload need no hashes.
    pub has_kafka: bool,
    /// Up to this size, the bytes of an upload travel through Kafka.
    pub kafka_bytes: u64,
    /// Up to this size, an upload without an index is downloaded to find its keyframes. It must
    /// fit on Lambda's disk. The workers index a larger one.
    pub scan_bytes: u64,
    /// Each of their tasks then takes up to this much.
    pub index_part_bytes: u64,
    /// If this is false, the upload is not read, and a worker probes it.
    pub probes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            has_kafka: true,
            kafka_bytes: 256_000_000,
            scan_bytes: 256_000_000,
            index_part_bytes: 64_000_000,
            probes: true,
        }
    }
}

/// An upload whose tasks can run.
#[derive(Clone, Debug)]
pub struct Job {
    pub plan: Plan,
    pub tasks: Tasks,
}

/// The content of an intermediate file, after its key.
type KeyedFile = (String, Vec<u8>);

/// A job that is not stored yet, with the files that its tasks read.
pub(crate) struct PlannedWork {
    pub job: Job,
    pub files: Vec<KeyedFile>,
}

impl Transcoder {
    /// Stores the plan of a registered upload or export. If it has a plan already, that one stays.
    ///
    /// # Errors
    /// After [`Failure::Bad`] the job must fail. After other errors the caller can try again.
    pub async fn plan(
        &self,
        submitted: &Submitted,
        recipe: Recipe,
        settings: Settings,
        ffprobe: &dyn Ffprobe,
    ) -> Result<Plan, Failure> {
        if submitted.input.broadcast().is_some() {
            return self.plan_export(submitted, recipe, settings.limits).await;
        }
        match self.plan_job(submitted, recipe, settings, ffprobe).await {
            Ok(job) => Ok(job.plan),
            Err(failure) => Err(failure.resolve_refusal(submitted.input.upload().is_none())),
        }
    }

    pub(crate) async fn plan_job(
        &self,
        submitted: &Submitted,
        mut recipe: Recipe,
        settings: Settings,
        ffprobe: &dyn Ffprobe,
    ) -> Result<Job, Failure> {
        let start_unix_ms = unix_ms();
        let job = &submitted.job;
        let object = submitted.input.object().ok_or_else(|| Failure::missing("the upload"))?;
        let batch_item = submitted.input.batch_item();
        let destination = submitted.input.destination();
        if let Some(directory) = &destination {
            directory.validate().map_err(|error| {
                Failure::bad_video(format!("Rename the file to have it delivered: {error}."))
            })?;
        }

        let limits = scale_limits(settings.limits, object.size)?;
        let subtitles = subtitles::read(&self.store, submitted).await?;
        let has_subtitle_files = subtitles.is_some();
        if let Some(earlier) = subtitles::find_reusable(&self.store, submitted).await? {
            let spec = JobSpec { recipe, limits, source: None };
            let work = plan_repackaging(submitted, earlier, spec, subtitles)?;
            return self.store_plan(work, start_unix_ms).await;
        }

        let prober = Prober { ffprobe, upload: object, limits };
        let watermark =
            edits::merge_into_recipe(&*self.store, submitted, &mut recipe, &prober).await?;

        let mut upload = PlannedUpload {
            object: object.clone(),
            // If the bytes bypass Kafka, one empty record stands for all of them.
            block_bytes: object.size,
            block_sha256: Vec::new(),
        };
        // Kafka's traffic can cost as much as transcoding, so only uploads send their bytes.
        let sends_bytes = settings.has_kafka && submitted.input.upload().is_some();
        let is_small = object.size <= settings.kafka_bytes;
        let probe = Box::pin(self.probe(&prober, &mut upload, settings, sends_bytes)).await?;
        let trial = probe.clone().and_then(|probe| TrialPlan::new(&recipe, probe));
        let indexing = match (&probe, &trial) {
            (_, Some(trial)) => vec![vec![create_trial_task(&upload, trial, is_small)]],
            (Some(_), None) => Vec::new(),
            (None, None) => self.plan_indexing(&upload, settings).await?,
        };

        let unprobed = Plan {
            job: job.clone(),
            owner: submitted.input.owner().to_owned(),
            input: PlannedInput::Upload(upload),
            batch: batch_item.map(Into::into),
            is_import: matches!(submitted.input, JobInput::Import(_)),
            destination,
            sample_factor: batch_item.is_some_and(|item| item.is_sample).then_some(1.0),
            outputs: recipe.outputs.iter().map(Into::into).collect(),
            duration_s: None,
            planning: None,
            joined: None,
            has_subtitle_files,
            media_of: None,
            spec: JobSpec { recipe, limits, source: None },
        };
        let mut work = match probe {
            Some(probe) if trial.is_some() => postpone_work(unprobed, probe, indexing)?,
            probe => plan_work(unprobed, probe, indexing)?,
        };
        work.files.extend(watermark.map(|png| (keys::artifact(job, WATERMARK), png)));
        work.files.extend(subtitles.into_iter().flat_map(|subtitles| subtitles.objects));
        self.store_plan(work, start_unix_ms).await
    }

    async fn store_plan(&self, work: PlannedWork, start_unix_ms: u64) -> Result<Job, Failure> {
        let job = &work.job.plan.job.clone();
        // Nothing would remove the files of a job that has ended while it was probed.
        if self.is_cancelled_or_deleted(job).await? {
            return Err(Failure::Cancelled);
        }
        self.store_work(&work.job, work.files).await?;

        // The plan is written last, because the driver starts the job as soon as it sees one.
        let planning = Some(Period { start_unix_ms, end_unix_ms: unix_ms() });
        let plan = Plan { planning, ..work.job.plan };
        let plan = self.store.get_or_insert(&keys::plan(job), plan).await?;
        Ok(Job { plan, ..work.job })
    }

    /// Returns `None` if probing is left to a worker. With `sends_bytes`, an upload that is small
    /// enough for Kafka is read entirely, and gets the hashes of its blocks here.
    async fn probe(
        &self,
        prober: &Prober<'_>,
        upload: &mut PlannedUpload,
        settings: Settings,
        sends_bytes: bool,
    ) -> Result<Option<Probe>, Failure> {
        if !settings.probes {
            return Ok(None);
        }
        let reader = UploadReader::new(&self.store, &upload.object);
        let is_small = upload.object.size <= settings.kafka_bytes;
        let can_scan = upload.object.size <= settings.scan_bytes;
        let uses_kafka = is_small && sends_bytes;
        if !uses_kafka {
            // Only the index is read if possible, because a batch's source may have retrieval fees.
            let file = BlockingReader::new(reader.clone(), MAX_INDEX_REQUESTS);
            let probe = prober.read_index(file, is_small).await?;
            if probe.is_some() || !can_scan {
                return Ok(probe);
            }
        }

        let scratch = Scratch::new()?;
        let mut file = scratch.open_file(&reader.link_or_download(&scratch).await?)?;
        if uses_kafka {
            hash_blocks(upload, &mut file)?;
        }
        // On the disk, an index can have any number of parts.
        let probe = prober.read_index(file.try_clone()?, is_small).await?;
        if probe.is_some() || !can_scan {
            return Ok(probe);
        }
        prober.scan(&reader).await?.map(|scan| scan.build_index(file)).transpose()
    }

    /// Lists the stages in which the workers probe and plan an upload.
    async fn plan_indexing(
        &self,
        upload: &PlannedUpload,
        settings: Settings,
    ) -> Result<Vec<Vec<Task>>, Failure> {
        let mut parts = Vec::new();
        if settings.probes {
            let reader = UploadReader::new(&self.store, &upload.object);
            let mut file = BlockingReader::new(reader, MAX_INDEX_REQUESTS);
            let divide = move || divide_file(&mut file, settings.index_part_bytes);
            parts = spawn_blocking(divide).await??;
        }
        Ok(list_indexing_stages(upload, parts, upload.object.size <= settings.kafka_bytes))
    }

    /// Stores a job's tasks and the files that they read.
    pub(crate) async fn store_work(
        &self,
        job: &Job,
        mut files: Vec<KeyedFile>,
    ) -> Result<(), Failure> {
        files.push((keys::tasks(&job.plan.job), serde_json::to_vec(&job.tasks)?));
        let writes = files.into_iter().map(async |(key, body)| self.store.write(&key, body).await);
        try_join_all(writes).await?;
        Ok(())
    }

    async fn is_cancelled_or_deleted(&self, job: &JobId) -> Result<bool, Failure> {
        let cancel_key = keys::cancel(job);
        let submitted_key = keys::submitted(job);
        let (cancel, submitted) =
            tokio::try_join!(self.store.get(&cancel_key), self.store.get(&submitted_key))?;
        Ok(cancel.is_some() || submitted.is_none())
    }

    /// Reads what a Kafka record carries: a block of the upload, or nothing if that is large.
    ///
    /// # Errors
    /// The store is unavailable, or the upload is gone.
    pub async fn record_value(&self, plan: &Plan, block: u64) -> Result<Bytes, Failure> {
        let upload = plan.upload()?;
        if upload.block_sha256.is_empty() {
            return Ok(Bytes::new());
        }
        UploadReader::new(&self.store, &upload.object).read(upload.block_range(block)).await
    }
}

/// Completes a plan that has no source, and lists its tasks. Without a probe, the only ones beside
/// `indexing` are those of the fallback.
pub(crate) fn plan_work(
    mut plan: Plan,
    probe: Option<Probe>,
    indexing: Vec<Vec<Task>>,
) -> Result<PlannedWork, Failure> {
    let JobSpec { recipe, limits, .. } = &mut plan.spec;
    let JobPlan { source, renditions, chunks, unchunked_cost_s } = match probe {
        Some(probe) if plan.sample_factor.is_some() => {
            let sample = SamplePlan::new(recipe, limits, probe)?;
            plan.sample_factor = Some(sample.factor);
            sample.plan
        }
        Some(probe) => JobPlan::new(recipe, limits, probe)?,
        None => JobPlan::from_file_size(plan.upload()?.object.size),
    };

    let unchunked_reason = chunks.as_ref().err().cloned();
    if source.is_some()
        && let Some(reason) = &unchunked_reason
    {
        tracing::info!(job = %plan.job, reason, "one task transcodes the video");
    }
    let preview = match (&source, &chunks) {
        (Some(source), Ok(chunks)) => hls::write_preview(source, &renditions, chunks),
        _ => Vec::new(),
    };
    let chunks = chunks.unwrap_or_default();
    let tasks = Tasks {
        indexing,
        unchunked_reason,
        ..list_tasks(plan.upload()?, &chunks, unchunked_cost_s, !preview.is_empty())
    };

    let mut files = Vec::new();
    for (name, body) in preview {
        files.push((keys::artifact(&plan.job, &name), body));
    }
    if !chunks.headers.is_empty() {
        files.push((keys::headers(&plan.job), chunks.headers));
    }

    plan.duration_s = source.as_ref().map(Source::video_duration_s);
    plan.spec.source = source;
    Ok(PlannedWork { job: Job { plan, tasks }, files })
}

/// Plans a job that adds subtitles to a copy of the outputs of `earlier`. Its upload is not read.
fn plan_repackaging(
    submitted: &Submitted,
    earlier: PlanOutline,
    mut spec: JobSpec,
    subtitles: Option<JobSubtitles>,
) -> Result<PlannedWork, Failure> {
    let Some(subtitles) = subtitles.filter(|subtitles| subtitles.has_tracks) else {
        return Err(Failure::bad_video("The subtitle file has no cue that can be used."));
    };
    let edits: Edits = serde_json::from_str(submitted.edits.as_deref().unwrap_or("{}"))?;
    spec.recipe.edits = edits.or(spec.recipe.edits);

    let object = submitted.input.object().ok_or_else(|| Failure::missing("the upload"))?.clone();
    let upload = PlannedUpload { block_bytes: object.size, block_sha256: Vec::new(), object };
    let tasks = Tasks {
        unchunked_reason: Some("only its subtitles change".to_owned()),
        ..list_tasks(&upload, &ChunkPlan::default(), TASK_OVERHEAD_S, false)
    };
    let plan = Plan {
        job: submitted.job.clone(),
        owner: earlier.owner,
        input: PlannedInput::Upload(upload),
        batch: None,
        is_import: matches!(submitted.input, JobInput::Import(_)),
        destination: None,
        sample_factor: None,
        outputs: earlier.outputs,
        duration_s: earlier.duration_s,
        planning: None,
        joined: None,
        has_subtitle_files: true,
        media_of: Some(earlier.job),
        spec,
    };
    Ok(PlannedWork { job: Job { plan, tasks }, files: subtitles.objects })
}

/// Leaves the plan to the worker that runs the trial, because Lambda has no encoder. A job that
/// must fail still does so at once, and the fallback gets the cost by which the cluster scales.
fn postpone_work(
    plan: Plan,
    probe: Probe,
    indexing: Vec<Vec<Task>>,
) -> Result<PlannedWork, Failure> {
    let cost_s = JobPlan::new(&plan.spec.recipe, &plan.spec.limits, probe)?.unchunked_cost_s;
    let mut work = plan_work(plan, None, indexing)?;
    work.job.tasks.unchunked.cost_s = cost_s;
    Ok(work)
}

/// Divides an upload into blocks for Kafka, with hashes by which tasks can verify them.
fn hash_blocks(upload: &mut PlannedUpload, file: &mut File) -> std::io::Result<()> {
    upload.block_bytes = BLOCK_BYTES;
    for number in 0..upload.block_count() {
        let block = file.read(upload.block_range(number))?;
        upload.block_sha256.push(hash::digest(&block));
    }
    Ok(())
}
