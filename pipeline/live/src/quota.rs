//! Applies a user's quota and limit of open jobs to broadcasts.

use std::time::Duration;

use tokio::task::JoinSet;
use vp_aws::s3::StoreError;
use vp_store::Store;
use vp_store::web::quota::{Limit, check_broadcast};
use vp_store::web::streams::StreamPath;

use crate::streams::Streams;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Quota {
    pub store: Store,
    pub streams: Streams,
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
                match Box::pin(quota.check_running(&stream)).await {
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
    /// S3 is unavailable, or a damaged record leaves the limits unknown.
    pub async fn check(&self, stream: &StreamPath) -> Result<Option<Limit>, StoreError> {
        let limits = self.streams.read_limits().await?;
        check_broadcast(&self.store, &self.streams.web, stream, &limits).await
    }

    async fn check_running(&self, stream: &StreamPath) -> Result<Option<Limit>, StoreError> {
        let limits = self.streams.read_running_limits().await?;
        check_broadcast(&self.store, &self.streams.web, stream, &limits).await
    }
}
