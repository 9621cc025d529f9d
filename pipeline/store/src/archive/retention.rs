//! Deletes the parts that have expired, and sums the others for their owners' quotas.

use std::collections::BTreeMap;

use vp_aws::s3::PAGE_KEYS;
use vp_jobs::archive::{ArchivePart, ArchivePosition, Retention, Series, parse_part};
use vp_jobs::records::JobResult;
use vp_jobs::{JobId, PlanOutline, keys};
use vp_transcode::Transcoder;
use vp_transcode::archive::Archive;

use crate::transcoder::create_transcoder;
use crate::web::quota::ArchiveUsage;
use crate::{ClusterStore, Error, Store, jobs, web};

const DAY_S: u64 = 24 * 3600;

/// What is known about the archive of one broadcast.
#[derive(Clone, Copy, Default)]
struct Survey {
    bytes: u64,
    /// Nothing about it changes before this time, unless its job is deleted.
    due_unix_ms: u64,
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
    /// The usage that was last written, by owner.
    usage_bytes: BTreeMap<String, u64>,
    has_listed_usage: bool,
}

/// The oldest part of one series that has not expired.
struct Frontier {
    position: ArchivePosition,
    expires_unix_ms: u64,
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
            usage_bytes: BTreeMap::new(),
            has_listed_usage: false,
        }
    }

    /// Returns the time from which another round has work, unless a broadcast begins before.
    ///
    /// # Errors
    /// S3 has failed. The other broadcasts have been dealt with all the same.
    pub async fn run_round(&mut self, now_unix_ms: u64) -> Result<u64, Error> {
        let is_listed = self.list_markers_if_due().await?;
        let mut usage_bytes: BTreeMap<String, u64> = BTreeMap::new();
        let mut surveys = BTreeMap::new();
        let mut result = Ok(());
        for marker in &self.markers {
            let owner = keys::owner(&marker[keys::STREAMS.len()..]);
            let Some(job) = keys::parse_marker(marker) else { continue };

            let mut survey = self.surveys.get(&job).copied().unwrap_or_default();
            if survey.due_unix_ms <= now_unix_ms {
                match Box::pin(self.survey(owner, &job, now_unix_ms)).await {
                    Ok(current) => survey = current,
                    Err(error) => result = Err(error),
                }
            }
            *usage_bytes.entry(owner.to_owned()).or_default() += survey.bytes;
            surveys.insert(job, survey);
        }
        self.surveys = surveys;

        self.write_usage(usage_bytes).await?;
        let due_times = self.surveys.values().map(|survey| survey.due_unix_ms);
        // A broadcast may have begun since the last listing.
        let due_unix_ms = if is_listed { due_times.min().unwrap_or(u64::MAX) } else { 0 };
        result.map(|()| due_unix_ms)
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

    async fn write_usage(&mut self, mut usage_bytes: BTreeMap<String, u64>) -> Result<(), Error> {
        if !self.has_listed_usage {
            // An owner may have deleted their last archive while no keeper ran.
            let prefix = web::keys::ARCHIVE_USAGE;
            for record in self.web.objects.list(&self.web.bucket, prefix).await? {
                let owner = record.key[prefix.len()..].trim_end_matches(".json");
                self.usage_bytes.insert(owner.to_owned(), u64::MAX);
            }
            self.has_listed_usage = true;
        }
        for owner in self.usage_bytes.keys() {
            usage_bytes.entry(owner.clone()).or_default();
        }
        for (owner, bytes) in usage_bytes {
            if self.usage_bytes.get(&owner) != Some(&bytes) {
                self.web.write(&web::keys::archive_usage(&owner), &ArchiveUsage { bytes }).await?;
                self.usage_bytes.insert(owner, bytes);
            }
        }
        Ok(())
    }

    async fn survey(&self, owner: &str, job: &JobId, now_unix_ms: u64) -> Result<Survey, Error> {
        let Store { objects, results, .. } = &self.store;
        let result = objects.read_intact::<JobResult>(results, &keys::result(job)).await?;
        let is_over = result.as_ref().is_some_and(|result| result.state.is_final());
        let ends = result.and_then(|result| result.archive).unwrap_or_default();
        let retention = self.read_retention(owner, job, is_over).await?;

        let mut survey = Survey { bytes: 0, due_unix_ms: if is_over { u64::MAX } else { 0 } };
        let mut has_expired = ends.video.part > 0;
        for (series, keep_s, end) in [
            (Series::Video, retention.keep_s, &ends.video),
            (Series::Rows, retention.resolve_rows_s(), &ends.rows),
        ] {
            if end.part == 0 {
                continue;
            }
            let archive = Archive { store: &*self.transcoder.store, job, series };
            let Frontier { position, expires_unix_ms } =
                find_frontier(archive, keep_s, end, now_unix_ms).await?;
            if keep_s.is_some() {
                self.delete_before(&archive.file_key(""), position.part).await?;
                self.delete_before(&archive.index_key(""), position.part).await?;
            }

            let sum_bytes = |position: &ArchivePosition| position.bytes.iter().sum::<u64>();
            survey.bytes += sum_bytes(end).saturating_sub(sum_bytes(&position));
            survey.due_unix_ms = survey.due_unix_ms.min(expires_unix_ms);
            has_expired &= keep_s.is_some() && position.part == end.part;
        }

        if is_over && has_expired {
            let record = jobs::read(&self.store, job).await?;
            // A job that has failed still has its last segments, which only a person may delete.
            if record.state == jobs::JobState::Done {
                jobs::delete(&self.store, &record).await?;
            }
        }
        Ok(survey)
    }

    /// A damaged record shortens no retention.
    async fn read_retention(
        &self,
        owner: &str,
        job: &JobId,
        is_over: bool,
    ) -> Result<Retention, Error> {
        let Store { objects, results, .. } = &self.store;
        let plan = objects.read_intact::<PlanOutline>(results, &keys::plan(job)).await?;
        let own = plan.as_ref().and_then(PlanOutline::broadcast).map(|planned| planned.retention);
        let own = own.unwrap_or_default();

        // The web app applies the owner's limit to the jobs that are over.
        if !is_over
            && let Ok(Some(user)) = self.web.read_user(owner).await
            && let Some(limit_s) = user.keep_days.map(|days| days * DAY_S)
        {
            let limit = |own_s: Option<u64>| Some(own_s.unwrap_or(limit_s).min(limit_s));
            return Ok(Retention {
                keep_s: limit(own.keep_s),
                keep_rows_s: limit(own.resolve_rows_s()),
            });
        }
        Ok(own)
    }

    /// Deletes the objects with this prefix that belong to the parts before `first_kept`.
    async fn delete_before(&self, prefix: &str, first_kept: u64) -> Result<(), Error> {
        let Store { objects, results, .. } = &self.store;
        let mut has_more = first_kept > 0;
        while has_more {
            let page = objects.list_first(results, prefix, PAGE_KEYS).await?;
            let mut expired: Vec<String> = page.into_iter().map(|object| object.key).collect();
            expired.retain(|key| parse_part(key).is_some_and(|number| number < first_kept));
            objects.delete_many(results, &expired).await?;
            has_more = expired.len() == PAGE_KEYS;
        }
        Ok(())
    }
}

