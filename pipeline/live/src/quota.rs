//! Applies a user's quota and limit of open jobs to broadcasts. It counts the same records as
//! web/service/quota.ts does for uploads, and also what running broadcasts have stored.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;
use tokio::task::JoinSet;
use vp_cloud::s3::{Listed, ObjectStore, StoreError};
use vp_config::clock::unix_ms;
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};

use crate::streams::{Address, Streams};

const CHECK_EVERY: Duration = Duration::from_secs(60);

/// The limit that an owner has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Storage,
    OpenJobs,
}

impl Limit {
    /// A notice for the owner. `effect` is its beginning, such as "The broadcast has ended".
    pub fn explain(self, effect: &str) -> String {
        let cause = match self {
            Self::Storage => "your quota is full. Delete videos, or discard unfinished uploads",
            Self::OpenJobs => "you have too many videos in progress. Wait until one is done",
        };
        format!("{effect}, because {cause}.")
    }
}

#[derive(Default, Deserialize)]
struct Reservations {
    reservations: Vec<Reservation>,
}

#[derive(Deserialize)]
struct Reservation {
    key: String,
    bytes: u64,
    expires_unix_ms: u64,
}

#[derive(Default)]
struct Usage {
    bytes: u64,
    open_jobs: usize,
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
    /// The limit that a check has found reached, if any. It does not wait.
    pub fn poll(&mut self) -> Option<Limit> {
        if let Some(Ok(limit)) = self.task.try_join_next() {
            self.reached = Some(limit);
        }
        self.reached
    }
}

impl Quota {
    /// Checks now and then every minute.
    pub fn watch(&self, address: Address) -> QuotaWatch {
        let quota = self.clone();
        let mut watch = QuotaWatch::default();
        watch.task.spawn(async move {
            loop {
                match Box::pin(quota.check(&address)).await {
                    Ok(Some(limit)) => return limit,
                    Ok(None) => {}
                    Err(error) => tracing::warn!(stream = %address, %error, "quota not checked"),
                }
                tokio::time::sleep(CHECK_EVERY).await;
            }
        });
        watch
    }

    /// The limit that forbids a broadcast on this stream, if any.
    ///
    /// # Errors
    /// S3 is unavailable, or a record is damaged.
    pub async fn check(&self, address: &Address) -> Result<Option<Limit>, StoreError> {
        let limits = self.streams.read_limits().await?;
        let user = self.streams.read_user(address.owner()).await?;
        // The uploads come first, so that one that becomes a job meanwhile is not missed.
        let uploads = self.count_unfinished_uploads(address.owner()).await?;
        let jobs = self.count_jobs(address).await?;

        let quota_bytes = match user.get("quota_bytes") {
            // Null means no limit here, and 0 does in the settings.
            Some(own) => own.as_u64(),
            None => (limits.quota_gb > 0).then(|| limits.quota_gb.saturating_mul(1_000_000_000)),
        };
        if quota_bytes.is_some_and(|quota| uploads.bytes + jobs.bytes >= quota) {
            return Ok(Some(Limit::Storage));
        }
        Ok((uploads.open_jobs + jobs.open_jobs >= limits.open_jobs).then_some(Limit::OpenJobs))
    }

    /// Each of them becomes a job without another check.
    async fn count_unfinished_uploads(&self, owner: &str) -> Result<Usage, StoreError> {
        let stored = self.store.read(&self.cluster_bucket, &keys::reservations(owner)).await?;
        let Reservations { mut reservations } = stored.unwrap_or_default();
        reservations.retain(|reservation| reservation.expires_unix_ms > unix_ms());

        let mut usage = Usage::default();
        for reservation in reservations {
            match self.store.head(&self.uploads_bucket, &reservation.key).await {
                // The upload is complete, and counts as a job.
                Ok(_) => {}
                Err(StoreError::NotFound { .. }) => {
                    usage.bytes += reservation.bytes;
                    usage.open_jobs += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(usage)
    }

    /// One broadcast of this stream is not counted as open, so that it can continue.
    async fn count_jobs(&self, address: &Address) -> Result<Usage, StoreError> {
        let originals = self.list_sizes(&keys::owned_by(address.owner())).await?;
        let results = self.list_sizes(&keys::made_for(address.owner())).await?;
        let open = self.list(keys::OPEN).await?;
        let open = BTreeSet::from_iter(open.into_iter().map(|marker| marker.key));

        let stored_bytes = originals.iter().chain(&results).map(|(_, bytes)| bytes).sum();
        let mut usage = Usage { bytes: stored_bytes, open_jobs: 0 };
        let mut has_broadcast = false;
        for (job, bytes) in originals.iter().filter(|(job, _)| open.contains(&keys::open(job))) {
            usage.open_jobs += 1;
            // A broadcast has no original. Its segments count until they become its result.
            if *bytes == 0 {
                let segments = self.list(&keys::artifact(job, "")).await?;
                usage.bytes += segments.iter().map(|segment| segment.size).sum::<u64>();
                has_broadcast |= self.find_stream(job).await?.as_ref() == Some(address);
            }
        }
        usage.open_jobs -= usize::from(has_broadcast);
        Ok(usage)
    }

    async fn find_stream(&self, job: &JobId) -> Result<Option<Address>, StoreError> {
        let submitted: Option<Submitted> =
            self.store.read(&self.results_bucket, &keys::submitted(job)).await?;
        Ok(submitted.and_then(|submitted| Address::from_job_key(&submitted.key)))
    }

    async fn list_sizes(&self, prefix: &str) -> Result<Vec<(JobId, u64)>, StoreError> {
        let markers = self.list(prefix).await?;
        Ok(markers.iter().filter_map(|marker| keys::parse_sized_marker(&marker.key)).collect())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Listed>, StoreError> {
        self.store.list(&self.results_bucket, prefix).await
    }
}
