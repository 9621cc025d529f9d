//! Lets a process without credentials read one version of one object.

use std::ops::Range;
use std::time::Duration;

use aws_sdk_s3::presigning::PresigningConfig;
use aws_smithy_http_client::Connector;
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::http::HttpConnector;
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_types::byte_stream::ByteStream;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use vp_common::with_causes;

use super::{ObjectStore, StoreError, backoff, classify, quoted};
use crate::session::{ANSWER_TIMEOUT, ATTEMPTS};

/// The URL is a secret, so this type has no `Debug`, and errors name only the object.
#[derive(Clone, Serialize, Deserialize)]
pub struct PresignedGet {
    pub url: String,
    /// The signature covers this ETag, so the URL cannot read an object that replaces this one.
    pub etag: String,
    /// `BUCKET/KEY`.
    place: String,
}

impl ObjectStore {
    /// Signs a URL for the object that has this ETag, without a call to S3.
    pub async fn presign_get(
        &self,
        bucket: &str,
        key: &str,
        etag: &str,
        lifetime: Duration,
    ) -> Result<PresignedGet, StoreError> {
        let place = format!("{bucket}/{key}");
        let config = match PresigningConfig::expires_in(lifetime) {
            Ok(config) => config,
            Err(error) => return Err(StoreError::Refused { place, reason: error.to_string() }),
        };

        let call = self.client.get_object().bucket(bucket).key(key).if_match(quoted(etag));
        let request = call.presigned(config).await.map_err(|error| classify(bucket, key, error))?;
        Ok(PresignedGet { url: request.uri().to_owned(), etag: etag.to_owned(), place })
    }
}

/// Reads byte ranges from a presigned URL. It uses the SDK's HTTP client, because others resolve
/// the dots in a key such as `a/./b`, which breaks the signature.
pub struct PresignedReader {
    object: PresignedGet,
    connector: Connector,
}

impl PresignedReader {
    pub fn new(object: PresignedGet) -> Self {
        let tls = Provider::Rustls(CryptoMode::Ring);
        Self { object, connector: Connector::builder().tls_provider(tls).build() }
    }

    /// Works like [`ObjectStore::get_range`], for a range of a few megabytes.
    pub async fn get_range(&self, range: Range<u64>) -> Result<Bytes, StoreError> {
        for attempt in 1..ATTEMPTS {
            match self.try_get_range(&range).await {
                Err(StoreError::Unreachable { .. }) => sleep(backoff(attempt)).await,
                result => return result,
            }
        }
        self.try_get_range(&range).await
    }

    async fn try_get_range(&self, range: &Range<u64>) -> Result<Bytes, StoreError> {
        let place = self.object.place.clone();
        let (status, body) = match self.send(range).await {
            Ok(response) => response,
            Err(error) => {
                return Err(StoreError::Unreachable { place, reason: with_causes(&*error) });
            }
        };

        // The body of an error is left out, because S3 may quote the URL in it.
        let reason = format!("the presigned URL has returned the status {status}");
        match status {
            200 | 206 if body.len() as u64 == range.end - range.start => Ok(body),
            403 => Err(StoreError::Denied { place, code: String::new(), reason }),
            404 => Err(StoreError::NotFound { place }),
            412 => Err(StoreError::PreconditionFailed { place }),
            429 | 500.. => Err(StoreError::Unreachable { place, reason }),
            _ => Err(StoreError::Refused { place, reason }),
        }
    }

    /// Returns the status and the body of the response.
    async fn send(&self, range: &Range<u64>) -> Result<(u16, Bytes), BoxError> {
        let mut request = HttpRequest::get(&self.object.url)?;
        let headers = request.headers_mut();
        headers.try_insert("if-match", quoted(&self.object.etag))?;
        headers.try_insert("range", format!("bytes={}-{}", range.start, range.end - 1))?;

        let response = timeout(ANSWER_TIMEOUT, self.connector.call(request)).await??;
        let status = response.status().as_u16();
        let body = ByteStream::new(response.into_body()).collect();
        Ok((status, timeout(ANSWER_TIMEOUT, body).await??.into_bytes()))
    }
}
