//! Finds the Python that packs and runs functions and speech-to-text.

use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::installation;

/// Packages are compiled for one version, so this must be that of the machine image.
const PYTHON: &str = "python3.14";

#[derive(Debug, thiserror::Error)]
#[error(
    "captions and functions need {PYTHON} in PATH, but it is missing or does not run. Install it, \
     for example with uv or pyenv"
)]
pub struct MissingPython;

/// Prefers the Python of a clone or of the package to that in `PATH`. Returns the path of the
/// interpreter itself, because a version manager's script cannot run in the sandbox.
pub(crate) fn find_python() -> Result<&'static str, MissingPython> {
    static EXECUTABLE: OnceLock<String> = OnceLock::new();
    if let Some(executable) = EXECUTABLE.get() {
        return Ok(executable);
    }

    let bundled = installation::find(&format!("build/components/python/bin/{PYTHON}"));
    let mut python = Command::new(bundled.unwrap_or_else(|| PYTHON.into()));
    python.args(["-I", "-S", "-c", "import sys; print(sys.executable, end='')"]);
    let output = python.stdin(Stdio::null()).output().map_err(|_| MissingPython)?;
    if !output.status.success() {
        return Err(MissingPython);
    }

    let executable = String::from_utf8(output.stdout).map_err(|_| MissingPython)?;
    Ok(EXECUTABLE.get_or_init(|| executable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_that_of_the_build_and_the_image() {
        let version = include_str!("../../../.python-version").trim();
        let image_pin = include_str!("../../../ami/components/conda/python.in");

        assert_eq!(PYTHON, format!("python{version}"));
        assert!(image_pin.starts_with(&format!("python={version}.")), "{image_pin}");
    }
}
