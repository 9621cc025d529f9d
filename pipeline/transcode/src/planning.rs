//! Probes an upload, lets `vp-media` plan it, and stores the plan with its tasks.

use std::fs::File;

use bytes::Bytes;
use futures::future::try_join_all;
use vp_common::clock::unix_ms;
use vp_jobs::plan::{PlannedInput, PlannedUpload};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::Tasks;
use vp_jobs::trace::Period;
use vp_jobs::{JobId, Plan, Recipe, hash, keys};
use vp_media::container::ReadAt;
use vp_media::encode::files::WATERMARK;
use vp_media::model::limits::Limits;
use vp_media::model::source::Source;
use vp_media::model::task::JobSpec;
use vp_media::package::hls;
use vp_media::plan::job::{JobPlan, Probe, scale_limits};
use vp_media::plan::sample::SamplePlan;

use crate::edits;
use crate::failure::Failure;
use crate::ffprobe::Ffprobe;
use crate::probe::Prober;
use crate::scratch::Scratch;
use crate::task_list::list_tasks;
use crate::transcoder::Transcoder;
use crate::upload::{BlockingReader, UploadReader};

/// The most that one Kafka record carries.
pub const BLOCK_BYTES: u64 = 1_000_000;
/// Without a duration, an excerpt says nothing about the entire file.
const UNPROBED_SAMPLE: &str =
    "The file cannot be probed for a sample. The batch will still try it, at an unknown price.";

/// How much work planning may do, and how much it may cause.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub limits: Limits,
    /// Up to this size, the bytes of an upload travel through Kafka.
    pub kafka_bytes: u64,
    /// Up to this size, an upload without an index is downloaded to find its keyframes. It must
    /// fit on Lambda's disk of 10 GB.
    pub scan_bytes: u64,
    /// If this is false, a worker probes the upload and transcodes it unchunked.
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

/// An upload whose tasks can run.
#[derive(Clone, Debug)]
pub struct Job {
    pub plan: Plan,
    pub tasks: Tasks,
    /// Why the video is not split into chunks, for example "it is short".
    pub unchunked_reason: Option<String>,
}

/// The content of an intermediate file, after its name.
type NamedArtifact = (String, Vec<u8>);

impl Transcoder {
    /// Probes a registered upload and stores its plan. If it has a plan already, that one stays.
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
        let sends_bytes = submitted.input.upload().is_some();
        let probe = Box::pin(self.probe(&prober, &mut upload, settings, sends_bytes)).await?;
        let is_sample = batch_item.is_some_and(|item| item.is_sample);
        let mut sample_factor = None;
        let JobPlan { source, renditions, chunks, unchunked_cost_s } = match probe {
            Some(probe) if is_sample => {
                let sample = SamplePlan::new(&mut recipe, &limits, probe)?;
                sample_factor = Some(sample.factor);
                sample.plan
            }
            None if is_sample => return Err(Failure::bad_video(UNPROBED_SAMPLE)),
            Some(probe) => JobPlan::new(&recipe, &limits, probe)?,
            None => JobPlan::from_file_size(object.size),
        };

        let unchunked_reason = chunks.as_ref().err().cloned();
        if let Some(reason) = &unchunked_reason {
            tracing::info!(%job, reason, "one task transcodes the video");
        }
        let preview = match (&source, &chunks) {
            (Some(source), Ok(chunks)) => hls::write_preview(source, &renditions, chunks),
            _ => Vec::new(),
        };
        let chunks = chunks.unwrap_or_default();
        let tasks = list_tasks(&upload, &chunks, unchunked_cost_s, !preview.is_empty());

        let mut artifacts = preview;
        artifacts.extend(watermark.map(|png| (WATERMARK.to_owned(), png)));
        self.store_work(job, &tasks, chunks.headers, artifacts).await?;

        // The plan is written last, because the driver starts the job as soon as it sees one.
        let plan = Plan {
            job: job.clone(),
            owner: submitted.input.owner().to_owned(),
            input: PlannedInput::Upload(upload),
            batch: batch_item.map(Into::into),
            destination,
            sample_factor,
            outputs: recipe.outputs.iter().map(Into::into).collect(),
            duration_s: source.as_ref().map(Source::video_duration_s),
            planning: Some(Period { start_unix_ms, end_unix_ms: unix_ms() }),
            spec: JobSpec { recipe, limits, source },
        };
        let plan = self.store.get_or_insert(&keys::plan(job), plan).await?;
        Ok(Job { plan, tasks, unchunked_reason })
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
        let scratch = Scratch::new()?;
        let reader = UploadReader::new(&self.store, &upload.object);
        let download = async {
            let name = reader.link_or_download(&scratch).await?;
            Ok::<_, Failure>(scratch.open_file(&name)?)
        };

        let is_small = upload.object.size <= settings.kafka_bytes;
        let (file, scan) = if is_small && sends_bytes {
            let mut file = download.await?;
            hash_blocks(upload, &mut file)?;
            if let Some(probe) = prober.read_index(file.try_clone()?, true).await? {
                return Ok(Some(probe));
            }
            (file, prober.scan(&reader).await?)
        } else {
            // Only the index is read if possible, because a batch's source may have retrieval fees.
            let probe = prober.read_index(BlockingReader::new(reader.clone()), is_small).await?;
            let can_scan = is_small || upload.object.size <= settings.scan_bytes;
            if probe.is_some() || !can_scan {
                return Ok(probe);
            }
            tokio::try_join!(download, prober.scan(&reader))?
        };
        scan.map(|scan| scan.build_index(file)).transpose()
    }

    /// Stores the tasks and the files that they read.
    async fn store_work(
        &self,
        job: &JobId,
        tasks: &Tasks,
        container_headers: Vec<u8>,
        artifacts: Vec<NamedArtifact>,
    ) -> Result<(), Failure> {
        // Nothing would remove the files of a job that has ended while it was probed.
        if self.is_cancelled_or_deleted(job).await? {
            return Err(Failure::Cancelled);
        }

        let mut objects = vec![(keys::tasks(job), serde_json::to_vec(tasks)?)];
        if !container_headers.is_empty() {
            objects.push((keys::headers(job), container_headers));
        }
        for (name, body) in artifacts {
            objects.push((keys::artifact(job, &name), body));
        }

        let writes =
            objects.into_iter().map(async |(key, body)| self.store.write(&key, body).await);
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

/// Divides an upload into blocks for Kafka, with hashes by which tasks can verify them.
fn hash_blocks(upload: &mut PlannedUpload, file: &mut File) -> std::io::Result<()> {
    upload.block_bytes = BLOCK_BYTES;
    for number in 0..upload.block_count() {
        let block = file.read(upload.block_range(number))?;
        upload.block_sha256.push(hash::digest(&block));
    }
    Ok(())
}
