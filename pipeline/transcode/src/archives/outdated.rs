//! Recognises packages that were packed for another Python than the workers run.
//!
//! Every archive of packages has NumPy, whose compiled modules have Python's version in their
//! names. Other packages do not count, because some ship modules for several versions.

use std::path::Path;

use serde::Serialize;

/// The version for which this release packs, and which its workers run.
pub const PYTHON_VERSION: &str = include_str!("../../../../.python-version").trim_ascii();

/// A function or the speech-to-text runtime, which cannot run until it is packed again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OutdatedPackages {
    /// It is `None` for speech-to-text.
    pub function: Option<String>,
    /// The version for which the packages are.
    pub python: String,
    /// The command that repairs this, in which `DIR` stands for a function's directory.
    pub command: String,
}

impl OutdatedPackages {
    /// Returns `None` if packages for this `python` can run.
    pub fn from_function(name: &str, python: String) -> Option<Self> {
        let command = format!("vpctl functions add DIR --name {name} --replace");
        (python != PYTHON_VERSION).then(|| Self {
            function: Some(name.to_owned()),
            python,
            command,
        })
    }

    /// Returns `None` if packages for this `python` can run.
    pub fn from_captions(model: &str, python: String) -> Option<Self> {
        let command = format!("vpctl captions on --model {}", shell_words::quote(model));
        (python != PYTHON_VERSION).then_some(Self { function: None, python, command })
    }

    pub fn describe_problem(&self) -> String {
        format!("the {}", self.describe_mismatch())
    }

    pub fn describe_repair(&self) -> String {
        format!("add it again with `{}`", self.command)
    }

    /// Leaves out the command, which can name a directory of the operator.
    pub(crate) fn describe_for_owner(&self) -> String {
        let advice = "Ask the operator to add it again, as `vpctl status` says.";
        format!("The {}. {advice} Only new jobs get that version.", self.describe_mismatch())
    }

    fn describe_mismatch(&self) -> String {
        let subject = match &self.function {
            Some(name) => format!("function {name}"),
            None => "runtime for captions".to_owned(),
        };
        let python = &self.python;
        format!("{subject} was packed for Python {python}, but the workers run {PYTHON_VERSION}")
    }
}

/// Returns the version that a path in an archive of packages reveals, if it does.
pub fn parse_python_version(path: &Path) -> Option<String> {
    let module = path.to_str()?.trim_start_matches("./").strip_prefix("numpy/")?;
    let (_, tag) = module.strip_suffix(".so")?.split_once(".cpython-3")?;
    let (minor, _platform) = tag.split_once('-')?;
    Some(format!("3.{minor}"))
}

/// Finds the version for which unpacked packages are.
pub(super) fn find_python_version(packages: &Path) -> Option<String> {
    // This directory has compiled modules in NumPy 1 and 2.
    let directory = Path::new("numpy/linalg");
    let mut entries = packages.join(directory).read_dir().ok()?.flatten();
    entries.find_map(|entry| parse_python_version(&directory.join(entry.file_name())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compiled_module_of_numpy_reveals_the_version() {
        for (path, version) in [
            ("./numpy/_core/_simd.cpython-311-x86_64-linux-gnu.so", Some("3.11")),
            ("numpy/linalg/lapack_lite.cpython-315-aarch64-linux-gnu.so", Some("3.15")),
            ("./numpy/distutils/__pycache__/conv_template.cpython-310.pyc", None),
            ("./numpy.libs/libgfortran-040039e1.so", None),
            ("./debugpy/_vendored/pydevd_cython.cpython-39-x86_64-linux-gnu.so", None),
            ("./cv2/cv2.abi3.so", None),
        ] {
            assert_eq!(parse_python_version(Path::new(path)).as_deref(), version, "{path}");
        }
    }
}
