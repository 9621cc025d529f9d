//! Restores records and videos from the versions that S3 keeps (`docs/operating/backups.md`).

pub mod accounts;
mod change;
pub mod videos;

use bytes::Bytes;
use vp_aws::s3::{ObjectStore, versions::Version};

pub use self::change::{Action, Change, apply, format_time};
use crate::Error;

/// The buckets keep what was deleted or overwritten for this many days.
pub const BACKUP_DAYS: u64 = 30;
/// An intruder chooses the size of what they write. No snapshot or log comes near this one.
const MAX_FETCH_BYTES: u64 = 256 << 20;

pub async fn require_versions(objects: &ObjectStore, bucket: &str) -> Result<(), Error> {
    if objects.is_versioned(bucket).await? {
        return Ok(());
    }
    Err(Error::refused(
        format!("the bucket {bucket} keeps no versions"),
        "on AWS, enable its versioning again; a local region has versions only if it was created \
         with --strict or --empty",
    ))
}

/// Reads an object as it was at that time.
pub async fn fetch(
    objects: &ObjectStore,
    bucket: &str,
    key: &str,
    at_unix_s: u64,
) -> Result<(Version, Bytes), Error> {
    let history = objects.read_history(bucket, key).await?;
    let version = history.at(at_unix_s).ok_or_else(|| {
        let problem = format!("{key} did not exist at {} UTC", format_time(at_unix_s));
        Error::refused(problem, "docs/reference/storage.md lists the keys")
    })?;
    if version.size_bytes > MAX_FETCH_BYTES {
        return Err(change::already_damaged(version));
    }
    Ok((version.clone(), objects.get_version(bucket, version).await?))
}
