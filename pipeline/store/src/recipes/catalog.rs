//! The list of a cluster's recipes. It maps each name to a version, and versions never change or
//! disappear, so a job needs to remember only its version.
//!
//! A recipe's version includes those of its functions. So a job or batch also keeps its functions,
//! and replacing a function makes a new version of each recipe that names it.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_jobs::recipe::{Function, InvalidRecipe, Kind, Recipe, RecipeError, RecipeSource};
use vp_media::live::adapt_recipe;

use crate::error::Error;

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
    /// The earlier versions of each function, which retries may run until it is removed.
    #[serde(default)]
    #[schemars(skip)]
    pub replaced_functions: BTreeMap<String, Vec<Function>>,
}

/// The current version of a recipe, and what a menu needs to know about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogEntry {
    pub name: String,
    pub summary: String,
    pub has_captions: bool,
    /// Why a stream cannot name the recipe, if that is so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_refusal: Option<String>,
    /// The SHA-256 under which the recipe's source is stored.
    pub version: String,
    /// The names of the recipe's functions.
    #[serde(default)]
    #[schemars(skip)]
    pub functions: Vec<String>,
}

/// What adding a recipe or a function does to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    Added,
    Replaced,
    Unchanged,
}

impl fmt::Display for Change {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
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
        let live_refusal = adapt_recipe(recipe.clone()).err();

        let Recipe { name, summary, .. } = recipe;
        Ok(Self { name, summary, has_captions, live_refusal, version, functions })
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

    /// Says what adding a recipe would do, or refuses to replace another one.
    pub fn check_recipe(&self, source: &RecipeSource, may_replace: bool) -> Result<Change, Error> {
        let name = &source.name;
        let Ok(current) = self.find(name) else { return Ok(Change::Added) };
        // Even an exact copy of a shipped recipe is a change, because upgrades no longer renew it.
        if current.version == source.version() && self.is_added(name) {
            return Ok(Change::Unchanged);
        }
        if !may_replace {
            let problem = format!("there already is a recipe {name}");
            return Err(Error::refused(problem, "rename the file, or add --replace"));
        }
        Ok(Change::Replaced)
    }

    /// Says what adding a function would do, or refuses to replace another one.
    pub fn check_function(
        &self,
        name: &str,
        function: &Function,
        may_replace: bool,
    ) -> Result<Change, Error> {
        match self.functions.get(name) {
            None => Ok(Change::Added),
            Some(current) if current == function => Ok(Change::Unchanged),
            Some(_) if may_replace => Ok(Change::Replaced),
            Some(_) => {
                let problem = format!("there already is a function {name}");
                Err(Error::refused(problem, "add --replace, or choose another --name"))
            }
        }
    }

    /// Adds a recipe, in place of an added one with the same name.
    pub fn add(&mut self, entry: CatalogEntry) {
        self.added.retain(|added| added.name != entry.name);
        self.added.push(entry);
    }

    /// Removes an added recipe, and returns whether a shipped one with this name applies again.
    pub fn remove(&mut self, name: &str) -> Result<bool, Error> {
        if self.find(name).is_err() {
            return Err(Error::missing("recipe", name, "vpctl recipes list"));
        }
        if !self.is_added(name) {
            return Err(Error::refused(
                format!("recipe {name} is shipped with vp, so it cannot be removed"),
                format!("`vpctl recipes add {name}.yaml --replace` overrides it"),
            ));
        }
        self.added.retain(|entry| entry.name != name);
        Ok(self.is_shipped(name))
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

    pub fn set_function(&mut self, name: &str, function: &Function) {
        let old = self.functions.insert(name.to_owned(), function.clone());
        let replaced = self.replaced_functions.entry(name.to_owned()).or_default();
        replaced.extend(old.filter(|old| old != function));
    }

    /// Whether a new job may run this version of a function.
    pub fn allows_function(&self, name: &str, version: &Function) -> bool {
        self.functions.get(name) == Some(version)
            || self.replaced_functions.get(name).is_some_and(|old| old.contains(version))
    }

    /// Lists the names of the recipes that name a function.
    pub fn list_recipes_with(&self, function: &str) -> Vec<String> {
        let mut entries = self.list();
        entries.retain(|entry| entry.functions.iter().any(|name| name == function));
        entries.into_iter().map(|entry| entry.name.clone()).collect()
    }

    /// # Errors
    /// There is no such function, or a recipe still names it.
    pub fn remove_function(&mut self, name: &str) -> Result<(), Error> {
        let recipes = self.list_recipes_with(name).join(", ");
        if !recipes.is_empty() {
            let problem = format!("these recipes name the function {name}: {recipes}");
            return Err(Error::refused(problem, "first remove or replace them"));
        }
        self.replaced_functions.remove(name);
        let removed = self.functions.remove(name);
        removed.map(drop).ok_or_else(|| Error::missing("function", name, "vpctl functions list"))
    }
}

#[cfg(test)]
mod tests {
    use vp_media::model::function::Interface;

    use super::*;

    #[test]
    fn a_replaced_function_may_still_run_but_a_removed_one_may_not() {
        let versions = ["first", "second", "corrected"].map(|code| Function {
            code_sha256: code.into(),
            packages_sha256: String::new(),
            interface: Interface::default(),
        });
        let list_allowed = |catalog: &Catalog| {
            versions.each_ref().map(|version| catalog.allows_function("blur", version))
        };

        let mut catalog = Catalog::default();
        catalog.set_function("blur", &versions[0]);
        catalog.set_function("blur", &versions[1]);
        assert_eq!(list_allowed(&catalog), [true, true, false]);

        catalog.remove_function("blur").unwrap();
        assert_eq!(list_allowed(&catalog), [false, false, false]);
        catalog.set_function("blur", &versions[2]);
        assert_eq!(list_allowed(&catalog), [false, false, true]);
    }
}
