//! Turns uploads into jobs. An upload's key and metadata say everything about its job.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use uuid::Uuid;
use vp_aws::s3::{ObjectHead, ObjectStore, StoreError, percent_encoded};
use vp_common::clock::unix_ms;
use vp_jobs::input::{Reference, Upload};
use vp_jobs::records::{DEFAULT_RECIPE, MAX_METADATA_BYTES, Metadata, Submitted};
use vp_jobs::{JobId, keys};

use crate::Store;
use crate::transcoder::create_transcoder;

/// A local file that is to become a job.
pub struct NewUpload<'a> {
    pub path: &'a Path,
    pub bytes: u64,
    pub name: &'a str,
    /// The caller gets it from [`create_key`], and needs it to abort an interrupted upload.
    pub key: &'a str,
    pub recipe: &'a str,
    pub recipe_version: Option<&'a str>,
    /// The edits as JSON.
    pub edits: Option<&'a str>,
    /// The hash that [`super::store_subtitles`] has returned.
    pub subtitles: Option<&'a str>,
    /// As [`encode_metadata`] writes it, it must have at most `MAX_METADATA_BYTES`.
    pub metadata: &'a Metadata,
}

pub fn create_key(owner: &str, file_name: &str) -> String {
    format!("{owner}/{}/{}", Uuid::new_v4(), to_key_name(file_name))
}

/// Uploads a file and registers its job. `progress` gets the number of bytes that were sent.
pub async fn submit(
    store: &Store,
    upload: NewUpload<'_>,
    progress: &mut (dyn FnMut(u64) + Send),
) -> Result<JobId, StoreError> {
    let Store { objects, uploads, .. } = store;
    let NewUpload { path, bytes, name, key, recipe, recipe_version, edits, .. } = upload;
    let own = upload.metadata;
    let mut metadata = BTreeMap::from([
        (keys::RECIPE_METADATA.to_owned(), recipe.to_owned()),
        (keys::NAME_METADATA.to_owned(), percent_encoded(name)),
    ]);
    metadata.extend(recipe_version.map(|hash| (keys::RECIPE_VERSION_METADATA.into(), hash.into())));
    metadata.extend(edits.map(|json| (keys::EDITS_METADATA.into(), json.into())));
    metadata.extend(upload.subtitles.map(|hash| (keys::SUBTITLES_METADATA.into(), hash.into())));
    if !own.is_empty() {
        metadata.insert(keys::CALLER_METADATA.into(), encode_metadata(own));
    }

    let started_unix_ms = unix_ms();
    let content_type = guess_content_type(name);
    let etag = objects.upload_file(uploads, key, path, content_type, &metadata, progress).await?;
    let upload_ms = Some(unix_ms().saturating_sub(started_unix_ms));

    let head = ObjectHead { etag, size: bytes, metadata, content_type: Some(content_type.into()) };
    let submitted = describe_upload(uploads, key, head);
    Ok(register(store, Submitted { upload_ms, ..submitted }).await)
}

/// Writes JSON that an HTTP header leaves as it is, as `encodeMetadata` in the web app does.
pub fn encode_metadata(metadata: &Metadata) -> String {
    let mut text = String::new();
    for unit in serde_json::json!(metadata).to_string().encode_utf16() {
        let character = char::from_u32(unit.into()).unwrap_or_default();
        // Signatures collapse spaces, and S3 decodes what begins with `=?`.
        let is_ambiguous =
            matches!((text.chars().last(), character), (Some(' '), ' ') | (Some('='), '?'));
        if matches!(character, ' '..='~') && !is_ambiguous {
            text.push(character);
        } else {
            let _ = write!(text, "\\u{unit:04x}");
        }
    }
    text
}

/// Registers a job, so that it is listed at once. Errors are ignored, because the Lambda `register`
/// does the same when the upload's event arrives.
pub(super) async fn register(store: &Store, submitted: Submitted) -> JobId {
    let job = submitted.job.clone();
    let transcoder = create_transcoder(store.objects.clone(), store.results.clone());
    let _ = transcoder.register(submitted).await;
    job
}

/// What a key in `references/` holds.
#[derive(Deserialize)]
#[serde(untagged)]
enum AnyReference {
    BatchItem(Reference),
    ImportOrExport(Submitted),
}

/// Builds the job record for an upload or for a reference. Returns `None` if it is gone,
/// and also for a damaged reference, because the driver writes that again.
///
/// Only the bucket tells the two apart, so an uploader cannot make vp read a batch's sources.
pub async fn identify_event(
    objects: &ObjectStore,
    results_bucket: &str,
    bucket: &str,
    key: &str,
) -> Result<Option<Submitted>, StoreError> {
    if bucket != results_bucket {
        return identify(objects, bucket, key).await;
    }
    Ok(objects.read_intact(bucket, key).await?.map(|reference| match reference {
        AnyReference::BatchItem(reference) => Submitted::from_reference(reference),
        AnyReference::ImportOrExport(submitted) => submitted,
    }))
}

/// Builds the job record of an uploaded object. Returns `None` if it is gone.
pub async fn identify(
    objects: &ObjectStore,
    bucket: &str,
    key: &str,
) -> Result<Option<Submitted>, StoreError> {
    match objects.head(bucket, key).await {
        Err(StoreError::NotFound { .. }) => Ok(None),
        head => Ok(Some(describe_upload(bucket, key, head?))),
    }
}

pub(super) fn describe_upload(bucket: &str, key: &str, head: ObjectHead) -> Submitted {
    let ObjectHead { etag, size, metadata, .. } = head;
    let entry = |name: &str| metadata.get(name).filter(|value| !value.is_empty());
    let recipe = entry(keys::RECIPE_METADATA).map_or(DEFAULT_RECIPE, String::as_str);
    let upload = Upload { bucket: bucket.into(), key: key.into(), etag, size };

    Submitted {
        file_name: entry(keys::NAME_METADATA)
            .map(|name| percent_decode_str(name).decode_utf8_lossy().into_owned()),
        recipe_version: entry(keys::RECIPE_VERSION_METADATA).cloned(),
        subtitles: entry(keys::SUBTITLES_METADATA).cloned(),
        media_of: entry(keys::MEDIA_OF_METADATA).and_then(|job| job.parse().ok()),
        // Any S3 client can have written it, and a label is no reason to refuse a video.
        metadata: entry(keys::CALLER_METADATA)
            .filter(|json| json.len() <= MAX_METADATA_BYTES)
            .and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default(),
        ..Submitted::from_upload(upload, recipe, entry(keys::EDITS_METADATA).cloned())
    }
}

/// Turns a file name into a part of an S3 key, in which characters that need encoding become `_`.
pub(super) fn to_key_name(name: &str) -> String {
    let safe = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c), "_");
    // S3 allows keys of 1024 bytes. Some S3 servers store objects as files, whose names have at
    // most 255.
    let tail = &safe[safe.len().saturating_sub(150)..];
    if tail.trim_matches('.').is_empty() { "video".to_owned() } else { tail.to_owned() }
}

fn guess_content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).as_deref() {
        Some("mp4" | "m4v") => "video/mp4",
        Some("mov") => "video/quicktime",
        Some("mkv") => "video/x-matroska",
        Some("webm") => "video/webm",
        Some("avi") => "video/x-msvideo",
        _ => "application/octet-stream",
    }
}
