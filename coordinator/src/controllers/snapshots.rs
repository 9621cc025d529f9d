//! Saves snapshots of the cluster state on S3, for docs/operating/lost-quorum.md: the latest one
//! after each change, and a copy every hour, which a lifecycle rule of the bucket deletes later.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use vp_aws::s3::ObjectStore;
use vp_cluster::{ExternalText, Revision};
use vp_common::clock::moment;
use vp_common::keys::{LATEST_SNAPSHOT, SNAPSHOTS};
use vp_common::snapshot::{FORMAT, Header, sha256};

use crate::{leader::Leader, raft::RequestError, state_machine::encode};

const COPY_INTERVAL: Duration = Duration::from_secs(3600);
/// A change is saved within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct Snapshots {
    pub leader: Arc<Leader>,
    pub store: ObjectStore,
    pub bucket: String,
}

/// What this coordinator has saved so far.
#[derive(Default)]
struct Saved {
    revision: Option<Revision>,
    copied_at: Option<Instant>,
}

impl Snapshots {
    /// Runs for ever, but writes only while this coordinator leads.
    pub async fn run(self) {
        let mut saved = Saved::default();
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.leader.leads() {
                continue;
            }

            let error = self.save_if_due(&mut saved).await.err();
            self.leader.external.lock().alarms.snapshot_error =
                error.as_ref().map(ExternalText::new);
            if let Some(error) = error {
                warn!(%error, "snapshot not saved to S3 yet");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn save_if_due(&self, saved: &mut Saved) -> anyhow::Result<()> {
        let revision = Some(self.leader.state().revision);
        if saved.revision != revision {
            self.save_latest().await?;
            saved.revision = revision;
        }

        if saved.copied_at.is_none_or(|at| at.elapsed() >= COPY_INTERVAL) {
            let key = self.save_copy().await?;
            info!(key, "snapshot saved");
            saved.copied_at = Some(Instant::now());
        }
        Ok(())
    }

    /// The ETag is read before a quorum confirms the state, so the late write of a former leader
    /// cannot replace a newer snapshot.
    async fn save_latest(&self) -> anyhow::Result<()> {
        let etag = self.store.find(&self.bucket, LATEST_SNAPSHOT).await?.map(|(_, etag)| etag);
        let file = take_snapshot(&self.leader).await?;
        let write = self.store.put_if(&self.bucket, LATEST_SNAPSHOT, etag.as_deref(), file.into());
        ensure!(write.await?, "another coordinator has saved one meanwhile");
        Ok(())
    }

    /// Returns the key, for example `snapshots/2026-11-23-20-15-04.snapshot`.
    async fn save_copy(&self) -> anyhow::Result<String> {
        let file = take_snapshot(&self.leader).await?;
        let now = moment((self.leader.unix_ms)()).replace([' ', ':'], "-");
        let key = format!("{SNAPSHOTS}{}.snapshot", now.split('.').next().unwrap_or_default());
        self.store.put(&self.bucket, &key, file.into(), "application/jsonl").await?;
        Ok(key)
    }
}

/// Encodes the current state, confirmed by a quorum, with its log index.
pub async fn take_snapshot(leader: &Leader) -> Result<Vec<u8>, RequestError> {
    let state = leader.current().await?;
    let bytes = encode(&*state);
    let header = Header {
        format: FORMAT,
        cluster: leader.settings.user_data.cluster.clone(),
        cluster_id: leader.cluster_id.clone(),
        index: state.revision.0,
        term: leader.raft.status().term,
        saved_unix_ms: (leader.unix_ms)(),
        sha256: sha256(&bytes),
    };
    let lines = [encode(&header), bytes, Vec::new()];
    Ok(lines.join(&b'\n'))
}
