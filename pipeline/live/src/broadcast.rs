//! One broadcast. It sends the input of each chunk to Kafka, and then commits the chunk by writing
//! its segment record to S3.

use std::collections::VecDeque;
use std::rc::Rc;

use futures::{StreamExt, TryStreamExt, stream};
use vp_common::clock::{moment, unix_ms};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::Segment;
use vp_jobs::{Plan, Recipe, input, keys};
use vp_kafka::Block;
use vp_media::BadVideo;
use vp_media::live::{self, ChunkBatch, Timeline};
use vp_media::model::losses::Losses;
use vp_store::web::streams::{StreamOptions, StreamPath};
use vp_transcode::Failure;
use vp_transcode::planning::BLOCK_BYTES;

use crate::quota::QuotaWatch;
use crate::services::Services;

/// Block numbers follow the clock, so that a new process does not reuse a number that its
/// predecessor has sent but not committed.
const BLOCKS_PER_MS: u64 = 100;
/// A batch can have a thousand open jobs, whose plans must not delay the recovery of a stream.
const CONCURRENT_READS: usize = 32;

pub struct Broadcast {
    services: Rc<Services>,
    plan: Plan,
    /// It is `None` once this process or another one has ended the broadcast.
    timeline: Option<Timeline>,
    /// Kafka has the blocks of these segments, but S3 does not have their records yet.
    uncommitted: VecDeque<Segment>,
    next_block: u64,
    pub quota: QuotaWatch,
}

impl Broadcast {
    /// Creates the job, unless an earlier call with the same arguments has done so. The recording
    /// only decides the format, so the caller must still append it.
    pub async fn begin(
        services: &Rc<Services>,
        stream: &StreamPath,
        options: &StreamOptions,
        started_unix_ms: u64,
        first_recording: &[u8],
    ) -> Result<Self, Failure> {
        // The title serves as a file name.
        let name = options.name.replace('/', " ");
        let start_time = moment(started_unix_ms);
        let start_minute = &start_time[.."YYYY-MM-DD hh:mm".len()];
        let mut submitted = Submitted::from_broadcast(input::Broadcast {
            owner: stream.owner.clone(),
            stream: stream.id.clone(),
            title: format!("{name}, {start_minute} UTC"),
            started_unix_ms,
        });

        let mut recipe = live::recipe();
        if let Some(name) = &options.recipe {
            let (version, own_recipe) = load_recipe(services, name).await?;
            submitted.recipe.clone_from(name);
            submitted.recipe_version = Some(version);
            recipe = own_recipe;
        }

        let plan = services.transcoder.begin_broadcast(submitted, recipe, first_recording).await?;
        Self::open(services, stream, plan).await
    }

    /// Finds the broadcasts that an earlier process has left open.
    pub async fn find_open(services: &Rc<Services>) -> anyhow::Result<Vec<(StreamPath, Self)>> {
        let store = &services.store;
        let bucket = &services.results_bucket;

        let jobs = vp_store::jobs::list_open(store, bucket).await?.into_iter();
        // One damaged plan must not keep live ingest from starting.
        let reads = jobs.map(async |job| store.read_intact(bucket, &keys::plan(&job)).await);
        let plans: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;

        let mut broadcasts = Vec::new();
        for plan in plans.into_iter().flatten() {
            let Some(stream) = StreamPath::from_plan(&plan) else { continue };

            let mut broadcast = Self::open(services, &stream, plan).await?;
            if let Some(timeline) = &mut broadcast.timeline {
                timeline.note_takeover();
            }
            if !broadcast.has_ended() && !broadcast.is_aborted().await? {
                broadcasts.push((stream, broadcast));
            }
        }
        Ok(broadcasts)
    }

    async fn open(
        services: &Rc<Services>,
        stream: &StreamPath,
        plan: Plan,
    ) -> Result<Self, Failure> {
        Ok(Self {
            services: services.clone(),
            timeline: services.transcoder.read_timeline(&plan).await?,
            plan,
            uncommitted: VecDeque::new(),
            next_block: 0,
            quota: services.quota.watch(stream.clone()),
        })
    }

