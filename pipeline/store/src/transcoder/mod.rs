//! Connects `vp-transcode` to S3, for the workers and for all that registers or plans their jobs.

mod s3_destinations;
mod s3_store;

use std::sync::Arc;

use vp_aws::s3::{ObjectStore, StoreError};
use vp_jobs::input::Upload;
use vp_jobs::keys;
use vp_jobs::records::{DEFAULT_RECIPE, Submitted};
use vp_transcode::Transcoder;

use self::s3_store::S3Store;
pub use self::s3_store::classify;

/// Creates a transcoder whose jobs are in this bucket.
pub fn create_transcoder(client: ObjectStore, results_bucket: String) -> Transcoder {
    let store = Arc::new(S3Store { client, bucket: results_bucket });
    Transcoder { destinations: Some(store.clone()), is_replaceable: true, ..Transcoder::new(store) }
}

/// Builds the job record of an uploaded object from its metadata. Returns `None` if it is gone.
///
/// # Errors
/// S3 is unavailable.
pub async fn identify(
    client: &ObjectStore,
    bucket: &str,
    key: &str,
) -> Result<Option<Submitted>, StoreError> {
    let head = match client.head(bucket, key).await {
        Err(StoreError::NotFound { .. }) => return Ok(None),
        response => response?,
    };

    let recipe = head.metadata.get(keys::RECIPE_METADATA).map_or(DEFAULT_RECIPE, String::as_str);
    let recipe_version = head.metadata.get(keys::RECIPE_VERSION_METADATA).cloned();
    let edits = head.metadata.get(keys::EDITS_METADATA).filter(|json| !json.is_empty()).cloned();
    let upload =
        Upload { bucket: bucket.into(), key: key.into(), etag: head.etag, size: head.size };
    Ok(Some(Submitted { recipe_version, ..Submitted::from_upload(upload, recipe, edits) }))
}
