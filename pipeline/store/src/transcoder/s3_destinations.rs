//! Copies the staged outputs of a batch's job from the results bucket to the operator's own.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use vp_aws::s3::{StoreError, replace::Replacement};
use vp_jobs::location::Location;
use vp_jobs::records::Output;
use vp_transcode::Failure;
use vp_transcode::store::{Delivery, Destinations};

use super::s3_store::{S3Store, classify_external};

/// The entry in a delivered file's metadata that holds [`Output::sha256`].
pub(crate) const SHA256_METADATA: &str = "vp-sha256";
/// A later delivery can replace a file that keeps its name. With this, caches keep the file but ask
/// whether it has changed.
const REVALIDATED: &str = "no-cache";
/// This is a year, with the extension of RFC 8246.
const IMMUTABLE: &str = "max-age=31536000, immutable";
const CONCURRENT_PARTS: usize = 8;

#[async_trait]
impl Destinations for S3Store {
    async fn list_etags(&self, directory: &Location) -> Result<BTreeMap<String, String>, Failure> {
        match self.client.list(&directory.bucket, &directory.prefix).await {
            Ok(files) => Ok(files.into_iter().map(|file| (file.key, file.etag)).collect()),
            Err(StoreError::NotFound { .. }) => {
                Err(Failure::Refused(format!("the bucket {} does not exist", directory.bucket)))
            }
            Err(error) => Err(classify_external(error)),
        }
    }

    async fn is_delivered(&self, output: &Output, directory: &Location) -> bool {
        let head = self.client.head(&directory.bucket, &directory.key(&output.name)).await;
        head.is_ok_and(|head| head.metadata.get(SHA256_METADATA) == Some(&output.sha256))
    }

    async fn deliver(
        &self,
        file: &Delivery,
        directory: &Location,
        old_etag: Option<&str>,
    ) -> Result<(), Failure> {
        let Delivery { output, text, is_immutable } = file;
        let target = Replacement {
            bucket: &directory.bucket,
            key: &directory.key(&output.name),
            old_etag,
            content_type: &output.content_type,
            cache_control: if *is_immutable { IMMUTABLE } else { REVALIDATED },
            metadata: [(SHA256_METADATA.to_owned(), output.sha256.clone())].into(),
        };
        let result = match (text, output.part_bytes) {
            (Some(text), _) => self.client.replace(&target, text.clone().into()).await,
            (None, Some(part_bytes)) => self.copy_large_file(output, &target, part_bytes).await,
            (None, None) => self.copy_small_file(output, &target).await,
        };
        result.map_err(classify_external)
    }
}

impl S3Store {
    /// The bytes pass through the worker, because not every S3 server has conditional copies.
    async fn copy_small_file(
        &self,
        output: &Output,
        target: &Replacement<'_>,
    ) -> Result<(), StoreError> {
        let (body, _etag) = self.client.get(&self.bucket, &output.key).await?;
        self.client.replace(target, body).await
    }

    async fn copy_large_file(
        &self,
        output: &Output,
        target: &Replacement<'_>,
        part_bytes: u64,
    ) -> Result<(), StoreError> {
        let record_key = format!("{}.upload-id", output.key);
        let upload_id = self.find_or_begin_upload(&record_key, target).await?;

        let result = self.copy_parts(output, target, &upload_id, part_bytes).await;
        if !matches!(result, Ok(()) | Err(StoreError::Unreachable { .. })) {
            // If this fails too, the first error is still the one that explains it.
            let _ = self.client.abort_upload(target.bucket, target.key, &upload_id).await;
            self.client.delete(&self.bucket, &record_key).await?;
        }
        result
    }

    /// All attempts share one multipart upload. Otherwise a killed one would leave its parts in the
    /// operator's bucket, where they are invisible but are paid for.
    async fn find_or_begin_upload(
        &self,
        record_key: &str,
        target: &Replacement<'_>,
    ) -> Result<String, StoreError> {
        let Replacement { bucket, key, .. } = target;
        loop {
            if let Some(upload_id) = self.client.read(&self.bucket, record_key).await? {
                return Ok(upload_id);
            }

            let upload_id = self.client.begin_replacement(target).await?;
            if self.client.write_once(&self.bucket, record_key, &upload_id).await? {
                return Ok(upload_id);
            }
            self.client.abort_upload(bucket, key, &upload_id).await?;
        }
    }

    async fn copy_parts(
        &self,
        output: &Output,
        target: &Replacement<'_>,
        upload_id: &str,
        part_bytes: u64,
    ) -> Result<(), StoreError> {
        let source = format!("{}/{}", self.bucket, output.key);
        let copies = stream::iter(0..output.bytes.div_ceil(part_bytes)).map(|index| {
            let start = index * part_bytes;
            let end = output.bytes.min(start + part_bytes);
            self.client.copy_part(target.bucket, target.key, upload_id, index, &source, start..end)
        });
        let etags = copies.buffered(CONCURRENT_PARTS).try_collect().await?;
        self.client.replace_with_parts(target, upload_id, etags).await
    }
}
