//! Finds the items of a batch that are neither video nor audio. It reads only their beginnings, so
//! that a large archive costs no more than a small one.

use vp_aws::s3::{ObjectStore, StoreError};
use vp_jobs::input::BatchItem;
use vp_media::container::Slice;
use vp_media::model::limits::Limits;
use vp_media::probe::content::{Signature, has_media_extension};
use vp_transcode::ffprobe::{Ffprobe, Query, Request};
use vp_transcode::{Failure, choose_file_name};

/// A zip's entries tell an office document from other archives, and these bytes have the first few.
const SIGNATURE_BYTES: u64 = 8192;
/// ffprobe itself looks for a file's streams in its first 5 MB.
const PROBED_BYTES: u64 = 8_000_000;

/// Returns why the batch ignores this item, or `None` if it must be planned.
///
/// # Errors
/// S3 or the Lambda `probe` is unavailable, or ffprobe has crashed.
pub(crate) async fn find_reason_to_ignore(
    store: &ObjectStore,
    ffprobe: &dyn Ffprobe,
    item: &BatchItem,
    limits: Limits,
) -> anyhow::Result<Option<String>> {
    if has_media_extension(&item.name) {
        return Ok(None);
    }

    let source = &item.source;
    if source.size == 0 {
        return Ok(Some("The file is empty.".to_owned()));
    }

    let range = 0..source.size.min(SIGNATURE_BYTES);
    let read = store.get_range(&source.bucket, &source.key, Some(&source.etag), range);
    let signature = match read.await {
        Ok(beginning) => Signature::read(&beginning),
        Err(error @ StoreError::Unreachable { .. }) => return Err(error.into()),
        // A file that cannot be read may be a video. Planning fails it with the cause.
        Err(_) => return Ok(None),
    };
    if let Signature::Other(reason) = signature {
        return Ok(Some(reason));
    }

    let beginning = 0..source.size.min(PROBED_BYTES);
    let slice = Slice { header: Vec::new(), ranges: vec![beginning] };
    let file_name = choose_file_name(&source.key);
    let request = Request { query: Query::Header, file_name, slice, limits };
    match ffprobe.run(source, request).await {
        Ok(Some(report)) if !report.begins_as_mp4 => Ok(signature.explain_other(&report.output)),
        Ok(_) | Err(Failure::Bad(_)) => Ok(None),
        Err(failure) => Err(failure.into()),
    }
}
