//! One broadcast. It writes each chunk to S3 as a segment, announces those that need a task, and
//! packs the segments into the parts of the archive.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::task::JoinHandle;
use vp_jobs::archive::{PackRange, Series};
use vp_jobs::plan::PlannedBroadcast;
use vp_jobs::records::{JobResult, Submitted};
use vp_jobs::segment::Segment;
use vp_jobs::{Plan, Recipe, input, keys};
use vp_media::BadVideo;
use vp_media::live::{self, PackedChunk, Timeline};
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::recipe::LiveVideo;
use vp_store::archive::write_title;
use vp_store::web::streams::{StreamOptions, StreamPath};
use vp_transcode::Failure;
use vp_transcode::archive::Archive;
use vp_transcode::live::{Archiving, Resumption, build_segment};
use vp_transcode::segments::{NewSegment, Segments};

use crate::notice::Notice;
use crate::quota::QuotaWatch;
use crate::services::Services;

/// A batch can have a thousand open jobs, whose plans must not delay the recovery of a stream.
const CONCURRENT_READS: usize = 32;
/// After this long without a segment, this process may have been paused and replaced.
const MAX_PAUSE: Duration = Duration::from_secs(20);

pub struct Broadcast {
    services: Rc<Services>,
    plan: Plan,
    planned: PlannedBroadcast,
    /// It is `None` once this process or another one has ended the broadcast.
    timeline: Option<Timeline>,
    /// S3 does not have these segments yet.
    uncommitted: VecDeque<NewSegment>,
    committed_at: Instant,
    /// The committed segments that are in no part yet. It is `None` if the workers pack them.
    unpacked: Option<PackRange>,
    /// What [`Self::add_losses`] has got since the last commit. It must outlive a timeline that is
    /// read again, and a broadcast that another process ends.
    pub unreported: Losses,
    /// The timeline's losses when it was last read or committed.
    committed_losses: Losses,
    /// Whether the timeline dates from before this process had anything to append.
    may_be_stale: bool,
    /// Recording does not wait for Kafka, and at most one announcement does.
    announcement: Option<JoinHandle<()>>,
    quota: QuotaWatch,
    /// Why browsers may not play the newest video, if nothing else is offered.
    obstacle: Option<&'static str>,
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
        let mut submitted = Submitted::from_broadcast(input::Broadcast {
            owner: stream.owner.clone(),
            stream: stream.id.clone(),
            title: write_title(&options.name, started_unix_ms),
            started_unix_ms,
            export: None,
        });

        let mut recipe = live::recipe();
        if let Some(name) = &options.recipe {
            let (version, own_recipe) = load_recipe(services, name).await?;
            submitted.recipe.clone_from(name);
            submitted.recipe_version = Some(version);
            recipe = own_recipe;
        }