    pub fn duration_s(&self) -> f64 {
        self.timeline.as_ref().map_or(0.0, Timeline::duration_s)
    }

    pub fn has_ended(&self) -> bool {
        self.timeline.is_none() && self.uncommitted.is_empty()
    }

    /// Whether its job was cancelled or has failed.
    pub async fn is_aborted(&self) -> anyhow::Result<bool> {
        let store = &self.services.store;
        let bucket = &self.services.results_bucket;
        let job = &self.plan.job;

        let is_closed = store.list(bucket, &keys::open(job)).await?.is_empty();
        Ok(is_closed || store.find(bucket, &keys::cancel(job)).await?.is_some())
    }

    /// Adds to the losses that the next segment reports.
    pub fn add_losses(&mut self, losses: &Losses) {
        if let Some(timeline) = &mut self.timeline {
            timeline.add_losses(losses);
        }
    }

    /// Changes the timeline, and sends the resulting chunks to Kafka. The driver sees them only
    /// after [`Self::commit_segments`].
    ///
    /// # Errors
    /// Kafka is unavailable. The timeline is then unchanged, so the caller can try again.
    pub async fn extend<Batches: IntoIterator<Item = ChunkBatch>>(
        &mut self,
        change: impl FnOnce(&mut Timeline) -> Batches,
    ) -> anyhow::Result<()> {
        let Some(mut timeline) = self.timeline.clone() else { return Ok(()) };
        let mut segments = Vec::new();
        for batch in change(&mut timeline) {
            let block_numbers = self.send_input(&batch.input).await?;
            segments.extend(vp_transcode::live::build_segments(
                &self.plan,
                &batch,
                &block_numbers,
            )?);
        }

        self.uncommitted.extend(segments);
        self.timeline = Some(timeline);
        Ok(())
    }

    /// Extends the broadcast by its last chunks.
    pub async fn end(&mut self) -> anyhow::Result<()> {
        self.extend(Timeline::end).await?;
        self.timeline = None;
        Ok(())
    }

    /// Returns the numbers of the blocks into which it has split the input.
    async fn send_input(&mut self, input: &[u8]) -> anyhow::Result<Vec<u64>> {
        self.next_block = self.next_block.max(unix_ms() * BLOCKS_PER_MS);
        let mut blocks = Vec::new();
        for payload in input.chunks(BLOCK_BYTES as usize) {
            let byte_range = 0..payload.len() as u64;
            blocks.push(Block { number: self.next_block, byte_range, payload });
            self.next_block += 1;
        }

        self.services.kafka.send_blocks(&self.plan.job, &blocks).await?;
        Ok(blocks.iter().map(|block| block.number).collect())
    }

    /// Writes the records of the segments that Kafka has. If another process has taken a segment's
    /// number, this one drops its own segments and continues after those of the other.
    pub async fn commit_segments(&mut self) -> anyhow::Result<()> {
        let transcoder = &self.services.transcoder;
        while let Some(segment) = self.uncommitted.front() {
            if transcoder.add_segment(&self.plan.job, segment).await? {
                self.uncommitted.pop_front();
                continue;
            }

            tracing::warn!(job = %self.plan.job, "another live ingest has added a segment");
            // A process that was ending the broadcast leaves it to the one that has the publisher.
            if self.timeline.is_some() {
                self.timeline = transcoder.read_timeline(&self.plan).await?;
            }
            self.uncommitted.clear();
        }
        Ok(())
    }
}

/// Returns the current version of a recipe. Without its recipe a stream does not run at all,
/// because it might show what a transform should hide.
async fn load_recipe(services: &Services, name: &str) -> Result<(String, Recipe), Failure> {
    let recipes = &services.streams.web;
    let load = async {
        let version = recipes.find_current(name).await?.version;
        let recipe = recipes.load(name, Some(&version)).await?;
        Ok((version, recipe))
    };
    load.await.map_err(|error| match error {
        vp_store::Error::S3(error) => Failure::Interrupted(error.to_string()),
        error => BadVideo(format!("Its recipe cannot be used: {error}.")).into(),
    })
}
