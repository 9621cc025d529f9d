//! Loads recipes from files. Their syntax and types are defined in `vp-media`, which opens no file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vp_input::file::{self, MAX_SETTINGS_BYTES};
use vp_media::model::edits::MAX_IMAGE_BYTES;
pub use vp_media::model::function::Function;
pub use vp_media::model::recipe::*;

use crate::hash;

/// The fingerprint of a recipe ends with this if one of its ladders is fitted to the video.
const FITTED: &str = "-fitted";

/// Why a recipe cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    /// No recipe has this name. `known` lists the names that exist.
    #[error("there is no recipe {name:?}; there are: {known}")]
    Unknown { name: String, known: String },
    #[error("the recipe {name:?} has no version {version:?}")]
    UnknownVersion { name: String, version: String },
    #[error("{key} is damaged, so the recipe {name:?} must be added again")]
    Damaged { name: String, key: String },
    /// The text names the catalog, and says how to repair it.
    #[error("{0}")]
    DamagedCatalog(String),
    #[error("there is no function {0:?}; `vpctl functions add DIR` adds it")]
    UnknownFunction(String),
    #[error("its function {0} was removed; upload the video again with a current recipe")]
    RemovedFunction(String),
    /// A function does not define what a recipe uses it for.
    #[error("{0}")]
    UnfitFunction(String),
    #[error(transparent)]
    Invalid(#[from] InvalidRecipe),
    #[error("{path}: {problem}")]
    TooLarge { path: PathBuf, problem: String },
    /// The recipe's file or directory cannot be read.
    #[error("{path}: {source}")]
    Unreadable { path: PathBuf, source: io::Error },
}

impl RecipeError {
    /// Leaves out the details and commands that only an operator can use.
    pub fn describe_for_owner(&self) -> String {
        match self {
            Self::DamagedCatalog(_) => "the recipes are damaged; ask the operator".to_owned(),
            Self::Invalid(_) => "its recipe is invalid; ask the operator".to_owned(),
            Self::UnknownFunction(name) => format!("there is no function {name:?}"),
            other => other.to_string(),
        }
    }
}

/// A recipe as its author wrote it, which is how a cluster stores it. A release that does not know
/// one of its settings therefore refuses the recipe, instead of ignoring the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecipeSource {
    pub name: String,
    pub yaml: String,
    /// The PNG that the recipe names as its watermark.
    pub watermark_hex: Option<String>,
    /// The versions of the functions that the recipe names, which a cluster's catalog fills in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, Function>,
}

impl RecipeSource {
    /// Reads and checks a recipe with its watermark, whose path is relative to the recipe.
    ///
    /// # Errors
    /// Fails if the recipe or its watermark is unreadable, invalid or too large.
    pub fn read(path: &Path) -> Result<Self, RecipeError> {
        let yaml = file::read_text(path, MAX_SETTINGS_BYTES)
            .map_err(|source| RecipeError::Unreadable { path: path.to_owned(), source })?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();

        let recipe = Recipe::parse_with(&name, &path.to_string_lossy(), &yaml, |watermark| {
            let image_path = path.with_file_name(&watermark.image);
            file::read(&image_path, MAX_IMAGE_BYTES)
                .map_err(|error| format!("{}: {error}", image_path.display()))
        })?;
        recipe
            .check_limits()
            .map_err(|problem| RecipeError::TooLarge { path: path.to_owned(), problem })?;

        let watermark_hex = recipe.watermark_png.map(hex::encode);
        Ok(Self { name: recipe.name, yaml, watermark_hex, functions: BTreeMap::new() })
    }

    /// # Errors
    /// Fails if the recipe or its watermark is invalid.
    pub fn parse(&self) -> Result<Recipe, InvalidRecipe> {
        let file = format!("{}.yaml", self.name);
        let recipe = Recipe::parse_with(&self.name, &file, &self.yaml, |_| {
            let digits = self.watermark_hex.as_deref().unwrap_or_default();
            hex::decode(digits).map_err(|error| format!("the watermark is damaged: {error}"))
        })?;
        Ok(Recipe { functions: self.functions.clone(), ..recipe })
    }

    /// Returns a SHA-256 over all fields.
    pub fn version(&self) -> String {
        let watermark = self.watermark_hex.as_deref().unwrap_or_default();
        let mut fields = vec![self.name.clone(), watermark.to_owned(), self.yaml.clone()];
        fields.extend(self.functions.values().map(compute_function_version));
        hash::digest(fields.join("\0").as_bytes())
    }
}

/// Returns a SHA-256 over a function's files, packages and settings.
pub fn compute_function_version(function: &Function) -> String {
    digest_json(json!(function))
}

/// Hashes what determines a recipe's outputs. Unlike a version, this ignores the name, the summary
/// and comments, so that a batch does not transcode a library again because of them.
pub fn fingerprint(recipe: &Recipe) -> String {
    let mut edits = recipe.edits.clone();
    if let Some(watermark) = &mut edits.watermark {
        watermark.image = hash::digest(recipe.watermark_png.as_deref().unwrap_or_default());
    }

    let mut outputs = recipe.outputs.clone();
    let mut suffix = "";
    for output in &mut outputs {
        if let Kind::Hls { is_fitted: is_fitted @ true, .. } = &mut output.kind {
            *is_fitted = false;
            suffix = FITTED;
        }
    }
    digest_json(json!([outputs, edits, recipe.transform, recipe.functions])) + suffix
}

