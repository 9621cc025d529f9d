//! Finds the cause of an error in YAML. The library only knows which type it had expected, and
//! often notices a mistake one line late.

use std::sync::LazyLock;

use regex::Regex;
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{Error, Location, MessageFormatter, UserMessageFormatter};

use crate::text::{abbreviate, find_pasting_trace, split_lines};

const TOO_COMPLEX: &str = "the document is nested too deeply, or its aliases make it too large";
const CHECK_INDENTATION: &str = "check the indentation of this line and its neighbours";

/// Mistakes that break the structure, each as a pattern for its line and the words for it.
static MISTAKES: LazyLock<[(Regex, &str); 8]> = LazyLock::new(|| {
    [
        (r"^ *\t", "the line is indented with a tab; use spaces"),
        (r"^\s*(- )?\w+\s*=", "write KEY: VALUE, with a colon instead of ="),
        (r"^\s*(- )?[a-z_]+:([^\s:/][^:]*)$", "a space must follow the colon"),
        (r"^\s*-[\w{]", "a space must follow the dash"),
        (r"^\s*(//|;)", "a comment begins with #"),
        (r"^[^:]*: +[@%`]", "a value that begins with this character needs quotes"),
        (r#": +"[A-Za-z]:\\"#, "backslashes need single quotes instead of double ones"),
        (r#"^\s*(- )?\w+: +[^\s"'\[{&][^{]*:( |$)"#, "a value with a colon needs quotes"),
    ]
    .map(|(pattern, words)| (Regex::new(pattern).expect("the pattern is valid"), words))
});

/// What is wrong with a document, and where. Lines and columns count from 1.
#[derive(Debug, thiserror::Error)]
#[error("line {line}, column {column}: {message}")]
pub struct YamlError {
    pub line: u64,
    pub column: u64,
    pub message: String,
}

impl YamlError {
    pub(super) fn explain(error: &Error, text: &str) -> Self {
        let error = match error.without_snippet() {
            Error::AliasError { error, .. } => error.without_snippet(),
            other => other,
        };
        let location = error.location();
        let line = location.map_or(1, |location| location.line());
        let column = location.map_or(1, |location| location.column());

        if matches!(error, Error::ExternalMessage { .. })
            && let Some(opening) = find_open_bracket(text).filter(|opening| *opening < line)
        {
            let message = "a bracket of this line is not closed".to_owned();
            return Self { line: opening, column: 1, message };
        }

        let is_structural = matches!(
            error,
            Error::ExternalMessage { .. }
                | Error::Unexpected { .. }
                | Error::SerdeInvalidType { .. }
        );
        if is_structural && let Some(mistake) = find_mistake_near(text, line) {
            return mistake;
        }

        let node = location.and_then(|location| find_node(text, location)).unwrap_or_default();
        Self { line, column, message: add_pasting_trace(describe(error, &node), text, line) }
    }
}

/// Adds to the `message` about a line of `text` what may be its invisible cause, unless it says so.
pub fn add_pasting_trace(message: String, text: &str, line: u64) -> String {
    let content = list_lines(text).find(|(number, _)| *number == line);
    match content.and_then(|(_, content)| find_pasting_trace(content)) {
        Some(trace) if !message.contains(&trace) => format!("{message}. The line has {trace}"),
        _ => message,
    }
}

/// Lists the lines that have more than a comment, with their numbers.
fn list_lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    let lines = split_lines(text.trim_start_matches('\u{feff}'));
    (1..)
        .zip(lines.map(|line| line.split_once(" #").map_or(line, |(content, _)| content)))
        .filter(|(_, line)| !line.trim_matches([' ', '\t']).is_empty() && !line.starts_with('#'))
}

/// Returns the line of the last bracket that is never closed.
fn find_open_bracket(text: &str) -> Option<u64> {
    let mut openings = Vec::new();
    for (line, content) in list_lines(text) {
        // Elsewhere, a bracket is just text.
        let value = content.split_once(": ").map_or(content, |(_, value)| value);
        let is_opening = |part: &str| part.trim_start_matches([' ', '-']).starts_with(['[', '{']);
        if openings.is_empty() && !is_opening(content) && !is_opening(value) {
            continue;
        }

        for bracket in content.matches(['[', '{', '}', ']']) {
            if matches!(bracket, "[" | "{") {
                openings.push(line);
            } else {
                openings.pop();
            }
        }
    }
    openings.pop()
}

/// Looks at a line and its two neighbours.
fn find_mistake_near(text: &str, line: u64) -> Option<YamlError> {
    let before = list_lines(text).take_while(|(number, _)| *number < line).last();
    let others = list_lines(text).skip_while(|(number, _)| *number < line).take(2);

    before.into_iter().chain(others).find_map(|(line, content)| {
        // After the first colon and its space, any character can be part of a valid value.
        let key = content.split_once(": ").map_or(content, |(key, _)| key);
        let message = match find_pasting_trace(key) {
            Some(trace) => format!("the line has {trace}"),
            None => MISTAKES.iter().find(|(pattern, _)| pattern.is_match(content))?.1.to_owned(),
        };
        Some(YamlError { line, column: 1, message })
    })
}

/// The part of a document at which an error points.
#[derive(Default)]
struct Node {
    /// The key whose value it is.
    key: Option<String>,
    /// Its text, unless it is a list or a mapping.
    scalar: Option<String>,
}

fn find_node(text: &str, location: Location) -> Option<Node> {
    enum Parent {
        List,
        Mapping { key: Option<String> },
    }

    let mut parents = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let (scalar, collection) = match event {
            Event::Scalar { value, .. } => (Some(abbreviate(&value)), None),
            Event::Alias { .. } => (None, None),
            Event::SequenceStart { .. } => (None, Some(Parent::List)),
            Event::MappingStart { .. } => (None, Some(Parent::Mapping { key: None })),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                parents.pop();
                continue;
            }
            _ => continue,
        };

        let key = match parents.last_mut() {
            Some(Parent::Mapping { key: key @ None }) => {
                *key = Some(scalar.clone().unwrap_or_default());
                None
            }
            Some(Parent::Mapping { key }) => key.take(),
            _ => None,
        };
        let start = (span.start.line() as u64, span.start.col() as u64 + 1);
        if start == (location.line(), location.column()) {
            return Some(Node { key, scalar });
        }
        parents.extend(collection);
    }
    None
}

