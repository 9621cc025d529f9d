//! Unpacks archives into a cache that the tasks of a machine share, each under its hash.
//!
//! The slow steps run outside the task's thread, so that it still notices its cancellation.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::{env, io};

use tokio::process::Command;
use tokio::task::spawn_blocking;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};
use vp_media::model::function::Function;
use vp_sandbox::ReadOnly;

use super::outdated::{OutdatedPackages, find_python_version};
use crate::activity::wait_for_hang;
use crate::environment::{Entry, Environment};
use crate::failure::Failure;
use crate::python::find_python;
use crate::transcoder::Transcoder;

/// Each edit of a function adds an entry with all its models, so old ones must go.
const KEPT_ENTRIES: usize = 12;
/// An entry has this name while it is written or deleted, so that no task finds half of one.
const STAGING: &str = "staging";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Packages,
    Files,
}

/// Returns a cache that outlasts one local run, unless the user has no home directory.
pub fn find_user_cache() -> Option<PathBuf> {
    let caches = match env::var_os("XDG_CACHE_HOME") {
        Some(directory) if !directory.is_empty() => directory.into(),
        _ => env::home_dir()?.join(".cache"),
    };
    Some(caches.join("vp/unpacked"))
}

impl Transcoder {
    /// Fetches a function's archives, unless this machine has them.
    ///
    /// # Errors
    /// An archive is missing, damaged or outdated, the store is unavailable, or the disk is full.
    pub async fn unpack_function(
        &self,
        name: &str,
        function: &Function,
    ) -> Result<Environment, Failure> {
        let Function { packages_sha256, code_sha256, .. } = function;
        let environment = self.unpack(keys::function_archive, packages_sha256, code_sha256).await?;

        let python = find_python_version(&self.cache.join(packages_sha256));
        if let Some(outdated) =
            python.and_then(|python| OutdatedPackages::from_function(name, python))
        {
            return Err(Failure::Function {
                reason: outdated.describe_for_owner(),
                traceback: None,
            });
        }
        environment.ok_or_else(|| {
            let reason =
                "The files of the function were deleted. Ask the operator to add it again.";
            Failure::Function { reason: reason.to_owned(), traceback: None }
        })
    }

    pub(crate) async fn unpack_speech(&self, captions: &Captions) -> Result<Environment, Failure> {
        let Captions { runtime_sha256, model_sha256, model, .. } = captions;
        let environment = self.unpack(keys::speech_archive, runtime_sha256, model_sha256).await?;

        let python = find_python_version(&self.cache.join(runtime_sha256));
        if let Some(outdated) =
            python.and_then(|python| OutdatedPackages::from_captions(model, python))
        {
            return Err(Failure::bad_video(outdated.describe_for_owner()));
        }
        environment.ok_or_else(|| Failure::bad_video("They were turned off meanwhile."))
    }

    /// Returns `None` if the store lacks an archive.
    async fn unpack(
        &self,
        to_key: fn(&str) -> String,
        packages_sha256: &str,
        files_sha256: &str,
    ) -> Result<Option<Environment>, Failure> {
        let packages = self.ensure_cached(to_key, packages_sha256, Content::Packages).await?;
        let files = self.ensure_cached(to_key, files_sha256, Content::Files).await?;

        let cache = ReadOnly::open(&self.cache)?;
        Ok(packages.zip(files).map(|(packages, files)| Environment { cache, packages, files }))
    }

    async fn ensure_cached(
        &self,
        to_key: fn(&str) -> String,
        sha256: &str,
        content: Content,
    ) -> Result<Option<Entry>, Failure> {
        if !hash::is_hash(sha256) {
            return Err(Failure::Broken(format!("{sha256:?} is not the hash of an archive")));
        }
        // The first look takes no lock, so that a long download does not hold up other functions.
        if let Ok(entry) = Entry::open(&self.cache, sha256) {
            return Ok(Some(entry));
        }
        let _lock = lock_cache(&self.cache).await?;
        let directory = self.cache.join(sha256);
        if directory.exists() {
            return Ok(Some(Entry::open(&self.cache, sha256)?));
        }
        evict_oldest(&self.cache)?;

        let key = to_key(sha256);
        let archive = self.cache.join("archive");
        if !self.store.download(&key, &archive).await? {
            return Ok(None);
        }
        let path = archive.clone();
        if spawn_blocking(move || hash::digest_file(&path, None)).await?? != sha256 {
            return Err(Failure::Broken(format!("{key} has another hash")));
        }

        let staging = clear_staging(&self.cache)?;
        extract_and_delete(&archive, &staging).await?;
        if content == Content::Packages {
            compile_bytecode(&staging).await?;
        }
        fs::rename(staging, directory)?;
        Ok(Some(Entry::open(&self.cache, sha256)?))
    }
}

/// Creates the cache, and keeps other tasks from changing it until the returned file is closed.
async fn lock_cache(cache: &Path) -> Result<File, Failure> {
    fs::create_dir_all(cache)?;
    fs::set_permissions(cache, Permissions::from_mode(0o755))?;

    let file = File::create(cache.join("lock"))?;
    Ok(spawn_blocking(move || file.lock().map(|()| file)).await??)
}

