//! Deletes the parts that have expired or must make room, and sums the others for the quotas.

use std::collections::BTreeMap;

use vp_aws::s3::PAGE_KEYS;
use vp_jobs::archive::{ArchiveEnds, ArchivePart, ArchivePosition, Retention, Series, format_part};
use vp_jobs::plan::PlannedBroadcast;
use vp_jobs::records::JobResult;
use vp_jobs::{JobId, PlanOutline, keys};
use vp_transcode::Transcoder;
use vp_transcode::archive::Archive;

use super::exports::Exports;
use super::originals::erase_originals;
use crate::transcoder::create_transcoder;
use crate::web::quota::{ArchiveUsage, JobBytes};
use crate::web::streams::StreamPath;
use crate::{ClusterStore, Error, Store, jobs, web};

const DAY_S: u64 = 24 * 3600;
/// When a retention is shortened, the other archives wait for no more deletions than this.
const MAX_DELETIONS_PER_ROUND: usize = 500;
/// The segments of so many parts stay although they are not recorded, because viewers play them.
const PLAYED_PARTS: u64 = 5;

/// What is known about the archive of one broadcast.
struct Survey {
    job: JobId,
    stream: StreamPath,
    planned: PlannedBroadcast,
    is_over: bool,
    ends: ArchiveEnds,
    /// What the stream's owner has chosen.
    retention: Retention,
    video: Remainder,
    rows: Remainder,
    /// The parts before this one have been checked for segments that are not recorded.
    swept_part: u64,
    /// Nothing about it changes before this time, unless its job or its retention does.
    due_unix_ms: u64,
}

/// What is left of one series.
#[derive(Default)]
struct Remainder {
    /// All before this is deleted. It is `None` until a part has been found.
    start: Option<ArchivePosition>,
    oldest: Option<ArchivePart>,
}

/// Looks after the archives of all streams. Two may run at once, because they delete the same.
pub struct Keeper {
    store: Store,
    web: ClusterStore,
    transcoder: Transcoder,
    /// The keys of all broadcasts' markers, as they were last listed.
    markers: Vec<String>,
    rounds_since_listing: usize,
    surveys: BTreeMap<JobId, Survey>,
    job_bytes: BTreeMap<String, JobBytes>,
    /// The usage that was last written, by owner. It is `None` before the first round.
    usage: Option<BTreeMap<String, ArchiveUsage>>,
    may_have_originals: bool,
}

/// What all steps of a round share.
struct Round {
    now_unix_ms: u64,
    /// These are listed only if something is to be deleted.
    exports: Option<Exports>,
}

impl Keeper {
    pub fn new(store: Store, web: ClusterStore) -> Self {
        let transcoder = create_transcoder(store.objects.clone(), store.results.clone());
        Self {
            store,
            web,
            transcoder,
            markers: Vec::new(),
            rounds_since_listing: 0,
            surveys: BTreeMap::new(),
            job_bytes: BTreeMap::new(),
            usage: None,
            may_have_originals: true,
        }
    }

    /// Returns the time from which another round has work, unless a broadcast begins before.
    ///
    /// # Errors
    /// S3 has failed. The other broadcasts have been dealt with all the same.
    pub async fn run_round(&mut self, now_unix_ms: u64) -> Result<u64, Error> {
        let is_listed = self.list_markers_if_due().await?;
        let mut round = Round { now_unix_ms, exports: None };
        let mut surveys: BTreeMap<String, Vec<Survey>> = BTreeMap::new();
        let mut retentions = BTreeMap::new();
        let mut result = Ok(());

        let mut known = std::mem::take(&mut self.surveys);
        for (stream, job) in self.markers.iter().filter_map(|marker| parse_marker(marker)) {
            let mut survey = known.remove(&job).unwrap_or_else(|| Survey::new(job, stream));
            let update = self.update(&mut survey, &mut retentions, &mut round);
            result = result.and(Box::pin(update).await);
            self.may_have_originals |= survey.planned.hides_original && !survey.is_over;
            surveys.entry(survey.stream.owner.clone()).or_default().push(survey);
        }

        let mut usage = BTreeMap::new();
        for (owner, mut own) in surveys {
            let room = Box::pin(self.make_room(&owner, &mut own, &mut round)).await;
            let dropped_unix_ms = matches!(room, Ok(true)).then_some(now_unix_ms);
            result = result.and(room.map(drop));

            let bytes = own.iter().map(Survey::count_bytes).sum();
            usage.insert(owner, ArchiveUsage { bytes, dropped_unix_ms });
            self.surveys.extend(own.into_iter().map(|survey| (survey.job.clone(), survey)));
        }

        if self.may_have_originals {
            self.may_have_originals = erase_originals(&self.store, now_unix_ms).await?;
        }
        self.write_usage(usage).await?;

        let due_times = self.surveys.values().map(|survey| survey.due_unix_ms);
        // A broadcast may have begun since the last listing.
        let is_settled = is_listed && !self.may_have_originals;
        result.map(|()| if is_settled { due_times.min().unwrap_or(u64::MAX) } else { 0 })
    }

