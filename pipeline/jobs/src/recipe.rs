//! Loads recipes from files. Their syntax and types are defined in `vp-media`, which opens no file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use vp_media::model::edits::check_image;
pub use vp_media::model::recipe::*;

/// Why a recipe cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    /// No recipe has this name. `known` lists the names that exist.
    #[error("there is no recipe {name:?}; there are: {known}")]
    Unknown { name: String, known: String },
    #[error(transparent)]
    Invalid(#[from] InvalidRecipe),
    /// The recipe's file or directory cannot be read.
    #[error("{path}: {source}")]
    Unreadable { path: PathBuf, source: io::Error },
}

/// Returns whether a recipe can have this name: up to 40 lowercase letters, digits and dashes.
pub fn is_recipe_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=40).contains(&name.len()) && !name.starts_with('-') && name.bytes().all(is_allowed)
}

/// Loads `DIRECTORY/NAME.yaml`. The name may come from an uploader, because it is checked first.
///
/// # Errors
/// Fails if there is no such recipe, or as [`load_file`] does.
pub fn load(directory: &Path, name: &str) -> Result<Recipe, RecipeError> {
    let path = directory.join(format!("{name}.yaml"));
    if !is_recipe_name(name) || !path.is_file() {
        let known = list_names(directory)?.join(", ");
        return Err(RecipeError::Unknown { name: name.to_owned(), known });
    }
    load_file(&path)
}

/// Loads a recipe, and resolves the path of its watermark against the recipe's directory.
///
/// # Errors
/// Fails if the recipe or its watermark is unreadable or invalid.
pub fn load_file(path: &Path) -> Result<Recipe, RecipeError> {
    let text = fs::read_to_string(path)
        .map_err(|source| RecipeError::Unreadable { path: path.to_owned(), source })?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();

    let recipe = Recipe::parse_with(&name, &path.to_string_lossy(), &text, |watermark| {
        let image_path = path.with_file_name(&watermark.image);
        watermark.image = image_path.display().to_string();
        let png = fs::read(image_path).map_err(|error| format!("{}: {error}", watermark.image))?;
        check_image(&png)?;
        Ok(())
    })?;
    Ok(recipe)
}

/// Lists the names of the recipes in a directory, in alphabetical order.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn list_names(directory: &Path) -> Result<Vec<String>, RecipeError> {
    let unreadable = |source| RecipeError::Unreadable { path: directory.to_owned(), source };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let file_name = entry.map_err(unreadable)?.file_name();
        if let Some(name) = file_name.to_str().and_then(|name| name.strip_suffix(".yaml"))
            && is_recipe_name(name)
        {
            names.push(name.to_owned());
        }
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../recipes");

    #[test]
    fn every_recipe_that_ships_is_valid() {
        let names = list_names(Path::new(SHIPPED)).unwrap();
        let expected = "360p audio av1 captions contact-sheet edges grayscale hls hls-av1 preview \
                        thumbnails web";
        assert_eq!(names.join(" "), expected);

        for name in names {
            let recipe = load(Path::new(SHIPPED), &name).unwrap();
            let json = serde_json::to_string(&recipe).unwrap();
            assert_eq!(serde_json::from_str::<Recipe>(&json).unwrap(), recipe);
        }
    }

    #[test]
    fn a_recipe_name_from_outside_never_becomes_a_path() {
        let known = list_names(Path::new(SHIPPED)).unwrap().join(", ");
        for name in ["../recipes/web", "", "/etc/passwd", "Web", "a b", "-x", "nothing"] {
            let error = load(Path::new(SHIPPED), name).unwrap_err();
            assert!(matches!(error, RecipeError::Unknown { .. }), "{name}: {error}");
            assert!(error.to_string().ends_with(&format!("there are: {known}")), "{error}");
        }
    }

    #[test]
    fn a_missing_watermark_is_reported_at_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.yaml");
        let text = "summary: s\noutputs: [{name: a.jpg, kind: poster}]\n\
                    edits: {watermark: {image: a.png}}";
        fs::write(&path, text).unwrap();

        let error = load_file(&path).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}:3: ", path.display())), "{error}");
        assert!(error.contains("a.png: No such file"), "{error}");
    }
}
