//! Errors that point to a line of a recipe.

use std::fmt::Debug;

use serde_saphyr::Spanned;
use vp_input::text::abbreviate;
use vp_input::yaml::YamlError;

/// A file is not a valid recipe.
#[derive(Debug, thiserror::Error)]
#[error("{file}:{line}: {message}")]
pub struct InvalidRecipe {
    pub file: String,
    pub line: u64,
    /// The message says what is wrong and what is allowed.
    pub message: String,
}

/// An [`InvalidRecipe`] that does not know its file yet.
pub(super) struct Problem {
    pub line: u64,
    pub message: String,
}

impl Problem {
    pub fn new<T>(culprit: &Spanned<T>, message: impl Into<String>) -> Self {
        Self { line: culprit.referenced.line(), message: message.into() }
    }

    pub fn not_allowed<T: Debug>(key: &str, culprit: &Spanned<T>, allowed: &str) -> Self {
        let value = abbreviate(&format!("{:?}", culprit.value));
        Self::new(culprit, format!("{key} is {value}; allowed: {allowed}"))
    }
}

impl From<YamlError> for Problem {
    fn from(error: YamlError) -> Self {
        Self { line: error.line, message: error.message }
    }
}
