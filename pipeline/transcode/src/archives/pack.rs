//! Runs `pipeline/python/archives/pack.py`, which prints its progress and errors on the standard
//! error.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};

use tempfile::{NamedTempFile, TempPath};
use tokio::process::Command;
use vp_jobs::hash;
use vp_jobs::records::Captions;
use vp_media::model::function::Function;

use crate::function::{InvalidFunction, describe};
use crate::python::{MissingPython, find_python};

/// The name on Hugging Face of the model that is used unless the user chooses another.
pub const DEFAULT_SPEECH_MODEL: &str = "openai/whisper-small";

const SCRIPT: &str = "archives/pack.py";
const SCRIPT_FILES: [(&str, &str); 4] = [
    (SCRIPT, include_str!("../../../python/archives/pack.py")),
    ("archives/imports.py", include_str!("../../../python/archives/imports.py")),
    ("captions/convert_model.py", include_str!("../../../python/captions/convert_model.py")),
    ("captions/requirements.txt", include_str!("../../../python/captions/requirements.txt")),
];

/// Two archives in the user's cache directory.
pub struct SpeechArchives {
    pub runtime: PathBuf,
    pub model: PathBuf,
}

impl SpeechArchives {
    /// Hashes the archives for the record through which tasks find them.
    pub fn describe(&self, model: &str) -> io::Result<Captions> {
        Ok(Captions {
            model: model.to_owned(),
            model_bytes: self.model.metadata()?.len(),
            model_sha256: hash::digest_file(&self.model, None)?,
            runtime_sha256: hash::digest_file(&self.runtime, None)?,
        })
    }
}

/// A function with its archives.
pub struct PackedFunction {
    pub function: Function,
    /// This archive stays in the user's cache directory.
    pub packages: PathBuf,
    /// This archive has the function's directory, and is deleted when it is dropped.
    pub code: TempPath,
}

#[derive(Debug, thiserror::Error)]
pub enum PackError {
    #[error(transparent)]
    Invalid(#[from] InvalidFunction),
    #[error("cannot use temporary files: {0}")]
    TemporaryFiles(#[from] io::Error),
    #[error(transparent)]
    MissingPython(#[from] MissingPython),
    #[error("cannot run Python: {0}")]
    Python(io::Error),
    #[error("the Python packages or the files cannot be prepared; the lines above say why")]
    Script,
}

/// Packs the speech-to-text runtime and `model`, which is a name on Hugging Face or a directory.
///
/// # Errors
/// Python is missing, or the model or a package cannot be downloaded.
pub async fn pack_speech(model: &str) -> Result<SpeechArchives, PackError> {
    let [runtime, model] = run_script("captions", &[model.as_ref()]).await?;
    Ok(SpeechArchives { runtime, model })
}

/// Checks and packs a function, without running any of its code.
///
/// # Errors
/// Python is missing, the function is invalid, or a package is missing, unpinned or cannot be
/// downloaded.
pub async fn pack_function(directory: &Path) -> Result<PackedFunction, PackError> {
    let interface = describe(directory).await?;
    let code = NamedTempFile::new()?.into_temp_path();
    let arguments = [directory.as_os_str(), code.as_os_str()];
    let [packages, _] = run_script("function", &arguments).await?;

    let function = Function {
        code_sha256: hash::digest_file(&code, None)?,
        packages_sha256: hash::digest_file(&packages, None)?,
        interface,
    };
    Ok(PackedFunction { function, packages, code })
}

/// Returns the archive of the packages, and that of the files.
async fn run_script(command: &str, arguments: &[&OsStr]) -> Result<[PathBuf; 2], PackError> {
    let directory = tempfile::tempdir()?;
    for (name, text) in SCRIPT_FILES {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(directory.path()))?;
        fs::write(path, text)?;
    }

    let mut python = Command::new(find_python()?);
    python.arg(directory.path().join(SCRIPT)).arg(command).args(arguments);
    let child =
        python.stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(PackError::Python)?;
    let output = child.wait_with_output().await.map_err(PackError::Python)?;

    let paths = String::from_utf8_lossy(&output.stdout);
    let (packages, files) = paths.trim_end().split_once('\n').ok_or(PackError::Script)?;
    Ok([packages.into(), files.into()])
}
