//! Selects the objects that a new batch has to transcode.
//!
//! An object is skipped if the last job that could write to its directory has delivered the same
//! version with the same subtitles and recipe, and if that directory still exists. It is ignored if
//! that job has found the same version to be neither video nor audio.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt, stream};
use vp_aws::s3::{Listed, StoreError};
use vp_jobs::JobId;
use vp_jobs::location::Location;
use vp_media::model::subtitle_name::is_subtitle_file;
use vp_media::model::warning::WarningCode;

use super::filter::Filter;
use super::outcomes::{Outcomes, SourceState};
use super::records::{Batch, Cause, ItemFailure, ItemWarnings, ListedItem, Omitted};
use super::retrieval;
use super::storage::{self, CONCURRENT_REQUESTS};
use super::subtitles;
use crate::error::Error;
use crate::store::Store;

/// The objects under a source.
#[derive(Default)]
pub struct Selection {
    pub items: Vec<ListedItem>,
    pub omitted: Vec<Omitted>,
    /// The names of the items that will fail unless they are restored from Glacier.
    pub archived: Vec<String>,
    /// What S3 will charge for reading the items.
    pub retrieval_dollars: f64,
}

/// An object under the source.
struct Candidate {
    item: ListedItem,
    is_archived: bool,
    retrieval_dollars: f64,
}

impl Candidate {
    fn new(name: &str, object: &Listed) -> Self {
        Self {
            item: ListedItem {
                name: name.to_owned(),
                etag: object.etag.clone(),
                size: object.size,
                subtitles: Vec::new(),
            },
            is_archived: retrieval::is_archived(object),
            retrieval_dollars: retrieval::estimate_dollars(object),
        }
    }

    fn omit(&self, cause: Cause) -> Omitted {
        let ListedItem { name, size, .. } = &self.item;
        Omitted {
            name: name.clone(),
            size: *size,
            cause,
            reason: None,
            subtitles: None,
            job: None,
            warnings: Vec::new(),
        }
    }
}

impl Selection {
    /// Returns the objects that may be videos, with their subtitle files.
    fn omit_by_name(
        &mut self,
        candidates: Vec<Candidate>,
        filter: &Filter,
        takes_subtitles: bool,
    ) -> Vec<Candidate> {
        let mut pairing = subtitles::Pairing::default();
        if takes_subtitles {
            let objects: Vec<_> = candidates.iter().map(|candidate| &candidate.item).collect();
            pairing = subtitles::pair(&objects, filter);
        }

        let mut videos = Vec::new();
        for mut candidate in candidates {
            let name = &candidate.item.name;
            // Not even `--include '*.srt'` makes a video of a subtitle file.
            let cause =
                filter.find_cause(name).or(is_subtitle_file(name).then_some(Cause::Sidecar));
            if let Some(cause) = cause {
                let subtitles = pairing.uses.remove(name);
                self.omitted.push(Omitted { subtitles, ..candidate.omit(cause) });
            } else {
                candidate.item.subtitles = pairing.by_video.remove(name).unwrap_or_default();
                videos.push(candidate);
            }
        }
        videos
    }

    fn add_item(&mut self, candidate: Candidate) {
        if candidate.is_archived {
            self.archived.push(candidate.item.name.clone());
        }
        self.retrieval_dollars += candidate.retrieval_dollars;
        self.items.push(candidate.item);
    }
}

/// The last job that could write to a directory of the destination.
struct LastJob<'a> {
    batch: &'a Batch,
    number: u64,
    item: ListedItem,
    /// A job that is not done may still have replaced some of the files.
    state: SourceState,
    warnings_key: Option<String>,
    ignored_key: Option<String>,
}

impl LastJob<'_> {
    /// A file that was copied into the directory of a local bucket has no ETag.
    fn has_same_content(&self, item: &ListedItem) -> bool {
        !item.etag.is_empty() && self.item.etag == item.etag
    }

    fn has_delivered(&self, draft: &Batch, item: &ListedItem) -> bool {
        self.state == SourceState::Done
            && self.has_same_content(item)
            && subtitles::are_unchanged(&self.item.subtitles, &item.subtitles)
            && vp_jobs::recipe::satisfies(&self.batch.recipe_fingerprint, &draft.recipe_fingerprint)
    }

    fn has_ignored(&self, item: &ListedItem) -> bool {
        self.state == SourceState::Ignored && self.has_same_content(item)
    }

    /// Whether `item` is neither a new version of this job's source, nor a copy of it.
    fn has_other_video(&self, draft: &Batch, item: &ListedItem) -> bool {
        let is_same_key = self.batch.source.join(&self.item.name) == draft.source.join(&item.name);
        !is_same_key && !self.has_same_content(item)
    }
}

/// The last job for each directory, by the directory's prefix.
type History<'a> = HashMap<String, LastJob<'a>>;

