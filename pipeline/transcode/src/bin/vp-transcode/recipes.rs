//! Finds a recipe by its name or its path.

use std::env;
use std::path::{Path, PathBuf};

use vp_jobs::recipe::{RecipeError, RecipeSource};
use vp_jobs::{Recipe, recipe};
use vp_transcode::installation;

use crate::error::Error;

macro_rules! include_recipes {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../recipes/", $name, ".yaml")))),*]
    };
}

/// The name and the text of each file in `pipeline/recipes`, in alphabetical order.
const BUILT_IN: &[(&str, &str)] = include_recipes![
    "360p",
    "audio",
    "av1",
    "captions",
    "contact-sheet",
    "edges",
    "grayscale",
    "hls",
    "hls-av1",
    "hls-popular",
    "preview",
    "thumbnails",
    "web",
];

/// Loads the value of `--recipe`. It is a path if it has a dot or a slash, which no name has.
pub fn load(name_or_path: &str) -> Result<Recipe, Error> {
    let result = if name_or_path.contains(['.', '/']) {
        recipe::load_file(Path::new(name_or_path))
    } else if let Some(directory) = find_directory() {
        recipe::load(&directory, name_or_path)
    } else {
        load_built_in(name_or_path)
    };
    result.map_err(Error::usage)
}

pub fn load_all() -> Result<Vec<Recipe>, Error> {
    let names = match find_directory() {
        Some(directory) => recipe::list_names(&directory).map_err(Error::usage)?,
        None => list_built_in_names(),
    };
    names.iter().map(|name| load(name)).collect()
}

/// A clone and the package use their files, so that a changed recipe can be tried at once.
fn find_directory() -> Option<PathBuf> {
    env::var_os("VP_RECIPES").map(PathBuf::from).or_else(|| installation::find("pipeline/recipes"))
}

fn load_built_in(name: &str) -> Result<Recipe, RecipeError> {
    let Some((_, yaml)) = BUILT_IN.iter().find(|(built_in, _)| *built_in == name) else {
        let known = list_built_in_names().join(", ");
        return Err(RecipeError::Unknown { name: name.to_owned(), known });
    };
    let source =
        RecipeSource { name: name.to_owned(), yaml: (*yaml).to_owned(), ..RecipeSource::default() };
    Ok(source.parse()?)
}

fn list_built_in_names() -> Vec<String> {
    BUILT_IN.iter().map(|(name, _)| (*name).to_owned()).collect()
}
