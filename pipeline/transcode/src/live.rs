//! Broadcasts: what the entrance writes, and the tasks (`docs/live.md`).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::live::{Durations, Segment};
use vp_jobs::plan::PlannedOutput;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Task, Tasks};
use vp_jobs::{JobId, Plan, hash, keys};
use vp_media::encode::command::{self, Commands, LiveInputs};
use vp_media::live::{self, Appended, LiveChunk, Loss, Losses, Timeline, Totals};
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::package::hls;
use vp_media::package::report::{Artifact, Collector, Report, WHOLE};
use vp_media::plan::chunks::{JobSpec, Work, cost_s};
use vp_media::plan::limits::Limits;

use crate::ffmpeg::Tools;
use crate::files::Scratch;
use crate::planning::{ASSEMBLE, BLOCK_BYTES, task};
use crate::tasks::Attempt;
use crate::{AT_ONCE, Failure, Transcoder, probing};

/// 4K of the cinema. A task must be faster than its segment plays.
const MAX_PIXELS: u64 = 4096 * 2160;
/// In the names of all artifacts, so that the page can compute them.
const ARTIFACTS: &str = "live";

/// The entrance limits the length. To refuse the result would lose the recording.
fn limits() -> Limits {
    Limits { pixels: MAX_PIXELS, output_bytes: u64::MAX, ..Limits::default() }
}

/// The source and the renditions of a broadcast.
fn parts(plan: &Plan) -> Result<(&Source, Renditions), Failure> {
    let JobSpec { recipe, source, .. } = &plan.spec;
    let source = source.as_ref().ok_or_else(|| Failure::Broken("the plan has no source".into()))?;
    Ok((source, live::renditions(recipe, source)?))
}

fn range_of(segment: &Segment) -> Result<&LiveChunk, Failure> {
    match &segment.task.work {
        Work::Live { range, .. } => Ok(range),
        _ => Err(Failure::Broken("a segment has no live task".to_owned())),
    }
}

/// The records of these ranges. `blocks`: those that have their input.
///
/// # Errors
/// The plan is not that of a broadcast.
pub fn segments(plan: &Plan, appended: &Appended, blocks: &[u64]) -> Result<Vec<Segment>, Failure> {
    let (source, renditions) = parts(plan)?;
    let sha256 = hash::of_bytes(&appended.input);
    let segment = |range: &LiveChunk| {
        let own = live::with_length(source, range.video_s(), range.frame_count(), range.rate);
        let (pictures_s, audio_s) = cost_s(&own, &renditions);
        let work = Work::Live { range: range.clone(), sha256: sha256.clone() };
        let task = Task {
            start_s: range.start_s(),
            blocks: blocks.to_vec(),
            ..task(&LiveChunk::task_name(range.number), pictures_s + audio_s, work)
        };
        let durations = Durations { video_s: own.length_s, audio_s: range.audio_s() };
        Segment { task, durations, notes: appended.notes.clone() }
    };
    Ok(appended.ranges.iter().map(segment).collect())
}

impl Transcoder {
    /// Makes a broadcast a job, unless it is one. `recording` is its first.
    ///
    /// # Errors
    /// `Failure::Bad` if it cannot be transcoded. After other errors the caller can try again.
    pub async fn begin_broadcast(&self, job: Submitted, recording: &[u8]) -> Result<Plan, Failure> {
        let directory = Scratch::new()?;
        let limits = limits();
        fs::write(directory.path(command::INPUT), recording)?;
        let tools = Tools { directory: &directory, limits: &limits, nice: 0 };
        let source = live::describe(probing::scan(&tools, command::INPUT).await?.0)?;
        let recipe = live::recipe();
        let renditions = live::renditions(&recipe, &source)?;
        limits.check(&source, &renditions)?;
        let name = live::MP4.to_owned();
        let kind = "transcode".to_owned();
        let mp4 = PlannedOutput { name, kind, columns: None, rows: None };
        let plan = Plan {
            job: job.job.clone(),
            owner: keys::owner(&job.key).to_owned(),
            bucket: job.bucket.clone(),
            key: job.key.clone(),
            etag: job.etag.clone(),
            size: 0,
            block_bytes: BLOCK_BYTES,
            block_sha256: Vec::new(),
            outputs: recipe.outputs.iter().map(Into::into).chain([mp4]).collect(),
            duration_s: None,
            live_sizes: Some(renditions.videos.len()),
            spec: JobSpec { recipe, limits, source: Some(source) },
        };
        let tasks = Tasks {
            measurements: Vec::new(),
            ranges: Vec::new(),
            whole: task(WHOLE, 0.0, Work::Unchunked),
            assemble: task(ASSEMBLE, 0.0, Work::Assemble),
            has_preview: false,
        };
        self.put(&keys::tasks(&plan.job), serde_json::to_vec(&tasks)?).await?;
        self.put(&keys::artifact(&plan.job, hls::LIVE), hls::live(&renditions)).await?;
        let plan = self.settle(&keys::plan(&plan.job), plan).await?;
        // Last, so that every open broadcast has a plan.
        self.register(job).await?;
        Ok(plan)
    }

    /// Where a broadcast continues. `None` if it has ended.
    ///
    /// # Errors
    /// S3 is unavailable.
    pub async fn read_timeline(&self, plan: &Plan) -> Result<Option<Timeline>, Failure> {
        let last = self.last_chunk(&plan.job).await?;
        let timeline = Timeline::new(live::video_track(parts(plan)?.0)?, last.as_ref());
        Ok(last.is_none_or(|last| !last.frames.is_empty()).then_some(timeline))
    }

