//! Finds jobs by their state, name, owner, time and metadata.
//!
//! The markers say which jobs an owner has, and an index saves reading the records of those that
//! are over. It is only a cache, which any reader completes. `web/service/jobs/search.ts` does
//! the same, and both run the cases in `tests/cases/job-filter.json`.

use std::collections::{BTreeMap, HashMap};

use futures::{StreamExt, TryStreamExt, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::records::{Closed, Metadata, State, Submitted};
use vp_jobs::{JobId, keys};

use crate::batches::{self, ItemJob, SourceState};
use crate::jobs::Job;
use crate::jobs::reading::{self, CONCURRENT_REQUESTS, explain_waiting, read_without_status};
use crate::{ClusterStore, Error, Listing, Store, web};

/// An index is written again once it lacks so many jobs that are over.
pub const MAX_UNSAVED_JOBS: usize = 50;

/// The states by which jobs are found. A job is `open` until it is over.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum SearchState {
    Open,
    Done,
    Failed,
    Cancelled,
}

/// A job matches if it meets all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, clap::Args)]
#[serde(default)]
pub struct Filter {
    /// Only jobs in this state
    #[arg(long)]
    pub state: Option<SearchState>,
    /// Only jobs whose name has all these words, in upper or lower case
    #[arg(long, value_name = "WORDS")]
    pub name: Option<String>,
    /// Only the jobs of this user
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
    /// Only jobs with this entry in their metadata; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    pub metadata: Vec<(String, String)>,
    /// The jobs of this batch, instead of those of users
    #[arg(long, value_name = "BATCH", conflicts_with_all = ["owner", "metadata", "since", "until"])]
    pub batch: Option<String>,
    /// The earliest time of submission.
    #[arg(skip)]
    pub from_unix_ms: Option<u64>,
    /// This is exclusive.
    #[arg(skip)]
    pub to_unix_ms: Option<u64>,
}

/// Parses one entry of a job's metadata.
pub fn parse_entry(text: &str) -> Result<(String, String), &'static str> {
    let entry = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = entry.ok_or("write it as KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// What a filter needs to know about a job. It changes no more once the job is over.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobSummary {
    pub job: String,
    pub submitted_unix_ms: u64,
    pub state: SearchState,
    pub name: String,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub metadata: Metadata,
}

/// The summaries of all jobs of one owner, newest first. It can still have deleted jobs.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SearchIndex {
    /// When the newest markers were last listed.
    pub listed_unix_ms: u64,
    /// When all of the owner's markers were last listed.
    pub reconciled_unix_ms: u64,
    pub jobs: Vec<JobSummary>,
}

impl Filter {
    fn matches(&self, summary: &JobSummary) -> bool {
        let name = summary.name.to_lowercase();
        let words = self.name.as_deref().unwrap_or_default().to_lowercase();
        let interval = self.from_unix_ms.unwrap_or(0)..self.to_unix_ms.unwrap_or(u64::MAX);

        self.state.is_none_or(|state| state == summary.state)
            && words.split_whitespace().all(|word| name.contains(word))
            && self.metadata.iter().all(|(key, value)| summary.metadata.get(key) == Some(value))
            && interval.contains(&summary.submitted_unix_ms)
    }
}

/// Lists up to `limit` jobs that match, newest first. Without any condition, older open jobs
/// follow. The jobs of batches are found only then, or by their batch.
pub async fn search(store: &Store, filter: &Filter, limit: usize) -> Result<Listing<Job>, Error> {
    if *filter == Filter::default() {
        return Ok(reading::list(store, limit).await?);
    }

    let summaries = match &filter.batch {
        Some(batch) => summarize_batch(store, batch).await?,
        None => summarize_owners(store, filter.owner.as_deref()).await?,
    };
    let matches = summaries.iter().filter(|summary| filter.matches(summary));
    let ids = matches.take(limit).filter_map(|summary| summary.job.parse().ok());
    let reads = stream::iter(ids).map(async |id: JobId| read_without_status(store, &id).await);
    let mut jobs: Vec<Job> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    // A batch still counts a job that was deleted, and already one that is about to be registered.
    jobs.retain(|job| job.submitted.is_some() || !job.damaged.is_empty());
    explain_waiting(store, &mut jobs).await;

    let damaged = jobs.iter().flat_map(|job| job.damaged.clone()).collect();
    Ok(Listing { records: jobs, damaged })
}

/// Summarizes the jobs of the batch whose id begins with `name`, newest first.
async fn summarize_batch(store: &Store, name: &str) -> Result<Vec<JobSummary>, Error> {
    let id = batches::find_id(store, name).await?;
    let items = batches::list_jobs(store, &id).await;
    let items = items.map_err(|error| batches::advise_on_damage(&id, error))?;

    let summaries = items.filter_map(|ItemJob { job, name, state }| {
        let state = match state {
            SourceState::Open => SearchState::Open,
            SourceState::Done => SearchState::Done,
            SourceState::Failed => SearchState::Failed,
            SourceState::Cancelled => SearchState::Cancelled,
            SourceState::Waiting | SourceState::Skipped | SourceState::Ignored => return None,
        };
        let job = job.to_string();
        Some(JobSummary { job, submitted_unix_ms: 0, state, name, metadata: Metadata::new() })
    });
    Ok(summaries.collect())
}

