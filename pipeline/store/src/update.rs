//! Changes a record that other programs write too.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use vp_aws::s3::{ObjectStore, StoreError};

use crate::listing::Damaged;

/// An attempt fails only if somebody else has succeeded, so this suffices for as many writers.
const ATTEMPTS: u32 = 20;

/// What was found under a key. `Ok(None)` means that the record does not exist.
pub(crate) type Stored<R> = Result<Option<R>, Damaged>;

/// Calls `change` with the stored record and writes the one that it returns, if any. Both are
/// repeated if somebody else has written in between. Returns the outcome of the last call.
pub(crate) async fn update<R: Serialize + DeserializeOwned, T, E: From<StoreError>>(
    objects: &ObjectStore,
    bucket: &str,
    key: &str,
    change: impl AsyncFn(Stored<R>) -> Result<(Option<R>, T), E>,
) -> Result<T, E> {
    let place = format!("{bucket}/{key}");
    let refuse = |reason: String| StoreError::Refused { place: place.clone(), reason };

    for _ in 0..ATTEMPTS {
        let (json, etag) = objects.find(bucket, key).await?.unzip();
        let parsed = json.map(|json| serde_json::from_slice(&json)).transpose();
        let stored =
            parsed.map_err(|error| Damaged { place: place.clone(), reason: error.to_string() });

        let (record, outcome) = change(stored).await?;
        let Some(record) = record else { return Ok(outcome) };
        let json = serde_json::to_vec(&record).map_err(|error| refuse(error.to_string()))?;
        let body = Bytes::from(json);

        // S3 also refuses the repetition of a write whose response was lost.
        if objects.put_if(bucket, key, etag.as_deref(), body.clone()).await?
            || objects.find(bucket, key).await?.is_some_and(|(current, _)| current == body)
        {
            return Ok(outcome);
        }
    }
    Err(refuse("somebody else keeps changing it; try again".to_owned()).into())
}