    /// Writes a segment's record. False if another entrance has written this number.
    ///
    /// # Errors
    /// S3 is unavailable. The caller can try again.
    pub async fn add_segment(&self, job: &JobId, segment: &Segment) -> Result<bool, Failure> {
        let key = keys::segment(job, &range_of(segment)?.number.to_string());
        Ok(self.settle(&key, segment.clone()).await?.task.work == segment.task.work)
    }

    async fn segment(&self, job: &JobId, number: u64) -> Result<Segment, Failure> {
        self.require(&keys::segment(job, &number.to_string())).await
    }

    async fn last_chunk(&self, job: &JobId) -> Result<Option<LiveChunk>, Failure> {
        let count = self.store.list(&self.results_bucket, &keys::segment(job, "")).await?.len();
        let Some(number) = count.checked_sub(1) else { return Ok(None) };
        Ok(Some(range_of(&self.segment(job, number as u64).await?)?.clone()))
    }
}

/// All of a broadcast that has ended.
pub(crate) struct Ended {
    pub source: Source,
    pub renditions: Renditions,
    /// The names of its tasks, in order.
    pub tasks: Vec<String>,
}

impl Attempt<'_> {
    /// An input that is lost or damaged does not fail the broadcast: its segment is left empty.
    pub async fn live_chunk(
        &self,
        range: &LiveChunk,
        input: Option<Vec<u8>>,
        dropped: usize,
    ) -> Result<(), Failure> {
        let (recording, audio_track) = input
            .as_ref()
            .and_then(|input| input.split_at_checked(range.recording_bytes as usize))
            .unwrap_or_default();
        fs::write(self.tools.directory.path(command::INPUT), recording)?;
        fs::write(self.tools.directory.path(command::AUDIO_INPUT), audio_track)?;
        let pictures = !recording.is_empty();
        let audio_track = !audio_track.is_empty();
        let mut choices =
            vec![(pictures, audio_track), (pictures, false), (false, audio_track), (false, false)];
        choices.dedup();
        let mut choices = choices.into_iter().enumerate().peekable();
        while let Some((tried, (has_video, has_audio))) = choices.next() {
            match self.encode(range, dropped, LiveInputs { has_video, has_audio }).await {
                Err(Failure::Bad(_) | Failure::Crashed(_)) if choices.peek().is_some() => {}
                encoded => {
                    let (mut report, artifacts) = encoded?;
                    if tried > 0 || input.is_none() {
                        report.losses = Losses::default();
                        report.losses.add(Loss::EmptySegments, 1);
                    }
                    return self.store(&report, &artifacts).await;
                }
            }
        }
        unreachable!("the last choice returns")
    }

    /// The content of these blocks. `None` if one is missing or wrong.
    pub async fn read_blocks(
        &self,
        blocks: &[u64],
        sha256: &str,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let read = async |block: &u64| {
            store.find(results_bucket, &keys::block(&self.plan.job, &block.to_string())).await
        };
        let found = try_join_all(blocks.iter().map(read)).await?;
        let input = Vec::from_iter(found.into_iter().flatten().map(|(bytes, _)| bytes)).concat();
        Ok(Some(input).filter(|input| hash::of_bytes(input) == sha256))
    }

    async fn encode(
        &self,
        range: &LiveChunk,
        dropped: usize,
        inputs: LiveInputs,
    ) -> Result<(Report, Vec<Artifact>), Failure> {
        let (source, renditions) = &parts(self.plan)?;
        let video_track = live::video_track(source)?;
        let commands = Commands { source, renditions, limits: self.tools.limits };
        let arguments = commands.live_chunk(video_track, range, dropped, inputs);
        let run = self.tools.ffmpeg(arguments, &Cell::default()).await?;
        run.check()?;

        let collector = Collector::new(source, renditions, self.tools.directory, ARTIFACTS);
        let (mut report, artifacts) = collector.live_chunk(video_track, range, dropped)?;
        report.losses.add(Loss::DamagedSegments, run.has_skipped_packets.into());
        Ok((report, artifacts))
    }

    pub async fn read_ended(&self) -> Result<Ended, Failure> {
        let (source, renditions) = parts(self.plan)?;
        let last = self.transcoder.last_chunk(&self.plan.job).await?;
        let last =
            last.ok_or_else(|| Failure::Broken("the broadcast has no segment".to_owned()))?;
        let tasks = (0..=last.number).map(LiveChunk::task_name).collect();

        let length_s = last.start_s() + last.video_s();
        let Totals { frames, highest_rate, mut losses } = last.totals;
        // If live ingest never returns, the driver ends the broadcast without its last range.
        losses.add(Loss::IngestFailures, (!last.frames.is_empty()).into());
        let mut source = live::with_length(source, length_s, frames, highest_rate);
        source.warnings = losses.explain();
        Ok(Ended { source, renditions, tasks })
    }

    /// The tasks of the segments that were skipped, or transcoded without some sizes.
    pub async fn find_unconverted(
        &self,
        Ended { tasks, .. }: &Ended,
    ) -> Result<Vec<Task>, Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let job = &self.plan.job;
        let reports = store.list(results_bucket, &keys::report(job, "")).await?;
        let reports: BTreeSet<String> = reports.into_iter().map(|report| report.key).collect();
        let missing =
            (0..).zip(tasks).filter(|(_, name)| !reports.contains(&keys::report(job, name)));
        let segments =
            stream::iter(missing).map(|(number, _)| self.transcoder.segment(job, number));
        segments.buffered(AT_ONCE).map_ok(|segment| segment.task).try_collect().await
    }
}
