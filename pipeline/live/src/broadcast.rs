//! One broadcast: sends its recordings to Kafka, and then writes the records of their segments.

use std::collections::VecDeque;

use serde::de::IgnoredAny;
use vp_config::clock::{moment, unix_ms};
use vp_jobs::live::Segment;
use vp_jobs::records::Submitted;
use vp_jobs::{Plan, keys};
use vp_media::live::{Appended, Losses, RECIPE, Timeline};
use vp_transcode::Failure;
use vp_transcode::planning::BLOCK_BYTES;

use crate::Services;
use crate::quota::QuotaWatch;
use crate::streams::Address;

/// Block numbers follow the clock. So an entrance does not reuse a number that the one before it
/// has sent without a record.
const BLOCKS_PER_MS: u64 = 100;

pub struct Broadcast {
    plan: Plan,
    /// `None` after the last segment, and if another entrance has ended the broadcast.
    timeline: Option<Timeline>,
    /// Kafka has their blocks, and S3 does not have them yet.
    unrecorded: VecDeque<Segment>,
    next_block: u64,
    pub quota: QuotaWatch,
}

impl Broadcast {
    /// `recording` is its first one, and began at `begun_unix_ms`. The caller must still append it.
    /// A repeated call makes no second job.
    pub async fn begin(
        services: &Services,
        (address, name): (&Address, &str),
        begun_unix_ms: u64,
        recording: &[u8],
    ) -> Result<Self, Failure> {
        // No such object exists. The last part of the key is the name of the video.
        let name = name.replace('/', " ");
        let begun = moment(begun_unix_ms);
        let key = format!("{address}/{name}, {} UTC", &begun[..16]);
        let job =
            Submitted::now(&services.uploads_bucket, &key, &begun_unix_ms.to_string(), 0, RECIPE);
        Self::open(services, services.transcoder.begin_broadcast(job, recording).await?).await
    }

    async fn open(services: &Services, plan: Plan) -> Result<Self, Failure> {
        let timeline = services.transcoder.read_timeline(&plan).await?;
        let address = Address::from_job_key(&plan.key);
        let quota = address.map(|address| services.quota.watch(address)).unwrap_or_default();
        Ok(Self { plan, timeline, unrecorded: VecDeque::new(), next_block: 0, quota })
    }

    /// The broadcasts that an earlier entrance has not ended.
    pub async fn find_open(services: &Services) -> anyhow::Result<Vec<(Address, Self)>> {
        let store = &services.transcoder.store;
        let bucket = &services.transcoder.results_bucket;
        let mut found = Vec::new();
        for marker in store.list(bucket, keys::OPEN).await? {
            let Some(job) = keys::parse_marker(&marker.key) else { continue };
            let Some((bytes, _)) = store.find(bucket, &keys::plan(&job)).await? else { continue };
            let plan = serde_json::from_slice::<Plan>(&bytes).ok();
            let Some(plan) = plan.filter(|plan| plan.live_sizes.is_some()) else { continue };
            let address = Address::from_job_key(&plan.key);
            let broadcast = Self::open(services, plan).await?;
            if !broadcast.has_ended() && !broadcast.is_aborted(services).await? {
                found.extend(address.map(|address| (address, broadcast)));
            }
        }
        Ok(found)
    }

    pub fn length_s(&self) -> f64 {
        self.timeline.as_ref().map_or(0.0, Timeline::length_s)
    }

    pub fn has_ended(&self) -> bool {
        self.timeline.is_none() && self.unrecorded.is_empty()
    }

    /// Whether its job was cancelled or has failed.
    pub async fn is_aborted(&self, services: &Services) -> anyhow::Result<bool> {
        let store = &services.transcoder.store;
        let bucket = &services.transcoder.results_bucket;
        let is_open = !store.list(bucket, &keys::open(&self.plan.job)).await?.is_empty();
        Ok(!is_open
            || store.read::<IgnoredAny>(bucket, &keys::cancel(&self.plan.job)).await?.is_some())
    }

    /// The next segment records them.
    pub fn count(&mut self, losses: &Losses) {
        if let Some(timeline) = &mut self.timeline {
            timeline.count(losses);
        }
    }

    /// Changes the timeline, and sends the new ranges to Kafka. Then call `record`.
    ///
    /// # Errors
    /// Kafka is unavailable. Nothing has changed, and the caller can try again.
    pub async fn extend<Ranges: IntoIterator<Item = Appended>>(
        &mut self,
        services: &Services,
        change: impl FnOnce(&mut Timeline) -> Ranges,
    ) -> anyhow::Result<()> {
        let Some(mut timeline) = self.timeline.clone() else { return Ok(()) };
        let mut segments = Vec::new();
        for appended in change(&mut timeline) {
            segments.extend(self.send(services, &appended).await?);
        }
        self.unrecorded.extend(segments);
        self.timeline = Some(timeline);
        Ok(())
    }

    /// The same for the last segment.
    pub async fn end(&mut self, services: &Services) -> anyhow::Result<()> {
        self.extend(services, Timeline::end).await?;
        self.timeline = None;
        Ok(())
    }

    async fn send(
        &mut self,
        services: &Services,
        appended: &Appended,
    ) -> anyhow::Result<Vec<Segment>> {
        let first = self.next_block.max(unix_ms() * BLOCKS_PER_MS);
        let blocks: Vec<_> = (first..).zip(appended.input.chunks(BLOCK_BYTES as usize)).collect();
        self.next_block = first + blocks.len() as u64;
        services.kafka.send_live(&self.plan.job, &blocks).await?;
        let numbers = Vec::from_iter(first..self.next_block);
        Ok(vp_transcode::live::segments(&self.plan, appended, &numbers)?)
    }

    /// Writes the records of the segments that Kafka has.
    pub async fn record(&mut self, services: &Services) -> anyhow::Result<()> {
        while let Some(segment) = self.unrecorded.front() {
            if services.transcoder.add_segment(&self.plan.job, segment).await? {
                self.unrecorded.pop_front();
            } else {
                tracing::warn!(job = %self.plan.job, "another entrance has added a segment");
                // This one has no publisher if it wanted to end the broadcast, but the other has.
                if self.timeline.is_some() {
                    self.timeline = services.transcoder.read_timeline(&self.plan).await?;
                }
                self.unrecorded.clear();
            }
        }
        Ok(())
    }
}
