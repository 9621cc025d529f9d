//! The archives that give the workers Python packages and files.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use vp_aws::s3::StoreError;
use vp_jobs::keys;
use vp_jobs::recipe::compute_function_version;
use vp_transcode::archives::{PYTHON_VERSION, PackedFunction};

use super::catalog::Change;
use super::outdated::write_note;
use crate::error::Error;
use crate::store::{ClusterStore, Store};

/// Receives what an archive contains, how many of its bytes are sent, and its size.
pub type UploadProgress<'a> = &'a (dyn Fn(&str, u64, u64) + Sync);

#[derive(Debug, Serialize)]
pub struct AddedFunction {
    pub name: String,
    pub version: String,
    pub outcome: Change,
    pub files_bytes: u64,
    pub packages_bytes: u64,
    /// The names of the recipes that now use this version.
    pub recipes: Vec<String>,
}

/// Uploads a function, and makes it the current one of its name.
pub async fn add_function(
    store: &Store,
    name: &str,
    packed: &PackedFunction,
    may_replace: bool,
    progress: UploadProgress<'_>,
) -> Result<AddedFunction, Error> {
    let function = &packed.function;
    let recipes = ClusterStore::open(store)?;
    let catalog = recipes.read_catalog().await?;
    catalog.check_function(name, function, may_replace)?;

    // The archives come first, so that no job can get a version whose files are missing.
    let key = keys::function_archive(&function.packages_sha256);
    let packages_bytes = upload(store, &packed.packages, &key, "packages", progress).await?;
    write_note(store, &key, PYTHON_VERSION).await?;
    let key = keys::function_archive(&function.code_sha256);
    let files_bytes = upload(store, &packed.code, &key, "files", progress).await?;

    Ok(AddedFunction {
        name: name.to_owned(),
        version: compute_function_version(function),
        outcome: recipes.set_function(name, function, may_replace).await?,
        files_bytes,
        packages_bytes,
        recipes: catalog.list_recipes_with(name),
    })
}

/// Uploads an archive unless S3 has all of it, and returns its size. `key` must contain its hash.
pub(super) async fn upload(
    store: &Store,
    path: &Path,
    key: &str,
    label: &str,
    progress: UploadProgress<'_>,
) -> Result<u64, StoreError> {
    let Store { objects, results, .. } = store;
    let bytes = path.metadata().map_err(|error| StoreError::file(path, error))?.len();
    match objects.head(results, key).await {
        Ok(head) if head.size == bytes => return Ok(bytes),
        Ok(_) | Err(StoreError::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }

    let content_type = "application/octet-stream";
    let mut report = |sent| progress(label, sent, bytes);
    objects.upload_file(results, key, path, content_type, &BTreeMap::new(), &mut report).await?;
    Ok(bytes)
}
