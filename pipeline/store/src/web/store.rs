//! The place of the records. The module of each kind adds its operations.

use serde::{Serialize, de::DeserializeOwned};
use vp_aws::s3::{ObjectStore, StoreError};

/// A client of S3, and the name of the cluster's bucket.
#[derive(Clone, Debug)]
pub struct WebStore {
    pub objects: ObjectStore,
    pub bucket: String,
}

impl WebStore {
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        self.objects.read(&self.bucket, key).await
    }

    pub(super) async fn write(&self, key: &str, record: &impl Serialize) -> Result<(), StoreError> {
        let body = self.encode(key, record)?.into();
        self.objects.put(&self.bucket, key, body, "application/json").await.map(drop)
    }

    pub(crate) fn encode(&self, key: &str, record: &impl Serialize) -> Result<Vec<u8>, StoreError> {
        serde_json::to_vec(record).map_err(|error| self.malformed(key, error))
    }

    pub(crate) fn malformed(&self, key: &str, reason: impl ToString) -> StoreError {
        StoreError::Malformed {
            place: format!("{}/{key}", self.bucket),
            reason: reason.to_string(),
        }
    }
}
