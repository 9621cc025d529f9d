//! Finds out what a function defines and asks for, without running its code.

use std::path::Path;

use tokio::process::Command;
use vp_media::model::function::Interface;

use crate::python::find_python;

const SCRIPT: &str = include_str!("../../python/functions/describe.py");

/// The message names the file, and if possible the line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidFunction(String);

/// Names a function after its directory, so that `Face_blur` gives `face-blur`.
///
/// # Errors
/// The directory does not exist.
pub fn derive_name(directory: &Path) -> std::io::Result<String> {
    let path = directory.canonicalize()?;
    let name = directory.file_name().or(path.file_name()).unwrap_or_default().to_string_lossy();
    let name = name.to_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    Ok(name.trim_start_matches('-').to_owned())
}

/// Reads the `function.py` in a directory.
///
/// # Errors
/// Python or the file is missing, or the file has a syntax error, a wrong constant, or neither
/// `rows` nor `transform`.
pub async fn describe(directory: &Path) -> Result<Interface, InvalidFunction> {
    let executable = find_python().map_err(|error| InvalidFunction(error.to_string()))?;
    let mut python = Command::new(executable);
    // `-I` keeps Python from importing the modules of the current directory.
    python.args(["-I", "-c", SCRIPT]).arg(directory.join("function.py"));
    let output = python
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| InvalidFunction(format!("cannot run {executable}: {error}")))?;

    serde_json::from_slice(&output.stdout)
        .map_err(|_| InvalidFunction(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