/// `earlier` must include the batches whose destinations overlap that of `draft`, oldest first.
pub async fn select(
    store: &Store,
    draft: &Batch,
    earlier: &[Batch],
    filter: &Filter,
    max_objects: usize,
) -> Result<Selection, Error> {
    let mut history = History::new();
    for batch in earlier.iter().filter(|batch| batch.destination.overlaps(&draft.destination)) {
        let jobs = read_jobs(store, batch).await;
        history.extend(jobs.map_err(|error| advise_on_damage(&batch.id, error))?);
    }

    let mut selection = Selection::default();
    let mut unchanged = Vec::new();
    let mut failed = Vec::new();
    let candidates = list_source(store, &draft.source, max_objects).await?;
    for candidate in selection.omit_by_name(candidates, filter, draft.takes_subtitles) {
        let item = &candidate.item;
        let directory = draft.destination.join(&item.name);
        match history.get(&directory.prefix) {
            Some(job) if job.has_delivered(draft, item) || job.has_ignored(item) => {
                unchanged.push((candidate, job));
            }
            Some(job) if job.has_other_video(draft, item) => {
                require_empty(store, &directory, job).await?;
                selection.add_item(candidate);
            }
            Some(job) if job.state == SourceState::Failed => {
                failed.push((job.batch.started_unix_ms, candidate));
            }
            _ => selection.add_item(candidate),
        }
    }

    let checks = stream::iter(&unchanged).map(async |(candidate, job)| match &job.ignored_key {
        Some(key) => ignore_again(store, candidate, key).await,
        None => skip_if_results_exist(store, &draft.destination, candidate, job).await,
    });
    let skips: Vec<_> = checks.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    for ((candidate, _), skip) in unchanged.into_iter().zip(skips) {
        match skip {
            Some(skipped) => selection.omitted.push(skipped),
            None => selection.add_item(candidate),
        }
    }

    // These come last, because a long run of failures stops a batch. They take turns, so that those
    // that always fail cannot keep the others from being retried.
    failed.sort_by_key(|(tried_unix_ms, _)| *tried_unix_ms);
    for (_, candidate) in failed {
        selection.add_item(candidate);
    }
    selection.omitted.sort_by_key(|object| object.warnings.is_empty());
    Ok(selection)
}

/// Keeps `2020/intro.mp4` from replacing the results of `2019/intro.mp4`.
async fn require_empty(
    store: &Store,
    directory: &Location,
    job: &LastJob<'_>,
) -> Result<(), Error> {
    // Nothing is delivered to an invalid directory, and S3 may refuse to list it.
    if directory.validate().is_err() || is_empty(store, directory).await? {
        return Ok(());
    }
    Err(Error::refused(
        format!("{directory} holds the results of another video, from {}", job.batch.source),
        "choose another destination, or delete that directory",
    ))
}

async fn is_empty(store: &Store, directory: &Location) -> Result<bool, StoreError> {
    Ok(store.objects.list_first(&directory.bucket, &directory.prefix, 1).await?.is_empty())
}

async fn list_source(
    store: &Store,
    source: &Location,
    max_objects: usize,
) -> Result<Vec<Candidate>, Error> {
    let Location { bucket, prefix } = source;
    let objects = store.objects.list_with_restores(bucket, prefix, max_objects + 1).await?;
    if objects.len() > max_objects {
        return Err(Error::refused(
            format!("{source} holds more than {max_objects} objects, which is a batch's limit"),
            "start one batch for each of its directories, and add the directory to --to as well",
        ));
    }

    let mut candidates = Vec::new();
    for object in objects {
        // S3's console stores a directory as an empty object.
        let is_directory = object.key.ends_with('/') && object.size == 0;
        if !is_directory && let Some(name) = object.key.strip_prefix(&source.prefix) {
            candidates.push(Candidate::new(name, &object));
        }
    }

    if candidates.is_empty() {
        let advice = "upload the videos there, or name the directory that holds them";
        return Err(Error::refused(format!("there is nothing under {source}"), advice));
    }
    Ok(candidates)
}

async fn read_jobs<'a>(store: &Store, batch: &'a Batch) -> Result<History<'a>, StoreError> {
    let outcomes = Outcomes::read(store, batch).await?;
    let items = storage::read_items(store, batch, outcomes.progress.next_item).await?;

    let mut history = History::new();
    for (number, item) in (0..).zip(items) {
        let directory = batch.destination.join(&item.name);
        let state = outcomes.state(number);
        let warnings_key = outcomes.warning_keys.get(&number).cloned();
        let ignored_key = outcomes.ignored_keys.get(&number).cloned();
        let job = LastJob { batch, number, item, state, warnings_key, ignored_key };
        history.insert(directory.prefix, job);
    }
    Ok(history)
}

pub fn advise_on_damage(id: &str, error: StoreError) -> Error {
    if !matches!(error, StoreError::Malformed { .. }) {
        return error.into();
    }
    let advice = format!("`vpctl batch delete {id}` makes vp forget what that batch has done");
    Error::refused(error.to_string(), advice)
}

/// Copies the reason from the record with this key. If that is damaged, the file is tried again.
async fn ignore_again(
    store: &Store,
    candidate: &Candidate,
    key: &str,
) -> Result<Option<Omitted>, Error> {
    let record = store.objects.read_intact::<ItemFailure>(&store.results, key).await?;
    Ok(record
        .map(|record| Omitted { reason: Some(record.reason), ..candidate.omit(Cause::Sidecar) }))
}

/// Asks for each directory separately, because the destination may hold far more than the results.
/// The warnings about the results are copied. If their record is damaged, only transcoding the
/// video again can tell what the results lack.
async fn skip_if_results_exist(
    store: &Store,
    destination: &Location,
    candidate: &Candidate,
    job: &LastJob<'_>,
) -> Result<Option<Omitted>, Error> {
    if is_empty(store, &destination.join(&candidate.item.name)).await? {
        return Ok(None);
    }

    let mut skipped = candidate.omit(Cause::Delivered);
    skipped.job = Some(JobId::from_batch(&job.batch.id, job.number).to_string());
    if let Some(key) = &job.warnings_key {
        let record = store.objects.read_intact::<ItemWarnings>(&store.results, key).await?;
        let Some(ItemWarnings { warnings, .. }) = record else { return Ok(None) };
        skipped.warnings = warnings;
        // The operator may have deleted those files since.
        skipped.warnings.retain(|warning| warning.code != WarningCode::LeftoverFiles);
    }
    Ok(Some(skipped))
}
