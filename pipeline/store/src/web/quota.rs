//! Counts what a user stores and has in progress. The web app applies the same limits to uploads
//! (web/service/jobs/quota.ts) as this module does to broadcasts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::{JobId, keys};

use super::settings::{GIGABYTE, UserLimits};
use super::streams::StreamPath;
use super::users::User;
use crate::Store;
use crate::jobs::list_open;
use crate::store::ClusterStore;

/// An owner's unfinished uploads.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct Reservations {
    /// Gives each version its own ETag, even if it has the same reservations as an earlier one.
    #[serde(default)]
    pub version: u64,
    pub reservations: Vec<Reservation>,
}

/// The web app reserves quota for each upload before it begins.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct Reservation {
    /// The object's key in the uploads bucket.
    pub key: String,
    pub bytes: u64,
    /// S3's id of the multipart upload. A retry has none.
    pub upload_id: Option<String>,
    pub expires_unix_ms: u64,
}

/// The web app's sum of the older markers with one prefix. A deletion makes it too high.
#[derive(Debug, JsonSchema)]
pub struct CachedSum {
    /// The sum covers the marker with this key and all older ones.
    pub from: String,
    pub bytes: u64,
    pub counted_unix_ms: u64,
}

/// The size of all archives of an owner's streams. Live ingest writes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveUsage {
    pub bytes: u64,
    /// When video was last deleted before its time, to make room.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped_unix_ms: Option<u64>,
}

/// How much of an owner's quota is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    #[default]
    Fine,
    Low,
    /// The streams with a retention have lately deleted video to make room.
    Dropping,
    Full,
}

/// A quota is low from this share on.
const LOW_SHARE: f64 = 0.8;
/// Streams with a retention fill a quota up to this share, so that the rest stays for uploads.
const STREAMS_SHARE: f64 = 0.9;
/// They may always have this share, so that a quota that is full of other things stops no camera.
const MIN_STREAMS_SHARE: f64 = 0.05;
/// The level stays [`Level::Dropping`] for this long after a deletion.
const DROPPING_MS: u64 = 3600 * 1000;
/// An owner's jobs are counted this often, because there can be many.
const COUNT_JOBS_INTERVAL: Duration = Duration::from_secs(600);
/// A job that is older than so many of its owner's does not count as open.
const NEWEST_JOBS: usize = 1000;

/// Returns `None` if the user may store any amount.
fn find_quota_bytes(user: &User, limits: &UserLimits) -> Option<u64> {
    let default_bytes = u64::from(limits.quota_gb) * GIGABYTE;
    user.quota_bytes.unwrap_or((default_bytes > 0).then_some(default_bytes))
}

fn find_level(user: &User, limits: &UserLimits, bytes: u64) -> Level {
    match find_quota_bytes(user, limits) {
        Some(quota_bytes) if bytes >= quota_bytes => Level::Full,
        Some(quota_bytes) if bytes as f64 >= LOW_SHARE * quota_bytes as f64 => Level::Low,
        _ => Level::Fine,
    }
}

/// Returns how many bytes an owner's streams with a retention may fill, if that is limited.
///
/// # Errors
/// S3 is unavailable, or the owner's record or the settings are damaged.
pub async fn find_streams_share(
    web: &ClusterStore,
    owner: &str,
) -> Result<Option<u64>, StoreError> {
    let user = web.read_user(owner).await?.unwrap_or_default();
    let quota_bytes = find_quota_bytes(&user, &web.read_settings().await?.limits);
    Ok(quota_bytes.map(|bytes| (STREAMS_SHARE * bytes as f64) as u64))
}

/// A recent sum of an owner's originals, results and unfinished uploads, with its time.
#[derive(Default)]
pub struct JobBytes(Option<(u64, Instant)>);

impl JobBytes {
    /// Returns how much video the owner's streams with a retention may have before the oldest must
    /// go. `kept_bytes` is the rest of the archives.
    ///
    /// # Errors
    /// As for [`find_streams_share`].
    pub async fn measure_room(
        &mut self,
        store: &Store,
        web: &ClusterStore,
        owner: &str,
        kept_bytes: u64,
    ) -> Result<Option<u64>, StoreError> {
        let Some(share) = find_streams_share(web, owner).await? else { return Ok(None) };
        let room = share.saturating_sub(kept_bytes + self.measure(store, web, owner).await?);
        Ok(Some(room.max((share as f64 * MIN_STREAMS_SHARE / STREAMS_SHARE) as u64)))
    }

