//! Lays out files from archives: the recording of a broadcast that has ended, or an export.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::archive::{ArchivePart, Series};
use vp_jobs::plan::PlannedExport;
use vp_jobs::{JobId, keys};
use vp_media::live;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::renditions::{Package, Renditions};
use vp_media::model::source::Source;
use vp_media::model::time::format_duration;
use vp_media::model::warning::{Warning, WarningCode};
use vp_media::package::archive::{self, Excerpt, Recordings};
use vp_media::package::assemble::{self, Assembly};
use vp_media::package::report::Report;
use vp_media::package::warnings::list_warnings;

use super::attempt::Attempt;
use crate::archive::{Archive, Contents};
use crate::failure::Failure;
use crate::store::CONCURRENT_REQUESTS;

/// A broadcast is registered at most this long after its first frame.
const MAX_REGISTRATION_DELAY_MS: u64 = 600_000;
const ALL_TIME: Range<u64> = 0..u64::MAX;

/// The files of a job, and what describes them.
pub struct Layout {
    pub source: Source,
    pub renditions: Renditions,
    pub assembly: Assembly,
}

/// What one broadcast has archived around an interval.
struct Archived {
    source: Source,
    renditions: Renditions,
    contents: Vec<Contents>,
}

/// A broadcast has no files if it is a camera's, which has a retention or runs for long.
pub async fn lay_out_recording(attempt: &Attempt<'_>) -> Result<Layout, Failure> {
    let archive = Archive { store: &**attempt.store, job: attempt.job, series: Series::Video };
    let planned = attempt.broadcast()?;
    let source = attempt.source()?.clone();
    let mut layout =
        Layout { source, renditions: Renditions::default(), assembly: Assembly::default() };
    if planned.retention.keep_s.is_some() {
        return Ok(layout);
    }

    let max_s = planned.max_recording_s;
    if let Some(number) = archive.find_part(|part| part.end.time_s <= max_s).await?
        && archive.read_next(number).await?.is_some()
    {
        let message = format!(
            "It has lasted longer than {}, so it is no single recording. It stays in the stream's \
             archive, from which you can export videos.",
            format_duration(max_s)
        );
        layout.assembly.warnings.push(Warning::new(WarningCode::NotRecorded, message));
        return Ok(layout);
    }

    let parts = archive.read_parts(&ALL_TIME).await?;
    if parts.is_empty() {
        let message = "Live ingest was interrupted before it had stored any video.";
        layout.assembly.warnings.push(Warning::new(WarningCode::NotRecorded, message));
        return Ok(layout);
    }
    let contents = read_all_contents(archive, &parts).await?;
    let unrecorded_s = measure_unrecorded_s(&parts, &contents, &ALL_TIME, false);
    let archived = Archived::from_contents(contents)?;
    let archived = archived.ok_or_else(|| Failure::missing("the content of the archive"))?;

    let rows_archive = Archive { series: Series::Rows, ..archive };
    let rows_parts = rows_archive.read_parts(&ALL_TIME).await?;
    let rows_contents = read_all_contents(rows_archive, &rows_parts).await?;
    let rows_contents = Vec::from_iter(rows_contents.into_iter().flatten());
    archived.into_recording(&rows_contents, unrecorded_s, read_dropped(attempt).await?)
}

/// Sums up the losses of the segments that live ingest could not store.
async fn read_dropped(attempt: &Attempt<'_>) -> Result<Losses, Failure> {
    let mut losses = Losses::default();
    for key in attempt.store.list(&keys::dropped(attempt.job, "")).await? {
        losses.merge(&attempt.store.read_intact(&key).await?.unwrap_or_default());
    }
    Ok(losses)
}

