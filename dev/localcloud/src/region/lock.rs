//! Locks a state directory for one `up` or `down` at a time. The lock is on the directory itself,
//! so no lock file remains.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::error::RegionError;
use super::progress::{Progress, Report};

/// Delay between two attempts.
const AGAIN: Duration = Duration::from_millis(100);

/// Held until it is dropped.
pub(super) struct Lock {
    _directory: File,
    /// `take` has created the directory.
    pub fresh: bool,
}

/// Creates the directory if necessary, and locks it; waits while it is locked. `None`: it was still
/// locked after `patience`.
///
/// # Errors
/// `Invalid` if the directory is a link: `down` would remove the link, but not the secrets in its
/// target.
pub(super) async fn take(
    state: &Path,
    patience: Duration,
    progress: Report<'_>,
) -> Result<Option<Lock>, RegionError> {
    if state.is_symlink() {
        let to = std::fs::read_link(state).unwrap_or_default();
        return Err(RegionError::Invalid(format!(
            "{} is a link to {}: name the directory itself with --state-dir",
            state.display(),
            to.display()
        )));
    }
    let doing = || format!("locking the state directory {}", state.display());
    let began = Instant::now();
    let mut announced = false;
    loop {
        let fresh = !state.exists();
        DirBuilder::new().recursive(true).mode(0o700).create(state).with_context(doing)?;
        let directory = match File::open(state) {
            // The process that had the lock has removed the directory.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened.with_context(doing)?,
        };
        match directory.try_lock() {
            Ok(()) if is_still(&directory, state) => {
                return Ok(Some(Lock { _directory: directory, fresh }));
            }
            Ok(()) => continue,
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => Err(error).with_context(doing)?,
        }
        if began.elapsed() >= patience {
            return Ok(None);
        }
        if !announced {
            announced = true;
            progress(Progress::Started { step: "another vpctl" });
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Whether `directory` is still the one at this path.
fn is_still(directory: &File, state: &Path) -> bool {
    let which = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    matches!(
        (directory.metadata().map(which), std::fs::metadata(state).map(which)),
        (Ok(locked), Ok(now)) if locked == now
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn locked(state: &Path) -> Option<Lock> {
        take(state, Duration::ZERO, &mut |_| {}).await.unwrap()
    }

    #[tokio::test]
    async fn a_second_lock_waits_even_if_the_directory_is_removed_meanwhile() {
        let above = tempfile::tempdir().unwrap();
        let state = above.path().join("a region");
        let first = locked(&state).await.unwrap();
        assert!(first.fresh && locked(&state).await.is_none());
        let waiting = tokio::spawn({
            let state = state.clone();
            async move {
                take(&state, Duration::from_secs(20), &mut |_| {})
                    .await
                    .unwrap()
                    .map(|lock| lock.fresh)
            }
        });
        tokio::task::yield_now().await;
        std::fs::remove_dir(&state).unwrap();
        drop(first);
        assert_eq!(waiting.await.unwrap(), Some(true));
        assert_eq!(locked(&state).await.map(|lock| lock.fresh), Some(false));
    }
}
