//! Reads and writes the records of batches (docs/reference/storage.md).

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::keys;

use super::records::{
    Batch, BatchProgress, Cause, ITEMS_PER_PAGE, ItemPage, ListedItem, Omitted, SubtitleUse,
};
use crate::error::Error;
use crate::listing::Listing;
use crate::store::Store;

pub const CONCURRENT_REQUESTS: usize = 32;
const ID_BYTES: usize = 6;

/// Starts a batch of these items, and returns `draft` with its id, counts and time filled in.
pub async fn create(
    store: &Store,
    draft: Batch,
    items: &[ListedItem],
    omitted: &[Omitted],
) -> Result<Batch, StoreError> {
    let Store { objects, results, .. } = store;
    let skipped = count_skipped(omitted);
    let batch = Batch {
        id: hex::encode(&uuid::Uuid::new_v4().as_bytes()[..ID_BYTES]),
        item_count: items.len() as u64,
        bytes: items.iter().map(|item| item.size).sum(),
        skipped,
        skipped_warned: omitted.iter().filter(|object| !object.warnings.is_empty()).count() as u64,
        ignored: omitted.len() as u64 - skipped,
        subtitles: count_subtitles(omitted),
        unmatched_subtitles: count_unmatched_subtitles(omitted),
        started_unix_ms: unix_ms(),
        ..draft
    };

    let page_size = ITEMS_PER_PAGE as usize;
    let item_pages = items.chunks(page_size).map(|items| ItemPage { items: items.to_vec() });
    write_pages(store, item_pages, |page| keys::batch_items(&batch.id, page)).await?;
    write_pages(store, omitted.chunks(page_size), |page| keys::batch_omitted(&batch.id, page))
        .await?;
    objects.write_once(results, &keys::batch(&batch.id), &batch).await?;

    // The marker comes last, because the driver begins as soon as it sees one.
    if !items.is_empty() {
        objects.put(results, &keys::open_batch(&batch.id), Vec::new().into(), "text/plain").await?;
    }
    Ok(batch)
}

pub fn count_skipped(omitted: &[Omitted]) -> u64 {
    omitted.iter().filter(|object| object.cause == Cause::Delivered).count() as u64
}

pub fn count_subtitles(omitted: &[Omitted]) -> u64 {
    let is_used = |object: &&Omitted| matches!(object.subtitles, Some(SubtitleUse::PartOf(_)));
    omitted.iter().filter(is_used).count() as u64
}

pub fn count_unmatched_subtitles(omitted: &[Omitted]) -> u64 {
    omitted.iter().filter(|object| object.subtitles == Some(SubtitleUse::Unmatched)).count() as u64
}

async fn write_pages(
    store: &Store,
    pages: impl Iterator<Item: Serialize>,
    name_page: impl Fn(u64) -> String,
) -> Result<(), StoreError> {
    let writes = stream::iter((0..).zip(pages)).map(|(number, page)| {
        let key = name_page(number);
        async move { store.objects.write_once(&store.results, &key, &page).await.map(drop) }
    });
    writes.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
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

/// Reads the first `count` of the objects that are no items, except for those of damaged pages.
pub async fn read_omitted(
    store: &Store,
    batch: &Batch,
    count: u64,
) -> Result<Listing<Omitted>, StoreError> {
    let reads = stream::iter(0..count.div_ceil(ITEMS_PER_PAGE)).map(|number| async move {
        require::<Vec<Omitted>>(store, &keys::batch_omitted(&batch.id, number)).await.map(Some)
    });
    let pages = Listing::from_reads(reads.buffered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await)?;
    let records = pages.records.into_iter().flatten().take(count as usize).collect();
    Ok(Listing { records, damaged: pages.damaged })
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
