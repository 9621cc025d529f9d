//! Decides how live ingest carries on when a record is damaged or cannot be written.

use std::sync::Arc;

use tokio::sync::Mutex;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_store::ClusterStore;
use vp_store::web::settings::UserLimits;
use vp_store::web::streams::{self, Stream, StreamPath};

use crate::notice::Notice;

#[derive(Clone)]
pub struct Streams {
    pub web: ClusterStore,
    last_valid_limits: Arc<Mutex<Option<UserLimits>>>,
}

impl Streams {
    pub fn new(objects: ObjectStore, bucket: String) -> Self {
        Self { web: ClusterStore { objects, bucket }, last_valid_limits: Arc::default() }
    }

    /// Returns `None` if the stream is deleted, its key is revoked, or it or its owner is damaged.
    pub async fn read(&self, stream: &StreamPath) -> Result<Option<Stream>, StoreError> {
        match self.web.read_active_stream(stream).await {
            Err(error @ StoreError::Malformed { .. }) => {
                tracing::warn!(%stream, %error, "stream refused because of a damaged record");
                Ok(None)
            }
            result => result,
        }
    }

    /// While the settings are damaged, it returns the last valid limits, or fails if it knows none.
    pub async fn read_limits(&self) -> Result<UserLimits, StoreError> {
        let settings = self.web.read_settings().await;
        let mut last_valid = self.last_valid_limits.lock().await;
        match settings {
            Err(error @ StoreError::Malformed { .. }) => {
                tracing::warn!(%error, "damaged settings, replace them with `vpctl web-settings`");
                last_valid.clone().ok_or(error)
            }
            settings => Ok(last_valid.insert(settings?.limits).clone()),
        }
    }

    /// A running broadcast must neither stall nor be unlimited, so its last resort is the defaults.
    pub async fn read_running_limits(&self) -> Result<UserLimits, StoreError> {
        match self.read_limits().await {
            Err(StoreError::Malformed { .. }) => Ok(UserLimits::default()),
            limits => limits,
        }
    }

    /// Replaces the stream's notice. A failure is only logged, because nothing depends on a notice.
    pub async fn notify(&self, stream: &StreamPath, notice: &Notice) {
        let text = notice.to_string();
        tracing::info!(%stream, text, "notice");

        let record = streams::Notice { text, is_problem: notice.is_problem(), unix_ms: unix_ms() };
        if let Err(error) = self.web.write_notice(stream, &record).await {
            tracing::warn!(%stream, %error, "notice not written");
        }
    }
}
