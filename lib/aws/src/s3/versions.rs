//! Lists, reads and deletes the versions of objects. Only operators have the rights for this,
//! except that core nodes may erase the originals of broadcasts.

use std::{cmp::Reverse, collections::BTreeMap};

use aws_sdk_s3::{
    operation::list_object_versions::{
        ListObjectVersionsOutput, builders::ListObjectVersionsFluentBuilder,
    },
    primitives::DateTime,
    types::{BucketVersioningStatus, EncodingType, ObjectIdentifier},
};
use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::{ObjectStore, PAGE_KEYS, StoreError, classify, download, unquoted, unsigned};

/// One write or deletion of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    pub key: String,
    pub id: String,
    /// The ETag without quotes, or `None` for a delete marker.
    pub etag: Option<String>,
    pub size_bytes: u64,
    /// S3 reports only whole seconds.
    pub written_unix_s: u64,
    pub is_latest: bool,
}

impl Version {
    pub fn is_delete_marker(&self) -> bool {
        self.etag.is_none()
    }
}

/// All versions of one key, the newest first.
#[derive(Clone, Debug)]
pub struct History {
    pub key: String,
    pub versions: Vec<Version>,
}

impl History {
    /// The SDK separates writes from delete markers, so their order within a second is lost. The
    /// write then counts as the later one, because restoring too much does less harm.
    fn new(key: String, mut versions: Vec<Version>) -> Self {
        versions.sort_by_key(|version| {
            (!version.is_latest, Reverse(version.written_unix_s), version.is_delete_marker())
        });
        // The S3 server of local regions repeats a latest version that has ended a page.
        versions.dedup();
        Self { key, versions }
    }

    /// Returns the version that a read gets now, or `None` if the object is deleted.
    pub fn current(&self) -> Option<&Version> {
        self.at(u64::MAX)
    }

    /// Returns the version that a read got when this second began.
    pub fn at(&self, unix_s: u64) -> Option<&Version> {
        let version = self.versions.get(self.since(unix_s).len());
        version.filter(|version| !version.is_delete_marker())
    }

    /// Returns the writes and deletions from this second on, the newest first.
    pub fn since(&self, unix_s: u64) -> &[Version] {
        let newer = self.versions.iter().take_while(|version| version.written_unix_s >= unix_s);
        &self.versions[..newer.count()]
    }
}

impl ObjectStore {
    /// Returns whether the bucket keeps what is overwritten or deleted.
    pub async fn is_versioned(&self, bucket: &str) -> Result<bool, StoreError> {
        let answer = self.client.get_bucket_versioning().bucket(bucket).send().await;
        let answer = answer.map_err(|error| classify(bucket, "", error))?;
        Ok(answer.status == Some(BucketVersioningStatus::Enabled))
    }

    /// Lists the histories of the keys that begin with `prefix`, including the deleted ones. Only
    /// those for which `is_wanted` holds are kept in memory.
    pub async fn list_histories(
        &self,
        bucket: &str,
        prefix: &str,
        is_wanted: impl Fn(&History) -> bool,
    ) -> Result<Vec<History>, StoreError> {
        let mut histories = Vec::new();
        let mut by_key = BTreeMap::<String, Vec<Version>>::new();
        let mut call = self.prepare_listing(bucket, prefix);
        loop {
            let page = call.clone().send().await;
            let page = page.map_err(|error| classify(bucket, prefix, error))?;
            for version in parse_page(&page) {
                by_key.entry(version.key.clone()).or_default().push(version);
            }

            // The versions of the last key may continue on the next page.
            let is_truncated = page.is_truncated == Some(true);
            let next_key = is_truncated.then(|| decode_key(&page, page.next_key_marker()));
            let unfinished = next_key.as_ref().and_then(|key| by_key.remove_entry(key));
            let finished = by_key.into_iter().map(|(key, versions)| History::new(key, versions));
            histories.extend(finished.filter(&is_wanted));
            if next_key.is_none() {
                return Ok(histories);
            }

            by_key = unfinished.into_iter().collect();
            call = call.set_key_marker(next_key).set_version_id_marker(page.next_version_id_marker);
        }
    }

    /// Asks for encoded keys, because an intruder can plant one that XML cannot contain.
    fn prepare_listing(&self, bucket: &str, prefix: &str) -> ListObjectVersionsFluentBuilder {
        let call = self.client.list_object_versions().bucket(bucket).prefix(prefix);
        call.encoding_type(EncodingType::Url)
    }

