//! Connects `vp-transcode` to S3, for the workers and for all that registers or plans their jobs.

mod s3_destinations;
mod s3_store;

use std::sync::Arc;

use vp_aws::s3::ObjectStore;
use vp_transcode::Transcoder;

pub(crate) use self::s3_destinations::SHA256_METADATA;
use self::s3_store::S3Store;
pub use self::s3_store::classify;

/// Creates a transcoder whose jobs are in this bucket.
pub fn create_transcoder(client: ObjectStore, results_bucket: String) -> Transcoder {
    let store = Arc::new(S3Store { client, bucket: results_bucket });
    Transcoder { destinations: Some(store.clone()), is_replaceable: true, ..Transcoder::new(store) }
}
