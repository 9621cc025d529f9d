//! Runs one task of a job. Those that transcode are here; those that write the result are in
//! `outputs.rs`.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::tasks::{Outcome, Progress, Request, TaskState};
use vp_jobs::{JobId, Plan, keys};
use vp_media::encode::bitrate::{MAX_CORRECTIONS, lower_caps};
use vp_media::encode::command::{self, Commands};
use vp_media::encode::loudness::{Gain, MEASUREMENTS};
use vp_media::model::renditions::{Renditions, enlarge};
use vp_media::model::source::Source;
use vp_media::model::time::float;
use vp_media::package::report::{Artifact, Collected, Collector, Report, Seams};
use vp_media::plan::chunks::{AudioChunk, Input, JobSpec, VideoChunk, Work};
use vp_media::probe::ffprobe::frame_times;
use vp_media::probe::index::Slice;

use crate::ffmpeg::{Position, Run, Tools};
use crate::files::Scratch;
use crate::upload::{self, Original};
use crate::{AT_ONCE, Failure, Transcoder, bad, probing};

/// One request to S3 for each running task. A cancelled job's ffmpegs end after about this time.
const CANCEL_CHECK_EVERY: Duration = Duration::from_secs(1);
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// A task while it runs.
pub(crate) struct Attempt<'a> {
    pub transcoder: &'a Transcoder,
    pub plan: &'a Plan,
    pub name: &'a str,
    pub tools: Tools<'a>,
    upload_bytes: Cell<u64>,
}

/// What a neighbour reads of a report.
#[derive(serde::Deserialize)]
struct OnlySeams {
    seams: Option<Seams>,
}

impl Transcoder {
    /// Runs a task. ffmpeg is killed and the temporary files are deleted if the future is dropped.
    pub async fn run(&self, request: &Request) -> Outcome {
        let begun = Instant::now();
        let ended = tokio::select! {
            ended = Box::pin(self.attempt(request)) => ended,
            () = self.until_cancelled(&request.plan.job) => Err(Failure::Cancelled),
        };
        let outcome = ended.unwrap_or_else(|failure| {
            let state = match failure {
                Failure::Bad(_) => TaskState::Failed,
                Failure::Cancelled => TaskState::Cancelled,
                Failure::Crashed(_) => TaskState::Crashed,
                Failure::Exhausted(_) => TaskState::Exhausted,
                Failure::Interrupted(_) => TaskState::Interrupted,
                Failure::Broken(_) => TaskState::Broken,
            };
            Outcome { state, reason: Some(failure.to_string()), ..Outcome::default() }
        });
        Outcome { spent_s: begun.elapsed().as_secs_f64(), ..outcome }
    }

    async fn until_cancelled(&self, job: &JobId) {
        tokio::time::sleep(CANCEL_CHECK_EVERY).await;
        // A short failure of S3 must not cost the work that is done.
        while self.store.head(&self.results_bucket, &keys::cancel(job)).await.is_err() {
            tokio::time::sleep(CANCEL_CHECK_EVERY).await;
        }
    }

    async fn attempt(&self, request: &Request) -> Result<Outcome, Failure> {
        let Request { plan, task, nice, dropped } = request;
        // A report under the task's name would say that the segment has all sizes.
        let name = if *dropped > 0 { "reduced" } else { &task.name };
        let tools = Tools { directory: &Scratch::new()?, limits: &plan.spec.limits, nice: *nice };
        let attempt = Attempt { transcoder: self, plan, name, tools, upload_bytes: Cell::new(0) };
        match &task.work {
            Work::Video(range) => Box::pin(attempt.video_chunk(range)).await?,
            Work::Audio(range) => attempt.audio_chunk(range).await?,
            Work::Measure { range, turn } => attempt.measure_chunk(range, *turn).await?,
            Work::Gain { turn } => attempt.join_measurement(*turn).await?,
            Work::Live { range, sha256 } => {
                let input = attempt.read_blocks(&task.blocks, sha256).await?;
                attempt.live_chunk(range, input, *dropped).await?;
            }
            Work::Unchunked => attempt.whole().await?,
            Work::Part(part) => attempt.write_part(part).await?,
            Work::Assemble => return Box::pin(attempt.assemble()).await,
            Work::Complete => return attempt.complete().await,
            Work::Captions(step) => return Box::pin(attempt.captions(*step)).await,
        }
        Ok(Outcome { upload_bytes: attempt.upload_bytes.get(), ..Outcome::default() })
    }
}

