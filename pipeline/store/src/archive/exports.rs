//! Finds out what the open exports need of the archives.

use vp_aws::s3::StoreError;
use vp_jobs::{JobId, keys};

use crate::Store;
use crate::web::streams::StreamPath;

/// An export that cannot run must not let an archive grow for ever.
const MAX_PROTECTION_MS: u64 = 24 * 3600 * 1000;

/// The stream of each open export, with the time at which its interval begins.
pub(super) struct Exports(Vec<(StreamPath, u64)>);

impl Exports {
    /// Also deletes the markers of the exports that are over.
    pub async fn list(store: &Store, now_unix_ms: u64) -> Result<Self, StoreError> {
        let Store { objects, results, .. } = store;
        let mut open = Vec::new();
        for marker in objects.list(results, keys::EXPORTS).await? {
            let Some((stream, from_unix_ms, job)) = parse_marker(&marker.key) else { continue };
            let is_overdue = marker.modified_unix_ms + MAX_PROTECTION_MS < now_unix_ms;
            if is_overdue || objects.find(results, &keys::closed(&job)).await?.is_some() {
                objects.delete(results, &marker.key).await?;
            } else {
                open.push((stream, from_unix_ms));
            }
        }
        Ok(Self(open))
    }

    /// Whether a part that ends at this time must stay.
    pub fn need(&self, stream: &StreamPath, end_unix_ms: u64) -> bool {
        self.0.iter().any(|(own, from_unix_ms)| own == stream && *from_unix_ms < end_unix_ms)
    }
}

fn parse_marker(key: &str) -> Option<(StreamPath, u64, JobId)> {
    let (path, name) = key.strip_prefix(keys::EXPORTS)?.rsplit_once('/')?;
    let (from_unix_ms, job) = name.split_once('-')?;
    Some((StreamPath::parse(path)?, from_unix_ms.parse().ok()?, job.parse().ok()?))
}
