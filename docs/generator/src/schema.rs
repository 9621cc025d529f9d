//! Renders a JSON Schema from schemars as Markdown, with a table of keys for each mapping.

use serde_json::Value;

/// Returns a section for the top level, followed by the other types in order of first mention.
pub fn render(root: &Value) -> String {
    let mut page = format!("\n## Top level\n{}", render_type(root));
    let mut remaining = sort_entries(&root["$defs"]);
    while !remaining.is_empty() {
        remaining.sort_by_key(|(name, _)| page.find(&format_link(name)).unwrap_or(usize::MAX));
        let (name, definition) = remaining.remove(0);
        page += &format!("\n## {}\n{}", format_title(name), render_type(definition));
    }
    page
}

fn render_type(schema: &Value) -> String {
    let mut page = String::new();
    let description = describe(schema);
    if !description.is_empty() {
        page += &format!("\n{description}\n");
    }

    for variant in list_items(&schema["oneOf"]) {
        if let Some(kind) = variant["properties"]["kind"]["const"].as_str() {
            page += &format!("\n### kind: {kind}\n{}", render_type(variant));
        }
    }

    let is_required = |key: &str| list_items(&schema["required"]).any(|required| required == key);
    let mut properties = sort_entries(&schema["properties"]);
    properties.sort_by_key(|(key, _)| !is_required(key));
    // The heading already shows the constant that selects a variant.
    properties.retain(|(_, property)| property["const"].is_null());
    if !properties.is_empty() {
        page += "\n| Key | Default | Description |\n|---|---|---|\n";
    }
    for (key, property) in properties {
        let default = if is_required(key) {
            "required".to_owned()
        } else {
            format_value(&property["default"])
        };
        page += &format!("| `{key}` | {default} | {} |\n", describe(property).replace('|', "\\|"));
    }
    page
}

/// Returns the schema's description, followed by the allowed values or a link to their type.
fn describe(schema: &Value) -> String {
    let mut sentences = Vec::new();
    if let Some(description) = schema["description"].as_str() {
        sentences.push(description.replace('\n', " "));
    }

    // A list is described by its items, and an `Option` by its first alternative.
    let schema = schema.get("items").or(schema["anyOf"].get(0)).unwrap_or(schema);
    if let Some(minimum) = schema["minimum"].as_f64()
        && let Some(maximum) = schema["maximum"].as_f64()
    {
        sentences.push(format!("Range: {minimum} to {maximum}."));
    }
    let choices = list_choices(schema);
    if choices.len() > 1 {
        sentences.push(format!("Values: {}.", choices.join(", ")));
    }
    if let Some(reference) = schema["$ref"].as_str() {
        sentences.push(format!("See {}.", format_link(reference.trim_start_matches("#/$defs/"))));
    }
    sentences.join(" ")
}

/// Lists an enum's values. schemars puts them into `oneOf` if any of them has a doc comment.
fn list_choices(schema: &Value) -> Vec<String> {
    let values = list_items(&schema["enum"]).chain(schema.get("const")).map(format_value);
    values.chain(list_items(&schema["oneOf"]).flat_map(list_choices)).collect()
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => format!("`{text}`"),
        Value::Object(_) => {
            let entries: Vec<String> = sort_entries(value)
                .into_iter()
                .map(|(key, value)| format!("{key}:&nbsp;{}", format_value(value)))
                .collect();
            entries.join(", ")
        }
        _ => format!("`{value}`"),
    }
}

fn format_link(type_name: &str) -> String {
    let title = format_title(type_name);
    format!("[{title}](#{})", title.to_lowercase().replace(' ', "-"))
}

/// Turns `VideoEncoder` into `Video encoder`.
fn format_title(type_name: &str) -> String {
    let mut title = String::new();
    for letter in type_name.chars() {
        if letter.is_ascii_uppercase() && !title.is_empty() {
            title.extend([' ', letter.to_ascii_lowercase()]);
        } else {
            title.push(letter);
        }
    }
    title
}

fn list_items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Sorts an object by key, because its own order depends on the features of serde_json.
fn sort_entries(object: &Value) -> Vec<(&String, &Value)> {
    let mut entries: Vec<_> = object.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(key, _)| *key);
    entries
}
