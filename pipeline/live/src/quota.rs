//! Applies a user's quota and limit of open jobs to broadcasts, and has the archives looked after.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_store::Store;
use vp_store::archive::Keeper;
use vp_store::web::quota::{self, JobBytes, Level};
use vp_store::web::settings::UserLimits;
use vp_store::web::streams::StreamPath;

use crate::streams::Streams;

/// Without a broadcast or an expiry, the archives change only if somebody deletes a job.
const IDLE_KEEPER_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub struct Quota {
    pub store: Store,
    pub streams: Streams,
    broadcast_began: Arc<Notify>,
}

/// Follows an owner's quota in a task of its own, until it is dropped.
pub struct QuotaWatch {
    _task: JoinSet<()>,
    level: watch::Receiver<Level>,
}

impl QuotaWatch {
    pub fn level(&self) -> Level {
        *self.level.borrow()
    }
}

impl Quota {
    pub fn new(store: Store, streams: Streams) -> Self {
        Self { store, streams, broadcast_began: Arc::default() }
    }

    /// Checks at once, and then as often as the archive grows by a part.
    pub fn watch(&self, owner: String) -> QuotaWatch {
        self.broadcast_began.notify_one();
        let (sender, level) = watch::channel(Level::Fine);
        let quota = self.clone();

        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut job_bytes = JobBytes::default();
            loop {
                match Box::pin(quota.read_level(&owner, &mut job_bytes)).await {
                    Ok(level) => drop(sender.send(level)),
                    Err(error) => tracing::warn!(owner, %error, "quota not checked"),
                }
                sleep(quota.read_part_duration().await).await;
            }
        });
        QuotaWatch { _task: task, level }
    }

    async fn read_level(&self, owner: &str, job_bytes: &mut JobBytes) -> Result<Level, StoreError> {
        let limits = self.streams.read_running_limits().await?;
        job_bytes.read_level(&self.store, &self.streams.web, owner, &limits).await
    }

    /// Returns whether the owner has too many open jobs for a broadcast on this stream.
    ///
    /// # Errors
    /// S3 is unavailable, or a damaged record leaves the limits unknown.
    pub async fn has_too_many_jobs(&self, stream: &StreamPath) -> Result<bool, StoreError> {
        let limits = self.streams.read_limits().await?;
        quota::has_too_many_jobs(&self.store, &self.streams.web, stream, &limits).await
    }

    /// Deletes expired parts and sums up the archives, until the process ends.
    pub async fn keep_archives(self) {
        let mut keeper = Keeper::new(self.store.clone(), self.streams.web.clone());
        loop {
            let due_unix_ms = Box::pin(keeper.run_round(unix_ms())).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "archives not looked after");
                0
            });
            sleep(self.read_part_duration().await).await;

            let idle = Duration::from_millis(due_unix_ms.saturating_sub(unix_ms()));
            let _ = timeout(idle.min(IDLE_KEEPER_INTERVAL), self.broadcast_began.notified()).await;
        }
    }

    async fn read_part_duration(&self) -> Duration {
        let limits = self.streams.read_running_limits().await;
        Duration::from_secs(limits.unwrap_or_else(|_| UserLimits::default()).part_s.into())
    }
}
