//! The recognizer of speech on a worker. It and its model come from S3, once for each machine.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;

use tokio::process::Command;
use tokio::task::spawn_blocking;
use vp_cloud::s3::StoreError;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};

use crate::ffmpeg::Tools;
use crate::{Failure, Transcoder, bad};

/// Debian's. Another one in `PATH` may be a script, or be where the sandbox cannot read.
const PYTHON: &str = "/usr/bin/python3";
const SCRIPT: &str = include_str!("../../captions/recognize.py");

impl Transcoder {
    /// Runs `recognize.py` with these arguments after the model, and returns its lines.
    pub(crate) async fn recognize(
        &self,
        tools: &Tools<'_>,
        Captions { runtime_sha256, model_sha256, .. }: &Captions,
        arguments: &[String],
    ) -> Result<Vec<String>, Failure> {
        self.unpack(runtime_sha256).await?;
        self.unpack(model_sha256).await?;
        let confined = vp_sandbox::command_reading(PYTHON, &tools.directory.path(""), &self.cache);
        let command = confined.map(|(mut command, cache)| {
            command.env("PYTHONPATH", cache.join(runtime_sha256)).env("OMP_NUM_THREADS", "1");
            // Without the system's packages, and without writing compiled files.
            command.args(["-S", "-B", "-c", SCRIPT]).arg(cache.join(model_sha256)).args(arguments);
            command.into()
        });
        tools.recognizer(command).await
    }

    /// Makes the directory `sha256` of the cache from its archive, unless it exists.
    async fn unpack(&self, sha256: &str) -> Result<(), Failure> {
        if !hash::is_hash(sha256) {
            return Err(Failure::Broken(format!("{} is not valid", keys::CAPTIONS)));
        }
        fs::create_dir_all(&self.cache)?;
        fs::set_permissions(&self.cache, Permissions::from_mode(0o755))?;
        let lock = File::create(self.cache.join("lock"))?;
        let _lock = in_thread(move || lock.lock().map(|()| lock)).await?;
        let [directory, new, archive] =
            [sha256, "new", "archive"].map(|name| self.cache.join(name));
        if directory.exists() {
            return Ok(());
        }
        let key = keys::archive(sha256);
        match self.store.get_to_file(&self.results_bucket, &key, None, &archive).await {
            Err(StoreError::NotFound { .. }) => return bad("They were turned off meanwhile."),
            fetched => fetched?,
        };
        let file = archive.clone();
        if in_thread(move || hash::of_file(&file, None)).await? != sha256 {
            return Err(Failure::Broken(format!("{key} has another hash")));
        }
        // A task may have been killed here.
        if new.exists() {
            fs::remove_dir_all(&new)?;
        }
        fs::create_dir(&new)?;
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--no-same-owner", "--file"]).arg(&archive).current_dir(&new);
        let ended = tar.kill_on_drop(true).output().await?;
        fs::remove_file(archive)?;
        if !ended.status.success() {
            let errors = String::from_utf8_lossy(&ended.stderr);
            return Err(Failure::Exhausted(errors.lines().next().unwrap_or("tar").to_owned()));
        }
        Ok(fs::rename(new, directory)?)
    }
}

/// So that the task still notices its cancellation.
async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    Ok(spawn_blocking(work).await.map_err(|error| Failure::Broken(error.to_string()))??)
}
