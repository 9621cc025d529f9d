//! Writes recipes and their catalog to the cluster bucket, for deployments and for `vpctl`.

use futures::future::try_join_all;
use serde_json::json;
use vp_aws::s3::ObjectStore;
use vp_jobs::catalog::{Catalog, CatalogEntry};
use vp_jobs::keys;
use vp_jobs::recipe::{Function, RecipeError, RecipeSource};

use crate::deployment::Deployment;
use crate::error::DeployError;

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
        self.update_catalog(async |catalog| {
            catalog.shipped.clone_from(&entries);
            Ok(())
        })
        .await
    }

    /// Makes a recipe the current one of its name, with the current versions of its functions.
    ///
    /// # Errors
    /// Fails as [`Self::ship`] and [`Catalog::pin_functions`] do.
    pub async fn add(&self, source: &RecipeSource) -> Result<(), DeployError> {
        self.update_catalog(async |catalog| self.pin_and_add(catalog, source).await).await
    }

    /// Takes an added recipe out of the catalog. Its versions stay, because jobs may need them.
    ///
    /// # Errors
    /// The catalog is damaged, or the bucket cannot be written.
    pub async fn remove(&self, name: &str) -> Result<(), DeployError> {
        self.update_catalog(async |catalog| {
            catalog.remove(name);
            Ok(())
        })
        .await
    }

    /// Makes a function the current one of its name, in one step for all recipes that name it.
    ///
    /// # Errors
    /// Fails as [`Self::add`] does for one of those recipes.
    pub async fn add_function(&self, name: &str, function: &Function) -> Result<(), DeployError> {
        self.update_catalog(async |catalog| {
            catalog.functions.insert(name.to_owned(), function.clone());
            let recipes = catalog.list_recipes_with(name);
            let sources =
                try_join_all(recipes.iter().map(|recipe| self.read_source(catalog, recipe)))
                    .await?;
            for source in &sources {
                self.pin_and_add(catalog, source).await?;
            }
            Ok(())
        })
        .await
    }

    /// Takes a function out of the catalog. Its archives stay, because jobs may need them.
    ///
    /// # Errors
    /// A recipe names the function, the catalog is damaged, or the bucket cannot be written.
    pub async fn remove_function(&self, name: &str) -> Result<(), DeployError> {
        self.update_catalog(async |catalog| Ok(catalog.remove_function(name)?)).await
    }

    async fn read_source(
        &self,
        catalog: &Catalog,
        name: &str,
    ) -> Result<RecipeSource, DeployError> {
        let version = catalog.find(name)?.version.clone();
        let source = self.store.read(self.bucket, &keys::recipe(&version)).await?;
        Ok(source.ok_or_else(|| RecipeError::UnknownVersion { name: name.to_owned(), version })?)
    }

    async fn pin_and_add(
        &self,
        catalog: &mut Catalog,
        source: &RecipeSource,
    ) -> Result<(), DeployError> {
        let pinned = catalog.pin_functions(source)?;
        catalog.add(self.store_version(&pinned).await?);
        Ok(())
    }

    async fn store_version(&self, source: &RecipeSource) -> Result<CatalogEntry, DeployError> {
        let entry = CatalogEntry::from_source(source)
            .map_err(|error| DeployError::unusable("recipe", &error))?;
        self.store.write_once(self.bucket, &keys::recipe(&entry.version), source).await?;
        Ok(entry)
    }

    /// Repeats `change` if somebody else has written the catalog in the meantime.
    async fn update_catalog(
        &self,
        change: impl AsyncFn(&mut Catalog) -> Result<(), DeployError>,
    ) -> Result<(), DeployError> {
        let key = keys::RECIPE_CATALOG;
        let damaged = |error| DeployError::unusable(format!("s3://{}/{key}", self.bucket), &error);
        loop {
            let (old_json, etag) = self.store.find(self.bucket, key).await?.unzip();
            let mut catalog = match old_json {
                Some(json) => serde_json::from_slice(&json).map_err(damaged)?,
                None => Catalog::default(),
            };
            change(&mut catalog).await?;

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
