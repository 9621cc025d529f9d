//! Writes recipes to the cluster bucket, for deployments and for `vpctl recipes`.

use futures::future::try_join_all;
use serde_json::json;
use vp_cloud::s3::ObjectStore;
use vp_jobs::catalog::{Catalog, CatalogEntry};
use vp_jobs::keys;
use vp_jobs::recipe::RecipeSource;

use crate::{DeployError, Deployment};

/// The recipes of one cluster.
#[derive(Debug, Clone, Copy)]
pub struct RecipeStore<'a> {
    pub store: &'a ObjectStore,
    /// The cluster bucket.
    pub bucket: &'a str,
}

impl RecipeStore<'_> {
    /// Replaces the shipped recipes, and keeps those that operators have added.
    ///
    /// # Errors
    /// A recipe is invalid, the catalog is damaged, or the bucket cannot be written.
    pub async fn ship(&self, sources: &[RecipeSource]) -> Result<(), DeployError> {
        let entries = try_join_all(sources.iter().map(|source| self.store_version(source))).await?;
        self.update_catalog(|catalog| catalog.shipped.clone_from(&entries)).await
    }

    /// Makes a recipe the current one of its name.
    ///
    /// # Errors
    /// Fails as [`Self::ship`] does.
    pub async fn add(&self, source: &RecipeSource) -> Result<(), DeployError> {
        let entry = self.store_version(source).await?;
        self.update_catalog(|catalog| catalog.add(entry.clone())).await
    }

    /// Takes an added recipe out of the catalog. Its versions stay, because jobs may need them.
    ///
    /// # Errors
    /// The catalog is damaged, or the bucket cannot be written.
    pub async fn remove(&self, name: &str) -> Result<(), DeployError> {
        self.update_catalog(|catalog| catalog.remove(name)).await
    }

    async fn store_version(&self, source: &RecipeSource) -> Result<CatalogEntry, DeployError> {
        let entry = CatalogEntry::from_source(source)
            .map_err(|error| DeployError::unusable("recipe", &error))?;
        self.store.write_once(self.bucket, &keys::recipe(&entry.version), source).await?;
        Ok(entry)
    }

    /// Repeats `change` if somebody else has written the catalog in the meantime.
    async fn update_catalog(&self, change: impl Fn(&mut Catalog)) -> Result<(), DeployError> {
        let key = keys::RECIPE_CATALOG;
        let damaged = |error| DeployError::unusable(format!("s3://{}/{key}", self.bucket), &error);
        loop {
            let (old_json, etag) = self.store.find(self.bucket, key).await?.unzip();
            let mut catalog = match old_json {
                Some(json) => serde_json::from_slice(&json).map_err(damaged)?,
                None => Catalog::default(),
            };
            change(&mut catalog);

            let new_json = json!(catalog).to_string();
            if self.store.put_if(self.bucket, key, etag.as_deref(), new_json.into()).await? {
                return Ok(());
            }
        }
    }
}

impl Deployment {
    /// Gives the cluster the recipes of a release.
    ///
    /// # Errors
    /// Fails as [`RecipeStore::ship`] does.
    pub async fn ship_recipes(&self, sources: &[RecipeSource]) -> Result<(), DeployError> {
        let bucket = self.names.buckets().cluster;
        RecipeStore { store: &self.store, bucket: &bucket }.ship(sources).await
    }
}
