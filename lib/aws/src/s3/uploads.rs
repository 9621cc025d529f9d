//! Uploads and copies objects, large ones in parts, and aborts uploads that were not completed.

use std::{collections::BTreeMap, ops::Range, path::Path, time::Duration};

use aws_sdk_s3::{
    config::Builder,
    config::timeout::{TimeoutConfig, TimeoutConfigBuilder},
    primitives::{ByteStream, Length},
    types::{CompletedMultipartUpload, CompletedPart, MetadataDirective},
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};

use super::{ObjectHead, ObjectStore, StoreError, classify, percent_encoded, unix_ms, unquoted};
use crate::session::ANSWER_TIMEOUT;

/// Part size of a multipart upload, bytes (S3 allows 10,000 parts of at least 5 MiB).
const PART_BYTES: u64 = 8 << 20;
/// S3 copies at most 5 GB with one request, and smaller parts are copied concurrently.
const COPY_PART_BYTES: u64 = 64 << 20;
const MAX_PARTS: u64 = 10_000;
const PARTS_AT_ONCE: usize = 4;
/// Enough for the concurrent parts of a file at 0.5 Mbit/s.
const BODY_TIMEOUT: Duration = Duration::from_secs(600);
/// Within a region, S3 takes or copies some fifty times as much in one request.
const MIN_REGIONAL_BYTES_PER_S: u64 = 1 << 20;

/// The session's timeout for an answer includes the sending, so a large body needs a longer one.
fn extend_answer_timeout() -> TimeoutConfigBuilder {
    TimeoutConfig::builder().read_timeout(BODY_TIMEOUT)
}

/// For a request that sends a user's file, perhaps over a slow connection.
fn with_body_timeout() -> Builder {
    Builder::new().timeout_config(extend_answer_timeout().build())
}

/// For a request that moves so many bytes within the region. It is repeated once it is overdue.
pub(super) fn with_deadline_for(bytes: u64) -> Builder {
    let deadline = ANSWER_TIMEOUT + Duration::from_secs(bytes / MIN_REGIONAL_BYTES_PER_S);
    // The read timeout must not vary, because the SDK keeps separate connections for each value.
    let timeouts = extend_answer_timeout().operation_attempt_timeout(deadline);
    Builder::new().timeout_config(timeouts.build())
}

pub(super) fn list_parts(etags: impl IntoIterator<Item = String>) -> CompletedMultipartUpload {
    let to_part = |(number, etag)| CompletedPart::builder().part_number(number).e_tag(etag).build();
    let parts = (1..).zip(etags).map(to_part).collect();
    CompletedMultipartUpload::builder().set_parts(Some(parts)).build()
}

