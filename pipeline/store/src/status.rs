//! What the leading coordinator publishes. The types are defined in `vp-cluster`, so that the
//! coordinator needs no media crate. The leader's next write replaces a damaged status or history.

use vp_aws::s3::{ObjectStore, StoreError};
pub use vp_cluster::history::History;
pub use vp_cluster::status::*;
use vp_common::keys::STATUS;

use crate::store::Store;

/// Reads the status from the cluster bucket. It is missing until a leader has written one.
pub async fn read(
    objects: &ObjectStore,
    bucket: &str,
) -> Result<Option<ClusterStatus>, StoreError> {
    objects.read(bucket, STATUS).await
}

/// Ignores errors, for callers that can do without the status. Somebody who may read jobs need not
/// have the right to read the cluster bucket.
pub async fn read_if_possible(store: &Store) -> Option<ClusterStatus> {
    read(&store.objects, store.cluster.as_ref()?).await.ok()?
}
