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

    /// Describes an error in the YAML `text`.
    pub fn from_yaml(error: &serde_saphyr::Error, text: &str) -> Self {
        let message = explain_yaml_error(error, text).unwrap_or_else(|| {
            error.without_snippet().to_string().lines().next().unwrap_or_default().to_owned()
        });
        Self { line: error.location().map_or(1, |location| location.line()), message }
    }
}

/// Rewords the errors for which the library uses the terms of Rust or of its parser.
/// `vp-common` has the same words, because neither crate may depend on the other.
fn explain_yaml_error(error: &serde_saphyr::Error, text: &str) -> Option<String> {
    use serde_saphyr::Error::{ExternalMessage, InvalidScalar, SerdeMissingField, Unexpected};

    let problem = match error.without_snippet() {
        InvalidScalar { ty, location } => {
            let line = text.lines().nth((location.line() as usize).checked_sub(1)?)?;
            let rest: String =
                line.chars().skip((location.column() as usize).checked_sub(1)?).collect();
            let value = rest.split([',', '}', ']', '#']).next()?.trim();
            return Some(match *ty {
                "boolean" => format!("{value} is neither true nor false"),
                "floating point" => format!("{value} is not a plain number"),
                _ if value.parse::<i128>().is_ok() => format!("{value} is out of range"),
                _ => format!("{value} is not a whole number; write only digits, without a unit"),
            });
        }
        SerdeMissingField { field, .. } => format!("the key {field} is missing here"),
        Unexpected { expected: "mapping start", .. } => "expected KEY: VALUE here".to_owned(),
        Unexpected { expected: "sequence start", .. } => "expected a list here".to_owned(),
        Unexpected { expected: "string scalar", .. } => "expected a single value here".to_owned(),
        ExternalMessage { msg, .. } => format!("this is not valid YAML ({msg})"),
        _ => return None,
    };
    Some(format!("{problem}; check the indentation of this line and its neighbours"))
}