/// `end` is where the archive ends according to the job's result.
async fn find_frontier(
    archive: Archive<'_>,
    keep_s: Option<u64>,
    end: &ArchivePosition,
    now_unix_ms: u64,
) -> Result<Frontier, Error> {
    // Even without a retention, parts may have expired under an earlier limit of their owner.
    let keep_s = keep_s.unwrap_or(u64::MAX);
    let compute_expiry =
        |part: &ArchivePart| part.end.unix_ms.saturating_add(keep_s.saturating_mul(1000));
    let is_expired =
        |part: &ArchivePart| part.end.part <= end.part && compute_expiry(part) <= now_unix_ms;

    let oldest_kept = match archive.find_part(is_expired).await? {
        Some(number) => archive.read_next(number).await?,
        None => None,
    };
    Ok(match oldest_kept {
        Some(part) => Frontier { expires_unix_ms: compute_expiry(&part), position: part.start },
        // The newest part decides, so that a hole among the indexes cannot expire the rest.
        None if end.unix_ms.saturating_add(keep_s.saturating_mul(1000)) <= now_unix_ms => {
            Frontier { position: end.clone(), expires_unix_ms: u64::MAX }
        }
        None => Frontier { position: ArchivePosition::default(), expires_unix_ms: now_unix_ms },
    })
}
