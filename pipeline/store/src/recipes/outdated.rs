//! Finds the functions and the speech-to-text runtime that were packed for another Python.
//!
//! A small *note* beside an archive of packages holds its version of Python. That is no field of a
//! function, because it would change the function's version, so batches would repeat their work.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use bytes::{Buf, Bytes};
use flate2::read::GzDecoder;
use futures::future::try_join_all;
use tokio::sync::mpsc;
use vp_aws::s3::StoreError;
use vp_jobs::keys;
use vp_jobs::recipe::Function;
use vp_jobs::records::Captions;
use vp_transcode::archives::{OutdatedPackages, parse_python_version};

use crate::error::Error;
use crate::store::{ClusterStore, Store};

/// Unless a function has other packages than NumPy, one or two such reads reveal its version.
const READ_BYTES: u64 = 2 << 20;

/// Lists all that is outdated: the functions by name, and then speech-to-text.
pub async fn list_outdated(store: &Store) -> Result<Vec<OutdatedPackages>, Error> {
    let catalog = ClusterStore::open(store)?.read_catalog().await?;
    let (mut outdated, captions) =
        tokio::try_join!(check_functions(store, &catalog.functions), check_captions(store))?;
    outdated.extend(captions);
    Ok(outdated)
}

/// Refuses a recipe that needs outdated packages. A caller who cannot read them may go on, because
/// the workers check them too.
pub async fn refuse_outdated(store: &Store, recipe: &str) -> Result<(), Error> {
    match find_outdated_for(store, recipe).await {
        Ok(Some(outdated)) => {
            Err(Error::refused(outdated.describe_problem(), outdated.describe_repair()))
        }
        Ok(None) | Err(_) => Ok(()),
    }
}

async fn find_outdated_for(store: &Store, recipe: &str) -> Result<Option<OutdatedPackages>, Error> {
    let catalog = ClusterStore::open(store)?.read_catalog().await?;
    let entry = catalog.find(recipe)?;
    if entry.has_captions
        && let Some(outdated) = check_captions(store).await?
    {
        return Ok(Some(outdated));
    }

    let mut functions = catalog.functions.clone();
    functions.retain(|name, _| entry.functions.contains(name));
    Ok(check_functions(store, &functions).await?.into_iter().next())
}

async fn check_functions(
    store: &Store,
    functions: &BTreeMap<String, Function>,
) -> Result<Vec<OutdatedPackages>, StoreError> {
    // Most functions share their packages.
    let locate = |function: &Function| keys::function_archive(&function.packages_sha256);
    let archive_keys: BTreeSet<_> = functions.values().map(locate).collect();
    let versions = try_join_all(archive_keys.iter().map(|key| find_python(store, key))).await?;
    let versions: BTreeMap<_, _> = archive_keys.into_iter().zip(versions).collect();

    let check = |(name, function): (&String, &Function)| {
        OutdatedPackages::from_function(name, versions[&locate(function)].clone()?)
    };
    Ok(functions.iter().filter_map(check).collect())
}

async fn check_captions(store: &Store) -> Result<Option<OutdatedPackages>, StoreError> {
    let record = store.objects.read_intact(&store.results, keys::CAPTIONS).await?;
    let Some(Captions { model, runtime_sha256, .. }) = record else { return Ok(None) };
    let python = find_python(store, &keys::speech_archive(&runtime_sha256)).await?;
    Ok(python.and_then(|python| OutdatedPackages::from_captions(&model, python)))
}

fn locate_note(archive_key: &str) -> String {
    format!("{archive_key}.python")
}

/// An empty `python` says that the archive does not reveal its version.
pub(super) async fn write_note(
    store: &Store,
    archive_key: &str,
    python: &str,
) -> Result<(), StoreError> {
    let body = python.to_owned().into();
    store.objects.put(&store.results, &locate_note(archive_key), body, "text/plain").await.map(drop)
}

/// Reads an archive's note, and makes it if it is missing.
async fn find_python(store: &Store, archive_key: &str) -> Result<Option<String>, StoreError> {
    if let Some((note, _)) = store.objects.find(&store.results, &locate_note(archive_key)).await? {
        return Ok(String::from_utf8(note.into()).ok().filter(|python| !python.is_empty()));
    }

    let python = match inspect(store, archive_key).await {
        // A job reports a missing or damaged archive, which must not hide the other ones here.
        Err(StoreError::NotFound { .. } | StoreError::Malformed { .. }) => return Ok(None),
        python => python?,
    };
    // The note only saves time, so a caller who may not write it still gets the answer.
    let _ = write_note(store, archive_key, python.as_deref().unwrap_or_default()).await;
    Ok(python)
}

/// Downloads an archive up to the first file that reveals its version.
async fn inspect(store: &Store, key: &str) -> Result<Option<String>, StoreError> {
    let Store { objects, results, .. } = store;
    let size = objects.head(results, key).await?.size;
    let (sender, receiver) = mpsc::channel(1);
    let search =
        tokio::task::spawn_blocking(|| search_archive(Download { receiver, rest: Bytes::new() }));

    for start in (0..size).step_by(READ_BYTES as usize) {
        let bytes =
            objects.get_range(results, key, None, start..size.min(start + READ_BYTES)).await?;
        let has_ended = sender.send(bytes).await.is_err();
        if has_ended {
            break;
        }
    }
    drop(sender);

    let python = search.await.map_err(io::Error::other).flatten();
    python.map_err(|error| StoreError::Malformed {
        place: format!("{results}/{key}"),
        reason: error.to_string(),
    })
}

fn search_archive(download: Download) -> io::Result<Option<String>> {
    for entry in tar::Archive::new(GzDecoder::new(download)).entries()? {
        if let Some(python) = parse_python_version(&entry?.path()?) {
            return Ok(Some(python));
        }
    }
    Ok(None)
}

/// Lets a blocking thread read the bytes that a task downloads.
struct Download {
    receiver: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            self.rest = self.receiver.blocking_recv().unwrap_or_default();
        }
        (&mut self.rest).reader().read(buffer)
    }
}