pub async fn lay_out_export(
    attempt: &Attempt<'_>,
    export: &PlannedExport,
) -> Result<Layout, Failure> {
    let interval = export.from_unix_ms..export.to_unix_ms;
    let mut broadcasts = Vec::new();
    let mut unrecorded_s = 0.0;
    for job in list_broadcasts(attempt, export).await? {
        let archive = Archive { store: &**attempt.store, job: &job, series: Series::Video };
        let parts = archive.read_parts(&interval).await?;
        let contents = read_all_contents(archive, &parts).await?;
        let is_open = attempt.store.get(&keys::open(&job)).await?.is_some();
        unrecorded_s += measure_unrecorded_s(&parts, &contents, &interval, is_open);
        broadcasts.extend(Archived::from_contents(contents)?);
    }
    broadcasts.retain(|archived| archived.list_chunks(&interval).next().is_some());

    let excerpts: Vec<_> = broadcasts.iter().map(|archived| archived.select(&interval)).collect();
    let recordings = archive::lay_out(live::MP4_STEM, &excerpts);
    let Some(first) = broadcasts.first().filter(|_| !recordings.files.is_empty()) else {
        return Err(Failure::bad_video("The stream's archive has no video from this time."));
    };

    let mut losses = Losses::default();
    losses.add(Loss::Reconnects, broadcasts.len() as u64 - 1);
    for archived in &broadcasts {
        losses.merge(&archived.count_ingest_losses(&interval));
    }
    let mut source =
        live::with_duration(&first.source, recordings.duration_s, recordings.frames, 0.into());
    source.warnings = losses.explain();

    let chunks = excerpts.iter().flat_map(|excerpt| &excerpt.chunks);
    let reports: Vec<Report> = chunks.map(|(_, report)| (*report).clone()).collect();
    let mut warnings = list_warnings(&source, &first.renditions, &reports);
    warnings.extend(explain_layout(&recordings, unrecorded_s));

    let Recordings { files, frames, .. } = recordings;
    let assembly = Assembly { files, frames, warnings, ..Assembly::default() };
    Ok(Layout { source, renditions: first.renditions.clone(), assembly })
}

/// Lists the broadcasts that may overlap an export, oldest first.
async fn list_broadcasts(
    attempt: &Attempt<'_>,
    export: &PlannedExport,
) -> Result<Vec<JobId>, Failure> {
    let markers =
        attempt.store.list(&keys::broadcasts(&attempt.plan.owner, &export.stream)).await?;
    let mut jobs = Vec::new();
    for (job, submitted_unix_ms) in markers.iter().filter_map(|key| keys::parse_ranked_marker(key))
    {
        if submitted_unix_ms < export.to_unix_ms + MAX_REGISTRATION_DELAY_MS {
            jobs.insert(0, job);
        }
        if submitted_unix_ms < export.from_unix_ms {
            break;
        }
    }
    Ok(jobs)
}

async fn read_all_contents(
    archive: Archive<'_>,
    parts: &[ArchivePart],
) -> Result<Vec<Option<Contents>>, Failure> {
    let reads = stream::iter(parts).map(|part| archive.read_contents(part));
    reads.buffered(CONCURRENT_REQUESTS).try_collect().await
}

/// Returns how much of a broadcast's video in the interval the archive lacks.
fn measure_unrecorded_s(
    parts: &[ArchivePart],
    contents: &[Option<Contents>],
    interval: &Range<u64>,
    is_open: bool,
) -> f64 {
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else { return 0.0 };
    let measure_overlap_s = |span: Range<u64>| {
        span.end.min(interval.end).saturating_sub(span.start.max(interval.start)) as f64 / 1000.0
    };

    let expired_s = measure_overlap_s(0..first.start.unix_ms).min(first.start.time_s);
    // An index between two others is damaged.
    let holes_s = parts.windows(2).map(|pair| pair[1].start.time_s - pair[0].end.time_s);
    let mut unrecorded_s = expired_s + holes_s.sum::<f64>();
    for (part, contents) in parts.iter().zip(contents) {
        if contents.as_ref().is_none_or(|contents| contents.reports.is_empty()) {
            unrecorded_s += measure_overlap_s(part.start_unix_ms..part.end.unix_ms);
        }
    }

    let last_chunk = contents.last().and_then(|contents| contents.as_ref()?.chunks.last());
    if is_open && !last_chunk.is_some_and(LiveChunk::is_end_marker) {
        unrecorded_s += measure_overlap_s(last.end.unix_ms..u64::MAX);
    }
    unrecorded_s
}

fn overlaps(chunk: &LiveChunk, interval: &Range<u64>) -> bool {
    let span = chunk.span_unix_ms();
    span.start < interval.end && interval.start <= span.end.saturating_sub(1).max(span.start)
}

fn explain_layout(recordings: &Recordings, unrecorded_s: f64) -> Vec<Warning> {
    let mut messages = Vec::new();
    if unrecorded_s > 0.0 {
        messages.push(format!(
            "The recording lacks {} that the archive does not have, because the quota was full, \
             or because the video has expired, is damaged or is not archived yet.",
            format_duration(unrecorded_s)
        ));
    }
    if recordings.files.len() > 1 {
        let count = recordings.files.len();
        messages.push(format!("The format has changed, so there are {count} files."));
    }
    messages.into_iter().map(|message| Warning::new(WarningCode::NotRecorded, message)).collect()
}

