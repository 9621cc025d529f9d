//! Finds out which job a new object asks for.

use vp_aws::s3::{ObjectStore, StoreError};
use vp_jobs::records::Submitted;
use vp_store::transcoder::identify;

/// Builds the job record for an upload or for a batch's reference. Returns `None` if it is gone.
///
/// Only the bucket tells the two apart, so an uploader cannot make vp read a batch's sources.
pub async fn read(
    store: &ObjectStore,
    results_bucket: &str,
    bucket: &str,
    key: &str,
) -> Result<Option<Submitted>, StoreError> {
    if bucket != results_bucket {
        return identify(store, bucket, key).await;
    }
    let reference = store.read(bucket, key).await?;
    Ok(reference.map(Submitted::from_reference))
}