        let limits = services.streams.read_running_limits().await;
        let limits = limits.map_err(|error| Failure::Interrupted(error.to_string()))?;
        let archiving = Archiving {
            part_s: limits.part_s.into(),
            max_recording_s: 3600.0 * limits.recording_hours,
            retention: options.retention(),
        };
        let plan =
            services.transcoder.begin_broadcast(submitted, recipe, archiving, first_recording);
        let plan = plan.await?;
        let announcement = services.streams.web.write_newest_broadcast(stream, plan.job.clone());
        announcement.await.map_err(|error| Failure::Interrupted(error.to_string()))?;
        Self::open(services, stream, plan).await
    }

    /// Finds the broadcasts that an earlier process has left open.
    pub async fn find_open(services: &Rc<Services>) -> anyhow::Result<Vec<(StreamPath, Self)>> {
        let store = &services.store;
        let bucket = &services.results_bucket;

        let jobs = vp_store::jobs::list_open(store, bucket).await?.into_iter();
        // One damaged plan must not keep live ingest from starting.
        let reads = jobs.map(async |job| store.read_intact(bucket, &keys::plan(&job)).await);
        let plans: Vec<Option<Plan>> =
            stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;

        let mut broadcasts = Vec::new();
        for plan in plans.into_iter().flatten() {
            // The driver ends a broadcast of format version 0.
            let is_live = plan.broadcast().is_some_and(|planned| planned.target_s > 0);
            let stream = StreamPath::from_plan(&plan).filter(|_| is_live && plan.joined.is_none());
            let Some(stream) = stream else { continue };

            let mut broadcast = Self::open(services, &stream, plan).await?;
            broadcast.may_be_stale = true;
            broadcast.note_takeover();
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
        let mut broadcast = Self {
            services: services.clone(),
            planned: plan.broadcast().cloned().unwrap_or_default(),
            plan,
            timeline: None,
            uncommitted: VecDeque::new(),
            committed_at: Instant::now(),
            unpacked: None,
            unreported: Losses::default(),
            committed_losses: Losses::default(),
            may_be_stale: false,
            announcement: None,
            quota: services.quota.watch(stream.owner.clone()),
            obstacle: None,
        };
        broadcast.read_timeline().await?;
        Ok(broadcast)
    }

    async fn read_timeline(&mut self) -> Result<(), Failure> {
        let Resumption { timeline, end_segment, end_s } =
            self.services.transcoder.resume_broadcast(&self.plan).await?;
        if !self.planned.hides_original {
            let start = self.archive().find_end().await?;
            self.unpacked = Some(PackRange { series: Series::Video, start, end_segment, end_s });
        }
        self.timeline = timeline;
        Ok(())
    }

    fn archive(&self) -> Archive<'_> {
        let store = &*self.services.transcoder.store;
        Archive { store, job: &self.plan.job, series: Series::Video }
    }

    /// Whether it was begun with the recipe and the kind of retention that its stream has now.
    pub fn follows(&self, options: &StreamOptions) -> bool {
        self.plan.spec.recipe.name == options.recipe.as_deref().unwrap_or(live::RECIPE)
            && self.has_retention() == options.keep_s.is_some()
    }

    fn has_retention(&self) -> bool {
        self.planned.retention.keep_s.is_some()
    }

    pub fn find_warning(&self) -> Option<Notice> {
        let unplayable = self.obstacle.map(Notice::Unplayable);
        Notice::from_quota(self.quota.level(), self.has_retention()).or(unplayable)
    }

    pub fn has_ended(&self) -> bool {
        self.timeline.is_none() && self.uncommitted.is_empty() && !self.is_part_due()
    }

    /// Whether its job was cancelled or has failed.
    pub async fn is_aborted(&self) -> anyhow::Result<bool> {
        let store = &self.services.store;
        let bucket = &self.services.results_bucket;
        let job = &self.plan.job;

        let is_closed = store.find(bucket, &keys::open(job)).await?.is_none();
        Ok(is_closed || store.find(bucket, &keys::cancel(job)).await?.is_some())
    }

    /// Adds to the losses that the next segment reports. Earlier segments must be committed.
    pub fn add_losses(&mut self, losses: &Losses) {
        self.unreported.merge(losses);
        if let Some(timeline) = &mut self.timeline {
            timeline.add_losses(losses);
        }
    }

    /// Moves past the segments that the earlier process has stored since [`Self::find_open`], as it
    /// does if it was only paused. Call it before appending. The broadcast may then have ended.
    pub async fn catch_up(&mut self) -> anyhow::Result<()> {
        if self.may_be_stale {
            self.reread_timeline().await?;
            self.may_be_stale = false;
        }
        Ok(())
    }

    async fn reread_timeline(&mut self) -> anyhow::Result<()> {
        self.read_timeline().await?;
        self.note_takeover();
        Ok(())
    }

    /// Continues a timeline that was just read, and that another process has written.
    fn note_takeover(&mut self) {
        // After a long outage all originals have expired, so nothing says where it would continue.
        self.timeline.take_if(|own| self.planned.hides_original && own.duration_s() == 0.0);
        if let Some(timeline) = &mut self.timeline {
            timeline.note_takeover();
            self.committed_losses = timeline.losses().clone();
            timeline.add_losses(&self.unreported);
        }
    }

    /// Changes the timeline. S3 gets the resulting segments from [`Self::commit_segments`].
    pub fn extend(
        &mut self,
        change: impl FnOnce(&mut Timeline) -> Vec<PackedChunk>,
    ) -> Result<(), Failure> {
        let quota_notice = Notice::from_quota(self.quota.level(), self.has_retention());
        let is_camera = self.plan.spec.recipe.live_video == LiveVideo::Copy;
        for packed in self.timeline.as_mut().map(change).unwrap_or_default() {
            self.obstacle = packed.obstacle.filter(|_| is_camera);
            let mut segment = build_segment(&self.plan, packed)?;

            let record = &mut segment.record;
            record.is_recorded = quota_notice != Some(Notice::QuotaFull);
            record.is_quota_low = quota_notice.is_some() && !self.has_retention();
            let notices =
                self.obstacle.map(Notice::Unplayable).into_iter().chain(quota_notice.clone());
            record.notes.extend(notices.map(|notice| notice.to_string()));
            self.uncommitted.push_back(segment);
        }
        Ok(())
    }

    /// Extends the broadcast by its last chunks.
    pub fn end(&mut self) -> Result<(), Failure> {
        self.extend(Timeline::end)?;
        self.timeline = None;
        Ok(())
    }

    /// Writes the new segments, and any part that is due. If another process has taken a segment's
    /// number, this one counts its own segments as lost and continues after those of the other.
    pub async fn commit_segments(&mut self) -> anyhow::Result<()> {
        let has_news = !self.uncommitted.is_empty();
        while let Some(segment) = self.uncommitted.front() {
            let segments = Segments::as_sent(&*self.services.transcoder.store, &self.plan);
            if !self.is_passed(segment.record.number).await? && segments.add(segment).await? {
                let record = segment.record.clone();
                self.uncommitted.pop_front();
                self.note_commit(record);
                continue;
            }

            tracing::warn!(job = %self.plan.job, "another live ingest has added a segment");
            self.report_uncommitted().await?;
            self.unreported = Losses::default();
            if self.timeline.is_some() {
                self.reread_timeline().await?;
            } else {
                // A process that was ending the broadcast leaves it to the one with the publisher.
                self.unpacked = None;
            }
            self.uncommitted.clear();
        }

        if self.timeline.is_none() {
            self.pack().await?;
        } else if has_news && let Err(error) = self.pack().await {
            // The segments are safe, so the next one need not wait for this.
            tracing::warn!(job = %self.plan.job, %error, "part not written");
        }
        Ok(())
    }

    fn note_commit(&mut self, segment: Segment) {
        self.committed_at = Instant::now();
        self.committed_losses = segment.chunk.totals.losses;
        self.unreported = Losses::default();
        if let Some(unpacked) = &mut self.unpacked {
            unpacked.end_segment = segment.number + 1;
            unpacked.end_s = segment.start_s + segment.duration_s;
        }

        let needs_worker = segment.task.is_some() || segment.rows.is_some();
        if needs_worker && self.announcement.as_ref().is_none_or(JoinHandle::is_finished) {
            let kafka = self.services.kafka.clone();
            let job = self.plan.job.clone();
            self.announcement = Some(tokio::spawn(async move {
                // The driver finds the segment without this too, only later.
                if let Err(error) = kafka.announce(&job, segment.number).await {
                    tracing::info!(%job, error = format!("{error:#}"), "segment not announced");
                }
            }));
        }
    }

    fn is_part_due(&self) -> bool {
        self.unpacked.as_ref().is_some_and(|PackRange { start, end_segment, end_s, .. }| {
            let is_full = end_s - start.time_s >= self.planned.part_s;
            start.segment < *end_segment && (is_full || self.timeline.is_none())
        })
    }

    async fn pack(&mut self) -> Result<(), Failure> {
        while let Some(range) = self.unpacked.clone().filter(|_| self.is_part_due()) {
            let start = self.archive().pack_video(&range, self.planned.part_s).await?;
            self.unpacked = Some(PackRange { start, ..range });
        }
        Ok(())
    }

    /// Stores what is lost with the uncommitted segments. That needs a record of its own, because
    /// this process may never store another segment.
    async fn report_uncommitted(&self) -> anyhow::Result<()> {
        let Some(newest) = self.uncommitted.back() else { return Ok(()) };
        let chunk = &newest.record.chunk;
        let total = self.timeline.as_ref().map_or(&chunk.totals.losses, Timeline::losses);
        let mut losses = total.since(&self.committed_losses);
        losses.add(Loss::FramesDuringTakeover, self.count_uncommitted_frames());

        // A retry has the same name, whereas another process has received it at another time.
        let name = format!("{}-{}", chunk.number, chunk.span_unix_ms().end);
        let key = keys::dropped(&self.plan.job, &name);
        self.services.store.write_once(&self.services.results_bucket, &key, &losses).await?;
        Ok(())
    }

    /// Old segments are deleted, so after a long pause of this process a number can be free
    /// although another one has used it.
    async fn is_passed(&self, number: u64) -> anyhow::Result<bool> {
        if self.committed_at.elapsed() < MAX_PAUSE {
            return Ok(false);
        }
        let key = keys::result(&self.plan.job);
        let result = self.services.store.read_intact(&self.services.results_bucket, &key).await?;
        let ends = result.and_then(|result: JobResult| result.archive).unwrap_or_default();
        Ok(number < ends.video.segment.max(ends.rows.segment))
    }

    /// Counts the publisher's frames that have been appended, but are in no committed segment.
    fn count_uncommitted_frames(&self) -> u64 {
        let pending_frames = self.timeline.as_ref().map_or(0, Timeline::count_pending_frames);
        pending_frames + self.uncommitted.iter().map(|segment| segment.record.frames).sum::<u64>()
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

#[cfg(test)]
mod tests {
    use std::fs;

    use vp_kafka::Kafka;
    use vp_media::live::{Arrival, Recording};
    use vp_media::model::live_chunk::LiveChunk;
    use vp_store::transcoder::create_transcoder;

    use super::*;
    use crate::access::tests::{BUCKET, Fixture, ID};

    fn read_recording() -> Vec<u8> {
        let path = vp_testkit::repository().join("pipeline/media/tests/snapshots/inputs/live.mp4");
        fs::read(path).unwrap()
    }

    /// Returns one broadcast as two processes see it: the one that began it, and its successor.
    async fn open_twice(fixture: &Fixture) -> (Broadcast, Broadcast) {
        let store = &fixture.store;
        let services = Rc::new(Services {
            store: store.clone(),
            results_bucket: BUCKET.to_owned(),
            transcoder: create_transcoder(store.clone(), BUCKET.to_owned()),
            kafka: Kafka::new(store.clone(), BUCKET.to_owned(), 1, String::new()),
            streams: fixture.quota().streams,
            quota: fixture.quota(),
            recordings_directory: fixture.directory.path().to_owned(),
        });
        let stream = StreamPath::parse(&format!("ada/{ID}")).unwrap();
        let options = services.streams.read(&stream).await.unwrap().unwrap().options;

        let recording = read_recording();
        let begin = Broadcast::begin(&services, &stream, &options, 0, &recording);
        let old = Box::pin(begin).await.unwrap();
        let (_, new) = Broadcast::find_open(&services).await.unwrap().remove(0);
        (old, new)
    }

    /// Tries to commit one chunk without Kafka, and returns it. The time of the connection makes
    /// the chunks of two processes differ.
    async fn commit_recording(broadcast: &mut Broadcast, connected_unix_s: f64) -> LiveChunk {
        let arrival = Arrival { connected_unix_s, completed_unix_s: connected_unix_s + 10.0 };
        let recording = Recording::parse(&read_recording()).unwrap();
        broadcast.extend(|timeline| timeline.append(recording, arrival)).unwrap();
        broadcast.extend(Timeline::interrupt).unwrap();

        let chunk = broadcast.uncommitted[0].record.chunk.clone();
        broadcast.commit_segments().await.unwrap();
        chunk
    }

    fn one_takeover_with(loss: Loss, amount: u64) -> Losses {
        let mut losses = Losses::default();
        losses.add(Loss::IngestFailures, 1);
        losses.add(loss, amount);
        losses
    }

    #[tokio::test]
    #[ignore = "needs ffmpeg and the S3 server: run make test"]
    async fn a_successor_loses_nothing_to_segments_that_were_stored_before_its_first() {
        let fixture = Fixture::start().await;
        let (mut old, mut new) = Box::pin(open_twice(&fixture)).await;
        commit_recording(&mut old, 100.0).await;

        let mut lost_packets = Losses::default();
        lost_packets.add(Loss::NetworkPackets, 3);
        new.add_losses(&lost_packets);
        new.catch_up().await.unwrap();
        let chunk = commit_recording(&mut new, 200.0).await;

        assert_eq!(chunk.totals.losses, one_takeover_with(Loss::NetworkPackets, 3));
        let segments = fixture.store.list(BUCKET, &keys::segment(&new.plan.job, "")).await.unwrap();
        assert_eq!(segments.len(), 2);
    }

    #[tokio::test]
    #[ignore = "needs ffmpeg and the S3 server: run make test"]
    async fn a_segment_whose_number_was_taken_is_reported_once_with_its_own_losses() {
        let fixture = Fixture::start().await;
        let (mut old, mut new) = Box::pin(open_twice(&fixture)).await;
        let mut expected = Losses::default();
        for _ in 0..2 {
            commit_recording(&mut old, 100.0).await;
            let mut own = Losses::default();
            own.add(Loss::FramesWithoutKeyframe, 3);
            new.timeline.as_mut().unwrap().add_losses(&own);
            let chunk = commit_recording(&mut new, 200.0).await;

            expected.merge(&own);
            expected.add(Loss::FramesDuringTakeover, chunk.sent.count);
        }

        // No further segment is needed for this.
        let mut reported = Losses::default();
        let prefix = keys::dropped(&new.plan.job, "");
        for record in fixture.store.list(BUCKET, &prefix).await.unwrap() {
            reported.merge(&fixture.store.read(BUCKET, &record.key).await.unwrap().unwrap());
        }
        assert_eq!(reported, expected);

        let chunk = commit_recording(&mut new, 200.0).await;
        assert_eq!(chunk.totals.losses, one_takeover_with(Loss::FramesDuringTakeover, 0));
    }
}