impl Attempt<'_> {
    /// What `ingest` has found out.
    pub fn probed(&self) -> Result<(&Source, Renditions), Failure> {
        let JobSpec { recipe, source, .. } = &self.plan.spec;
        let source =
            source.as_ref().ok_or_else(|| Failure::Broken("the plan has no source".to_owned()))?;
        Ok((source, Renditions::new(recipe, source)?))
    }

    async fn fetch(&self, slice: &Slice, name: &str) -> Result<(), Failure> {
        let path = self.tools.directory.path(name);
        self.upload_bytes.set(upload::fetch(self.transcoder, self.plan, slice, &path).await?);
        Ok(())
    }

    async fn fetch_input(&self, input: &Input) -> Result<(), Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let mut slice = Slice { header: Vec::new(), ranges: input.ranges.clone() };
        if !input.header.is_empty() {
            let key = keys::headers(&self.plan.job);
            slice.header =
                store.get_range(results_bucket, &key, None, input.header.clone()).await?.into();
        }
        self.fetch(&slice, command::INPUT).await
    }

    /// Runs ffmpeg on a slice.
    pub async fn transcode(&self, input: &Input, arguments: Vec<String>) -> Result<Run, Failure> {
        self.fetch_input(input).await?;
        let run = self.tools.ffmpeg(arguments, &Cell::default()).await?;
        run.check()?;
        Ok(run)
    }

    async fn video_chunk(&self, range: &VideoChunk) -> Result<(), Failure> {
        let (source, renditions) = &self.probed()?;
        let Some(video_track) = &source.video_track else {
            return bad("The file has no pictures.");
        };
        let commands = Commands { source, renditions, limits: self.tools.limits };
        self.fetch_watermark().await?;
        let run = self.transcode(&range.input, commands.video_chunk(video_track, range)).await?;
        if run
            .largest_frame
            .and_then(|seen| enlarge(&self.plan.spec.recipe, source, seen))
            .is_some()
        {
            return bad("The picture grows midway.");
        }
        let encode = async |commands: &Commands<'_>| {
            self.tools.ffmpeg(commands.video_chunk(video_track, range), &Cell::default()).await
        };
        let collect = |collector: Collector<'_>| collector.video_chunk(video_track, range);
        let (report, artifacts) =
            self.enforce_bitrates(source, renditions, encode, collect).await?;
        self.store(&report, &artifacts).await?;
        // After its own report is stored. So the later one of two neighbours always sees the other.
        let neighbour = async |number: Option<u32>| {
            let Some(name) = number.map(VideoChunk::task_name) else { return Ok(None) };
            let report =
                self.transcoder.read::<OnlySeams>(&keys::report(&self.plan.job, &name)).await?;
            Ok::<_, Failure>(report.and_then(|report| report.seams))
        };
        let numbers = (range.number.checked_sub(1), (!range.is_last).then_some(range.number + 1));
        let (before, after) = tokio::try_join!(neighbour(numbers.0), neighbour(numbers.1))?;
        let all: Vec<Seams> = [before, report.seams, after].into_iter().flatten().collect();
        Ok(all.windows(2).try_for_each(|pair| pair[0].check(&pair[1]))?)
    }

    async fn audio_chunk(&self, range: &AudioChunk) -> Result<(), Failure> {
        let (source, renditions) = &self.probed()?;
        let commands = Commands { source, renditions, limits: self.tools.limits };
        let mut gains = self.read_gains(renditions, MEASUREMENTS).await?;
        self.fetch_input(&range.input).await?;
        let arguments = |gains: &[Gain]| commands.audio_chunk(range, gains);
        let loudness = self.encode_audio(&commands, Some(range), &mut gains, arguments).await?;
        let collector = Collector::new(source, renditions, self.tools.directory, self.name);
        let (report, artifacts) = collector.audio_chunk(range)?;
        self.store(&Report { loudness, ..report }, &artifacts).await
    }

    async fn whole(&self) -> Result<(), Failure> {
        let JobSpec { recipe, limits, .. } = &self.plan.spec;
        let original = Original::of(self.transcoder, self.plan);
        let file = original.file_name();
        self.fetch(&original.whole(), &file).await?;
        self.fetch_watermark().await?;
        let (mut source, header, packets) = probing::scan(&self.tools, &file).await?;
        if recipe.edits.has_trim() {
            source.apply_trim(&recipe.edits, &frame_times(&header, &packets, &source))?;
        }
        drop(packets);
        // Each repetition has fewer tracks or a larger picture.
        let (renditions, gains, loudness) = loop {
            let renditions = Renditions::new(recipe, &source)?;
            limits.check(&source, &renditions)?;
            let commands = Commands { source: &source, renditions: &renditions, limits };
            if let Some(arguments) = commands.extract_amr(&file) {
                self.tools.ffmpeg(arguments, &Cell::default()).await?.check()?;
            }
            let (gains, loudness) = match self.measure_unchunked(&commands, &file).await {
                Err(Failure::Bad(_)) if source.drop_extra_tracks() => continue,
                measured => measured?,
            };
            let commands = Commands { source: &source, renditions: &renditions, limits };
            let run = self.run_with_progress(&source, commands.whole(&file, &gains)).await?;
            match (run.check(), run.largest_frame.and_then(|seen| enlarge(recipe, &source, seen))) {
                (Ok(()), None) => break (renditions, gains, loudness),
                (Ok(()), Some(larger)) => source = larger,
                (Err(_), _) if source.drop_extra_tracks() => {}
                (Err(error), _) => return Err(error.into()),
            }
        };
        let encode = async |commands: &Commands<'_>| {
            self.run_with_progress(&source, commands.whole(&file, &gains)).await
        };
        let collect = |collector: Collector<'_>| collector.whole();
        let (report, artifacts) =
            self.enforce_bitrates(&source, &renditions, encode, collect).await?;
        self.store(&Report { loudness, ..report }, &artifacts).await
    }

    /// Collects what ffmpeg has written. While a video exceeds its limit, `encode` writes it anew.
    async fn enforce_bitrates(
        &self,
        source: &Source,
        planned: &Renditions,
        encode: impl AsyncFn(&Commands<'_>) -> Result<Run, Failure>,
        collect: impl Fn(Collector<'_>) -> Collected,
    ) -> Result<(Report, Vec<Artifact>), Failure> {
        let read_files =
            || collect(Collector::new(source, planned, self.tools.directory, self.name));
        let (mut report, mut artifacts) = read_files()?;
        let mut used = planned.clone();

        for _ in 0..MAX_CORRECTIONS {
            let Some(lowered) = lower_caps(source, planned, &used, &report) else { break };
            used = lowered;
            let commands = Commands { source, renditions: &used, limits: self.tools.limits };
            encode(&commands).await?.check()?;
            (report, artifacts) = read_files()?;
        }
        Ok((report, artifacts))
    }

    async fn run_with_progress(
        &self,
        source: &Source,
        arguments: Vec<String>,
    ) -> Result<Run, Failure> {
        let position = Cell::default();
        tokio::select! {
            run = self.tools.ffmpeg(arguments, &position) => run,
            never = self.report_progress(source, &position) => match never {},
        }
    }

    async fn report_progress(
        &self,
        source: &Source,
        position: &Cell<Position>,
    ) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(PROGRESS_EVERY).await;
            let share = match (&source.video_track, position.get()) {
                (Some(video_track), Position { frames: frames @ 1.., .. }) => {
                    // The frames before a trim's start are counted too.
                    let skipped = source.skipped_s() * float(video_track.timing.rate);
                    frames as f64 / (skipped + video_track.timing.frames as f64)
                }
                (_, Position { seconds, .. }) => seconds / source.length_s,
            };
            let record =
                serde_json::to_vec(&Progress { progress: if share < 1.0 { share } else { 1.0 } });
            // The next one may succeed.
            let _ = self
                .transcoder
                .put(&keys::progress(&self.plan.job), record.unwrap_or_default())
                .await;
        }
    }

    pub async fn store(&self, report: &Report, artifacts: &[Artifact]) -> Result<(), Failure> {
        let put = async |artifact: &Artifact| {
            let bytes = self.tools.directory.read_artifact(artifact)?;
            self.transcoder.put(&keys::artifact(&self.plan.job, &artifact.name), bytes).await
        };
        stream::iter(artifacts).map(put).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        self.finish(report).await
    }

    /// Writes the report of this task.
    pub async fn finish(&self, report: &impl serde::Serialize) -> Result<(), Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let job = &self.plan.job;
        self.transcoder.put(&keys::report(job, self.name), serde_json::to_vec(report)?).await?;
        // A duplicate of a task can outlive its job. `publish` deletes the marker before the work,
        // so one of the two deletes what was just written.
        if store.list(results_bucket, &keys::open(job)).await?.is_empty() {
            store.delete_all(results_bucket, &keys::work(job)).await?;
            return Err(Failure::Cancelled);
        }
        Ok(())
    }
}