impl Archived {
    /// Returns `None` if nothing is left of these parts.
    fn from_contents(contents: Vec<Option<Contents>>) -> Result<Option<Self>, Failure> {
        let contents: Vec<Contents> = contents.into_iter().flatten().collect();
        let Some(Contents { spec, .. }) = contents.first() else { return Ok(None) };
        let source = spec.source.clone().ok_or_else(|| Failure::missing("the archive's source"))?;
        let renditions = live::plan_renditions(&spec.recipe, &source)?;
        Ok(Some(Self { source, renditions, contents }))
    }

    fn list_chunks(&self, interval: &Range<u64>) -> impl Iterator<Item = &LiveChunk> {
        let chunks = self.contents.iter().flat_map(|contents| &contents.chunks);
        chunks.filter(|chunk| overlaps(chunk, interval))
    }

    fn select(&self, interval: &Range<u64>) -> Excerpt<'_> {
        let recorded = self.contents.iter().flat_map(|part| part.chunks.iter().zip(&part.reports));
        Excerpt {
            source: &self.source,
            renditions: &self.renditions,
            chunks: recorded.clone().filter(|(chunk, _)| overlaps(chunk, interval)).collect(),
            audio_reports: recorded.map(|(_, report)| report).collect(),
        }
    }

    /// Each chunk has the running total, including what was lost just before it.
    fn count_ingest_losses(&self, interval: &Range<u64>) -> Losses {
        let chunks: Vec<_> = self.list_chunks(interval).collect();
        let (Some(first), Some(last)) = (chunks.first(), chunks.last()) else {
            return Losses::default();
        };
        if first.number == 0 {
            return last.totals.losses.clone();
        }

        let mut all_chunks = self.contents.iter().flat_map(|contents| &contents.chunks);
        let previous = all_chunks.find(|chunk| chunk.number + 1 == first.number);
        last.totals.losses.since(&previous.unwrap_or(first).totals.losses)
    }

    fn into_recording(
        self,
        rows_contents: &[Contents],
        unrecorded_s: f64,
        mut losses: Losses,
    ) -> Result<Layout, Failure> {
        let last_chunk = self.list_chunks(&ALL_TIME).last();
        let last_chunk = last_chunk.ok_or_else(|| Failure::missing("the archive's last chunk"))?;
        let totals = &last_chunk.totals;
        let duration_s = last_chunk.start_s() + last_chunk.video_s();

        losses.merge(&totals.losses);
        // If live ingest never returns, the driver ends the broadcast without the marker.
        losses.add(Loss::IngestFailures, (!last_chunk.is_end_marker()).into());
        let mut source =
            live::with_duration(&self.source, duration_s, totals.frames, totals.highest_rate);
        source.warnings = losses.explain();

        let contents = self.contents.iter().chain(rows_contents);
        let reports: Vec<Report> = contents.flat_map(|part| &part.reports).cloned().collect();

        let unrecorded_s = if self.renditions.videos.is_empty() { 0.0 } else { unrecorded_s };

        // HLS needs every segment, and all in one format.
        if unrecorded_s == 0.0
            && !self.renditions.copies_video()
            && let Ok(assembly) = assemble::assemble(&source, &self.renditions, &reports, &[])
        {
            return Ok(Layout { source, renditions: self.renditions, assembly });
        }

        let mut only_rows = self.renditions.clone();
        only_rows.packages.retain(|(_, package)| matches!(package, Package::Rows { .. }));
        let rows = assemble::assemble(&source, &only_rows, &reports, &[]).unwrap_or_default();
        let recordings = archive::lay_out(live::MP4_STEM, &[self.select(&ALL_TIME)]);

        let mut warnings = list_warnings(&source, &self.renditions, &reports);
        warnings.extend(explain_layout(&recordings, unrecorded_s));
        let Recordings { files, frames, duration_s, .. } = recordings;
        let files = [files, rows.files].concat();
        Ok(Layout {
            source: live::with_duration(&source, duration_s, frames, totals.highest_rate),
            renditions: self.renditions,
            assembly: Assembly { files, frames, warnings, ..Assembly::default() },
        })
    }
}
