//! The buckets that hold a cluster's records.

use serde::{Serialize, de::DeserializeOwned};
use vp_aws::s3::{ObjectStore, StoreError};

use crate::error::Error;

/// A client of S3, and the names of a cluster's buckets.
#[derive(Debug, Clone)]
pub struct Store {
    pub objects: ObjectStore,
    pub uploads: String,
    pub results: String,
    /// The coordinators' bucket, if it is known. It has the cluster's status and recipes.
    pub cluster: Option<String>,
}

/// A client of S3, and the name of the cluster bucket. The module of each kind of record in that
/// bucket adds its operations.
#[derive(Debug, Clone)]
pub struct ClusterStore {
    pub objects: ObjectStore,
    pub bucket: String,
}

impl ClusterStore {
    pub fn open(store: &Store) -> Result<Self, Error> {
        let Some(bucket) = store.cluster.clone() else {
            return Err(Error::refused("the cluster's bucket is unknown", "set VP_CLUSTER_BUCKET"));
        };
        Ok(Self { objects: store.objects.clone(), bucket })
    }

    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        self.objects.read(&self.bucket, key).await
    }

    pub async fn write(&self, key: &str, record: &impl Serialize) -> Result<(), StoreError> {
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
