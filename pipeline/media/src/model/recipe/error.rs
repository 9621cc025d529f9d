//! Errors that point to a line of a recipe.

use std::fmt::Debug;

use serde_saphyr::Spanned;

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
        Self::new(culprit, format!("{key} is {:?}; allowed: {allowed}", culprit.value))
    }
}

impl From<serde_saphyr::Error> for Problem {
    fn from(error: serde_saphyr::Error) -> Self {
        let text = error.without_snippet().to_string();
        Self {
            line: error.location().map_or(1, |location| location.line()),
            message: text.lines().next().unwrap_or_default().to_owned(),
        }
    }
}
