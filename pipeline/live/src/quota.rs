//! Applies a user's quota and limit of open jobs to broadcasts. It counts the same records as
//! web/service/quota.ts does for uploads, and also what running broadcasts have stored.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;
use tokio::task::JoinSet;
use vp_aws::s3::{Listed, ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::input::JobInput;
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};

use crate::notice::Limit;
use crate::streams::{StreamPath, Streams};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default, Deserialize)]
struct Reservations {
    reservations: Vec<Reservation>,
}

/// The web app reserves quota for each upload before it begins.
#[derive(Deserialize)]
struct Reservation {
    key: String,
    bytes: u64,
    expires_unix_ms: u64,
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

#[derive(Clone)]
pub struct Quota {
    pub store: ObjectStore,
    pub streams: Streams,
    pub cluster_bucket: String,
    pub uploads_bucket: String,
    pub results_bucket: String,
}

/// Checks the limits of a broadcast until it is dropped. That happens in a task of its own, because
/// a long broadcast has many thousand objects to list.
#[derive(Default)]
pub struct QuotaWatch {
    task: JoinSet<Limit>,
    reached: Option<Limit>,
}

impl QuotaWatch {
    /// Returns the limit that the owner has reached, if any, without waiting for a check.
    pub fn poll(&mut self) -> Option<Limit> {
        if let Some(Ok(limit)) = self.task.try_join_next() {
            self.reached = Some(limit);
        }
        self.reached
    }
}

impl Quota {
    /// Checks at once and then every minute, until a limit is reached.
    pub fn watch(&self, stream: StreamPath) -> QuotaWatch {
        let quota = self.clone();
        let mut watch = QuotaWatch::default();
        watch.task.spawn(async move {
            loop {
                match Box::pin(quota.check(&stream)).await {
                    Ok(Some(limit)) => return limit,
                    Ok(None) => {}
                    Err(error) => tracing::warn!(%stream, %error, "quota not checked"),
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        watch
    }

    /// Returns the limit that forbids a broadcast on this stream, if any.
    ///
    /// # Errors
    /// S3 is unavailable, or a record is damaged.
    pub async fn check(&self, stream: &StreamPath) -> Result<Option<Limit>, StoreError> {
        let limits = self.streams.read_limits().await?;
        let user = self.streams.read_user(&stream.owner).await?;
        let quota_bytes = match user.get("quota_bytes") {
            // In a user's record, null means that there is no limit.
            Some(own_quota) => own_quota.as_u64(),
            None if limits.quota_gb == 0 => None,
            None => Some(limits.quota_gb.saturating_mul(1_000_000_000)),
        };

        // Uploads are read before jobs, so that one that becomes a job meanwhile is not missed.
        let uploads = self.list_unfinished_uploads(&stream.owner).await?;
        let jobs = self.list_sizes(&keys::owned_by(&stream.owner)).await?;
        let outputs = self.list_sizes(&keys::output_sizes(&stream.owner)).await?;
        let open_jobs = self.select_open(&jobs).await?;
        let broadcasts = self.find_broadcasts(&open_jobs).await?;

        if let Some(quota_bytes) = quota_bytes {
            let reserved_bytes: u64 = uploads.iter().map(|upload| upload.bytes).sum();
            let stored_bytes: u64 = jobs.iter().chain(&outputs).map(|size| size.bytes).sum();
            let free_bytes = quota_bytes.saturating_sub(reserved_bytes + stored_bytes);
            // Listing segments is the expensive part, so it happens only if it decides the matter.
            if free_bytes == 0 || self.measure_segments(&broadcasts).await? >= free_bytes {
                return Ok(Some(Limit::Storage));
            }
        }

        // Unfinished uploads count, because they become jobs without another check. This stream's
        // own broadcast does not, so that it can continue.
        let is_on_air = broadcasts.iter().any(|broadcast| broadcast.stream_id == stream.id);
        let other_jobs = uploads.len() + open_jobs.len() - usize::from(is_on_air);
        Ok((other_jobs >= limits.open_jobs).then_some(Limit::OpenJobs))
    }

    async fn list_unfinished_uploads(&self, owner: &str) -> Result<Vec<Reservation>, StoreError> {
        let record = self.store.read(&self.cluster_bucket, &keys::reservations(owner)).await?;
        let Reservations { mut reservations } = record.unwrap_or_default();
        reservations.retain(|reservation| reservation.expires_unix_ms > unix_ms());

        let mut unfinished = Vec::new();
        for reservation in reservations {
            match self.store.head(&self.uploads_bucket, &reservation.key).await {
                // The upload is complete, so it counts as a job.
                Ok(_) => {}
                Err(StoreError::NotFound { .. }) => unfinished.push(reservation),
                Err(error) => return Err(error),
            }
        }
        Ok(unfinished)
    }

    async fn select_open<'a>(&self, jobs: &'a [JobSize]) -> Result<Vec<&'a JobSize>, StoreError> {
        let markers = self.list(keys::OPEN).await?;
        let open_keys: BTreeSet<String> = markers.into_iter().map(|marker| marker.key).collect();
        Ok(jobs.iter().filter(|size| open_keys.contains(&keys::open(&size.job))).collect())
    }

    async fn find_broadcasts(
        &self,
        open_jobs: &[&JobSize],
    ) -> Result<Vec<OpenBroadcast>, StoreError> {
        let mut broadcasts = Vec::new();
        for JobSize { job, bytes } in open_jobs {
            // Only an upload has a size, so most records need not be read.
            if *bytes > 0 {
                continue;
            }
            let record = self.store.read(&self.results_bucket, &keys::submitted(job)).await?;
            if let Some(Submitted { input: JobInput::Broadcast(broadcast), .. }) = record {
                broadcasts.push(OpenBroadcast { job: job.clone(), stream_id: broadcast.stream });
            }
        }
        Ok(broadcasts)
    }

    /// Adds up the bytes that these broadcasts have stored, which will become their outputs.
    async fn measure_segments(&self, broadcasts: &[OpenBroadcast]) -> Result<u64, StoreError> {
        let mut bytes = 0;
        for broadcast in broadcasts {
            let segments = self.list(&keys::artifact(&broadcast.job, "")).await?;
            bytes += segments.iter().map(|segment| segment.size).sum::<u64>();
        }
        Ok(bytes)
    }

    async fn list_sizes(&self, prefix: &str) -> Result<Vec<JobSize>, StoreError> {
        let markers = self.list(prefix).await?;
        let sizes = markers.iter().filter_map(|marker| keys::parse_sized_marker(&marker.key));
        Ok(sizes.map(|(job, bytes)| JobSize { job, bytes }).collect())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Listed>, StoreError> {
        self.store.list(&self.results_bucket, prefix).await
    }
}