fn describe(error: &Error, node: &Node) -> String {
    let subject = node.key.as_deref().unwrap_or("this entry");
    let value = node.scalar.as_deref().unwrap_or_default();
    let is_empty = matches!(node.scalar.as_deref(), Some("" | "~" | "null"));

    match error {
        Error::InvalidScalar { .. } | Error::Unexpected { .. } if is_empty => {
            format!("{subject} has no value")
        }
        Error::NullIntoString { .. } => format!("{subject} has no value"),
        Error::InvalidScalar { ty, .. } => describe_scalar(value, ty),
        Error::Unexpected { expected: "sequence start", .. } if node.scalar.is_some() => {
            format!("{subject} takes a list; write [{value}]")
        }
        Error::Unexpected { expected: "sequence start", .. } => {
            format!("{subject} takes a list; begin each of its entries with a dash and a space")
        }
        Error::Unexpected { expected: "mapping start", .. } => match &node.key {
            Some(key) => format!("expected KEY: VALUE in indented lines below {key}"),
            None => "expected KEY: VALUE here".to_owned(),
        },
        Error::Unexpected { expected: "string scalar", .. } => {
            format!("{subject} takes a single value; put text with brackets or colons in quotes")
        }
        Error::SerdeInvalidType { expected, .. } | Error::SerdeInvalidValue { expected, .. } => {
            // These point at the key, not at its value.
            format!("expected {expected}")
        }
        Error::SerdeMissingField { field, .. } => {
            format!("the key {field} is missing here, or is not indented like its neighbours")
        }
        Error::SerdeUnknownField { field, expected, .. } => {
            let known = expected.join("`, `");
            format!("unknown field `{}`, expected one of `{known}`", abbreviate(field))
        }
        Error::SerdeUnknownVariant { variant, expected, .. } => {
            format!("{subject} is {:?}; allowed: {}", abbreviate(variant), expected.join(", "))
        }
        Error::DuplicateMappingKey { key, .. } => {
            let key = abbreviate(key.as_deref().unwrap_or_default());
            format!("the key {key} appears twice; keep only one")
        }
        Error::NonFiniteFloat { .. } => format!("{value} is not a plain number"),
        Error::MultipleDocuments { .. } => "a second document begins; delete its ---".to_owned(),
        Error::UnknownAnchor { .. } => {
            "no &anchor has this name; a value that begins with * needs quotes".to_owned()
        }
        Error::Budget { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasExpansionLimitExceeded { .. } => TOO_COMPLEX.to_owned(),
        Error::ExternalMessage { msg, .. } if msg.contains("recursion") => TOO_COMPLEX.to_owned(),
        Error::ExternalMessage { msg, .. } if msg.contains("bracket") || msg.contains("quote") => {
            format!("this is not valid YAML ({msg})")
        }
        Error::ExternalMessage { msg, .. } => {
            format!("this is not valid YAML ({msg}); {CHECK_INDENTATION}")
        }
        other => UserMessageFormatter.format_message(other).into_owned(),
    }
}

/// `expected` is the library's name for the type that `value` should have had.
fn describe_scalar(value: &str, expected: &str) -> String {
    match expected {
        "boolean" => format!("{value} is neither true nor false"),
        "floating point" => {
            format!("{value} is not a plain number; write it like -1.5, without a unit")
        }
        _ if value.parse::<i128>().is_ok() => format!("{value} is out of range"),
        _ => format!("{value} is not a whole number; write only digits, without a unit"),
    }
}
