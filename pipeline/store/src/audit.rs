//! Stores the audit entries of `vpctl`, which has no agent to ship them.

use vp_aws::s3::ObjectStore;
pub use vp_log_shipper::audit::Entry;
use vp_log_shipper::{Batch, Origin, audit::VPCTL};

use crate::Error;

/// Writes a batch with one entry to the log archive, or replaces the batch with this origin.
pub async fn write(
    objects: &ObjectStore,
    bucket: &str,
    origin: &Origin,
    entry: &Entry,
) -> Result<(), Error> {
    let batch = compress(origin, entry).map_err(|error| Error::Invalid(error.to_string()))?;
    objects.put(bucket, &origin.key(), batch.gzip.into(), "application/gzip").await?;
    Ok(())
}

fn compress(origin: &Origin, entry: &Entry) -> std::io::Result<Batch> {
    let line = serde_json::to_string(&entry.to_line(origin.unix_ms, VPCTL))? + "\n";
    Batch::compress(origin.unix_ms, line.as_bytes())
}
