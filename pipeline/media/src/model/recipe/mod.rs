//! A recipe lists the outputs that a job makes from its source. Recipes are YAML files, such as
//! those in `pipeline/recipes/`.
//!
//! - `resolved` defines a [`Recipe`] with all defaults filled in, as a job's plan stores it.
//! - `syntax` declares the settings of each kind of output, with their limits and defaults.
//! - `setting` has the field types for those declarations, which remember their line numbers.
//! - `parse` turns the text of a file into a recipe, with the help of `yaml`.

mod error;
mod parse;
mod resolved;
mod setting;
mod syntax;
#[cfg(test)]
mod tests;
mod yaml;

pub use error::InvalidRecipe;
pub use parse::schema;
pub use resolved::{
    AudioSettings, Codec, Effect, Excerpt, Grid, Kind, LiveVideo, Output, Recipe, VideoSettings,
};
