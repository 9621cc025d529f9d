//! The speech-to-text runtime and model. They can be turned on or off despite a damaged record.

use serde_json::json;
use vp_aws::s3::StoreError;
use vp_jobs::keys;
use vp_jobs::records::Captions;
use vp_transcode::archives::{PYTHON_VERSION, SpeechArchives};

use super::archives::{UploadProgress, upload};
use super::outdated::write_note;
use crate::store::Store;

/// Returns `None` while captions are off.
pub async fn read(store: &Store) -> Result<Option<Captions>, StoreError> {
    store.objects.read(&store.results, keys::CAPTIONS).await
}

pub async fn are_on(store: &Store) -> Result<bool, StoreError> {
    Ok(store.objects.find(&store.results, keys::CAPTIONS).await?.is_some())
}

/// `captions` is what [`SpeechArchives::describe`] says about `archives`.
pub async fn turn_on(
    store: &Store,
    captions: &Captions,
    archives: &SpeechArchives,
    progress: UploadProgress<'_>,
) -> Result<(), StoreError> {
    let runtime_key = keys::speech_archive(&captions.runtime_sha256);
    upload(store, &archives.runtime, &runtime_key, "runtime", progress).await?;
    write_note(store, &runtime_key, PYTHON_VERSION).await?;
    let model_key = keys::speech_archive(&captions.model_sha256);
    upload(store, &archives.model, &model_key, "model", progress).await?;

    let body = json!(captions).to_string().into();
    store.objects.put(&store.results, keys::CAPTIONS, body, "application/json").await.map(drop)
}

pub async fn turn_off(store: &Store) -> Result<(), StoreError> {
    store.objects.delete(&store.results, keys::CAPTIONS).await?;
    store.objects.delete_all(&store.results, &keys::speech_archive("")).await
}