    /// Adds the owner's archives to the jobs, and compares that with the quota.
    ///
    /// # Errors
    /// S3 is unavailable, or the owner's own record is damaged.
    pub async fn read_level(
        &mut self,
        store: &Store,
        web: &ClusterStore,
        owner: &str,
        limits: &UserLimits,
    ) -> Result<Level, StoreError> {
        let user = web.read_user(owner).await?.unwrap_or_default();
        let key = super::keys::archive_usage(owner);
        let usage: ArchiveUsage =
            web.objects.read_intact(&web.bucket, &key).await?.unwrap_or_default();

        // The owner may have deleted jobs, so an old count never makes a quota full.
        self.0.take_if(|(bytes, _)| find_level(&user, limits, *bytes + usage.bytes) == Level::Full);
        let level = find_level(&user, limits, self.measure(store, web, owner).await? + usage.bytes);
        let has_dropped = usage.dropped_unix_ms.is_some_and(|at| unix_ms() < at + DROPPING_MS);
        Ok(if has_dropped && level != Level::Full { Level::Dropping } else { level })
    }

    async fn measure(
        &mut self,
        store: &Store,
        web: &ClusterStore,
        owner: &str,
    ) -> Result<u64, StoreError> {
        if let Some((bytes, _)) = self.0.filter(|(_, at)| at.elapsed() < COUNT_JOBS_INTERVAL) {
            return Ok(bytes);
        }
        let bytes = measure_jobs(store, web, owner).await?;
        self.0 = Some((bytes, Instant::now()));
        Ok(bytes)
    }
}

/// This lists all the owner's jobs.
async fn measure_jobs(store: &Store, web: &ClusterStore, owner: &str) -> Result<u64, StoreError> {
    // Uploads are read before jobs, so that one that becomes a job meanwhile is not missed.
    let uploads = list_unfinished_uploads(store, web, owner).await?;
    let mut bytes: u64 = uploads.iter().map(|upload| upload.bytes).sum();
    for prefix in [keys::owned_by(owner), keys::output_sizes(owner)] {
        let markers = store.objects.list(&store.results, &prefix).await?;
        let sizes = markers.iter().filter_map(|marker| keys::parse_sized_marker(&marker.key));
        bytes += sizes.map(|(_, bytes)| bytes).sum::<u64>();
    }
    Ok(bytes)
}

/// Returns whether the owner has too many open jobs for a broadcast on this stream.
///
/// # Errors
/// S3 is unavailable.
pub async fn has_too_many_jobs(
    store: &Store,
    web: &ClusterStore,
    stream: &StreamPath,
    limits: &UserLimits,
) -> Result<bool, StoreError> {
    let Store { objects, results, .. } = store;
    let uploads = list_unfinished_uploads(store, web, &stream.owner).await?;
    let open_jobs: BTreeSet<JobId> = list_open(objects, results).await?.into_iter().collect();

    // A publisher may always return to its broadcast.
    let prefix = keys::broadcasts(&stream.owner, &stream.id);
    let newest = objects.list_first(results, &prefix, 1).await?;
    let mut newest_job = newest.iter().filter_map(|marker| keys::parse_marker(&marker.key));
    if newest_job.any(|job| open_jobs.contains(&job)) {
        return Ok(false);
    }

    // Unfinished uploads count, because they become jobs without another check.
    let owned = objects.list_first(results, &keys::owned_by(&stream.owner), NEWEST_JOBS).await?;
    let own_jobs = owned.iter().filter_map(|marker| keys::parse_sized_marker(&marker.key));
    let open_count = own_jobs.filter(|(job, _)| open_jobs.contains(job)).count();
    Ok(uploads.len() + open_count >= limits.open_jobs as usize)
}

async fn list_unfinished_uploads(
    store: &Store,
    web: &ClusterStore,
    owner: &str,
) -> Result<Vec<Reservation>, StoreError> {
    let record = web.objects.read_intact(&web.bucket, &super::keys::reservations(owner)).await?;
    let Reservations { mut reservations, .. } = record.unwrap_or_default();
    reservations.retain(|reservation| reservation.expires_unix_ms > unix_ms());

    let mut unfinished = Vec::new();
    for reservation in reservations {
        match store.objects.head(&store.uploads, &reservation.key).await {
            // The upload is complete, so it counts as a job.
            Ok(_) => {}
            Err(StoreError::NotFound { .. }) => unfinished.push(reservation),
            Err(error) => return Err(error),
        }
    }
    Ok(unfinished)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    struct Case {
        user: User,
        limits: UserLimits,
        bytes: u64,
        reached: Option<String>,
    }

    #[test]
    fn limits_follow_the_shared_cases() {
        let cases = include_str!("../../../../tests/cases/quota.json");
        for case in serde_json::from_str::<Vec<Case>>(cases).unwrap() {
            let is_full = find_level(&case.user, &case.limits, case.bytes) == Level::Full;
            assert_eq!(is_full, case.reached.as_deref() == Some("Storage"), "{case:?}");
        }
    }
}
