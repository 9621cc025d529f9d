//! `cloud check` validates the operator's files without a network.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use vp_deploy::rollout::files::{read_config, read_keys, read_ssh_key};

use crate::failure::Exit;
use crate::terminal::Screen;
use crate::view::{self, table::render_fields};

pub fn run(directory: &Path, screen: &Screen) -> Exit {
    let config = read_config(directory)?;
    read_ssh_key(directory, &config)?;
    let keys = read_keys(directory)?;

    // The end identifies a key, as it does in `aws configure list`.
    let key_end: String =
        keys.access_key.chars().skip(keys.access_key.len().saturating_sub(4)).collect();
    let mut values = config.list_values();
    values.push(("aws_access_key", json!(format!("****{key_end}"))));

    let fields: Vec<_> = values
        .iter()
        .map(|(key, value)| (*key, render_value(value)))
        .filter(|(_, text)| !text.is_empty())
        .collect();
    let text = format!(
        "{}\nconfig.yaml and the keys are well-formed; `vpctl cloud diff` tries them on AWS\n",
        render_fields(&fields, screen)
    );
    view::show(screen, &BTreeMap::from_iter(values), &text)
}

/// Leaves out what is not set.
fn render_value(value: &Value) -> String {
    let parts: Vec<String> = match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().map(render_value).collect(),
        Value::Object(fields) => fields
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| format!("{key} {}", render_value(value)))
            .collect(),
        other => vec![other.to_string()],
    };
    parts.join(", ")
}
