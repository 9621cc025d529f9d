//! The list of a cluster's recipes. It maps each name to a version, and versions never change or
//! disappear, so a job needs to remember only its version.
//!
//! A recipe's version includes those of its functions. So a job or batch also keeps its functions,
//! and replacing a function makes a new version of each recipe that names it.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::recipe::{Function, InvalidRecipe, Kind, RecipeError, RecipeSource};

/// The record `recipes/catalog.json`, which lists the recipes that new jobs can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Catalog {
    /// Each deployment replaces these with the recipes of its release.
    pub shipped: Vec<CatalogEntry>,
    /// Operators have added these. Each overrides a shipped recipe of the same name.
    pub added: Vec<CatalogEntry>,
    /// The current version of each function.
    #[serde(default)]
    #[schemars(skip)]
    pub functions: BTreeMap<String, Function>,
}

/// The current version of a recipe, and what a menu needs to know about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogEntry {
    pub name: String,
    pub summary: String,
    pub has_captions: bool,
    /// The SHA-256 under which the recipe's source is stored.
    pub version: String,
    /// The names of the recipe's functions.
    #[serde(default)]
    #[schemars(skip)]
    pub functions: Vec<String>,
}

impl CatalogEntry {
    /// # Errors
    /// Fails if the recipe is invalid, so that no catalog lists one.
    pub fn from_source(source: &RecipeSource) -> Result<Self, InvalidRecipe> {
        let recipe = source.parse()?;
        let has_captions =
            recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Captions { .. }));
        let version = source.version();
        let functions = source.functions.keys().cloned().collect();
        Ok(Self { name: recipe.name, summary: recipe.summary, has_captions, version, functions })
    }
}

impl Catalog {
    /// Lists the recipes in alphabetical order, without those that are overridden.
    pub fn list(&self) -> Vec<&CatalogEntry> {
        let shipped = self.shipped.iter().filter(|entry| !self.is_added(&entry.name));
        let mut entries: Vec<_> = shipped.chain(&self.added).collect();
        entries.sort_by_key(|entry| &entry.name);
        entries
    }

    /// Finds the recipe that a new job gets under this name.
    ///
    /// # Errors
    /// The error lists the names that exist.
    pub fn find(&self, name: &str) -> Result<&CatalogEntry, RecipeError> {
        let entries = self.list();
        entries.iter().copied().find(|entry| entry.name == name).ok_or_else(|| {
            let names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
            RecipeError::Unknown { name: name.to_owned(), known: names.join(", ") }
        })
    }

    pub fn is_shipped(&self, name: &str) -> bool {
        self.shipped.iter().any(|entry| entry.name == name)
    }

    pub fn is_added(&self, name: &str) -> bool {
        self.added.iter().any(|entry| entry.name == name)
    }

    /// Adds a recipe, in place of an added one with the same name.
    pub fn add(&mut self, entry: CatalogEntry) {
        self.remove(&entry.name);
        self.added.push(entry);
    }

    /// Removes an added recipe. A shipped one with this name then applies again.
    pub fn remove(&mut self, name: &str) {
        self.added.retain(|entry| entry.name != name);
    }

    /// Gives a recipe the current versions of the functions that it names.
    ///
    /// # Errors
    /// The recipe is invalid, or a function is missing or does not define what the recipe uses.
    pub fn pin_functions(&self, source: &RecipeSource) -> Result<RecipeSource, RecipeError> {
        let mut recipe = source.parse()?;
        for name in recipe.function_names() {
            let Some(function) = self.functions.get(&name) else {
                return Err(RecipeError::UnknownFunction(name));
            };
            recipe.bind(&name, function.clone()).map_err(RecipeError::UnfitFunction)?;
        }
        Ok(RecipeSource { functions: recipe.functions, ..source.clone() })
    }

    /// Lists the names of the recipes that name a function.
    pub fn list_recipes_with(&self, function: &str) -> Vec<&str> {
        let mut entries = self.list();
        entries.retain(|entry| entry.functions.iter().any(|name| name == function));
        entries.into_iter().map(|entry| entry.name.as_str()).collect()
    }

    /// # Errors
    /// A recipe still names the function.
    pub fn remove_function(&mut self, name: &str) -> Result<(), RecipeError> {
        let recipes = self.list_recipes_with(name).join(", ");
        if !recipes.is_empty() {
            return Err(RecipeError::FunctionInUse { name: name.to_owned(), recipes });
        }
        self.functions.remove(name);
        Ok(())
    }
}
