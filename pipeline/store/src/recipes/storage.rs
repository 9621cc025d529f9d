//! Reads and writes the catalog and the versions of recipes.

use futures::future::try_join_all;
use vp_aws::s3::StoreError;
use vp_jobs::hash;
use vp_jobs::keys::{self, RECIPE_CATALOG};
use vp_jobs::recipe::{Function, Recipe, RecipeError, RecipeSource};
use vp_jobs::records::Submitted;
use vp_media::live;

use super::catalog::{Catalog, CatalogEntry, Change};
use crate::error::Error;
use crate::listing::Damaged;
use crate::store::ClusterStore;
use crate::update::{Stored, update};

const CATALOG_REPAIR: &str = "restore it, or run `vpctl recipes delete-damaged`";

impl ClusterStore {
    pub async fn read_catalog(&self) -> Result<Catalog, Error> {
        let stored = match self.read(RECIPE_CATALOG).await {
            Err(StoreError::Malformed { place, reason }) => Err(Damaged { place, reason }),
            read => Ok(read?),
        };
        self.require_catalog(stored)
    }

    /// Finds the recipe that a new job gets under this name.
    pub async fn find_current(&self, name: &str) -> Result<CatalogEntry, Error> {
        Ok(self.read_catalog().await?.find(name)?.clone())
    }

    /// Parses a version of a recipe, or else the current one.
    ///
    /// # Errors
    /// After an [`Error::Recipe`] a job must fail. After other errors it can be tried again.
    pub async fn load(&self, name: &str, version: Option<&str>) -> Result<Recipe, Error> {
        let version = match version {
            Some(version) => version,
            None => &self.find_current(name).await?.version,
        };
        Ok(self.read_recipe_source(name, version).await?.parse().map_err(RecipeError::Invalid)?)
    }

    /// Like [`Self::load`], but refuses a removed function unless a batch has begun with it.
    pub async fn load_for_job(&self, job: &Submitted) -> Result<Recipe, Error> {
        if job.recipe == live::RECIPE && job.input.broadcast().is_some() {
            return Ok(live::recipe());
        }
        let recipe = self.load(&job.recipe, job.recipe_version.as_deref()).await?;
        // The current version of a recipe has only current functions.
        let may_be_outdated = job.recipe_version.is_some() && job.input.batch_item().is_none();
        if may_be_outdated && !recipe.functions.is_empty() {
            let catalog = self.read_catalog().await?;
            for (name, version) in &recipe.functions {
                if !catalog.allows_function(name, version) {
                    return Err(RecipeError::RemovedFunction(name.clone()).into());
                }
            }
        }
        Ok(recipe)
    }

    /// `version` may be any text, because it can come from an uploader.
    pub async fn read_recipe_source(
        &self,
        name: &str,
        version: &str,
    ) -> Result<RecipeSource, Error> {
        let unknown = RecipeError::UnknownVersion { name: name.into(), version: version.into() };
        if !hash::is_hash(version) {
            return Err(unknown.into());
        }

        let key = keys::recipe(version);
        let source = match self.read(&key).await {
            // `ingest` may not list this bucket, so S3 reports a missing key as 403.
            Err(error @ StoreError::Denied { .. }) if error.is_lasting_refusal() => None,
            Err(StoreError::Malformed { .. }) => {
                return Err(RecipeError::Damaged { name: name.into(), key }.into());
            }
            source => source?,
        };
        Ok(source.filter(|source: &RecipeSource| source.name == name).ok_or(unknown)?)
    }

    /// Replaces the shipped recipes, and keeps those that operators have added. A damaged catalog
    /// is returned and left as it is, because the operator may be able to rescue those.
    pub async fn ship_recipes(&self, sources: &[RecipeSource]) -> Result<Option<Damaged>, Error> {
        let entries = try_join_all(sources.iter().map(|source| self.store_version(source))).await?;
        let replace_shipped = async |stored: Stored<Catalog>| match stored {
            Ok(old) => {
                let catalog = Catalog { shipped: entries.clone(), ..old.unwrap_or_default() };
                Ok((Some(catalog), None))
            }
            Err(Damaged { place, reason }) => {
                Ok((None, Some(Damaged { place, reason: format!("{reason}; {CATALOG_REPAIR}") })))
            }
        };
        update(&self.objects, &self.bucket, RECIPE_CATALOG, replace_shipped).await
    }

