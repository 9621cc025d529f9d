//! Reads and writes the records of batches (docs/reference/storage.md).

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::batch::{Batch, BatchProgress, ITEMS_PER_PAGE, ItemFailure, ItemPage, ListedItem};
use vp_jobs::keys;
use vp_store::Store;

use super::CONCURRENT_REQUESTS;
use crate::failure::Failure;
use crate::terminal::Screen;

const ID_BYTES: usize = 6;

/// Starts a batch of these items, and returns `draft` with its id, size and time filled in.
pub async fn create(store: &Store, draft: Batch, items: &[ListedItem]) -> Result<Batch, Failure> {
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

pub struct Listing {
    /// All batches other than samples, oldest first.
    pub batches: Vec<Batch>,
    pub damaged_keys: Vec<String>,
}

impl Listing {
    pub fn warn_of_damage(&self, store: &Store, screen: &Screen) {
        for key in &self.damaged_keys {
            screen.note(&format!(
                "s3://{}/{key} is damaged, so vp ignores what that batch has done: restore or \
                 delete the record",
                store.results
            ));
        }
    }
}

pub async fn list(store: &Store) -> Result<Listing, Failure> {
    let Store { objects, results, .. } = store;
    let listed = objects.list(results, keys::BATCHES).await?;
    let reads = stream::iter(&listed).map(|object| objects.read::<Batch>(results, &object.key));
    let records: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).collect().await;

    let mut batches = Vec::new();
    let mut damaged_keys = Vec::new();
    for (object, record) in listed.into_iter().zip(records) {
        match record {
            Err(StoreError::Malformed { .. }) => damaged_keys.push(object.key),
            record => batches.extend(record?),
        }
    }
    batches.retain(|batch| !batch.is_sample);
    batches.sort_by_key(|batch| batch.started_unix_ms);
    Ok(Listing { batches, damaged_keys })
}

/// Reads the batch whose id begins with `name`.
pub async fn find_by_prefix(store: &Store, name: &str) -> Result<Batch, Failure> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Failure::Usage(format!("{name:?} is not a batch id, which has hex digits")));
    }

    let prefix = format!("{}{}", keys::BATCHES, name.to_lowercase());
    let mut batches = read_first(store, &prefix, 2).await?;
    if batches.len() > 1 {
        let problem = format!("several batches begin with {name}: use a longer prefix");
        return Err(Failure::Usage(problem));
    }
    batches.pop().ok_or_else(|| Failure::missing("batch", name, "vpctl batch list"))
}

pub async fn read_progress(store: &Store, batch: &Batch) -> Result<BatchProgress, Failure> {
    Ok(fetch(store, keys::batch_progress(&batch.id)).await?.unwrap_or_default())
}

/// Reads the items whose numbers are below `end`.
pub async fn read_items(
    store: &Store,
    batch: &Batch,
    end: u64,
) -> Result<Vec<ListedItem>, Failure> {
    let reads = stream::iter(0..end.div_ceil(ITEMS_PER_PAGE)).map(|number| async move {
        let key = keys::batch_items(&batch.id, number);
        let page = fetch::<ItemPage>(store, key.clone()).await?;
        page.map(|page| page.items).ok_or_else(|| Failure::malformed(key, "it is missing"))
    });
    let mut items = reads.buffered(CONCURRENT_REQUESTS).try_concat().await?;
    items.truncate(end as usize);
    Ok(items)
}

/// Reads the first `limit` failures, in the order of their items.
pub async fn read_failures(
    store: &Store,
    batch: &Batch,
    limit: usize,
) -> Result<Vec<ItemFailure>, Failure> {
    read_first(store, &keys::batch_failure(&batch.id, ""), limit).await
}

/// Lists the numbers of the items that have failed.
pub async fn list_failed(store: &Store, batch: &Batch) -> Result<BTreeSet<u64>, Failure> {
    let prefix = keys::batch_failure(&batch.id, "");
    let objects = store.objects.list(&store.results, &prefix).await?;
    Ok(objects.iter().filter_map(|object| object.key.strip_prefix(&prefix)?.parse().ok()).collect())
}

/// Reads the first `limit` records whose keys begin with `prefix`.
async fn read_first<T: DeserializeOwned>(
    store: &Store,
    prefix: &str,
    limit: usize,
) -> Result<Vec<T>, Failure> {
    let objects = store.objects.list_first(&store.results, prefix, limit).await?;
    let reads = stream::iter(objects).map(|object| fetch::<T>(store, object.key));
    let records: Vec<Option<T>> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    Ok(records.into_iter().flatten().collect())
}

pub async fn fetch<T: serde::de::DeserializeOwned>(
    store: &Store,
    key: String,
) -> Result<Option<T>, Failure> {
    Ok(store.objects.read(&store.results, &key).await?)
}
