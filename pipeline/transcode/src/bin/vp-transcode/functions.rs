//! Combines the values of `--function` and `--recipe` into the recipe that runs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use vp_jobs::Recipe;
use vp_jobs::records::DEFAULT_RECIPE;
use vp_media::model::function::Interface;
use vp_transcode::archives::{PackError, PackedFunction, pack_function};
use vp_transcode::function::derive_name;

use crate::error::Error;
use crate::recipes;

/// The key is the function's name, which is that of its directory.
pub type Functions = BTreeMap<String, PackedFunction>;

pub async fn pack(directories: &[PathBuf]) -> Result<Functions, Error> {
    let mut functions = Functions::new();
    for directory in directories {
        let name = derive_name(directory).map_err(|error| {
            Error::Usage(format!("cannot read {}: {error}", directory.display()))
        })?;
        let packed = pack_function(directory).await.map_err(|error| match error {
            PackError::Invalid(error) => Error::usage(error),
            error => Error::Failed(error.to_string()),
        })?;
        if functions.insert(name.clone(), packed).is_some() {
            return Err(Error::Usage(format!("two functions are named {name}; rename one")));
        }
    }
    Ok(functions)
}

/// Loads a recipe, adds the functions that it does not name, and binds all of them.
pub fn build_recipe(name_or_path: Option<&str>, functions: &Functions) -> Result<Recipe, Error> {
    let mut recipe = match name_or_path {
        Some(name_or_path) => recipes::load(name_or_path)?,
        None => choose_default_recipe(functions)?,
    };

    let named = recipe.function_names();
    if let Some(name) = named.iter().find(|name| !functions.contains_key(*name)) {
        let advice = format!("add --function with its directory, which must be named {name}");
        return Err(Error::Usage(format!("the recipe needs the function {name}; {advice}")));
    }
    for (name, packed) in functions {
        if !named.contains(name) {
            add_to_recipe(&mut recipe, name, packed.function.interface).map_err(Error::Usage)?;
        }
        recipe.bind(name, packed.function.clone()).map_err(Error::Usage)?;
    }
    Ok(recipe)
}

/// Rows alone need no video, so they start from a recipe without outputs.
fn choose_default_recipe(functions: &Functions) -> Result<Recipe, Error> {
    let Some(name) = functions.keys().next().cloned() else { return recipes::load(DEFAULT_RECIPE) };
    if functions.values().any(|packed| packed.function.interface.has_transform) {
        return Ok(Recipe { name, ..recipes::load(DEFAULT_RECIPE)? });
    }
    Ok(Recipe { name, summary: "Rows".to_owned(), ..Recipe::default() })
}

fn add_to_recipe(recipe: &mut Recipe, name: &str, interface: Interface) -> Result<(), String> {
    if interface.has_transform
        && let Some(other) = recipe.transform.replace(name.to_owned())
    {
        return Err(format!("only one function can transform frames; choose {other} or {name}"));
    }
    if interface.has_rows {
        recipe.add_rows_output(name)?;
    }
    Ok(())
}