    /// Lists one page for each round on average, so that old broadcasts cost no more requests.
    async fn list_markers_if_due(&mut self) -> Result<bool, Error> {
        self.rounds_since_listing += 1;
        if self.rounds_since_listing * PAGE_KEYS < self.markers.len() {
            return Ok(false);
        }

        let markers = self.store.objects.list(&self.store.results, keys::STREAMS).await?;
        self.markers = markers.into_iter().map(|marker| marker.key).collect();
        self.rounds_since_listing = 0;
        Ok(true)
    }

    async fn write_usage(
        &mut self,
        mut usage: BTreeMap<String, ArchiveUsage>,
    ) -> Result<(), Error> {
        let written = match &mut self.usage {
            Some(written) => written,
            None => {
                // An owner may have deleted their last archive while no keeper ran.
                let prefix = web::keys::ARCHIVE_USAGE;
                let records = self.web.objects.list(&self.web.bucket, prefix).await?;
                let owners = records.iter().map(|record| &record.key[prefix.len()..]);
                let unknown = ArchiveUsage { bytes: u64::MAX, dropped_unix_ms: None };
                let entries = owners.map(|name| (name.trim_end_matches(".json").into(), unknown));
                self.usage.insert(entries.collect())
            }
        };

        for (owner, old) in &*written {
            let new = usage.entry(owner.clone()).or_default();
            new.dropped_unix_ms = new.dropped_unix_ms.or(old.dropped_unix_ms);
        }
        for (owner, new) in usage {
            if written.get(&owner) != Some(&new) {
                self.web.write(&web::keys::archive_usage(&owner), &new).await?;
                written.insert(owner, new);
            }
        }
        Ok(())
    }

    /// `retentions` has what this round has read about the changes to each stream's retention.
    async fn update(
        &self,
        survey: &mut Survey,
        retentions: &mut BTreeMap<StreamPath, Option<Retention>>,
        round: &mut Round,
    ) -> Result<(), Error> {
        if !retentions.contains_key(&survey.stream) {
            let changed = self.web.read_changed_retention(&survey.stream).await?;
            retentions.insert(survey.stream.clone(), changed);
        }
        let changed = retentions[&survey.stream];
        let is_changed = changed.is_some_and(|retention| retention != survey.retention);
        if survey.due_unix_ms > round.now_unix_ms && !is_changed {
            return Ok(());
        }

        // A damaged record shortens no retention.
        let Store { objects, results, .. } = &self.store;
        let plan = objects.read_intact::<PlanOutline>(results, &keys::plan(&survey.job)).await?;
        survey.planned =
            plan.as_ref().and_then(PlanOutline::broadcast).cloned().unwrap_or_default();
        let result = objects.read_intact::<JobResult>(results, &keys::result(&survey.job)).await?;
        survey.is_over = result.as_ref().is_some_and(|result| result.state.is_final());
        survey.ends = result.and_then(|result| result.archive).unwrap_or_default();
        let awaits_recording = !survey.is_over && survey.planned.max_recording_s > 0.0;
        survey.retention =
            changed.filter(|_| !awaits_recording).unwrap_or(survey.planned.retention);

        survey.due_unix_ms = 0;
        let retention = self.limit_retention(survey).await;
        let video_due = self.expire(survey, Series::Video, retention.keep_s, round).await?;
        let rows_due = self.expire(survey, Series::Rows, retention.resolve_rows_s(), round).await?;
        self.delete_unrecorded(survey).await?;
        if !survey.is_over {
            return Ok(());
        }

        let mut rest_due = u64::MAX;
        if let Some(keep_s) = retention.keep_s
            && survey.video.oldest.is_none()
        {
            rest_due = self.delete_rest(survey, keep_s, round).await?;
        }
        survey.due_unix_ms = video_due.min(rows_due).min(rest_due);
        Ok(())
    }

    /// Deletes what a broadcast has left besides its parts of video, or returns when that expires.
    async fn delete_rest(&self, survey: &Survey, keep_s: u64, round: &Round) -> Result<u64, Error> {
        let record = jobs::read(&self.store, &survey.job).await?;
        if record.state == jobs::JobState::Done {
            let has_parts = survey.ends.video.part + survey.ends.rows.part > 0;
            // The recordings from before a stream had a retention stay.
            if has_parts && survey.rows.oldest.is_none() && record.outputs.is_empty() {
                jobs::delete(&self.store, &record).await?;
            }
            return Ok(u64::MAX);
        }

        // The last segments of a broadcast that was cancelled or has failed are in no part.
        let closed_unix_ms = record.closed_unix_ms.unwrap_or(round.now_unix_ms);
        let expires_unix_ms = closed_unix_ms.saturating_add(keep_s.saturating_mul(1000));
        if expires_unix_ms > round.now_unix_ms {
            return Ok(expires_unix_ms);
        }
        self.store.objects.delete_all(&self.store.results, &keys::segment(&survey.job, "")).await?;
        Ok(u64::MAX)
    }

