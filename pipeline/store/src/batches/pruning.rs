//! Deletes the files that later deliveries have superseded (`docs/using/cdn.md`).

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use vp_aws::s3::{Listed, ObjectStore, StoreError};
use vp_jobs::location::Location;
use vp_media::package::references::{add_hash, can_refer, find_references, strip_hash};

use super::start::require_no_delivery;
use crate::error::Error;
use crate::store::Store;
use crate::transcoder::SHA256_METADATA;

const CONCURRENT_DIRECTORIES: usize = 32;

/// The output of `vpctl batch prune`.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub keys: Vec<String>,
    pub bytes: u64,
    /// These directories were not looked at, because they have changed too recently.
    pub recent_directories: usize,
}

/// The files of one video by their names, without subdirectories.
struct Directory {
    location: Location,
    files: BTreeMap<String, Listed>,
}

/// Deletes the superseded files below `destination`, in the directories that have not changed
/// since `cutoff_unix_ms`. A dry run only lists them.
pub async fn prune(
    store: &Store,
    destination: &Location,
    cutoff_unix_ms: u64,
    is_dry_run: bool,
) -> Result<Pruned, Error> {
    require_no_delivery(store, destination).await?;
    let objects = &store.objects;

    let mut directories = list_directories(objects, destination).await?;
    directories.retain(|directory| directory.files.keys().any(|name| strip_hash(name).is_some()));
    let (recent, settled): (Vec<_>, Vec<_>) = directories.into_iter().partition(|directory| {
        directory.files.values().any(|file| file.modified_unix_ms > cutoff_unix_ms)
    });

    let mut pruned = Pruned { recent_directories: recent.len(), ..Pruned::default() };
    let prunings = stream::iter(&settled).map(|directory| directory.prune(objects, is_dry_run));
    let mut prunings = prunings.buffered(CONCURRENT_DIRECTORIES);
    while let Some(files) = prunings.try_next().await? {
        pruned.bytes += files.iter().map(|file| file.size).sum::<u64>();
        pruned.keys.extend(files.iter().map(|file| file.key.clone()));
    }
    Ok(pruned)
}

async fn list_directories(
    objects: &ObjectStore,
    Location { bucket, prefix }: &Location,
) -> Result<Vec<Directory>, StoreError> {
    let mut by_prefix: BTreeMap<String, BTreeMap<String, Listed>> = BTreeMap::new();
    for file in objects.list(bucket, prefix).await? {
        let (prefix, name) = file.key.split_at(file.key.rfind('/').map_or(0, |slash| slash + 1));
        let name = name.to_owned();
        by_prefix.entry(prefix.to_owned()).or_default().insert(name, file);
    }

    let create = |(prefix, files)| Directory {
        location: Location { bucket: bucket.clone(), prefix },
        files,
    };
    Ok(by_prefix.into_iter().map(create).collect())
}

impl Directory {
    /// Returns the files that it has deleted.
    async fn prune(
        &self,
        objects: &ObjectStore,
        is_dry_run: bool,
    ) -> Result<Vec<&Listed>, StoreError> {
        let mut superseded = self.list_candidates();
        let entry_points = self.names().filter(|name| !superseded.contains(name)).collect();
        self.keep_reachable(objects, entry_points, &mut superseded).await?;

        let mut foreign = Vec::new();
        for name in &superseded {
            if !self.is_from_vp(objects, name).await? {
                foreign.push(*name);
            }
        }
        self.keep_reachable(objects, foreign, &mut superseded).await?;

        // The first listing can be minutes old, and a delivery may have begun since.
        if superseded.is_empty() || self.has_changed(objects).await? {
            return Ok(Vec::new());
        }

        let files: Vec<&Listed> = superseded.iter().map(|name| &self.files[*name]).collect();
        if !is_dry_run {
            let keys: Vec<String> = files.iter().map(|file| file.key.clone()).collect();
            objects.delete_many(&self.location.bucket, &keys).await?;
        }
        Ok(files)
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    /// Lists the files with a hash, and their predecessors from before names had hashes.
    fn list_candidates(&self) -> BTreeSet<&str> {
        let mut candidates = BTreeSet::new();
        for (name, file) in &self.files {
            let Some(plain_name) = strip_hash(name) else { continue };
            candidates.insert(name.as_str());
            if let Some((plain_name, plain_file)) = self.files.get_key_value(&plain_name)
                && plain_file.modified_unix_ms <= file.modified_unix_ms
            {
                candidates.insert(plain_name.as_str());
            }
        }
        candidates
    }

    /// Takes these files out of `superseded`, and all that a player can reach from them.
    async fn keep_reachable<'a>(
        &'a self,
        objects: &ObjectStore,
        mut pending: Vec<&'a str>,
        superseded: &mut BTreeSet<&'a str>,
    ) -> Result<(), StoreError> {
        while let Some(name) = pending.pop() {
            superseded.remove(name);
            if !can_refer(name) {
                continue;
            }

            let file = objects.find(&self.location.bucket, &self.location.key(name)).await?;
            let Some((body, _etag)) = file else { continue };
            let text = String::from_utf8_lossy(&body);
            for reference in find_references(name, &text) {
                pending.extend(superseded.take(reference));
            }
        }
        Ok(())
    }

    /// Whether vp has delivered the file, and has put any hash into its name.
    async fn is_from_vp(&self, objects: &ObjectStore, name: &str) -> Result<bool, StoreError> {
        let head = match objects.head(&self.location.bucket, &self.location.key(name)).await {
            Err(StoreError::NotFound { .. }) => return Ok(false),
            head => head?,
        };
        let Some(sha256) = head.metadata.get(SHA256_METADATA) else { return Ok(false) };
        Ok(strip_hash(name).is_none_or(|plain_name| add_hash(&plain_name, sha256) == name))
    }

    async fn has_changed(&self, objects: &ObjectStore) -> Result<bool, StoreError> {
        let directories = list_directories(objects, &self.location).await?;
        let current = directories.iter().find(|directory| directory.location == self.location);
        Ok(current.is_none_or(|directory| directory.files != self.files))
    }
}
