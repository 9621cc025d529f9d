//! Makes an upload visible as a job within milliseconds, even if many uploads wait for ingest.

use anyhow::Context;
use sha2::{Digest, Sha256};
use vp_cloud::queues::{Ordering, Queues};
use vp_cloud::s3::ObjectStore;
use vp_jobs::event::{self, Created};
use vp_jobs::keys;
use vp_transcode::{Transcoder, planning::identify};

use crate::settings::needed;

/// How many uploads of one owner are ingested at a time. Below the function's concurrency in
/// `deploy/cluster.yaml`, so that another owner's upload never waits for them.
const GROUPS_PER_OWNER: u8 = 2;

pub struct Register {
    transcoder: Transcoder,
    queues: Queues,
    /// URL of the queue of `ingest`.
    queue: String,
}

impl Register {
    /// Reads `VP_RESULTS_BUCKET` and `VP_INGEST_QUEUE`.
    pub fn from_environment(store: ObjectStore, queues: Queues) -> Result<Self, String> {
        let results_bucket = needed("VP_RESULTS_BUCKET")?;
        let queue = needed("VP_INGEST_QUEUE")?;
        Ok(Self { transcoder: Transcoder::new(store, results_bucket), queues, queue })
    }

    /// Records the upload of an S3 event, and passes the event to `ingest`. `id` is that of its
    /// message.
    ///
    /// # Errors
    /// S3 or SQS is unavailable. The caller can retry.
    pub async fn event(&self, id: &str, body: &str) -> anyhow::Result<()> {
        let mut group = None;
        for Created { bucket, key } in event::objects(body) {
            let upload = identify(&self.transcoder.store, &bucket, &key).await;
            if let Some(upload) = upload.with_context(|| format!("s3://{bucket}/{key}"))? {
                let upload = self.transcoder.register(upload).await?;
                tracing::info!(bucket, key, job = %upload.job, "upload is registered");
                group = Some(message_group(&key));
            }
        }
        let Some(group) = group else { return Ok(()) };
        Ok(self.queues.send(&self.queue, body, Some(Ordering { group, id: id.to_owned() })).await?)
    }
}

/// Has a hash of the owner, because SQS allows only ASCII.
fn message_group(key: &str) -> String {
    let owner = hex::encode(Sha256::digest(keys::owner(key)));
    format!("{owner}-{}", Sha256::digest(key)[0] % GROUPS_PER_OWNER)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_owner_has_two_message_groups_of_their_own() {
        let groups = |owner: &str| -> BTreeSet<String> {
            (0..50).map(|number| message_group(&format!("{owner}/{number}/clip.mp4"))).collect()
        };
        let ada = groups("ada");
        let other = groups("Jörg K");
        assert!(ada.len() == 2 && other.len() == 2 && ada.is_disjoint(&other));
        assert!(other.iter().all(|group| group.is_ascii() && group.len() <= 128));
    }
}