impl ObjectStore {
    /// Uploads a file: a small one with one request, a large one in concurrent parts. After each
    /// part it calls `progress` with the number of bytes sent. Returns the ETag without
    /// quotes.
    ///
    /// If the upload fails, it is aborted, so that S3 keeps no parts.
    pub async fn upload_file(
        &self,
        bucket: &str,
        key: &str,
        path: &Path,
        content_type: &str,
        metadata: &BTreeMap<String, String>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<String, StoreError> {
        let local = |error| StoreError::file(path, error);
        let size = tokio::fs::metadata(path).await.map_err(local)?.len();
        if size <= PART_BYTES {
            let metadata = Some(metadata.clone().into_iter().collect());
            let body = tokio::fs::read(path).await.map_err(local)?;
            let call = self.client.put_object().bucket(bucket).key(key).body(body.into());
            let call = call.content_type(content_type).set_metadata(metadata).customize();
            let answer = call.config_override(with_body_timeout()).send().await;
            let answer = answer.map_err(|error| classify(bucket, key, error))?;
            progress(size);
            return Ok(unquoted(answer.e_tag()));
        }
        let upload_id = &self.begin_upload(bucket, key, content_type, metadata).await?;
        let uploaded = self.upload_parts(bucket, key, path, size, upload_id, progress).await;
        self.abort_if_failed(bucket, key, upload_id, uploaded).await
    }

    /// Copies an object of any size with its metadata. Returns the copy's ETag without quotes.
    pub async fn copy(&self, bucket: &str, from: &str, to: &str) -> Result<String, StoreError> {
        let head = self.head(bucket, from).await?;
        self.copy_as(&format!("{bucket}/{from}"), bucket, to, &head).await
    }

    /// Works like [`Self::copy`], from `source`, which is `BUCKET/KEY`. `head` has its size, and
    /// the content type and the metadata that the copy gets.
    pub async fn copy_as(
        &self,
        source: &str,
        bucket: &str,
        to: &str,
        head: &ObjectHead,
    ) -> Result<String, StoreError> {
        let content_type = head.content_type.as_deref().unwrap_or("application/octet-stream");
        if head.size <= COPY_PART_BYTES {
            let request = self
                .client
                .copy_object()
                .bucket(bucket)
                .key(to)
                .copy_source(percent_encoded(source))
                .metadata_directive(MetadataDirective::Replace)
                .content_type(content_type)
                .set_metadata(Some(head.metadata.clone().into_iter().collect()));
            let (from_bucket, from) = source.split_once('/').unwrap_or_default();
            let answer =
                request.send().await.map_err(|error| classify(from_bucket, from, error))?;
            return Ok(unquoted(answer.copy_object_result().and_then(|result| result.e_tag())));
        }

        let id = &self.begin_upload(bucket, to, content_type, &head.metadata).await?;
        let part_bytes = COPY_PART_BYTES.max(head.size.div_ceil(MAX_PARTS));
        let parts = futures::stream::iter(0..head.size.div_ceil(part_bytes)).map(|index| {
            let start = index * part_bytes;
            self.copy_part(bucket, to, id, index, source, start..head.size.min(start + part_bytes))
        });
        let copy = async {
            let etags: Vec<String> = parts.buffered(PARTS_AT_ONCE).try_collect().await?;
            self.complete_upload(bucket, to, id, etags).await
        };
        self.abort_if_failed(bucket, to, id, copy.await).await
    }

    /// Makes S3 copy a range of `source`, which is `BUCKET/KEY`, into the part with this index,
    /// counted from 0. Returns the part's ETag.
    pub async fn copy_part(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        index: u64,
        source: &str,
        range: Range<u64>,
    ) -> Result<String, StoreError> {
        let request = self
            .client
            .upload_part_copy()
            .bucket(bucket)
            .key(key)
            .upload_id(upload_id)
            .part_number(i32::try_from(index + 1).unwrap_or(i32::MAX))
            .copy_source(percent_encoded(source))
            .copy_source_range(format!("bytes={}-{}", range.start, range.end - 1));
        let deadline = with_deadline_for(range.end - range.start);
        let response = request.customize().config_override(deadline).send().await;
        let response = response.map_err(|error| classify(bucket, key, error))?;
        Ok(response.copy_part_result.and_then(|part| part.e_tag).unwrap_or_default())
    }

    async fn abort_if_failed(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        result: Result<String, StoreError>,
    ) -> Result<String, StoreError> {
        if result.is_err() && self.abort_upload(bucket, key, upload_id).await.is_err() {
            // The bucket's lifecycle rule deletes the parts.
            tracing::warn!(bucket, key, "multipart upload could not be aborted");
        }
        result
    }

    async fn upload_parts(
        &self,
        bucket: &str,
        key: &str,
        path: &Path,
        size: u64,
        upload_id: &str,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<String, StoreError> {
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let upload_part = |index: u64| async move {
            let offset = index * part_bytes;
            let length = part_bytes.min(size - offset);
            let body =
                ByteStream::read_from().path(path).offset(offset).length(Length::Exact(length));
            let body = body.build().await.map_err(|error| StoreError::file(path, error))?;
            let timeout = with_body_timeout();
            let etag = self.send_part(bucket, key, upload_id, index, body, timeout).await?;
            Ok::<_, StoreError>(((index, etag), length))
        };
        let indexes = futures::stream::iter(0..size.div_ceil(part_bytes));
        let mut parts = indexes.map(upload_part).buffer_unordered(PARTS_AT_ONCE);
        let mut sent = 0;
        let mut completed = Vec::new();
        while let Some((part, length)) = parts.try_next().await? {
            sent += length;
            progress(sent);
            completed.push(part);
        }
        completed.sort();
        self.complete_upload(bucket, key, upload_id, completed.into_iter().map(|part| part.1)).await
    }

    /// Begins a multipart upload, and returns its id.
    pub async fn begin_upload(
        &self,
        bucket: &str,
        key: &str,
        content_type: &str,
        metadata: &BTreeMap<String, String>,
    ) -> Result<String, StoreError> {
        let metadata = Some(metadata.clone().into_iter().collect());
        let call = self.client.create_multipart_upload().bucket(bucket).key(key);
        let begun = call.content_type(content_type).set_metadata(metadata).send().await;
        Ok(begun.map_err(|error| classify(bucket, key, error))?.upload_id.unwrap_or_default())
    }

    /// Uploads the part with this index, from 0, within the region. Returns its ETag.
    pub async fn put_part(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        index: u64,
        body: Bytes,
    ) -> Result<String, StoreError> {
        let deadline = with_deadline_for(body.len() as u64);
        self.send_part(bucket, key, upload_id, index, body.into(), deadline).await
    }

    async fn send_part(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        index: u64,
        body: ByteStream,
        timeouts: Builder,
    ) -> Result<String, StoreError> {
        let call = self.client.upload_part().bucket(bucket).key(key).upload_id(upload_id);
        let call = call.part_number(i32::try_from(index + 1).unwrap_or(i32::MAX)).body(body);
        let answer = call.customize().config_override(timeouts).send().await;
        Ok(answer.map_err(|error| classify(bucket, key, error))?.e_tag.unwrap_or_default())
    }

    /// Creates the object from the parts with these ETags. Returns its own, without quotes.
    pub async fn complete_upload(
        &self,
        bucket: &str,
        key: &str,
        upload_id: &str,
        etags: impl IntoIterator<Item = String>,
    ) -> Result<String, StoreError> {
        let call = self.client.complete_multipart_upload().bucket(bucket).key(key);
        let answer = call.upload_id(upload_id).multipart_upload(list_parts(etags)).send().await;
        Ok(unquoted(answer.map_err(|error| classify(bucket, key, error))?.e_tag()))
    }

    /// Ends a multipart upload, and deletes its parts.
    pub async fn abort_upload(&self, bucket: &str, key: &str, id: &str) -> Result<(), StoreError> {
        let call = self.client.abort_multipart_upload().bucket(bucket).key(key).upload_id(id);
        call.send().await.map(drop).map_err(|error| classify(bucket, key, error))
    }

    /// Aborts old multipart uploads whose keys begin with `prefix`, and returns the keys. Otherwise
    /// S3 keeps their parts, which no listing of objects shows.
    pub async fn abort_uploads(
        &self,
        bucket: &str,
        prefix: &str,
        begun_before_unix_ms: u64,
    ) -> Result<Vec<String>, StoreError> {
        let mut aborted = Vec::new();
        let mut call = self.client.list_multipart_uploads().bucket(bucket).prefix(prefix);
        loop {
            let page =
                call.clone().send().await.map_err(|error| classify(bucket, prefix, error))?;
            for upload in page.uploads() {
                let (Some(key), Some(id)) = (upload.key(), upload.upload_id()) else { continue };
                if unix_ms(upload.initiated()).is_none_or(|begun| begun >= begun_before_unix_ms) {
                    continue;
                }
                match self.abort_upload(bucket, key, id).await {
                    Ok(()) => aborted.push(key.to_owned()),
                    // The client has completed or aborted it meanwhile.
                    Err(StoreError::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            if page.is_truncated != Some(true) || page.next_key_marker.is_none() {
                return Ok(aborted);
            }
            call = call
                .set_key_marker(page.next_key_marker)
                .set_upload_id_marker(page.next_upload_id_marker);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Endpoints, Session};

    const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

    async fn listen() -> (TcpListener, ObjectStore) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = Endpoints {
            s3_endpoint_url: Some(format!("http://{}", listener.local_addr().unwrap())),
            credentials: Some(("key".into(), "secret".into())),
            ..Endpoints::default()
        };
        (listener, ObjectStore::new(&Session::load(endpoints).await))
    }

    #[tokio::test]
    async fn a_part_without_an_answer_is_soon_sent_again() {
        let (listener, store) = listen().await;
        tokio::spawn(async move {
            let _unanswered = listener.accept().await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(OK).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });

        let upload = Box::pin(store.put_part("bucket", "key", "id", 0, "part".into()));
        tokio::time::timeout(BODY_TIMEOUT / 5, upload).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_file_may_take_longer_than_an_answer() {
        let (listener, store) = listen().await;
        // It serves only the first attempt.
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(listener);
            tokio::time::sleep(ANSWER_TIMEOUT + Duration::from_secs(1)).await;
            stream.write_all(OK).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        let file = Path::new("Cargo.toml");
        store
            .upload_file("bucket", "key", file, "text/plain", &[].into(), &mut |_| ())
            .await
            .unwrap();
    }
}
