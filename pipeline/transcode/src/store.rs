//! Where jobs keep their records, artifacts and outputs: S3 in a cluster, or a local directory.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use vp_jobs::input::Upload;
use vp_jobs::location::Location;
use vp_jobs::records::Output;

use crate::failure::Failure;

/// How many requests one task sends to the store at a time.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// The part of S3 that transcoding needs. Keys are those of [`vp_jobs::keys`]. A reader never sees
/// a partly written object.
#[async_trait]
pub trait Store: Debug + Send + Sync {
    /// Returns `None` if the object does not exist.
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failure>;

    /// Reads a byte range, which must not be empty, of an object that must exist.
    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, Failure>;

    /// Returns up to so many of an object's first bytes, or `None` if it does not exist.
    async fn get_prefix(&self, key: &str, bytes: u64) -> Result<Option<Bytes>, Failure> {
        Ok(self.get(key).await?.map(|object| object.slice(..object.len().min(bytes as usize))))
    }

    /// Copies an object to a file without holding it in memory. Returns whether it exists.
    async fn download(&self, key: &str, path: &Path) -> Result<bool, Failure>;

    /// Creates or replaces an object.
    async fn put(&self, key: &str, body: Bytes, content_type: &str) -> Result<(), Failure>;

    /// Creates an object unless it exists. Returns whether it was written.
    async fn create(&self, key: &str, body: Bytes, content_type: &str) -> Result<bool, Failure>;

    /// Works like [`Self::create`], for JSON.
    async fn put_if_absent(&self, key: &str, json: Bytes) -> Result<bool, Failure> {
        self.create(key, json, "application/json").await
    }

    /// Returns the keys that begin with `prefix`, sorted.
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Failure>;

    /// Returns the first key of [`Self::list`].
    async fn find_first(&self, prefix: &str) -> Result<Option<String>, Failure> {
        Ok(self.list(prefix).await?.into_iter().next())
    }

    /// Deletes those of these objects that exist.
    async fn delete(&self, keys: &[String]) -> Result<(), Failure>;

    /// Deletes the objects whose keys begin with `prefix`.
    async fn delete_all(&self, prefix: &str) -> Result<(), Failure>;

    /// Begins an object that several tasks write in parts. Returns the multipart upload's id.
    async fn begin_multipart(&self, key: &str, content_type: &str) -> Result<String, Failure>;

    /// Writes the part with this index, counted from 0. Returns its ETag.
    async fn put_part(
        &self,
        key: &str,
        id: &str,
        index: u64,
        body: Bytes,
    ) -> Result<String, Failure>;

    /// Joins the parts with these ETags. It also succeeds if an earlier call has joined them.
    async fn complete_multipart(
        &self,
        key: &str,
        id: &str,
        etags: Vec<String>,
    ) -> Result<(), Failure>;

    /// Reads a byte range of a job's input. Returns `None` if that was deleted or replaced.
    async fn read_upload(
        &self,
        upload: &Upload,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Failure>;

    /// Returns the path of a job's input if it is on this machine, so that it need not be copied.
    fn find_local_upload(&self, upload: &Upload) -> Option<PathBuf>;
}

/// An output as a destination gets it.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// It has the name, the size and the hash of the delivered file.
    pub output: Output,
    /// This takes the place of the stored content, because it may refer to renamed files.
    pub text: Option<String>,
    /// The name has a hash of the content, so caches may keep the file for ever.
    pub is_immutable: bool,
}

/// The operator's own buckets, to which batches deliver their outputs.
#[async_trait]
pub trait Destinations: Debug + Send + Sync {
    /// Returns the ETag of each key below a directory.
    async fn list_etags(&self, directory: &Location) -> Result<BTreeMap<String, String>, Failure>;

    /// Whether the directory is known to have this output, with the same content.
    async fn is_delivered(&self, output: &Output, directory: &Location) -> bool;

    /// Copies an output from the [`Store`] into the directory. That fails unless the file there
    /// still has `old_etag`, or is still missing if that is `None`.
    async fn deliver(
        &self,
        file: &Delivery,
        directory: &Location,
        old_etag: Option<&str>,
    ) -> Result<(), Failure>;
}

impl dyn Store {
    /// Reads an object that an earlier step has written.
    pub(crate) async fn require(&self, key: &str) -> Result<Bytes, Failure> {
        self.get(key).await?.ok_or_else(|| Failure::missing(key))
    }

    /// Writes an intermediate object, whose content type matters to nobody.
    pub(crate) async fn write(&self, key: &str, body: Vec<u8>) -> Result<(), Failure> {
        self.put(key, body.into(), "application/octet-stream").await
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, Failure> {
        let Some(json) = self.get(key).await? else { return Ok(None) };
        let record = serde_json::from_slice(&json)
            .map_err(|error| Failure::Broken(format!("{key} has unexpected content: {error}")))?;
        Ok(Some(record))
    }

    /// Reads a record that an earlier step has written.
    pub(crate) async fn require_json<T: DeserializeOwned>(&self, key: &str) -> Result<T, Failure> {
        self.read_json(key).await?.ok_or_else(|| Failure::missing(key))
    }

    pub(crate) async fn write_json(
        &self,
        key: &str,
        record: &impl Serialize,
    ) -> Result<(), Failure> {
        self.write(key, serde_json::to_vec(record)?).await
    }

    /// Writes a record unless it exists. Returns the stored one, so that all writers agree.
    pub(crate) async fn get_or_insert<T>(&self, key: &str, record: T) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
    {
        let is_written = self.put_if_absent(key, serde_json::to_vec(&record)?.into()).await?;
        if is_written { Ok(record) } else { self.require_json(key).await }
    }
}
