//! Hourly snapshots of the cluster state on S3, for docs/operating/lost-quorum.md. A lifecycle rule
//! of the bucket deletes old ones.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use vp_cloud::s3::ObjectStore;
use vp_config::{clock::moment, keys::SNAPSHOTS};

use crate::{api::group, leader::Leader};

const INTERVAL: Duration = Duration::from_secs(3600);
/// Also the pause after a failure.
const POLL: Duration = Duration::from_secs(10);

pub struct Snapshots {
    pub leader: Arc<Leader>,
    pub store: ObjectStore,
    pub bucket: String,
}

impl Snapshots {
    /// Runs for ever; writes only while this coordinator leads.
    pub async fn run(self) {
        let mut saved: Option<Instant> = None;
        loop {
            sleep(POLL).await;
            if !self.leader.leads() || saved.is_some_and(|at| at.elapsed() < INTERVAL) {
                continue;
            }
            match self.save().await {
                Ok(key) => {
                    info!(key, "snapshot saved");
                    saved = Some(Instant::now());
                }
                Err(error) => warn!(%error, "snapshot not saved to S3 yet"),
            }
        }
    }

    /// Returns the key, for example `snapshots/2026-11-23-20-15-04.snapshot`.
    async fn save(&self) -> anyhow::Result<String> {
        let file = group::snapshot(&self.leader).await?.file;
        let now = moment((self.leader.unix_ms)()).replace([' ', ':'], "-");
        let key = format!("{SNAPSHOTS}{}.snapshot", now.split('.').next().unwrap_or_default());
        self.store.put(&self.bucket, &key, file.into(), "application/jsonl").await?;
        Ok(key)
    }
}
