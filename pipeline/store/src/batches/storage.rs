//! Reads and writes the records of batches (docs/reference/storage.md).

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::keys;

use super::records::{Batch, BatchProgress, ITEMS_PER_PAGE, ItemPage, ListedItem};
use crate::error::Error;
use crate::listing::Listing;
use crate::store::Store;

pub const CONCURRENT_REQUESTS: usize = 32;
const ID_BYTES: usize = 6;

/// Starts a batch of these items, and returns `draft` with its id, size and time filled in.
pub async fn create(
    store: &Store,
    draft: Batch,
    items: &[ListedItem],
) -> Result<Batch, StoreError> {
    let Store { objects, results, .. } = store;
    let batch = Batch {
        id: hex::encode(&uuid::Uuid::new_v4().as_bytes()[..ID_BYTES]),
        item_count: items.len() as u64,
        bytes: items.iter().map(|item| item.size).sum(),
        started_unix_ms: unix_ms(),
        ..draft
    };

    let pages = (0..).zip(items.chunks(ITEMS_PER_PAGE as usize));
    let writes = stream::iter(pages).map(|(number, items)| {
        let key = keys::batch_items(&batch.id, number);
        let page = ItemPage { items: items.to_vec() };
        async move { objects.write_once(results, &key, &page).await.map(drop) }
    });
    writes.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?;
    objects.write_once(results, &keys::batch(&batch.id), &batch).await?;

    // The marker comes last, because the driver begins as soon as it sees one.
    if !items.is_empty() {
        objects.put(results, &keys::open_batch(&batch.id), Vec::new().into(), "text/plain").await?;
    }
    Ok(batch)
}

/// Lists all batches other than samples, oldest first.
pub async fn list(store: &Store) -> Result<Listing<Batch>, StoreError> {
    let mut listing = read_first::<Batch>(store, keys::BATCHES, usize::MAX).await?;
    listing.records.retain(|batch| !batch.is_sample);
    listing.records.sort_by_key(|batch| batch.started_unix_ms);
    Ok(listing)
}

/// Completes the beginning of an id. It reads no record, so it also finds a damaged batch.
pub async fn find_id(store: &Store, name: &str) -> Result<String, Error> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Error::Invalid(format!("{name:?} is not a batch id, which has hex digits")));
    }

    let prefix = format!("{}{}", keys::BATCHES, name.to_lowercase());
    match store.objects.list_first(&store.results, &prefix, 2).await?.as_slice() {
        [] => Err(Error::missing("batch", name, "vpctl batch list")),
        [object] => Ok(parse_id(&object.key).to_owned()),
        _ => Err(Error::Invalid(format!("several batches begin with {name}: use a longer prefix"))),
    }
}

/// Extracts the id from the key of a [`Batch`], with or without its bucket.
pub fn parse_id(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key).trim_end_matches(".json")
}

pub async fn is_open(store: &Store, id: &str) -> Result<bool, StoreError> {
    Ok(store.objects.find(&store.results, &keys::open_batch(id)).await?.is_some())
}

/// Asks the driver to cancel a batch's jobs, and to begin no more. Returns false if it has ended.
pub async fn cancel(store: &Store, id: &str) -> Result<bool, StoreError> {
    let Store { objects, results, .. } = store;
    let is_open = is_open(store, id).await?;
    if is_open {
        objects.put(results, &keys::batch_cancel(id), Vec::new().into(), "text/plain").await?;
    }
    Ok(is_open)
}

/// Deletes the records of a batch that has ended, so that later ones ignore what it has done.
pub async fn delete(store: &Store, id: &str) -> Result<(), Error> {
    if is_open(store, id).await? {
        let advice = format!("`vpctl batch cancel {id}` ends it");
        return Err(Error::refused(format!("batch {id} still runs"), advice));
    }

    // The record goes last, so that an interrupted deletion can be repeated.
    store.objects.delete_all(&store.results, &keys::batch_state(id)).await?;
    Ok(store.objects.delete(&store.results, &keys::batch(id)).await?)
}

/// Reads a record that a batch cannot do without.
pub async fn require<T: DeserializeOwned>(store: &Store, key: &str) -> Result<T, StoreError> {
    store.objects.read(&store.results, key).await?.ok_or_else(|| explain_missing(store, key))
}

pub fn explain_missing(store: &Store, key: &str) -> StoreError {
    let place = format!("{}/{key}", store.results);
    StoreError::Malformed { place, reason: "a record is missing".to_owned() }
}

pub async fn read_progress(store: &Store, id: &str) -> Result<BatchProgress, StoreError> {
    Ok(store.objects.read(&store.results, &keys::batch_progress(id)).await?.unwrap_or_default())
}

/// Reads the items whose numbers are below `end`.
pub async fn read_items(
    store: &Store,
    batch: &Batch,
    end: u64,
) -> Result<Vec<ListedItem>, StoreError> {
    let reads = stream::iter(0..end.div_ceil(ITEMS_PER_PAGE)).map(|number| async move {
        let key = keys::batch_items(&batch.id, number);
        require::<ItemPage>(store, &key).await.map(|page| page.items)
    });
    let mut items = reads.buffered(CONCURRENT_REQUESTS).try_concat().await?;
    items.truncate(end as usize);
    Ok(items)
}

/// Lists the numbers of the items that have failed.
pub async fn list_failed(store: &Store, batch: &Batch) -> Result<BTreeSet<u64>, StoreError> {
    let prefix = keys::batch_failure(&batch.id, "");
    let objects = store.objects.list(&store.results, &prefix).await?;
    Ok(objects.iter().filter_map(|object| object.key.strip_prefix(&prefix)?.parse().ok()).collect())
}

/// Reads the first `limit` records whose keys begin with `prefix`.
pub async fn read_first<T: DeserializeOwned>(
    store: &Store,
    prefix: &str,
    limit: usize,
) -> Result<Listing<T>, StoreError> {
    let Store { objects, results, .. } = store;
    let listed = objects.list_first(results, prefix, limit).await?;
    let reads = stream::iter(&listed).map(|object| objects.read(results, &object.key));
    Listing::from_reads(reads.buffered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await)
}
