//! Prints answers as JSON for programs or as text for people.

pub mod groups;
pub mod model;
mod overview;
mod page;
pub mod status;
pub mod table;
pub mod units;

use std::fmt::Display;

use serde::Serialize;

use crate::arguments::Format;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Prints an answer as JSON if requested, otherwise as `text`. Returns exit code 0.
pub fn show(screen: &Screen, answer: &impl Serialize, text: &str) -> Exit {
    if screen.format == Format::Json {
        screen.data(&json(serde_json::to_string_pretty(answer))?);
    } else {
        screen.text(&screen.with_context_flags(text));
    }
    Ok(0)
}

/// One line for each item, after `prefix`.
pub fn lines(prefix: &str, items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| format!("{prefix}{item}\n")).collect()
}

/// An answer as JSON in one line, for streams.
pub fn json_line<T: Serialize>(answer: &T) -> Result<String, Failure> {
    json(serde_json::to_string(answer))
}

/// Escapes control characters that JSON allows, but that a terminal would interpret.
fn json(written: serde_json::Result<String>) -> Result<String, Failure> {
    let text = written.map_err(|error| Failure::malformed("the answer", error))?;
    let escaped = |c: char| match c {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(c)),
        _ => String::from(c),
    };
    Ok(text.chars().map(escaped).collect())
}