    /// Applies the owner's limit to a running broadcast, as the web app does to all other jobs.
    async fn limit_retention(&self, survey: &Survey) -> Retention {
        let own = survey.retention;
        if !survey.is_over
            && let Ok(Some(user)) = self.web.read_user(&survey.stream.owner).await
            && let Some(limit_s) = user.keep_days.map(|days| days * DAY_S)
        {
            let limit = |own_s: Option<u64>| Some(own_s.unwrap_or(limit_s).min(limit_s));
            return Retention {
                keep_s: limit(own.keep_s),
                keep_rows_s: limit(own.resolve_rows_s()),
            };
        }
        own
    }

    /// Deletes the expired parts of a series, and returns when the next one expires.
    async fn expire(
        &self,
        survey: &mut Survey,
        series: Series,
        keep_s: Option<u64>,
        round: &mut Round,
    ) -> Result<u64, Error> {
        self.find_oldest(survey, series).await?;
        for _ in 0..MAX_DELETIONS_PER_ROUND {
            let oldest = survey.remainder(series).oldest.as_ref();
            let Some((oldest, keep_s)) = oldest.zip(keep_s) else { return Ok(u64::MAX) };
            let expires_unix_ms = oldest.end.unix_ms.saturating_add(keep_s.saturating_mul(1000));
            if expires_unix_ms > round.now_unix_ms
                || !self.try_delete_oldest(survey, series, round).await?
            {
                return Ok(expires_unix_ms);
            }
        }
        Ok(0)
    }

    /// While one of the owner's streams with a retention is live, deletes their oldest video until
    /// uploads have room again. Returns whether it has deleted any.
    async fn make_room(
        &mut self,
        owner: &str,
        surveys: &mut [Survey],
        round: &mut Round,
    ) -> Result<bool, Error> {
        if !surveys.iter().any(|survey| survey.may_make_room() && !survey.is_over) {
            return Ok(false);
        }
        let all_bytes: u64 = surveys.iter().map(Survey::count_bytes).sum();
        let mut candidates: Vec<_> = surveys.iter_mut().filter(|own| own.may_make_room()).collect();
        let sizes = candidates.iter().map(|own| own.video.count_bytes(&own.ends.video));
        let mut bytes: u64 = sizes.sum();

        let job_bytes = self.job_bytes.entry(owner.to_owned()).or_default();
        let room = job_bytes.measure_room(&self.store, &self.web, owner, all_bytes - bytes);
        let Some(room) = room.await? else { return Ok(false) };

        let mut deletions = 0;
        while bytes > room && deletions < MAX_DELETIONS_PER_ROUND {
            let find_age = |(index, survey): (usize, &&mut Survey)| {
                Some((survey.video.oldest.as_ref()?.end.unix_ms, index))
            };
            let ages = candidates.iter().enumerate().filter_map(find_age);
            let Some((_, index)) = ages.min() else { break };

            let survey = &mut *candidates[index];
            let bytes_before = survey.count_bytes();
            if self.try_delete_oldest(survey, Series::Video, round).await? {
                bytes -= bytes_before.saturating_sub(survey.count_bytes());
                survey.due_unix_ms = 0;
                deletions += 1;
            } else {
                candidates.swap_remove(index);
            }
        }
        Ok(deletions > 0)
    }

    fn open_archive<'a>(&'a self, job: &'a JobId, series: Series) -> Archive<'a> {
        Archive { store: &*self.transcoder.store, job, series }
    }

    async fn find_oldest(&self, survey: &mut Survey, series: Series) -> Result<(), Error> {
        let job = survey.job.clone();
        let archive = self.open_archive(&job, series);
        let end = survey.end(series).clone();
        let remainder = survey.remainder(series);
        if remainder.oldest.is_some() || end.part == 0 {
            return Ok(());
        }

        if let Some(start) = &remainder.start {
            remainder.oldest = archive.read_next(start.part).await?;
        }
        // Another keeper may have deleted further parts, or several indexes may be damaged.
        if remainder.oldest.is_none() && remainder.start.as_ref() != Some(&end) {
            remainder.oldest = archive.find_oldest().await?;
            remainder.start =
                Some(remainder.oldest.as_ref().map_or(end, |part| part.start.clone()));
        }
        Ok(())
    }

