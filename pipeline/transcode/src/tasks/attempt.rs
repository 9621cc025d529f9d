//! What all kinds of tasks share: how they fetch their input, and store artifacts and reports.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;
use vp_jobs::plan::PlannedBroadcast;
use vp_jobs::tasks::Request;
use vp_jobs::{JobId, Plan, keys};
use vp_media::container::Slice;
use vp_media::encode::command::Commands;
use vp_media::encode::files::{INPUT, WATERMARK};
use vp_media::live;
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::model::task::{Extent, Input};
use vp_media::package::attempts::rename_for_attempt;
use vp_media::package::collect::{Artifact, Collector};
use vp_media::package::file::File;
use vp_media::package::report::Report;
use vp_media::package::subtitle_files::FileTracks;

use crate::failure::Failure;
use crate::store::{CONCURRENT_REQUESTS, Store};
use crate::subtitles;
use crate::tools::Tools;
use crate::transcoder::Transcoder;
use crate::upload::{self, UploadReader};

/// Reports are small, so reading them is limited by latency and not by bandwidth.
pub const CONCURRENT_REPORTS: usize = 32;

/// One run of a task.
pub struct Attempt<'a> {
    pub transcoder: &'a Transcoder,
    pub store: &'a Arc<dyn Store>,
    pub plan: &'a Plan,
    pub job: &'a JobId,
    /// The name of its report, which is also in the names of its artifacts.
    pub name: &'a str,
    pub tools: Tools,
    upload_bytes: Cell<u64>,
    needs_all_tracks: bool,
    is_degraded: Cell<bool>,
    /// The artifacts that exist only in the scratch directory, by their names.
    local_artifacts: RefCell<BTreeMap<String, Artifact>>,
}

impl<'a> Attempt<'a> {
    pub fn new(transcoder: &'a Transcoder, request: &'a Request) -> Result<Self, Failure> {
        let Request { plan, task, nice, needs_all_tracks, .. } = request;
        let mut tools = Tools::new(plan.spec.limits)?;
        tools.nice = *nice;

        Ok(Self {
            transcoder,
            store: &transcoder.store,
            plan,
            job: &plan.job,
            name: &task.name,
            tools,
            upload_bytes: Cell::new(0),
            needs_all_tracks: *needs_all_tracks,
            is_degraded: Cell::new(false),
            local_artifacts: RefCell::default(),
        })
    }

    /// How many bytes it has read from the uploaded object, and not from Kafka's blocks.
    pub fn upload_bytes(&self) -> u64 {
        self.upload_bytes.get()
    }

    /// Notes that a track will be left out. Returns false if the driver wants to try another worker
    /// first, because this one may be the reason why ffmpeg has failed.
    pub fn try_degrade(&self) -> bool {
        self.is_degraded.set(!self.needs_all_tracks);
        self.is_degraded()
    }

    pub fn is_degraded(&self) -> bool {
        self.is_degraded.get()
    }

    /// Where an output is written. One that will be delivered is only an intermediate file.
    pub fn output_key(&self, name: &str) -> String {
        match self.plan.destination {
            Some(_) => keys::staged(self.job, name),
            None if self.is_joining() && name == keys::JOINED_NAME => keys::joined(self.job),
            None => keys::output(self.job, name),
        }
    }

    /// Whether the job is a recording or an export that has no file to transcode yet.
    pub fn is_joining(&self) -> bool {
        self.plan.upload().is_err()
    }

