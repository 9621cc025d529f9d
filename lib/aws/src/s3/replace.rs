//! Writes objects only if they are still as the caller has last seen them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::uploads::{list_parts, with_body_timeout};
use super::{ObjectStore, StoreError, classify, percent_encoded, quoted};

/// An object that is to be written. If it has changed, that fails with `PreconditionFailed`.
#[derive(Clone, Debug)]
pub struct Replacement<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    /// The ETag that the object must still have, or `None` if it must not exist.
    pub old_etag: Option<&'a str>,
    pub content_type: &'a str,
    pub metadata: BTreeMap<String, String>,
}

impl Replacement<'_> {
    fn if_match(&self) -> Option<String> {
        self.old_etag.map(quoted)
    }

    fn if_none_match(&self) -> Option<String> {
        self.old_etag.is_none().then(|| "*".to_owned())
    }
}

impl ObjectStore {
    /// Writes the object with one request.
    pub async fn replace(&self, target: &Replacement<'_>, body: Bytes) -> Result<(), StoreError> {
        let request = self
            .client
            .put_object()
            .bucket(target.bucket)
            .key(target.key)
            .set_if_match(target.if_match())
            .set_if_none_match(target.if_none_match())
            .content_type(target.content_type)
            .set_metadata(Some(target.metadata.clone().into_iter().collect()))
            .body(body.into());
        let response = request.customize().config_override(with_body_timeout()).send().await;
        response.map(drop).map_err(|error| classify(target.bucket, target.key, error))
    }

    /// Makes S3 copy a range of `source`, which is `BUCKET/KEY`, into the part with this index,
    /// counted from 0. Returns the part's ETag.
    pub async fn copy_part(
        &self,
        target: &Replacement<'_>,
        upload_id: &str,
        index: u64,
        source: &str,
        range: Range<u64>,
    ) -> Result<String, StoreError> {
        let request = self
            .client
            .upload_part_copy()
            .bucket(target.bucket)
            .key(target.key)
            .upload_id(upload_id)
            .part_number(i32::try_from(index + 1).unwrap_or(i32::MAX))
            .copy_source(percent_encoded(source))
            .copy_source_range(format!("bytes={}-{}", range.start, range.end - 1));
        let response = request.customize().config_override(with_body_timeout()).send().await;
        let response = response.map_err(|error| classify(target.bucket, target.key, error))?;
        Ok(response.copy_part_result.and_then(|part| part.e_tag).unwrap_or_default())
    }

    /// Writes the object by completing a multipart upload, whose parts have these ETags.
    pub async fn replace_with_parts(
        &self,
        target: &Replacement<'_>,
        upload_id: &str,
        etags: Vec<String>,
    ) -> Result<(), StoreError> {
        let request = self
            .client
            .complete_multipart_upload()
            .bucket(target.bucket)
            .key(target.key)
            .set_if_match(target.if_match())
            .set_if_none_match(target.if_none_match())
            .upload_id(upload_id)
            .multipart_upload(list_parts(etags));
        let response = request.customize().config_override(with_body_timeout()).send().await;
        response.map(drop).map_err(|error| classify(target.bucket, target.key, error))
    }
}