    /// Returns false if the part is still needed: by an export, or by live ingest and the driver,
    /// which find the end of a running broadcast from its newest part.
    async fn try_delete_oldest(
        &self,
        survey: &mut Survey,
        series: Series,
        round: &mut Round,
    ) -> Result<bool, Error> {
        let Remainder { start, oldest } = survey.remainder(series);
        let Some(start) = start.clone() else { return Ok(false) };
        let Some(part) = oldest.clone() else { return Ok(false) };
        if !survey.is_over && part.end.part >= survey.end(series).part {
            return Ok(false);
        }
        let exports = match &round.exports {
            Some(exports) => exports,
            None => round.exports.insert(Exports::list(&self.store, round.now_unix_ms).await?),
        };
        if series == Series::Video && exports.need(&survey.stream, part.end.unix_ms) {
            return Ok(false);
        }

        let Store { objects, results, .. } = &self.store;
        let job = survey.job.clone();
        let archive = self.open_archive(&job, series);
        let mut obsolete = Vec::new();
        for number in start.part..part.end.part {
            // A listing would have to pass the delete markers of all recent deletions.
            if series == Series::Rows || survey.planned.target_s == 0 {
                let files = objects.list(results, &archive.file_key(&format_part(number))).await?;
                obsolete.extend(files.into_iter().map(|file| file.key));
            }
            obsolete.push(archive.index_key(&format_part(number)));
        }
        if series == Series::Video && survey.planned.target_s > 0 {
            obsolete.push(archive.contents_key(&part.stem));
            obsolete.extend(list_segment_keys(&job, &start, &part.end));
        }
        // The index goes last, so that an interrupted deletion is repeated.
        obsolete.reverse();
        objects.delete_many(results, &obsolete).await?;

        *survey.remainder(series) = Remainder { start: Some(part.end), oldest: None };
        self.find_oldest(survey, series).await?;
        Ok(true)
    }

    /// Deletes the segments that a full quota has kept out of the archive.
    async fn delete_unrecorded(&self, survey: &mut Survey) -> Result<(), Error> {
        let newest = survey.ends.video.part;
        let end = if survey.is_over { newest } else { newest.saturating_sub(PLAYED_PARTS) };
        // Earlier keepers have swept the parts before these.
        if survey.swept_part == 0 {
            survey.swept_part = newest.saturating_sub(3 * PLAYED_PARTS);
        }

        let archive = self.open_archive(&survey.job, Series::Video);
        while survey.planned.target_s > 0 && survey.swept_part < end {
            if let Some(ArchivePart { start, end, .. }) =
                archive.read_part(survey.swept_part).await?
                && start.count_bytes(0) == end.count_bytes(0)
            {
                let segments = Vec::from_iter(list_segment_keys(&survey.job, &start, &end));
                self.store.objects.delete_many(&self.store.results, &segments).await?;
            }
            survey.swept_part += 1;
        }
        Ok(())
    }
}

impl Survey {
    fn new(job: JobId, stream: StreamPath) -> Self {
        Self {
            job,
            stream,
            planned: PlannedBroadcast::default(),
            is_over: false,
            ends: ArchiveEnds::default(),
            retention: Retention::default(),
            video: Remainder::default(),
            rows: Remainder::default(),
            swept_part: 0,
            due_unix_ms: 0,
        }
    }

    fn end(&self, series: Series) -> &ArchivePosition {
        if series == Series::Video { &self.ends.video } else { &self.ends.rows }
    }

    fn remainder(&mut self, series: Series) -> &mut Remainder {
        if series == Series::Video { &mut self.video } else { &mut self.rows }
    }

    /// Video of format version 0 was recorded on the promise that a full quota deletes nothing.
    fn may_make_room(&self) -> bool {
        self.retention.keep_s.is_some() && self.planned.target_s > 0
    }

    fn count_bytes(&self) -> u64 {
        self.video.count_bytes(&self.ends.video) + self.rows.count_bytes(&self.ends.rows)
    }
}

impl Remainder {
    /// Without a start it counts nothing, because too high a count would delete other video.
    fn count_bytes(&self, end: &ArchivePosition) -> u64 {
        let sum = |position: &ArchivePosition| position.bytes.iter().sum::<u64>();
        self.start.as_ref().map_or(0, |start| sum(end).saturating_sub(sum(start)))
    }
}

fn parse_marker(marker: &str) -> Option<(StreamPath, JobId)> {
    let (path, _) = marker.strip_prefix(keys::STREAMS)?.rsplit_once('/')?;
    Some((StreamPath::parse(path)?, keys::parse_marker(marker)?))
}

fn list_segment_keys(
    job: &JobId,
    start: &ArchivePosition,
    end: &ArchivePosition,
) -> impl Iterator<Item = String> {
    (start.segment..end.segment).map(|number| keys::segment(job, &format_part(number)))
}
