//! Counts what a user stores and has in progress. The web app applies the same limits to uploads
//! (web/service/quota.ts) as this module does to broadcasts.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::input::JobInput;
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};

use super::settings::{GIGABYTE, UserLimits};
use super::streams::StreamPath;
use super::users::User;
use crate::Store;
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

/// A limit that an owner has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Storage,
    OpenJobs,
}

/// Returns `None` if the user may store any amount.
fn find_quota_bytes(user: &User, limits: &UserLimits) -> Option<u64> {
    let default_bytes = u64::from(limits.quota_gb) * GIGABYTE;
    user.quota_bytes.unwrap_or((default_bytes > 0).then_some(default_bytes))
}

fn find_reached_limit(user: &User, limits: &UserLimits, bytes: u64, jobs: usize) -> Option<Limit> {
    if find_quota_bytes(user, limits).is_some_and(|quota_bytes| bytes >= quota_bytes) {
        return Some(Limit::Storage);
    }
    (jobs >= limits.open_jobs as usize).then_some(Limit::OpenJobs)
}

/// Finds the limit that forbids a broadcast on this stream, if any.
///
/// # Errors
/// S3 is unavailable, or the owner's own record is damaged.
pub async fn check_broadcast(
    store: &Store,
    web: &ClusterStore,
    stream: &StreamPath,
    limits: &UserLimits,
) -> Result<Option<Limit>, StoreError> {
    let user = web.read_user(&stream.owner).await?.unwrap_or_default();

    // Uploads are read before jobs, so that one that becomes a job meanwhile is not missed.
    let uploads = list_unfinished_uploads(store, web, &stream.owner).await?;
    let jobs = list_sizes(store, &keys::owned_by(&stream.owner)).await?;
    let outputs = list_sizes(store, &keys::output_sizes(&stream.owner)).await?;
    let open_jobs = select_open(store, &jobs).await?;
    let broadcasts = find_broadcasts(store, &open_jobs).await?;

    let mut bytes: u64 = uploads.iter().map(|upload| upload.bytes).sum();
    bytes += jobs.iter().chain(&outputs).map(|size| size.bytes).sum::<u64>();
    // Listing segments is the expensive part, so it happens only if it decides the matter.
    if find_quota_bytes(&user, limits).is_some_and(|quota_bytes| bytes < quota_bytes) {
        bytes += measure_segments(store, &broadcasts).await?;
    }

    // Unfinished uploads count, because they become jobs without another check. This stream's own
    // broadcast does not, so that it can continue.
    let is_on_air = broadcasts.iter().any(|broadcast| broadcast.stream_id == stream.id);
    let other_jobs = uploads.len() + open_jobs.len() - usize::from(is_on_air);

    Ok(find_reached_limit(&user, limits, bytes, other_jobs))
}

/// The size of a job's upload or outputs, as the key of a marker gives it.
struct JobSize {
    job: JobId,
    bytes: u64,
}

struct OpenBroadcast {
    job: JobId,
    stream_id: String,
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

async fn select_open<'a>(
    store: &Store,
    jobs: &'a [JobSize],
) -> Result<Vec<&'a JobSize>, StoreError> {
    let markers = store.objects.list(&store.results, keys::OPEN).await?;
    let open_keys: BTreeSet<String> = markers.into_iter().map(|marker| marker.key).collect();
    Ok(jobs.iter().filter(|size| open_keys.contains(&keys::open(&size.job))).collect())
}

async fn find_broadcasts(
    store: &Store,
    open_jobs: &[&JobSize],
) -> Result<Vec<OpenBroadcast>, StoreError> {
    let mut broadcasts = Vec::new();
    for JobSize { job, bytes } in open_jobs {
        // Only an upload has a size, so most records need not be read.
        if *bytes > 0 {
            continue;
        }
        let record = store.objects.read_intact(&store.results, &keys::submitted(job)).await?;
        if let Some(Submitted { input: JobInput::Broadcast(broadcast), .. }) = record {
            broadcasts.push(OpenBroadcast { job: job.clone(), stream_id: broadcast.stream });
        }
    }
    Ok(broadcasts)
}

/// Adds up the bytes that these broadcasts have stored, which will become their outputs.
async fn measure_segments(store: &Store, broadcasts: &[OpenBroadcast]) -> Result<u64, StoreError> {
    let mut bytes = 0;
    for broadcast in broadcasts {
        let segments =
            store.objects.list(&store.results, &keys::artifact(&broadcast.job, "")).await?;
        bytes += segments.iter().map(|segment| segment.size).sum::<u64>();
    }
    Ok(bytes)
}

async fn list_sizes(store: &Store, prefix: &str) -> Result<Vec<JobSize>, StoreError> {
    let markers = store.objects.list(&store.results, prefix).await?;
    let sizes = markers.iter().filter_map(|marker| keys::parse_sized_marker(&marker.key));
    Ok(sizes.map(|(job, bytes)| JobSize { job, bytes }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    struct Case {
        user: User,
        limits: UserLimits,
        bytes: u64,
        jobs: usize,
        reached: Option<String>,
    }

    #[test]
    fn limits_follow_the_shared_cases() {
        let cases = include_str!("../../../../tests/cases/quota.json");
        for case in serde_json::from_str::<Vec<Case>>(cases).unwrap() {
            let limit = find_reached_limit(&case.user, &case.limits, case.bytes, case.jobs);
            assert_eq!(limit.map(|limit| format!("{limit:?}")), case.reached, "{case:?}");
        }
    }
}
