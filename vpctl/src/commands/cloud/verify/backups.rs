//! Checks what `vpctl backup` and the bill rely on in S3's versioning.

use vp_aws::s3::ObjectStore;
use vp_common::clock::unix_ms;
use vp_common::keys::HISTORY;
use vp_store::backup::require_versions;

use super::verification::{CheckResult, Verification, fail};
use crate::failure::Failure;

/// S3 must encode this key in a listing. The next run removes what an interrupted one has left.
const PROBE_KEY: &str = "verify backups+ä";
/// The rule says one day, but S3 rounds up to midnight and can be days behind.
const EXPIRY_LIMIT_DAYS: u64 = 7;

pub async fn check_backups(verification: &Verification<'_>) -> CheckResult {
    let deployment = &verification.cloud.deployment;
    let store = &deployment.store;
    let buckets = deployment.names.buckets();
    for bucket in [&buckets.uploads, &buckets.results, &buckets.cluster] {
        require_versions(store, bucket).await?;
    }

    store.purge(&buckets.cluster, PROBE_KEY).await?;
    let outcome = delete_and_restore(store, &buckets.cluster).await;
    store.purge(&buckets.cluster, PROBE_KEY).await?;
    outcome?;

    // A version begins to age when its successor is written.
    let history = store.read_history(&buckets.cluster, HISTORY).await?;
    let limit_unix_s = unix_ms() / 1000 - EXPIRY_LIMIT_DAYS * 24 * 3600;
    let second_oldest = history.versions.iter().rev().nth(1);
    if second_oldest.is_some_and(|version| version.written_unix_s < limit_unix_s) {
        return fail(format!(
            "versions of {HISTORY} have not expired in {EXPIRY_LIMIT_DAYS} days; \
             check the lifecycle rules of {}",
            buckets.cluster
        ));
    }
    Ok("all buckets keep versions, and a deleted object was restored".to_owned())
}

async fn delete_and_restore(store: &ObjectStore, bucket: &str) -> Result<(), Failure> {
    for content in ["first", "second"] {
        if !store.write_once(bucket, PROBE_KEY, &content).await? {
            return fail("S3 refuses a conditional write of a deleted object");
        }
        store.delete(bucket, PROBE_KEY).await?;
    }

    let mut hiding = store.read_history(bucket, PROBE_KEY).await?.versions;
    if let Some(first_write) = hiding.iter().rposition(|version| !version.is_delete_marker()) {
        hiding.remove(first_write);
    }
    store.delete_versions(bucket, &hiding).await?;

    let content = store.read::<String>(bucket, PROBE_KEY).await?;
    if content.as_deref() != Some("first") {
        return fail(format!("the restored object has {content:?} instead of its first content"));
    }
    Ok(())
}
