//! Prints a command's output as JSON for scripts or as text for people.

pub mod groups;
pub mod layout;
pub mod overview;
pub mod status;
pub mod steps;
pub mod table;
pub mod units;

use std::fmt::Display;

use serde::Serialize;

use crate::arguments::Format;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Prints `output` as JSON if requested, otherwise as `text`. Returns exit code 0.
pub fn show(screen: &Screen, output: &impl Serialize, text: &str) -> Exit {
    if screen.format == Format::Json {
        screen.print_data(&escape_controls(serde_json::to_string_pretty(output))?);
    } else {
        screen.print_text(&screen.add_context_flags(text));
    }
    Ok(0)
}

/// Renders one line for each item, after `prefix`.
pub fn render_lines(prefix: &str, items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| format!("{prefix}{item}\n")).collect()
}

/// Serializes a value as one line of JSON, for commands that stream their output.
pub fn to_json_line<T: Serialize>(output: &T) -> Result<String, Failure> {
    escape_controls(serde_json::to_string(output))
}

/// Escapes control characters that JSON allows, but that a terminal would interpret.
fn escape_controls(serialized: serde_json::Result<String>) -> Result<String, Failure> {
    let text = serialized.map_err(|error| Failure::malformed("the output", error))?;
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(c)),
        _ => String::from(c),
    };
    Ok(text.chars().map(escape).collect())
}
