//! Finds a recipe by its name or its path.

use std::env;
use std::path::{Path, PathBuf};

use vp_jobs::{Recipe, recipe};

use crate::error::Error;

/// Loads the value of `--recipe`. It is a path if it has a dot or a slash, which no name has.
pub fn load(name_or_path: &str) -> Result<Recipe, Error> {
    if name_or_path.contains(['.', '/']) {
        return recipe::load_file(Path::new(name_or_path)).map_err(Error::usage);
    }
    recipe::load(&find_directory()?, name_or_path).map_err(Error::usage)
}

pub fn load_all() -> Result<Vec<Recipe>, Error> {
    let directory = find_directory()?;
    let names = recipe::list_names(&directory).map_err(Error::usage)?;
    names.iter().map(|name| recipe::load(&directory, name).map_err(Error::usage)).collect()
}

/// Looks in the clone that contains this binary, and then in the one from which it was built.
/// The recipes are not compiled in, so that a changed one can be tried at once.
fn find_directory() -> Result<PathBuf, Error> {
    if let Some(directory) = env::var_os("VP_RECIPES") {
        return Ok(directory.into());
    }

    let binary = env::current_exe().unwrap_or_default();
    let in_this_clone = binary.ancestors().map(|parent| parent.join("pipeline/recipes"));
    let in_sources = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("recipes");
    in_this_clone.chain([in_sources]).find(|directory| directory.is_dir()).ok_or_else(|| {
        let advice = "Set VP_RECIPES to their directory, or give --recipe a file.";
        Error::Usage(format!("the recipes cannot be found. {advice}"))
    })
}
