//! The handle through which other crates register, plan and run jobs.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use vp_jobs::keys;
use vp_jobs::records::Submitted;

use crate::failure::Failure;
use crate::runner::IdleRunners;
use crate::store::{Destinations, Store};

const DEFAULT_PART_BYTES: u64 = 32 << 20;
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Works on the jobs of one store. The modules `planning`, `live` and `tasks` add their methods.
#[derive(Clone, Debug)]
pub struct Transcoder {
    pub store: Arc<dyn Store>,
    /// Only a cluster has destinations, because only it runs batches.
    pub destinations: Option<Arc<dyn Destinations>>,
    /// A larger output is written in parts of this size, each by a task. S3 needs at least 5 MiB.
    pub part_bytes: u64,
    /// How often an unchunked task stores its progress.
    pub progress_interval: Duration,
    /// The directory in which a machine unpacks the archives of speech-to-text and of functions.
    pub cache: PathBuf,
    /// Whether another machine can take over, so that tasks should give up if this one crawls.
    pub is_replaceable: bool,
    pub idle_runners: IdleRunners,
}

impl Transcoder {
    /// Takes the cache directory from `VP_CACHE`, if that is set.
    pub fn new(store: Arc<dyn Store>) -> Self {
        let cache = match env::var_os("VP_CACHE") {
            Some(directory) => directory.into(),
            None => env::temp_dir().join("vp-cache"),
        };
        Self {
            store,
            destinations: None,
            part_bytes: DEFAULT_PART_BYTES,
            progress_interval: DEFAULT_PROGRESS_INTERVAL,
            cache,
            is_replaceable: false,
            idle_runners: IdleRunners::new(1),
        }
    }

    /// Creates a job unless it exists, and returns its stored record.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn register(&self, submitted: Submitted) -> Result<Submitted, Failure> {
        let key = keys::submitted(&submitted.job);
        let upload_ms = submitted.upload_ms;
        let mut stored = self.store.get_or_insert(&key, submitted).await?;

        // The Lambda `register` may have been first, and it cannot know how long the upload took.
        if upload_ms.is_some() && stored.upload_ms.is_none() {
            stored.upload_ms = upload_ms;
            self.store.write(&key, serde_json::to_vec(&stored)?).await?;
        }

        // The markers are always written, because the first writer may have died before them.
        let markers = stored.markers();
        try_join_all(markers.iter().map(|key| self.store.write(key, Vec::new()))).await?;
        Ok(stored)
    }
}