/// Returns whether outputs with one [`fingerprint`] do for a recipe with another. A complete ladder
/// does for a fitted one, which only leaves out some of its renditions.
pub fn satisfies(delivered: &str, wanted: &str) -> bool {
    delivered == wanted || Some(delivered) == wanted.strip_suffix(FITTED)
}

fn digest_json(mut value: Value) -> String {
    // The order of keys would otherwise depend on the features of serde_json.
    value.sort_all_objects();
    hash::digest(value.to_string().as_bytes())
}

/// Returns whether a recipe can have this name: up to 40 lowercase letters, digits and dashes.
pub fn is_recipe_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=40).contains(&name.len()) && !name.starts_with('-') && name.bytes().all(is_allowed)
}

/// Loads `DIRECTORY/NAME.yaml`.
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

/// Loads a recipe with its watermark.
///
/// # Errors
/// Fails as [`RecipeSource::read`] does.
pub fn load_file(path: &Path) -> Result<Recipe, RecipeError> {
    Ok(RecipeSource::read(path)?.parse()?)
}

/// Reads all recipes in a directory.
///
/// # Errors
/// Fails if the directory cannot be read, or as [`RecipeSource::read`] does.
pub fn read_directory(directory: &Path) -> Result<Vec<RecipeSource>, RecipeError> {
    let names = list_names(directory)?;
    names.iter().map(|name| RecipeSource::read(&directory.join(format!("{name}.yaml")))).collect()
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
        let expected = "360p audio av1 captions contact-sheet edges grayscale hls hls-av1 \
                        hls-popular preview thumbnails web";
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
    fn a_complete_ladder_does_for_a_fitted_one_but_not_the_reverse() {
        let [fitted, complete] = ["", ", heights: [1080, 720, 480, 360]"].map(|heights| {
            let yaml = format!("{{summary: s, outputs: [{{name: a.m3u8, kind: hls{heights}}}]}}");
            fingerprint(&Recipe::parse("a", "a.yaml", &yaml).unwrap())
        });
        assert!(satisfies(&fitted, &fitted) && satisfies(&complete, &fitted));
        assert!(!satisfies(&fitted, &complete));
    }

    #[test]
    fn every_change_makes_a_version_but_only_other_outputs_change_the_fingerprint() {
        const YAML: &str = "summary: old\noutputs: [{name: a.jpg, kind: poster, height: 360}]\n\
                            edits: {watermark: {image: a.png}}";
        let build_source = |name: &str, yaml: &str, pixels: &str| {
            let start = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR\0\0\0\x01\0\0\0\x01".as_slice();
            let png = [start, pixels.as_bytes(), b"\0\0\0\0IEND\xaeB`\x82"].concat();
            let watermark_hex = Some(hex::encode(png));
            RecipeSource {
                name: name.to_owned(),
                yaml: yaml.to_owned(),
                watermark_hex,
                ..RecipeSource::default()
            }
        };
        let original = build_source("a", YAML, "red");
        let original_fingerprint = fingerprint(&original.parse().unwrap());

        for (changed, has_same_outputs) in [
            (build_source("b", YAML, "red"), true),
            (build_source("a", &YAML.replace("old", "new # comment"), "red"), true),
            (build_source("a", &YAML.replace("a.png", "b.png"), "red"), true),
            (build_source("a", &YAML.replace("a.png", "a.png, position: center"), "red"), false),
            (build_source("a", &YAML.replace("360", "720"), "red"), false),
            (build_source("a", YAML, "blue"), false),
        ] {
            assert_ne!(changed.version(), original.version(), "{changed:?}");
            let is_same = fingerprint(&changed.parse().unwrap()) == original_fingerprint;
            assert_eq!(is_same, has_same_outputs, "{changed:?}");
        }
    }

    #[test]
    fn the_limits_apply_to_a_file_but_not_to_a_stored_recipe() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.yaml");
        for (characters, outputs, problem) in [
            (2000, 1000, None),
            (2001, 1, Some("the summary has 2001 characters; allowed: 2000")),
            (1, 1001, Some("it has 1001 outputs; allowed: 1000")),
            (256_000, 1, Some("the file is too large; allowed: 256 kB")),
        ] {
            let posters =
                (0..outputs).map(|index| format!("- {{name: {index}.jpg, kind: poster}}\n"));
            let summary = "x".repeat(characters);
            let yaml = format!("summary: {summary}\noutputs:\n{}", posters.collect::<String>());
            fs::write(&path, &yaml).unwrap();

            let error = RecipeSource::read(&path).err().map(|error| error.to_string());
            assert_eq!(error, problem.map(|problem| format!("{}: {problem}", path.display())));
            let stored = RecipeSource { yaml, ..RecipeSource::default() };
            assert_eq!(stored.parse().unwrap().outputs.len(), outputs);
        }
    }

    #[test]
    fn a_missing_or_huge_watermark_is_reported_at_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.yaml");
        let text = "summary: s\noutputs: [{name: a.jpg, kind: poster}]\n\
                    edits: {watermark: {image: a.png}}";
        fs::write(&path, text).unwrap();

        let error = load_file(&path).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}:3: ", path.display())), "{error}");
        assert!(error.contains("a.png: No such file"), "{error}");

        fs::File::create(path.with_file_name("a.png")).unwrap().set_len(1 << 40).unwrap();
        let error = load_file(&path).unwrap_err().to_string();
        assert!(error.ends_with("a.png: the file is too large; allowed: 1 MB"), "{error}");
    }
}
