//! Finds the Python that packs and runs functions and speech-to-text.

use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// Packages are compiled for one version, so this must be that of the machine image.
const PYTHON: &str = "python3.14";

#[derive(Debug, thiserror::Error)]
#[error("cannot run {PYTHON}; install it, or run `make build` and add {CLONE_DIRECTORY} to PATH")]
pub struct MissingPython;

const CLONE_DIRECTORY: &str = "build/components/python/bin";

/// Returns the path of the interpreter itself, because what is in `PATH` may be the script of a
/// version manager, which cannot run in the sandbox.
pub(crate) fn find_python() -> Result<&'static str, MissingPython> {
    static EXECUTABLE: OnceLock<String> = OnceLock::new();
    if let Some(executable) = EXECUTABLE.get() {
        return Ok(executable);
    }

    let mut python = Command::new(PYTHON);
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