    /// Returns the history of one key, which is empty if S3 knows no version of it.
    pub async fn read_history(&self, bucket: &str, key: &str) -> Result<History, StoreError> {
        let mut histories = self.list_histories(bucket, key, |history| history.key == key).await?;
        Ok(histories.pop().unwrap_or_else(|| History::new(key.to_owned(), Vec::new())))
    }

    /// Reads a version into memory, so check its size first.
    pub async fn get_version(&self, bucket: &str, version: &Version) -> Result<Bytes, StoreError> {
        let call = self.client.get_object().version_id(&version.id);
        let (body, _) = download(bucket, &version.key, call).await?;
        Ok(body)
    }

    /// Deletes versions for good. The newest remaining version of each key becomes the current one.
    pub async fn delete_versions(
        &self,
        bucket: &str,
        versions: &[Version],
    ) -> Result<(), StoreError> {
        // The oldest go first, so that no other version becomes current in between.
        let mut batched = Vec::new();
        for version in versions.iter().rev() {
            // The XML of a batch cannot contain every key.
            if version.key.bytes().all(|byte| byte.is_ascii_graphic()) {
                batched.push(version);
            } else {
                let call = self.client.delete_object().bucket(bucket).key(&version.key);
                let answer = call.version_id(&version.id).send().await;
                answer.map_err(|error| classify(bucket, &version.key, error))?;
            }
        }

        for batch in batched.chunks(PAGE_KEYS) {
            let identify = |Version { key, id, .. }: &&Version| {
                ObjectIdentifier::builder().key(key).version_id(id)
            };
            self.delete_batch(bucket, batch.iter().map(identify).collect()).await?;
        }
        Ok(())
    }

    /// Deletes an object that was written once, and leaves neither a version nor a delete marker.
    /// Succeeds if it does not exist.
    pub async fn erase(&self, bucket: &str, key: &str) -> Result<(), StoreError> {
        let head = self.client.head_object().bucket(bucket).key(key).send().await;
        let version_id = match head.map_err(|error| classify(bucket, key, error)) {
            // A bucket without versioning names no version, so its deletion is a plain one.
            Ok(head) => head.version_id,
            Err(StoreError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };

        let call = self.client.delete_object().bucket(bucket).key(key).set_version_id(version_id);
        match call.send().await.map_err(|error| classify(bucket, key, error)) {
            Ok(_) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes every object whose key begins with `prefix` for good, with all its versions.
    pub async fn purge(&self, bucket: &str, prefix: &str) -> Result<(), StoreError> {
        loop {
            let call = self.prepare_listing(bucket, prefix);
            let page = call.send().await.map_err(|error| classify(bucket, prefix, error))?;
            self.delete_versions(bucket, &parse_page(&page)).await?;
            if page.is_truncated != Some(true) {
                return Ok(());
            }
        }
    }
}

fn parse_page(page: &ListObjectVersionsOutput) -> Vec<Version> {
    let to_unix_s = |time: Option<&DateTime>| unsigned(time.map(DateTime::secs)).unwrap_or(0);
    let markers = page.delete_markers().iter().map(|marker| Version {
        key: decode_key(page, marker.key()),
        id: marker.version_id().unwrap_or_default().to_owned(),
        etag: None,
        size_bytes: 0,
        written_unix_s: to_unix_s(marker.last_modified()),
        is_latest: marker.is_latest() == Some(true),
    });
    let writes = page.versions().iter().map(|write| Version {
        key: decode_key(page, write.key()),
        id: write.version_id().unwrap_or_default().to_owned(),
        etag: Some(unquoted(write.e_tag())),
        size_bytes: unsigned(write.size()).unwrap_or_default(),
        written_unix_s: to_unix_s(write.last_modified()),
        is_latest: write.is_latest() == Some(true),
    });
    markers.chain(writes).collect()
}

fn decode_key(page: &ListObjectVersionsOutput, key: Option<&str>) -> String {
    let key = key.unwrap_or_default();
    // The S3 server of local regions never encodes.
    if page.encoding_type != Some(EncodingType::Url) {
        return key.to_owned();
    }
    percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_decoded_only_if_the_server_has_encoded_it() {
        for (encoding, expected) in [(Some(EncodingType::Url), "a b+\u{1}"), (None, "a+b%2B%01")] {
            let page = ListObjectVersionsOutput::builder().set_encoding_type(encoding).build();
            assert_eq!(decode_key(&page, Some("a+b%2B%01")), expected);
        }
    }
}
