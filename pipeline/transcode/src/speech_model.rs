//! Downloads and packs what captions need: the speech-to-text runtime and a Whisper model.

use std::path::PathBuf;
use std::process::Stdio;
use std::{fs, io};

use tokio::process::Command;

/// The name on Hugging Face of the model that is used unless the user chooses another.
pub const DEFAULT_MODEL: &str = "openai/whisper-small";

const SCRIPT_FILES: [(&str, &str); 3] = [
    ("prepare.py", include_str!("../../captions/prepare.py")),
    ("convert_model.py", include_str!("../../captions/convert_model.py")),
    ("requirements.txt", include_str!("../../captions/requirements.txt")),
];

/// Two tar archives in the user's cache directory.
pub struct Archives {
    pub runtime: PathBuf,
    pub model: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    #[error("cannot write temporary files: {0}")]
    TemporaryFiles(#[from] io::Error),
    #[error("cannot run python3 ({0}); install python3-venv")]
    Python(io::Error),
    #[error("the speech-to-text runtime or the model cannot be prepared; the lines above say why")]
    Script,
}

/// Builds the archives unless they are cached, with progress on the standard error.
///
/// `model` is a name on Hugging Face or a directory. `python_version`, such as `3.13`, is that of
/// the machines that will run the model, and defaults to that of this one.
///
/// # Errors
/// Python is missing, or the model or a package cannot be downloaded.
pub async fn prepare(model: &str, python_version: Option<&str>) -> Result<Archives, PrepareError> {
    let directory = tempfile::tempdir()?;
    for (name, text) in SCRIPT_FILES {
        fs::write(directory.path().join(name), text)?;
    }

    let mut python = Command::new("python3");
    python.arg(directory.path().join("prepare.py")).arg(model).args(python_version);
    let child =
        python.stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(PrepareError::Python)?;
    let output = child.wait_with_output().await.map_err(PrepareError::Python)?;

    let paths = String::from_utf8_lossy(&output.stdout);
    let (runtime, model) = paths.trim_end().split_once('\n').ok_or(PrepareError::Script)?;
    Ok(Archives { runtime: runtime.into(), model: model.into() })
}
