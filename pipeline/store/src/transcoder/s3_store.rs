//! The store of a cluster: its results bucket.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::with_causes;
use vp_jobs::input::Upload;
use vp_transcode::Failure;
use vp_transcode::store::Store;

#[derive(Debug)]
pub struct S3Store {
    pub client: ObjectStore,
    pub bucket: String,
}

/// Converts an error of S3 into the kind of failure that decides how often work is retried.
pub fn classify(error: StoreError) -> Failure {
    let text = with_causes(&error);
    match error {
        StoreError::File { .. } => Failure::Exhausted(text),
        StoreError::NotFound { .. } | StoreError::Malformed { .. } => Failure::Broken(text),
        _ => Failure::Interrupted(text),
    }
}

/// Like [`classify`], for a bucket that may not be one of the cluster's.
pub fn classify_external(error: StoreError) -> Failure {
    if error.is_lasting_refusal() { Failure::Refused(with_causes(&error)) } else { classify(error) }
}

#[async_trait]
impl Store for S3Store {
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failure> {
        let object = self.client.find(&self.bucket, key).await.map_err(classify)?;
        Ok(object.map(|(body, _etag)| body))
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.client.get_range(&self.bucket, key, None, range).await.map_err(classify)
    }

    async fn get_prefix(&self, key: &str, bytes: u64) -> Result<Option<Bytes>, Failure> {
        self.client.find_prefix(&self.bucket, key, bytes).await.map_err(classify)
    }

    async fn download(&self, key: &str, path: &Path) -> Result<bool, Failure> {
        match self.client.get_to_file(&self.bucket, key, None, path).await {
            Ok(_) => Ok(true),
            Err(StoreError::NotFound { .. }) => Ok(false),
            Err(error) => Err(classify(error)),
        }
    }

    async fn put(&self, key: &str, body: Bytes, content_type: &str) -> Result<(), Failure> {
        self.client.put(&self.bucket, key, body, content_type).await.map_err(classify)?;
        Ok(())
    }

    async fn create(&self, key: &str, body: Bytes, content_type: &str) -> Result<bool, Failure> {
        self.client.create(&self.bucket, key, body, content_type).await.map_err(classify)
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let objects = self.client.list(&self.bucket, prefix).await.map_err(classify)?;
        Ok(objects.into_iter().map(|object| object.key).collect())
    }

    async fn find_first(&self, prefix: &str) -> Result<Option<String>, Failure> {
        let mut objects =
            self.client.list_first(&self.bucket, prefix, 1).await.map_err(classify)?;
        Ok(objects.pop().map(|object| object.key))
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Failure> {
        self.client.delete_many(&self.bucket, keys).await.map_err(classify)
    }

    async fn delete_all(&self, prefix: &str) -> Result<(), Failure> {
        self.client.delete_all(&self.bucket, prefix).await.map_err(classify)
    }

    async fn begin_multipart(&self, key: &str, content_type: &str) -> Result<String, Failure> {
        let metadata = BTreeMap::new();
        self.client.begin_upload(&self.bucket, key, content_type, &metadata).await.map_err(classify)
    }

    async fn put_part(
        &self,
        key: &str,
        id: &str,
        index: u64,
        body: Bytes,
    ) -> Result<String, Failure> {
        self.client.put_part(&self.bucket, key, id, index, body).await.map_err(classify)
    }

    async fn complete_multipart(
        &self,
        key: &str,
        id: &str,
        etags: Vec<String>,
    ) -> Result<(), Failure> {
        match self.client.complete_upload(&self.bucket, key, id, etags).await {
            Ok(_) => Ok(()),
            // S3 forgets a completed upload, so an earlier call has succeeded if the object exists.
            Err(StoreError::NotFound { .. }) => {
                self.client.head(&self.bucket, key).await.map(drop).map_err(classify)
            }
            Err(error) => Err(classify(error)),
        }
    }

    async fn read_upload(
        &self,
        upload: &Upload,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Failure> {
        match self.client.get_range(&upload.bucket, &upload.key, Some(&upload.etag), range).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(StoreError::NotFound { .. } | StoreError::PreconditionFailed { .. }) => Ok(None),
            Err(error) => Err(classify_external(error)),
        }
    }

    fn find_local_upload(&self, _upload: &Upload) -> Option<PathBuf> {
        None
    }
}