/// Summarizes the jobs of one owner or of all, newest first.
async fn summarize_owners(store: &Store, owner: Option<&str>) -> Result<Vec<JobSummary>, Error> {
    let listed_unix_ms = unix_ms();
    let mut summaries = Vec::new();
    for (owner, markers) in list_markers(store, owner).await? {
        summaries.extend(complete_index(store, &owner, &markers, listed_unix_ms).await?);
    }
    summaries.sort_by_key(|summary| std::cmp::Reverse(summary.submitted_unix_ms));
    Ok(summaries)
}

/// A job and the time of its submission.
type Marker = (JobId, u64);

/// Returns each owner's markers, newest first.
async fn list_markers(
    store: &Store,
    owner: Option<&str>,
) -> Result<BTreeMap<String, Vec<Marker>>, StoreError> {
    let prefix = owner.map_or_else(|| keys::OWNERS.to_owned(), keys::owned_by);
    let mut markers: BTreeMap<String, Vec<Marker>> = BTreeMap::new();
    for object in store.objects.list(&store.results, &prefix).await? {
        let owner = keys::owner(&object.key[keys::OWNERS.len()..]);
        let without_size = object.key.rsplit_once('-').map(|(marker, _)| marker);
        let marker = without_size.and_then(keys::parse_ranked_marker);
        markers.entry(owner.to_owned()).or_default().extend(marker);
    }
    Ok(markers)
}

/// Returns the summaries of an owner's jobs, and stores them if many had to be read.
async fn complete_index(
    store: &Store,
    owner: &str,
    markers: &[Marker],
    listed_unix_ms: u64,
) -> Result<Vec<JobSummary>, Error> {
    let cluster = ClusterStore::open(store)?;
    let key = web::keys::search_index(owner);
    let stored: SearchIndex =
        store.objects.read_intact(&cluster.bucket, &key).await?.unwrap_or_default();
    let known: HashMap<_, _> = stored
        .jobs
        .iter()
        .filter(|summary| summary.state != SearchState::Open)
        .map(|summary| ((summary.job.as_str(), summary.submitted_unix_ms), summary))
        .collect();
    let find_known = |(job, unix_ms): &Marker| {
        known.get(&(job.as_str(), *unix_ms)).map(|summary| (*summary).clone())
    };

    let reads = stream::iter(markers).map(async |marker| match find_known(marker) {
        Some(summary) => Ok(Some(summary)),
        None => summarize(store, marker).await,
    });
    let summaries: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    let jobs: Vec<JobSummary> = summaries.into_iter().flatten().collect();

    let index = SearchIndex { listed_unix_ms, reconciled_unix_ms: listed_unix_ms, jobs };
    let unknown = markers.iter().filter(|marker| find_known(marker).is_none());
    if unknown.count() >= MAX_UNSAVED_JOBS {
        // An operator who may only read still gets the result.
        let _ = cluster.write(&key, &index).await;
    }
    Ok(index.jobs)
}

/// Returns `None` for a job that is deleted, or whose first record is damaged.
async fn summarize(
    store: &Store,
    (job, submitted_unix_ms): &Marker,
) -> Result<Option<JobSummary>, StoreError> {
    let Store { objects, results, .. } = store;
    let submitted = objects.read_intact::<Submitted>(results, &keys::submitted(job)).await?;
    let Some(submitted) = submitted else { return Ok(None) };

    let state = match objects.read::<Closed>(results, &keys::closed(job)).await {
        Ok(None) => SearchState::Open,
        Ok(Some(closed)) if closed.result.state == State::Done => SearchState::Done,
        Ok(Some(closed)) if closed.result.state == State::Cancelled => SearchState::Cancelled,
        Ok(Some(_)) | Err(StoreError::Malformed { .. }) => SearchState::Failed,
        Err(error) => return Err(error),
    };
    Ok(Some(JobSummary {
        job: job.to_string(),
        submitted_unix_ms: *submitted_unix_ms,
        state,
        name: submitted.name().to_owned(),
        metadata: submitted.metadata,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Deserialize)]
    struct Cases {
        jobs: Vec<JobSummary>,
        searches: Vec<(Filter, Vec<String>)>,
    }

    #[test]
    fn filters_follow_the_shared_cases() {
        let text = include_str!("../../../tests/cases/job-filter.json");
        let Cases { jobs, searches } = serde_json::from_str(text).unwrap();
        for (filter, expected) in searches {
            let matches = jobs.iter().filter(|summary| filter.matches(summary));
            let ids: Vec<_> = matches.map(|summary| summary.job.clone()).collect();
            assert_eq!(ids, expected, "{filter:?}");
        }
    }
}
