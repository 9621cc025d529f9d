//! Reads the operator's files, which needs no network.

use std::io::ErrorKind;
use std::path::Path;

use vp_input::file::{MAX_SETTINGS_BYTES, read_text};

use crate::config::Config;
use crate::error::DeployError;
use crate::keys::Keys;
use crate::ssh;

const CONFIG_FILE: &str = "config.yaml";

/// Reads and validates `config.yaml`.
pub fn read_config(directory: &Path) -> Result<Config, DeployError> {
    parse_file(&directory.join(CONFIG_FILE), Config::parse)?.ok_or_else(|| {
        DeployError::with_advice(
            format!("there is no config.yaml in {}", directory.display()),
            "create it as in deploy/config.example.yaml, or empty for the defaults; \
             a container sees it only with -v \"$PWD:/deploy\"",
        )
    })
}

/// Reads the keys from `.env`, or without that file from the environment.
pub fn read_keys(directory: &Path) -> Result<Keys, DeployError> {
    if let Some(keys) = parse_file(&directory.join(".env"), Keys::parse)? {
        return Ok(keys);
    }
    Keys::from_variables(std::env::vars()).map_err(|reason| {
        let problem = format!("there is no .env in {}, and {reason}", directory.display());
        DeployError::with_advice(problem, "create .env as in deploy/env.example")
    })
}

/// Returns the public half of the key that `ssh_path` names, if it names one.
pub fn read_ssh_key(directory: &Path, config: &Config) -> Result<Option<String>, DeployError> {
    let Some(path) = &config.ssh_path else { return Ok(None) };
    ssh::read_public_key(&directory.join(path))
        .map(Some)
        .map_err(|reason| blame_key(directory, "ssh_path", &reason))
}

/// Returns an error that names a key of `config.yaml` and its line.
pub(super) fn blame_key(directory: &Path, key: &str, reason: &str) -> DeployError {
    let file = directory.join(CONFIG_FILE);
    let text = read_text(&file, MAX_SETTINGS_BYTES).unwrap_or_default();
    let problem = Config::describe_problem(&text, key, reason);
    DeployError::Setting(format!("{}: {problem}", file.display()))
}

/// Parses a file, or returns `None` if it does not exist.
fn parse_file<T>(
    path: &Path,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, DeployError> {
    let parsed = match read_text(path, MAX_SETTINGS_BYTES) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| error.to_string()).and_then(|text| parse(&text)),
    };
    parsed.map(Some).map_err(|reason| DeployError::Setting(format!("{}: {reason}", path.display())))
}