    /// Makes a recipe the current one of its name, with the current versions of its functions.
    /// Returns its version, and what has changed.
    pub async fn add_recipe(
        &self,
        source: &RecipeSource,
        may_replace: bool,
    ) -> Result<(String, Change), Error> {
        self.update_catalog(async |catalog| {
            let pinned =
                catalog.pin_functions(source).map_err(|error| Error::Invalid(error.to_string()))?;
            let change = catalog.check_recipe(&pinned, may_replace)?;
            catalog.add(self.store_version(&pinned).await?);
            Ok((pinned.version(), change))
        })
        .await
    }

    /// Applies [`Catalog::remove`]. The recipe's versions stay, because jobs may need them.
    pub async fn remove_recipe(&self, name: &str) -> Result<bool, Error> {
        self.update_catalog(async |catalog| catalog.remove(name)).await
    }

    /// Makes a function the current one of its name, in one step for all recipes that name it.
    pub(super) async fn set_function(
        &self,
        name: &str,
        function: &Function,
        may_replace: bool,
    ) -> Result<Change, Error> {
        self.update_catalog(async |catalog| {
            let change = catalog.check_function(name, function, may_replace)?;
            catalog.set_function(name, function);
            for recipe in catalog.list_recipes_with(name) {
                let source =
                    self.read_recipe_source(&recipe, &catalog.find(&recipe)?.version).await?;
                let pinned = catalog.pin_functions(&source)?;
                catalog.add(self.store_version(&pinned).await?);
            }
            Ok(change)
        })
        .await
    }

    /// Applies [`Catalog::remove_function`]. The archives stay, because jobs may need them.
    pub async fn remove_function(&self, name: &str) -> Result<(), Error> {
        self.update_catalog(async |catalog| catalog.remove_function(name)).await
    }

    /// Empties the catalog only if it is damaged, and returns whether it was. An empty one counts
    /// as missing. Unlike a deletion, the conditional write cannot undo somebody's repair.
    pub async fn delete_damaged_catalog(&self) -> Result<bool, StoreError> {
        let empty_if_damaged = async |stored: Stored<Catalog>| {
            let is_damaged = stored.is_err();
            Ok((is_damaged.then(Catalog::default), is_damaged))
        };
        update(&self.objects, &self.bucket, RECIPE_CATALOG, empty_if_damaged).await
    }

    /// The key is a hash of the content, so overwriting a version can only repair it.
    async fn store_version(&self, source: &RecipeSource) -> Result<CatalogEntry, Error> {
        let entry = CatalogEntry::from_source(source).map_err(RecipeError::Invalid)?;
        self.write(&keys::recipe(&entry.version), source).await?;
        Ok(entry)
    }

    async fn update_catalog<T>(
        &self,
        change: impl AsyncFn(&mut Catalog) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let apply = async |stored: Stored<Catalog>| {
            let mut catalog = self.require_catalog(stored)?;
            let outcome = change(&mut catalog).await?;
            Ok((Some(catalog), outcome))
        };
        update(&self.objects, &self.bucket, RECIPE_CATALOG, apply).await
    }

    /// Only a deployment may begin a catalog, because this might be the wrong bucket.
    fn require_catalog(&self, stored: Stored<Catalog>) -> Result<Catalog, Error> {
        match stored {
            Ok(Some(catalog)) if catalog != Catalog::default() => Ok(catalog),
            Ok(_) => Err(Error::refused(
                format!("the bucket {} has no recipes", self.bucket),
                "`vpctl cloud up` or `vpctl dev up` stores the shipped ones",
            )),
            Err(damage) => {
                Err(RecipeError::DamagedCatalog(format!("{damage}; {CATALOG_REPAIR}")).into())
            }
        }
    }
}
