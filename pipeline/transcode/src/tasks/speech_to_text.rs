//! Runs the speech-to-text script. Each machine fetches its Python packages and its model once.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tokio::process::Command;
use tokio::task::spawn_blocking;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};
use vp_media::model::language::is_language_code;
use vp_media::package::captions::Word;
use vp_sandbox::ReadOnly;

use super::attempt::Attempt;
use crate::failure::Failure;

/// Another Python in `PATH` may be a script, or be where the sandbox cannot read.
const PYTHON: &str = "/usr/bin/python3";
const SCRIPT: &str = include_str!("../../../captions/recognize.py");

/// Returns the code of the language in these PCM files, or `None` if nobody speaks.
pub async fn detect_language(
    attempt: &Attempt<'_>,
    settings: &Captions,
    files: &[String],
) -> Result<Option<String>, Failure> {
    let lines = run_script(attempt, settings, "detect", files).await?;
    Ok(lines.into_iter().find(|line| is_language_code(line)))
}

/// Returns the words in a PCM file, with their times.
pub async fn transcribe(
    attempt: &Attempt<'_>,
    settings: &Captions,
    language: &str,
    file: String,
) -> Result<Vec<Word>, Failure> {
    let lines = run_script(attempt, settings, language, &[file]).await?;
    lines.iter().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

async fn run_script(
    attempt: &Attempt<'_>,
    settings: &Captions,
    language: &str,
    files: &[String],
) -> Result<Vec<String>, Failure> {
    ensure_cached(attempt, &settings.runtime_sha256).await?;
    ensure_cached(attempt, &settings.model_sha256).await?;

    let build_command = || {
        let cache = ReadOnly::open(&attempt.transcoder.cache)?;
        let mut python = vp_sandbox::command_reading(PYTHON, attempt.tools.scratch.root(), &cache)?;
        python.env("PYTHONPATH", cache.path().join(&settings.runtime_sha256));
        python.env("OMP_NUM_THREADS", "1");
        // `-S` hides the system's packages, and `-B` keeps Python from writing compiled files.
        python.args(["-S", "-B", "-c", SCRIPT]);
        python.arg(cache.path().join(&settings.model_sha256)).arg(language).args(files);
        Ok(python)
    };
    attempt.tools.run_speech_to_text(build_command).await
}

/// Unpacks the archive with this hash into the cache's directory of that name, unless it exists.
/// The slow steps run outside this thread, so that the task still notices its cancellation.
async fn ensure_cached(attempt: &Attempt<'_>, sha256: &str) -> Result<(), Failure> {
    if !hash::is_hash(sha256) {
        return Err(Failure::Broken(format!("{} is not valid", keys::CAPTIONS)));
    }

    let cache = &attempt.transcoder.cache;
    let _lock = lock_cache(cache).await?;
    let directory = cache.join(sha256);
    if directory.exists() {
        return Ok(());
    }

    let key = keys::archive(sha256);
    let archive = cache.join("archive");
    if !attempt.store.download(&key, &archive).await? {
        return Err(Failure::bad_video("They were turned off meanwhile."));
    }
    let path = archive.clone();
    if spawn_blocking(move || hash::digest_file(&path, None)).await?? != sha256 {
        return Err(Failure::Broken(format!("{key} has another hash")));
    }

    let staging = cache.join("new");
    extract_and_delete(&archive, &staging).await?;
    Ok(fs::rename(staging, directory)?)
}

/// Creates the cache, and keeps other tasks out of it until the returned file is closed.
async fn lock_cache(cache: &Path) -> Result<File, Failure> {
    fs::create_dir_all(cache)?;
    fs::set_permissions(cache, Permissions::from_mode(0o755))?;

    let file = File::create(cache.join("lock"))?;
    Ok(spawn_blocking(move || file.lock().map(|()| file)).await??)
}

async fn extract_and_delete(archive: &Path, directory: &Path) -> Result<(), Failure> {
    // An earlier task may have been killed halfway.
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir(directory)?;

    let mut tar = Command::new("tar");
    tar.args(["--extract", "--no-same-owner", "--file"]).arg(archive).current_dir(directory);
    let output = tar.kill_on_drop(true).output().await?;
    fs::remove_file(archive)?;

    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::Exhausted(errors.lines().next().unwrap_or("tar").to_owned()));
    }
    Ok(())
}