fn evict_oldest(cache: &Path) -> io::Result<()> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(cache)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(hash::is_hash) {
            entries.push((entry.metadata()?.modified()?, entry.path()));
        }
    }

    entries.sort();
    for (_, path) in entries.iter().rev().skip(KEPT_ENTRIES) {
        let directory = File::open(path)?;
        let is_in_use = directory.try_lock().is_err();
        if is_in_use {
            continue;
        }
        let staging = clear_staging(cache)?;
        fs::rename(path, &staging)?;
        fs::remove_dir_all(staging)?;
    }
    Ok(())
}

/// Deletes what a killed task has left, and returns the free path.
fn clear_staging(cache: &Path) -> io::Result<PathBuf> {
    let staging = cache.join(STAGING);
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    Ok(staging)
}

async fn extract_and_delete(archive: &Path, directory: &Path) -> Result<(), Failure> {
    fs::create_dir(directory)?;
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--no-same-owner", "--file"]).arg(archive);
    let output = run_unless_hung(tar.arg("--directory").arg(directory)).await?;
    fs::remove_file(archive)?;

    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::Exhausted(errors.lines().next().unwrap_or("tar").to_owned()));
    }
    Ok(())
}

/// Saves each task the compilation of what it imports. Only the Python that will load bytecode can
/// make it, so it is not in the archive. No code of the packages runs here.
async fn compile_bytecode(directory: &Path) -> Result<(), Failure> {
    let executable = find_python().map_err(|error| Failure::Exhausted(error.to_string()))?;
    let mut python = Command::new(executable);
    python.args(["-I", "-S", "-m", "compileall", "-qq", "-x", "/tests/", "."]);
    // The exit code is ignored, because some packages have invalid files that they never import.
    run_unless_hung(python.current_dir(directory)).await?;
    Ok(())
}

async fn run_unless_hung(command: &mut Command) -> Result<Output, Failure> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let child = command.kill_on_drop(true).spawn()?;
    let pid = child.id();
    tokio::select! {
        output = child.wait_with_output() => Ok(output?),
        failure = wait_for_hang("Unpacking", || Vec::from_iter(pid)) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::local::DirectoryStore;

    #[test]
    fn the_entry_that_was_idle_longest_is_evicted_but_none_in_use() {
        let cache = tempfile::tempdir().unwrap();
        let open = |name: &str| Entry::open(cache.path(), name).unwrap();
        let names: Vec<_> = (0..KEPT_ENTRIES + 2).map(|index| format!("{index:064}")).collect();
        for name in &names {
            fs::create_dir(cache.path().join(name)).unwrap();
        }

        let _in_use = open(&names[0]);
        for name in names[1..].iter().chain([&names[1]]) {
            // Closing would not be enough while another test is between fork and exec.
            let Entry { _lock: lock, .. } = open(name);
            lock.unlock().unwrap();
        }
        evict_oldest(cache.path()).unwrap();

        let evicted = names.iter().filter(|name| !cache.path().join(name).exists());
        assert_eq!(Vec::from_iter(evicted), [&names[2]]);
    }

    #[tokio::test]
    async fn packages_for_another_python_are_refused_before_they_run() {
        let directory = tempfile::tempdir().unwrap();
        let store = Arc::new(DirectoryStore::new(directory.path()));
        let transcoder =
            Transcoder { cache: directory.path().join("cache"), ..Transcoder::new(store) };
        let sha256 = hash::digest(b"packages");
        let modules = transcoder.cache.join(&sha256).join("numpy/linalg");
        fs::create_dir_all(&modules).unwrap();
        fs::write(modules.join("_umath_linalg.cpython-311-x86_64-linux-gnu.so"), "").unwrap();

        let function = Function {
            code_sha256: sha256.clone(),
            packages_sha256: sha256.clone(),
            interface: Default::default(),
        };
        let failure = transcoder.unpack_function("blur", &function).await.unwrap_err().to_string();
        assert!(failure.starts_with("The function blur was packed for Python 3.11"), "{failure}");

        let captions = Captions {
            model: "tiny".to_owned(),
            model_sha256: sha256.clone(),
            model_bytes: 0,
            runtime_sha256: sha256,
        };
        let failure = transcoder.unpack_speech(&captions).await.unwrap_err().to_string();
        assert!(failure.contains("captions was packed for Python 3.11"), "{failure}");
    }

    #[tokio::test]
    async fn a_replaced_archive_and_a_path_in_place_of_a_hash_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let store = Arc::new(DirectoryStore::new(directory.path()));
        let cache = directory.path().join("cache");
        let transcoder = Transcoder { cache, ..Transcoder::new(store) };
        let sha256 = hash::digest(b"original");
        transcoder.store.write(&keys::function_archive(&sha256), "planted".into()).await.unwrap();

        for name in [&sha256, ".."] {
            let result = transcoder.unpack(keys::function_archive, name, name).await;
            assert!(matches!(result, Err(Failure::Broken(_))), "{name}");
        }
    }
}
