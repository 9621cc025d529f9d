//! Client of S3. The pipeline relies on conditional writes: `put_if` either writes the whole object
//! or nothing.

pub mod presigned;
pub mod replace;
mod uploads;
pub mod versions;

use std::{collections::BTreeMap, ops::Range, path::Path, time::Duration};

use aws_sdk_s3::{
    Client,
    config::{RequestChecksumCalculation, ResponseChecksumValidation, retry::RetryConfig},
    error::{ProvideErrorMetadata, SdkError},
    operation::get_object::builders::GetObjectFluentBuilder,
    operation::list_objects_v2::builders::ListObjectsV2FluentBuilder,
    primitives::DateTime,
    types::builders::ObjectIdentifierBuilder,
    types::{Delete, Object, ObjectIdentifier, OptionalObjectAttributes, RestoreStatus},
};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::AsyncWriteExt;
use vp_common::with_causes;

use crate::Session;

/// The most that S3 lists in one answer.
pub const PAGE_KEYS: usize = 1000;

/// Why an operation on an object failed: one variant for each reaction of the caller. `place` is
/// `BUCKET/KEY`, and `reason` the answer of the store or the error of the network.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// No such object, upload or bucket.
    #[error("s3://{place} does not exist")]
    NotFound { place: String },
    /// The condition of a conditional read or write does not hold, because another client wrote
    /// before.
    #[error("s3://{place}: the condition does not hold")]
    PreconditionFailed { place: String },
    /// The credentials are invalid or do not allow it. `code` is empty if S3 has sent none.
    #[error("s3://{place}: access refused: {reason}")]
    Denied { place: String, code: String, reason: String },
    /// No answer, or a temporary error. A write may have happened. Reads can be repeated, and
    /// conditional writes too if the caller then reads the object.
    #[error("s3://{place}: the store does not answer: {reason}")]
    Unreachable { place: String, reason: String },
    /// The store refused the request for another reason.
    #[error("s3://{place}: {reason}")]
    Refused { place: String, reason: String },
    /// The object is not the expected JSON.
    #[error("s3://{place} has unexpected content: {reason}")]
    Malformed { place: String, reason: String },
    /// The local file of a download or upload cannot be read or written.
    #[error("{path}: {source}")]
    File { path: String, source: std::io::Error },
}

impl StoreError {
    /// Whether S3 will refuse the request again, even with fresh credentials.
    pub fn is_lasting_refusal(&self) -> bool {
        match self {
            // An object in Glacier has an invalid state.
            Self::Denied { code, .. } => {
                ["AccessDenied", "AllAccessDisabled", "InvalidObjectState"].contains(&code.as_str())
            }
            Self::Refused { .. } => true,
            _ => false,
        }
    }

