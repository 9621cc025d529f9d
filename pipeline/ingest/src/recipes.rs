//! Fetches a job's recipe from the cluster bucket.

use anyhow::Context;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_jobs::catalog::Catalog;
use vp_jobs::recipe::{RecipeError, RecipeSource};
use vp_jobs::records::Submitted;
use vp_jobs::{Recipe, hash, keys};

/// Fetches the version that the job was submitted with, or the current one if it names none.
///
/// # Errors
/// After a [`RecipeError`] the job must fail. After other errors the caller can try again.
pub async fn fetch(
    store: &ObjectStore,
    bucket: &str,
    submitted: &Submitted,
) -> anyhow::Result<Recipe> {
    let name = &submitted.recipe;
    let version = if let Some(version) = &submitted.recipe_version {
        version.clone()
    } else {
        let catalog = store.read::<Catalog>(bucket, keys::RECIPE_CATALOG).await?;
        catalog.context("the cluster has no recipes")?.find(name)?.version.clone()
    };

    let source = find_source(store, bucket, &version).await?;
    let Some(source) = source.filter(|source| source.name == *name) else {
        return Err(RecipeError::UnknownVersion { name: name.clone(), version }.into());
    };
    Ok(source.parse().map_err(RecipeError::Invalid)?)
}

/// `version` may be any text, because it comes from the uploader.
async fn find_source(
    store: &ObjectStore,
    bucket: &str,
    version: &str,
) -> Result<Option<RecipeSource>, StoreError> {
    if !hash::is_hash(version) {
        return Ok(None);
    }
    match store.read(bucket, &keys::recipe(version)).await {
        // `ingest` may not list the bucket with the accounts, so S3 reports a missing key as 403.
        Err(error @ StoreError::Denied { .. }) if error.is_lasting_refusal() => Ok(None),
        result => result,
    }
}
