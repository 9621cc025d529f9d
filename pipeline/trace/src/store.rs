//! Reads the sources of a trace from S3, and keeps the finished trace there.

use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use vp_aws::s3::{Listed, ObjectStore, StoreError};
use vp_jobs::records::{Closed, JobResult, State, Submitted};
use vp_jobs::trace::{Period, Trace, TracePage};
use vp_jobs::{JobId, keys};
use vp_store::status::{self, ClusterStatus};

use crate::assemble::{Sources, assemble};

/// This is enough for about 12,000 spans. There must be limits, because a broadcast adds spans for
/// as long as it lasts, and because a compromised worker could write pages too.
const MAX_PAGES_BYTES: u64 = 2_000_000;
const MAX_PAGES: usize = 200;
const CONCURRENT_READS: usize = 8;

/// The only part of `plan.json` that a trace needs.
#[derive(Deserialize)]
struct Planned {
    planning: Option<Period>,
}

pub struct TraceStore<'a> {
    pub store: &'a ObjectStore,
    pub results_bucket: &'a str,
    /// Without this bucket, a trace that is not yet saved has no events.
    pub cluster_bucket: Option<&'a str>,
}

impl TraceStore<'_> {
    /// Returns the saved trace of a job, or else what has happened to it so far. Returns `None` if
    /// there is no such job.
    pub async fn read(&self, job: &JobId, now_unix_ms: u64) -> Result<Option<Trace>, StoreError> {
        if let Some(trace) = self.read_intact(keys::trace(job)).await? {
            return Ok(Some(trace));
        }
        Ok(Box::pin(self.read_sources(job, now_unix_ms)).await?.map(assemble))
    }

    /// Saves the trace of a job that is being closed, unless it has one.
    pub async fn save(&self, job: &JobId, now_unix_ms: u64) -> Result<(), StoreError> {
        if self.store.head(self.results_bucket, &keys::trace(job)).await.is_ok() {
            return Ok(());
        }
        if let Some(sources) = Box::pin(self.read_sources(job, now_unix_ms)).await? {
            let trace = assemble(Sources { is_closed: true, ..sources });
            self.store.write_once(self.results_bucket, &keys::trace(job), &trace).await?;
        }
        Ok(())
    }

    async fn read_sources(
        &self,
        job: &JobId,
        now_unix_ms: u64,
    ) -> Result<Option<Sources>, StoreError> {
        let (submitted, plan, result, closed, pages, cluster) = futures::try_join!(
            self.read_intact::<Submitted>(keys::submitted(job)),
            self.read_intact::<Planned>(keys::plan(job)),
            self.read_intact::<JobResult>(keys::result(job)),
            self.read_intact::<Closed>(keys::closed(job)),
            self.read_pages(job),
            self.read_cluster(),
        )?;
        let Some(submitted) = submitted else { return Ok(None) };

        let state = result.map_or(State::Processing, |result| result.state);
        let lacks_all_pages = state == State::Done && pages.is_empty();
        Ok(Some(Sources {
            submitted,
            is_planned: plan.is_some(),
            planning: plan.and_then(|plan| plan.planning),
            state,
            is_closed: closed.is_some(),
            end_unix_ms: closed.map_or(now_unix_ms, |closed| closed.closed_unix_ms),
            is_partial: lacks_all_pages || pages.contains(&None),
            driver_spans: pages.into_iter().flatten().flat_map(|page| page.spans).collect(),
            cluster,
        }))
    }

    /// Returns `None` in the place of each page that is damaged or beyond the limits.
    async fn read_pages(&self, job: &JobId) -> Result<Vec<Option<TracePage>>, StoreError> {
        let listed = self.store.list(self.results_bucket, &keys::trace_page(job, "")).await?;
        let reads = stream::iter(choose_newest_pages(&listed)).map(|key| self.read_intact(key));
        let mut pages: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        pages.resize(listed.len(), None);
        Ok(pages)
    }

    async fn read_cluster(&self) -> Result<ClusterStatus, StoreError> {
        let Some(bucket) = self.cluster_bucket else { return Ok(ClusterStatus::default()) };
        match status::read(self.store, bucket).await {
            // Somebody who may read jobs need not have the right to read the cluster's bucket.
            Err(StoreError::Denied { .. } | StoreError::Malformed { .. }) => {
                Ok(ClusterStatus::default())
            }
            status => Ok(status?.unwrap_or_default()),
        }
    }

    /// Treats a damaged record as missing, because the trace of such a job is of most interest.
    async fn read_intact<T: DeserializeOwned>(&self, key: String) -> Result<Option<T>, StoreError> {
        self.store.read_intact(self.results_bucket, &key).await
    }
}

/// Returns the keys of the pages that fit within the limits. Their names begin with their time.
fn choose_newest_pages(listed: &[Listed]) -> Vec<String> {
    let mut free_bytes = MAX_PAGES_BYTES;
    let mut page_keys = Vec::new();
    for page in listed.iter().rev().take(MAX_PAGES) {
        if page.size <= free_bytes {
            free_bytes -= page.size;
            page_keys.push(page.key.clone());
        }
    }
    page_keys
}