    pub fn file(path: &Path, source: impl Into<std::io::Error>) -> Self {
        Self::File { path: path.display().to_string(), source: source.into() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectHead {
    /// ETag without quotes.
    pub etag: String,
    /// Size, bytes.
    pub size: u64,
    pub content_type: Option<String>,
    /// User-defined metadata; keys are lower-case, without `x-amz-meta-`.
    pub metadata: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    pub key: String,
    /// ETag without quotes.
    pub etag: String,
    /// Size, bytes.
    pub size: u64,
    /// Last change, Unix milliseconds.
    pub modified_unix_ms: u64,
    /// S3's name for it, such as `STANDARD` or `GLACIER`.
    pub storage_class: String,
    /// Whether an archived object has a temporary copy that can be read. Only
    /// [`ObjectStore::list_with_restores`] asks for this.
    pub is_restored: bool,
}

impl Listed {
    fn from_object(object: &Object) -> Option<Self> {
        let restore = object.restore_status();
        Some(Self {
            key: object.key()?.to_owned(),
            etag: unquoted(object.e_tag()),
            size: unsigned(object.size()).unwrap_or_default(),
            modified_unix_ms: unix_ms(object.last_modified()).unwrap_or_default(),
            storage_class: object.storage_class().map_or("", |class| class.as_str()).to_owned(),
            is_restored: restore.and_then(RestoreStatus::restore_expiry_date).is_some(),
        })
    }
}

#[derive(Clone, Debug)]
pub struct ObjectStore {
    client: Client,
}

fn unquoted(etag: Option<&str>) -> String {
    etag.unwrap_or_default().trim_matches('"').to_owned()
}

fn quoted(etag: &str) -> String {
    format!("\"{}\"", etag.trim_matches('"'))
}

fn unsigned(number: Option<i64>) -> Option<u64> {
    number?.try_into().ok()
}

fn unix_ms(time: Option<&DateTime>) -> Option<u64> {
    unsigned(time?.to_millis().ok())
}

fn classify<E>(bucket: &str, key: &str, error: SdkError<E>) -> StoreError
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    let place = format!("{bucket}/{key}");
    let status = error.raw_response().map(|response| response.status().as_u16());
    let code = error.code().unwrap_or_default();
    // The message of the service, or the chain of causes. The SDK's `Debug` output is too long.
    let reason = match error.message() {
        Some(message) if code.is_empty() => message.to_owned(),
        Some(message) => format!("{code}: {message}"),
        None => with_causes(&error),
    };
    match (status, code) {
        (_, "NoSuchKey" | "NoSuchBucket" | "NoSuchUpload" | "NotFound") | (Some(404), _) => {
            StoreError::NotFound { place }
        }
        // ConditionalRequestConflict (409): another conditional write is in progress, and one of
        // the two succeeds.
        (Some(412), _) | (_, "PreconditionFailed" | "ConditionalRequestConflict") => {
            StoreError::PreconditionFailed { place }
        }
        // S3 answers a token that is not valid with 400.
        (Some(401 | 403), _) | (_, "ExpiredToken" | "InvalidToken") => {
            StoreError::Denied { place, code: code.to_owned(), reason }
        }
        // A copy or a completion can still fail after S3 has sent the status 200.
        (None | Some(429 | 500..), _) | (_, "RequestTimeout" | "InternalError" | "SlowDown") => {
            StoreError::Unreachable { place, reason }
        }
        _ => StoreError::Refused { place, reason },
    }
}

impl ObjectStore {
    /// Creates a client. It puts the bucket into the path, not into the host name, because every S3
    /// server supports that.
    pub fn new(session: &Session) -> Self {
        let mut config = aws_sdk_s3::config::Builder::from(session.shared())
            .force_path_style(true)
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
        if let Some(url) = session.s3_endpoint_url() {
            config = config.endpoint_url(url);
        }
        Self { client: Client::from_conf(config.build()) }
    }

    /// Returns a client that makes each request only once.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        let config = self.client.config().to_builder().retry_config(RetryConfig::disabled());
        Self { client: Client::from_conf(config.build()) }
    }

    /// Creates a bucket unless this account has it, for tests and local regions. Returns whether it
    /// was created. The buckets of a cluster come from its stack.
    pub async fn create_bucket(&self, bucket: &str) -> Result<bool, StoreError> {
        match self.client.create_bucket().bucket(bucket).send().await {
            Ok(_) => Ok(true),
            Err(error) => match error.code() {
                Some("BucketAlreadyOwnedByYou") => Ok(false),
                _ => Err(classify(bucket, "", error)),
            },
        }
    }

    /// Deletes an empty bucket.
    pub async fn delete_bucket(&self, bucket: &str) -> Result<(), StoreError> {
        let answer = self.client.delete_bucket().bucket(bucket).send().await;
        answer.map(drop).map_err(|error| classify(bucket, "", error))
    }

    /// Size, ETag and metadata of an object.
    pub async fn head(&self, bucket: &str, key: &str) -> Result<ObjectHead, StoreError> {
        let answer = self.client.head_object().bucket(bucket).key(key).send().await;
        let answer = answer.map_err(|error| classify(bucket, key, error))?;
        let metadata = answer.metadata().into_iter().flatten();
        Ok(ObjectHead {
            etag: unquoted(answer.e_tag()),
            size: unsigned(answer.content_length()).unwrap_or_default(),
            content_type: answer.content_type().map(str::to_owned),
            metadata: metadata.map(|(k, v)| (k.to_lowercase(), v.clone())).collect(),
        })
    }

    /// The content of an object, and its ETag without quotes. For small objects.
    pub async fn get(&self, bucket: &str, key: &str) -> Result<(Bytes, String), StoreError> {
        download(bucket, key, self.client.get_object()).await
    }

    /// Some bytes of an object; the range must not be empty. It fails with `PreconditionFailed` if
    /// the object has another ETag than `etag`.
    pub async fn get_range(
        &self,
        bucket: &str,
        key: &str,
        etag: Option<&str>,
        range: Range<u64>,
    ) -> Result<Bytes, StoreError> {
        let call = self.client.get_object().set_if_match(etag.map(quoted));
        let body = download_range(bucket, key, call, &range).await?;
        if body.len() as u64 != range.end - range.start {
            let reason = format!("it lacks the bytes {range:?}");
            return Err(StoreError::Malformed { place: format!("{bucket}/{key}"), reason });
        }
        Ok(body)
    }

    /// Like [`Self::get`]; `None` if the object does not exist.
    pub async fn find(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<(Bytes, String)>, StoreError> {
        match self.get(bucket, key).await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads the first `bytes` bytes of an object, or all of a shorter one. Returns `None` if it
    /// does not exist. `bytes` must not be 0.
    pub async fn find_prefix(
        &self,
        bucket: &str,
        key: &str,
        bytes: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        match download_range(bucket, key, self.client.get_object(), &(0..bytes)).await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Parses a JSON object; `None` if it does not exist.
    pub async fn read<T: DeserializeOwned>(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        let Some((body, _)) = self.find(bucket, key).await? else { return Ok(None) };
        serde_json::from_slice(&body).map(Some).map_err(|error| malformed(bucket, key, &error))
    }

    /// Like [`Self::read`], but logs a damaged object and treats it as missing.
    pub async fn read_intact<T: DeserializeOwned>(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<T>, StoreError> {
        match self.read(bucket, key).await {
            Err(StoreError::Malformed { place, reason }) => {
                tracing::warn!(place, reason, "a damaged record is ignored");
                Ok(None)
            }
            record => record,
        }
    }

    /// Writes a JSON object unless it exists. Returns whether it was written.
    pub async fn write_once(
        &self,
        bucket: &str,
        key: &str,
        record: &impl Serialize,
    ) -> Result<bool, StoreError> {
        let body = serde_json::to_vec(record).map_err(|error| malformed(bucket, key, &error))?;
        self.put_if(bucket, key, None, body.into()).await
    }

    /// Downloads an object to a file, which it overwrites. With `etag`, it fails with
    /// `PreconditionFailed` if the object has another one. Returns the size in bytes.
    pub async fn get_to_file(
        &self,
        bucket: &str,
        key: &str,
        etag: Option<&str>,
        path: &Path,
    ) -> Result<u64, StoreError> {
        let local = |error| StoreError::file(path, error);
        let request =
            self.client.get_object().bucket(bucket).key(key).set_if_match(etag.map(quoted));
        let answer = request.send().await.map_err(|error| classify(bucket, key, error))?;
        let expected = unsigned(answer.content_length());
        let file = tokio::fs::File::create(path).await.map_err(local)?;
        let mut file = tokio::io::BufWriter::with_capacity(1 << 18, file);
        let mut body = answer.body;
        let mut size = 0_u64;
        let broken =
            |reason: String| StoreError::Unreachable { place: format!("{bucket}/{key}"), reason };
        while let Some(chunk) = body.try_next().await.map_err(|error| broken(error.to_string()))? {
            size += chunk.len() as u64;
            file.write_all(&chunk).await.map_err(local)?;
        }
        file.flush().await.map_err(local)?;
        match expected {
            Some(expected) if expected != size => {
                Err(broken(format!("received {size} of {expected} bytes")))
            }
            _ => Ok(size),
        }
    }

    /// Writes an object, and replaces an existing one. Returns its ETag without quotes.
    pub async fn put(
        &self,
        bucket: &str,
        key: &str,
        body: Bytes,
        content_type: &str,
    ) -> Result<String, StoreError> {
        let call = self.client.put_object().bucket(bucket).key(key).content_type(content_type);
        let answer = call.body(body.into()).send().await;
        Ok(unquoted(answer.map_err(|error| classify(bucket, key, error))?.e_tag()))
    }

    /// Writes an object unless it exists. Returns whether it was written, as [`Self::put_if`] does.
    pub async fn create(
        &self,
        bucket: &str,
        key: &str,
        body: Bytes,
        content_type: &str,
    ) -> Result<bool, StoreError> {
        let call = self.client.put_object().bucket(bucket).key(key).if_none_match("*");
        let answer = call.content_type(content_type).body(body.into()).send().await;
        written(answer.map_err(|error| classify(bucket, key, error)))
    }

    /// Writes a JSON object only if the existing one has this ETag; `None`: only if none
    /// exists. Returns whether it was written.
    ///
    /// `false` can be wrong: the SDK may have retried a write that had succeeded. To be sure, read
    /// the object.
    pub async fn put_if(
        &self,
        bucket: &str,
        key: &str,
        etag: Option<&str>,
        body: Bytes,
    ) -> Result<bool, StoreError> {
        let call = self.client.put_object().bucket(bucket).key(key);
        let call = match etag {
            Some(etag) => call.if_match(quoted(etag)),
            None => call.if_none_match("*"),
        };
        let answer = call.content_type("application/json").body(body.into()).send().await;
        written(answer.map_err(|error| classify(bucket, key, error)))
    }

    /// All objects whose keys begin with `prefix`, ordered by key.
    pub async fn list(&self, bucket: &str, prefix: &str) -> Result<Vec<Listed>, StoreError> {
        self.list_first(bucket, prefix, usize::MAX).await
    }

    /// The first `limit` objects of [`Self::list`].
    pub async fn list_first(
        &self,
        bucket: &str,
        prefix: &str,
        limit: usize,
    ) -> Result<Vec<Listed>, StoreError> {
        read_pages(bucket, prefix, limit, self.client.list_objects_v2()).await
    }

    /// Like [`Self::list_first`], but also finds out which archived objects are restored.
    pub async fn list_with_restores(
        &self,
        bucket: &str,
        prefix: &str,
        limit: usize,
    ) -> Result<Vec<Listed>, StoreError> {
        let attribute = OptionalObjectAttributes::RestoreStatus;
        let call = self.client.list_objects_v2().optional_object_attributes(attribute);
        read_pages(bucket, prefix, limit, call).await
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub async fn delete(&self, bucket: &str, key: &str) -> Result<(), StoreError> {
        let answer = self.client.delete_object().bucket(bucket).key(key).send().await;
        match answer.map_err(|error| classify(bucket, key, error)) {
            Ok(_) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes those of these objects that exist, with one request for each thousand.
    pub async fn delete_many(&self, bucket: &str, keys: &[String]) -> Result<(), StoreError> {
        for page in keys.chunks(PAGE_KEYS) {
            let objects = page.iter().map(|key| ObjectIdentifier::builder().key(key));
            self.delete_batch(bucket, objects.collect()).await?;
        }
        Ok(())
    }

    /// Deletes up to a thousand objects with this prefix. Returns whether that was all.
    pub async fn delete_page(&self, bucket: &str, prefix: &str) -> Result<bool, StoreError> {
        let page = self.list_first(bucket, prefix, PAGE_KEYS).await?;
        let keys: Vec<String> = page.into_iter().map(|object| object.key).collect();
        self.delete_many(bucket, &keys).await?;
        Ok(keys.len() < PAGE_KEYS)
    }

    /// Deletes every object whose key begins with `prefix`. If it is interrupted, the next call has
    /// less to do.
    pub async fn delete_all(&self, bucket: &str, prefix: &str) -> Result<(), StoreError> {
        while !self.delete_page(bucket, prefix).await? {}
        Ok(())
    }

    async fn delete_batch(
        &self,
        bucket: &str,
        objects: Vec<ObjectIdentifierBuilder>,
    ) -> Result<(), StoreError> {
        let refuse = |key: &str, reason: String| StoreError::Refused {
            place: format!("{bucket}/{key}"),
            reason,
        };
        let mut batch = Delete::builder().quiet(true);
        for object in objects {
            batch = batch.objects(object.build().map_err(|error| refuse("", error.to_string()))?);
        }
        let batch = batch.build().map_err(|error| refuse("", error.to_string()))?;

        let answer = self.client.delete_objects().bucket(bucket).delete(batch).send().await;
        let answer = answer.map_err(|error| classify(bucket, "", error))?;
        // Unlike AWS, the local S3 server reports an object that somebody else has just deleted.
        let mut errors = answer.errors().iter().filter(|error| error.code() != Some("NoSuchKey"));
        let Some(error) = errors.next() else { return Ok(()) };
        Err(refuse(error.key().unwrap_or_default(), error.message().unwrap_or_default().to_owned()))
    }
}

async fn download(
    bucket: &str,
    key: &str,
    call: GetObjectFluentBuilder,
) -> Result<(Bytes, String), StoreError> {
    let answer = call.bucket(bucket).key(key).send().await;
    let answer = answer.map_err(|error| classify(bucket, key, error))?;
    let etag = unquoted(answer.e_tag());
    let body = answer.body.collect().await.map_err(|error| StoreError::Unreachable {
        place: format!("{bucket}/{key}"),
        reason: error.to_string(),
    })?;
    Ok((body.into_bytes(), etag))
}

/// Returns as much of a range as the object has.
async fn download_range(
    bucket: &str,
    key: &str,
    call: GetObjectFluentBuilder,
    range: &Range<u64>,
) -> Result<Bytes, StoreError> {
    let call = call.range(format!("bytes={}-{}", range.start, range.end - 1));
    match download(bucket, key, call).await {
        Err(StoreError::Refused { reason, .. }) if reason.starts_with("InvalidRange") => {
            Ok(Bytes::new())
        }
        result => result.map(|(body, _)| body),
    }
}

async fn read_pages(
    bucket: &str,
    prefix: &str,
    limit: usize,
    call: ListObjectsV2FluentBuilder,
) -> Result<Vec<Listed>, StoreError> {
    let call = call.bucket(bucket).prefix(prefix).max_keys(limit.min(PAGE_KEYS) as i32);
    let mut pages = call.into_paginator().send();

    let mut objects = Vec::new();
    while objects.len() < limit
        && let Some(page) = pages.next().await
    {
        let page = page.map_err(|error| classify(bucket, prefix, error))?;
        objects.extend(page.contents().iter().filter_map(Listed::from_object));
    }
    objects.truncate(limit);
    Ok(objects)
}

/// Whether a conditional write has happened.
fn written<T>(answer: Result<T, StoreError>) -> Result<bool, StoreError> {
    match answer {
        Err(StoreError::PreconditionFailed { .. }) => Ok(false),
        answer => answer.map(|_| true),
    }
}

fn malformed(bucket: &str, key: &str, error: &serde_json::Error) -> StoreError {
    StoreError::Malformed { place: format!("{bucket}/{key}"), reason: error.to_string() }
}

/// Percent-encodes all characters except unreserved ones and `/`, as S3 requires for a copy source.
pub fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Delay before a retry: doubles from 100 ms to 2 s.
pub fn backoff(attempt: u32) -> Duration {
    Duration::from_millis(100_u64.saturating_mul(1 << attempt.min(5)).min(2_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_source_keeps_slashes_and_encodes_the_rest() {
        assert_eq!(percent_encoded("a b/ä..+x~-_"), "a%20b/%C3%A4..%2Bx~-_");
    }

    #[test]
    fn entity_tags_are_the_same_with_or_without_quotes() {
        assert_eq!(unquoted(Some("\"ab\"")), "ab");
        assert_eq!(quoted("ab"), quoted("\"ab\""));
    }
}
