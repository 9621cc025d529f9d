//! Says what a batch has done with each object under its source.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use vp_aws::s3::StoreError;
use vp_jobs::{JobId, keys};
use vp_media::model::warning::{Warning, WarningCode};

use super::outcomes::{Outcomes, SourceState};
use super::records::{Batch, Cause, ItemFailure, ItemWarnings, Omitted, SubtitleUse};
use super::storage::{self, CONCURRENT_REQUESTS};
use crate::listing::{Damaged, Listing};
use crate::store::Store;

/// One line of `vpctl batch report`.
#[derive(Debug, Serialize)]
pub struct ReportLine {
    /// The object's URL.
    pub source: String,
    pub state: SourceState,
    pub bytes: u64,
    /// The URL of the directory with the results, if they are complete.
    pub destination: Option<String>,
    /// For a skipped object, this is the job of an earlier batch.
    pub job: Option<String>,
    /// Why the object has failed or is ignored, or to which video it belongs.
    pub reason: Option<String>,
    pub warnings: Vec<Warning>,
}

/// Returns a line for each object, ordered by its key.
pub async fn read_report(store: &Store, id: &str) -> Result<Listing<ReportLine>, StoreError> {
    let batch: Batch = storage::require(store, &keys::batch(id)).await?;
    let outcomes = Outcomes::read(store, &batch).await?;
    let mut failures = read_numbered::<ItemFailure>(store, &outcomes.failure_keys).await?;
    failures.append(&mut read_numbered(store, &outcomes.ignored_keys).await?);
    let mut warned = read_numbered::<ItemWarnings>(store, &outcomes.warning_keys).await?;

    let mut report = Listing::default();
    for (number, item) in (0..).zip(storage::read_items(store, &batch, batch.item_count).await?) {
        let state = outcomes.state(number);
        let mut line = ReportLine::new(&batch, &item.name, item.size, state);
        line.job =
            (state != SourceState::Waiting).then(|| JobId::from_batch(id, number).to_string());

        let failure = failures.remove(&number).transpose();
        let item_warnings = warned.remove(&number).transpose();
        match (failure, item_warnings) {
            (Err(damage), _) | (_, Err(damage)) => {
                line.reason = Some(damage.to_string());
                report.damaged.push(damage);
            }
            (Ok(failure), Ok(item_warnings)) => {
                line.reason = failure.map(|failure| failure.reason);
                line.warnings = item_warnings.map(|record| record.warnings).unwrap_or_default();
            }
        }
        report.records.push(line);
    }

    let omitted = storage::read_omitted(store, &batch, batch.skipped + batch.ignored).await?;
    let mut subtitles = Vec::new();
    for object in omitted.records {
        if let Some(SubtitleUse::PartOf(video)) = &object.subtitles {
            subtitles.push((video.clone(), object));
        } else {
            report.records.push(ReportLine::omit(&batch, object));
        }
    }

    let by_source: BTreeMap<_, _> =
        report.records.iter().map(|line| (&line.source, line)).collect();
    let mut subtitle_lines = Vec::new();
    for (video, object) in subtitles {
        let video_line = by_source.get(&format!("{}{video}", batch.source));
        let line = ReportLine::omit(&batch, object);
        subtitle_lines.push(match video_line {
            Some(video_line) => line.follow(&video, video_line),
            None => line,
        });
    }
    report.records.extend(subtitle_lines);
    report.damaged.extend(omitted.damaged);
    report.records.sort_by(|left, right| left.source.cmp(&right.source));
    Ok(report)
}

impl ReportLine {
    fn new(batch: &Batch, name: &str, bytes: u64, state: SourceState) -> Self {
        let is_delivered = matches!(state, SourceState::Done | SourceState::Skipped);
        let has_results = is_delivered && !batch.is_sample;
        Self {
            source: format!("{}{name}", batch.source),
            state,
            bytes,
            destination: has_results.then(|| batch.destination.join(name).to_string()),
            job: None,
            reason: None,
            warnings: Vec::new(),
        }
    }

    /// A subtitle file shares the fate of its video, whose warnings say if it is left out.
    fn follow(self, video_name: &str, video: &Self) -> Self {
        let mut warnings = video.warnings.clone();
        let file_name = self.source.rsplit('/').next().unwrap_or_default();
        warnings.retain(|warning| {
            warning.code == WarningCode::SubtitleFileLost && warning.message.contains(file_name)
        });
        Self {
            state: video.state,
            destination: video.destination.clone(),
            job: video.job.clone(),
            reason: Some(format!("The file has subtitles of {video_name}.")),
            warnings,
            ..self
        }
    }

    fn omit(batch: &Batch, object: Omitted) -> Self {
        let Omitted { name, size, cause, reason, subtitles, job, warnings } = object;
        let explanation = match cause {
            _ if subtitles == Some(SubtitleUse::Unmatched) => Some(
                "The subtitle file matches no video. For talk.mp4, name it like talk.de.srt, in \
                 the same directory.",
            ),
            Cause::Delivered => None,
            Cause::Hidden => Some("The file or its directory is hidden."),
            Cause::Sidecar => Some("The file is a sidecar."),
            Cause::Excluded => Some("The file is left out by --include or --exclude."),
        };
        let reason = reason.or_else(|| explanation.map(str::to_owned));
        let state = if reason.is_some() { SourceState::Ignored } else { SourceState::Skipped };
        let line = Self::new(batch, &name, size, state);
        Self { job, reason, warnings, ..line }
    }
}

/// Reads the record of each number. A damaged one spoils only its own line.
async fn read_numbered<T: DeserializeOwned>(
    store: &Store,
    keys: &BTreeMap<u64, String>,
) -> Result<BTreeMap<u64, Result<T, Damaged>>, StoreError> {
    let reads = stream::iter(keys)
        .map(|(number, key)| async move { (*number, storage::require::<T>(store, key).await) });
    let mut reads = reads.buffer_unordered(CONCURRENT_REQUESTS);

    let mut records = BTreeMap::new();
    while let Some((number, read)) = reads.next().await {
        let record = match read {
            Err(StoreError::Malformed { place, reason }) => Err(Damaged { place, reason }),
            read => Ok(read?),
        };
        records.insert(number, record);
    }
    Ok(records)
}