    /// The source as it was probed for the plan.
    pub fn source(&self) -> Result<&'a Source, Failure> {
        self.plan.spec.source.as_ref().ok_or_else(|| Failure::missing("the plan's source"))
    }

    pub fn broadcast(&self) -> Result<&'a PlannedBroadcast, Failure> {
        self.plan.broadcast().ok_or_else(|| Failure::missing("the plan's broadcast"))
    }

    /// The renditions that the recipe makes of [`Self::source`].
    pub fn renditions(&self) -> Result<Renditions, Failure> {
        Ok(Renditions::new(&self.plan.spec.recipe, self.source()?)?)
    }

    pub fn plan_live_renditions(&self) -> Result<Renditions, Failure> {
        Ok(live::plan_renditions(&self.plan.spec.recipe, self.source()?)?)
    }

    /// Creates another scratch directory, with tools that are like those of the attempt.
    pub fn create_tools(&self) -> Result<Tools, Failure> {
        let mut tools = Tools::new(self.tools.limits)?;
        tools.nice = self.tools.nice;
        Ok(tools)
    }

    /// The builder of ffmpeg's arguments.
    pub fn commands(&'a self, source: &'a Source, renditions: &'a Renditions) -> Commands<'a> {
        Commands { source, renditions, limits: &self.tools.limits }
    }

    /// The reader of the files that these commands make ffmpeg write.
    pub fn collector(&'a self, commands: &Commands<'a>) -> Collector<'a> {
        Collector::new(commands.source, commands.renditions, &self.tools.scratch, self.name)
    }

    /// Writes a chunk's input file: a container header, followed by byte ranges of the upload.
    pub async fn fetch_chunk(&self, input: &Input) -> Result<(), Failure> {
        let mut slice = Slice { header: Vec::new(), ranges: input.ranges.clone() };
        if !input.header.is_empty() {
            let key = keys::headers(self.job);
            slice.header = self.store.get_range(&key, input.header.clone()).await?.into();
        }
        self.fetch_slice(&slice, INPUT).await
    }

    /// Makes the entire upload readable in the scratch directory, and returns its name there.
    pub async fn fetch_upload(&self) -> Result<String, Failure> {
        let object = &self.plan.upload()?.object;
        let name = upload::choose_file_name(&object.key);
        let reader = UploadReader::new(self.store, object);
        if !reader.try_link(&self.tools.scratch, &name)? {
            self.fetch_slice(&reader.full_slice(), &name).await?;
        }
        Ok(name)
    }

    pub async fn fetch_slice(&self, slice: &Slice, name: &str) -> Result<(), Failure> {
        let path = self.tools.scratch.path(name);
        self.upload_bytes.set(upload::fetch_slice(self.store, self.plan, slice, &path).await?);
        Ok(())
    }

    /// Copies the watermark into the scratch directory, if the job has one.
    pub async fn fetch_watermark(&self) -> Result<(), Failure> {
        if self.plan.spec.recipe.edits.watermark.is_some() {
            self.fetch_artifact(WATERMARK).await?;
        }
        Ok(())
    }

    /// Reads the job's subtitle files, of which there may be none.
    pub async fn read_file_tracks(&self) -> Result<FileTracks, Failure> {
        if !self.plan.has_subtitle_files {
            return Ok(FileTracks::default());
        }
        self.store.require_json(&keys::artifact(self.job, subtitles::ARTIFACT)).await
    }

    /// Copies a small artifact into the scratch directory.
    pub async fn fetch_artifact(&self, name: &str) -> Result<(), Failure> {
        let bytes = self.store.require(&keys::artifact(self.job, name)).await?;
        Ok(fs::write(self.tools.scratch.path(name), bytes)?)
    }

    /// Writes a file that consists of entire artifacts to [`INPUT`].
    pub async fn fetch_input(&self, file: &File) -> Result<(), Failure> {
        let mut input = fs::File::create(self.tools.scratch.path(INPUT))?;
        input.write_all(&file.header)?;
        let mut segments = self.read_artifacts(&file.extents);
        while let Some(segment) = segments.try_next().await? {
            input.write_all(&segment)?;
        }
        Ok(())
    }

    /// Lets this attempt read what its ffmpeg has written, without a detour through the store.
    pub fn keep_artifacts(&self, artifacts: Vec<Artifact>) {
        let by_name = artifacts.into_iter().map(|artifact| (artifact.name.clone(), artifact));
        self.local_artifacts.borrow_mut().extend(by_name);
    }

    /// Reads, in order, the entire artifacts to which these extents belong.
    pub fn read_artifacts(
        &'a self,
        extents: impl IntoIterator<Item = &'a Extent>,
    ) -> impl Stream<Item = Result<Bytes, Failure>> {
        stream::iter(extents).map(|extent| self.read_artifact(extent)).buffered(CONCURRENT_REQUESTS)
    }

    async fn read_artifact(&self, extent: &Extent) -> Result<Bytes, Failure> {
        if let Some(artifact) = self.local_artifacts.borrow().get(&extent.artifact) {
            return Ok(self.tools.scratch.read_artifact(artifact)?.into());
        }

        let name = &extent.artifact;
        let is_archived = name.starts_with(keys::ARCHIVE);
        let key = if is_archived { name.clone() } else { keys::artifact(self.job, name) };
        let bytes = self.store.require(&key).await?;
        if bytes.len() as u64 != extent.artifact_bytes {
            if is_archived {
                return Err(Failure::Broken(format!("{key} is damaged")));
            }
            return Err(Failure::bad_video(
                "Two versions of ffmpeg have transcoded the same part. Try the job again.",
            ));
        }
        Ok(bytes)
    }

    /// Reads the report of a task. Returns `None` if that is not done.
    pub async fn find_report<T: DeserializeOwned>(&self, task: &str) -> Result<Option<T>, Failure> {
        self.store.read_json(&keys::report(self.job, task)).await
    }

    /// Reads the report of a task that must be done.
    pub async fn read_report<T: DeserializeOwned>(&self, task: &str) -> Result<T, Failure> {
        self.store.require_json(&keys::report(self.job, task)).await
    }

    pub async fn read_reports<T: DeserializeOwned>(
        &self,
        tasks: impl IntoIterator<Item = String>,
    ) -> Result<Vec<T>, Failure> {
        let read = async |task: String| self.read_report(&task).await;
        stream::iter(tasks).map(read).buffered(CONCURRENT_REPORTS).try_collect().await
    }

    /// Stores what ffmpeg has written, and then the report that describes it.
    pub async fn store_results(
        &self,
        report: &Report,
        artifacts: &[Artifact],
    ) -> Result<(), Failure> {
        self.store_artifacts(artifacts).await?;
        self.store_report(report).await
    }

    /// Works like [`Self::store_results`], for results that a function may have shaped. Those can
    /// differ between attempts, so each attempt has its own artifacts, and the first report counts.
    pub async fn store_video_results(
        &self,
        renditions: &Renditions,
        mut report: Report,
        mut artifacts: Vec<Artifact>,
    ) -> Result<(), Failure> {
        if renditions.functions.is_empty() {
            return self.store_results(&report, &artifacts).await;
        }

        rename_for_attempt(renditions, &mut report, &mut artifacts, &Uuid::new_v4().to_string());
        self.store_artifacts(&artifacts).await?;
        let stored = self.store.get_or_insert(&keys::report(self.job, self.name), report).await;
        // If the job has ended meanwhile, that explains any error.
        self.ensure_open().await?;
        stored.map(drop)
    }

    pub async fn store_artifacts(&self, artifacts: &[Artifact]) -> Result<(), Failure> {
        let writes = stream::iter(artifacts).map(async |artifact| {
            let bytes = self.tools.scratch.read_artifact(artifact)?;
            self.store.write(&keys::artifact(self.job, &artifact.name), bytes).await
        });
        writes.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
    }

    /// Stores the report, which marks this task as done.
    pub async fn store_report(&self, report: &impl Serialize) -> Result<(), Failure> {
        self.store.write_json(&keys::report(self.job, self.name), report).await?;
        self.ensure_open().await
    }

    /// Fails with [`Failure::Cancelled`] if the job is closed, or if somebody has cancelled it.
    pub async fn ensure_wanted(&self) -> Result<(), Failure> {
        self.ensure_open().await?;
        match self.store.get(&keys::cancel(self.job)).await? {
            Some(_) => Err(Failure::Cancelled),
            None => Ok(()),
        }
    }

    /// Fails with [`Failure::Cancelled`] if the job is closed, and deletes its intermediate files.
    pub async fn ensure_open(&self) -> Result<(), Failure> {
        // A duplicate of a task can outlive its job. `publish` deletes the job's marker before its
        // intermediate files, so either `publish` or this task deletes what was just written.
        let is_closed = self.store.get(&keys::open(self.job)).await?.is_none();
        if !is_closed {
            return Ok(());
        }

        self.store.delete_all(&keys::work(self.job)).await?;
        Err(Failure::Cancelled)
    }
}
