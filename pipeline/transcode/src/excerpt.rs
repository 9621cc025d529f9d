//! Reads what one broadcast has archived around an interval, and finds out what it lacks and why.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::archive::{ArchivePart, ArchivePosition, Series};
use vp_jobs::keys;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::losses::Losses;
use vp_media::package::archive as layout;
use vp_media::package::report::Report;

use crate::archive::{Archive, Contents};
use crate::failure::Failure;
use crate::packing::Selection;
use crate::segments::Segments;

/// Each part costs a small request for each of its segments.
const CONCURRENT_PARTS: usize = 32;
/// Less than this is an error of rounding.
const MIN_LACK_S: f64 = 0.01;

/// Why an archive lacks video that the publisher has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lack {
    Expired,
    QuotaFull,
    Lost,
    Pending,
}

impl Lack {
    pub fn explain(self) -> &'static str {
        match self {
            Self::Expired => "that video has expired, or has made room for newer video",
            Self::QuotaFull => "the quota was full",
            Self::Lost => "that video is damaged, or its transform was over an hour behind",
            Self::Pending => "that video has not arrived, or still waits for its transform",
        }
    }
}

#[derive(Default)]
pub(crate) struct Excerpt {
    interval: Range<u64>,
    /// These are in order. Video has only those that can be decoded, each with its report.
    chunks: Vec<LiveChunk>,
    video_reports: Vec<Report>,
    pub rows_reports: Vec<Report>,
    pub lacks_s: Vec<(Lack, f64)>,
    /// Whether the broadcast's last segment was read.
    pub has_ended: bool,
    /// The running total at the last chunk that was read.
    last_losses: Losses,
}

impl Excerpt {
    pub async fn read(archive: Archive<'_>, interval: Range<u64>) -> Result<Self, Failure> {
        let parts = archive.read_parts(&interval).await?;
        let reads = stream::iter(&parts).map(|part| archive.read_contents(part));
        let contents: Vec<_> = reads.buffered(CONCURRENT_PARTS).try_collect().await?;
        let mut parts: Vec<_> = parts.into_iter().zip(contents).collect();

        let mut excerpt = Self { interval, ..Self::default() };
        let mut end = parts.last().map(|(part, _)| part.end.clone()).unwrap_or_default();
        if archive.series == Series::Video && end.unix_ms <= excerpt.interval.end {
            let tail = read_tail(archive, &end, excerpt.interval.end).await?;
            end = tail.last().map_or(end, |(part, _)| part.end.clone());
            parts.extend(tail);
        }

        if let Some((ArchivePart { start, .. }, _)) = parts.first() {
            excerpt.note_lack(Lack::Expired, start.time_s, start.unix_ms);
        }
        let mut end_s = parts.first().map_or(0.0, |(part, _)| part.start.time_s);
        for (part, contents) in parts {
            // An index between two others is damaged.
            excerpt.note_lack(Lack::Lost, part.start.time_s - end_s, part.start.unix_ms);
            end_s = part.end.time_s;
            excerpt.add_part(archive.series, &part, contents);
        }

        let is_open = archive.store.get(&keys::open(archive.job)).await?.is_some();
        if is_open && !excerpt.has_ended && excerpt.interval.end < u64::MAX && end.unix_ms > 0 {
            let pending_s = excerpt.interval.end.saturating_sub(end.unix_ms) as f64 / 1000.0;
            excerpt.note_lack(Lack::Pending, pending_s, excerpt.interval.end);
        }
        Ok(excerpt)
    }

    fn add_part(&mut self, series: Series, part: &ArchivePart, contents: Contents) {
        let Contents { chunks, reports } = contents;
        if let Some(last) = chunks.last() {
            self.has_ended = last.is_end_marker();
            self.last_losses = last.totals.losses.clone();
        }
        if series == Series::Rows {
            self.rows_reports.extend(reports);
            return;
        }

        let is_recorded = chunks.is_empty() || !reports.is_empty();
        let mut end_s = part.start.time_s;
        for (chunk, report) in chunks.into_iter().zip(reports) {
            let follows = self.chunks.last().is_some_and(|last| last.number + 1 == chunk.number);
            if follows || !chunk.is_dependent {
                self.note_lack(Lack::Lost, chunk.start_s() - end_s, chunk.span_unix_ms().start);
                end_s = chunk.start_s() + chunk.video_s();
                self.chunks.push(chunk);
                self.video_reports.push(report);
            }
        }
        let lack = if is_recorded { Lack::Lost } else { Lack::QuotaFull };
        self.note_lack(lack, part.end.time_s - end_s, part.end.unix_ms);
    }

    /// Counts as much of the video before this time as lies in the interval.
    fn note_lack(&mut self, lack: Lack, duration_s: f64, end_unix_ms: u64) {
        let start_unix_ms = end_unix_ms.saturating_sub((1000.0 * duration_s) as u64);
        let overlap_ms = end_unix_ms
            .min(self.interval.end)
            .saturating_sub(start_unix_ms.max(self.interval.start));
        let overlap_s = overlap_ms as f64 / 1000.0;
        if overlap_s >= MIN_LACK_S {
            self.lacks_s.push((lack, overlap_s));
        }
    }

    /// Shows the chunks that overlap the interval, from the keyframe before them on.
    pub fn select(&self) -> layout::Excerpt<'_> {
        let overlaps = |chunk: &LiveChunk| {
            let span = chunk.span_unix_ms();
            let last_unix_ms = span.end.saturating_sub(1).max(span.start);
            span.start < self.interval.end && self.interval.start <= last_unix_ms
        };
        let end = self.chunks.iter().rposition(overlaps).map_or(0, |last| last + 1);
        let first = self.chunks.iter().position(overlaps).map_or(0, |first| first + 1);
        let start = self.chunks[..first].iter().rposition(|chunk| !chunk.is_dependent).unwrap_or(0);

        let chunks = self.chunks.iter().zip(&self.video_reports).collect();
        layout::Excerpt { chunks, shown: start..end }
    }

    /// Returns the number of the first chunk whose transform has failed, and the reason.
    pub fn find_function_failure(&mut self) -> Option<(u64, &mut String)> {
        let mut chunks = self.chunks.iter().zip(&mut self.video_reports);
        chunks.find_map(|(chunk, report)| Some((chunk.number, report.function_failure.as_mut()?)))
    }

    /// Each chunk has the running total, including what was lost just before it.
    pub fn count_ingest_losses(&self) -> Losses {
        if self.interval.end == u64::MAX {
            return self.last_losses.clone();
        }
        let shown = self.select().shown;
        let Some(last) = self.chunks[shown.clone()].last() else { return Losses::default() };
        if self.chunks[shown.start].number == 0 {
            return last.totals.losses.clone();
        }
        last.totals.losses.since(&self.chunks[shown.start.saturating_sub(1)].totals.losses)
    }
}

/// Describes the segments that are in no part yet, each as a part of its own, up to the second
/// after a time. That has the end of the audio.
async fn read_tail(
    archive: Archive<'_>,
    start: &ArchivePosition,
    until_unix_ms: u64,
) -> Result<Vec<(ArchivePart, Contents)>, Failure> {
    let segments = Segments::archived(archive.store, archive.job);
    let mut parts = Vec::new();
    let mut start = start.clone();
    let mut number = start.segment;
    let mut is_beyond = false;
    while !is_beyond && segments.exists_from(number).await? {
        let stored = segments.read_with_report(number).await?;
        number += 1;
        let Some(stored) = stored else { continue };

        is_beyond = stored.record.unix_ms >= until_unix_ms;
        let end_s = stored.record.start_s + stored.record.duration_s;
        let selection = Selection { segments: vec![stored], numbers: start.segment..number, end_s };
        let (part, contents) = selection.index(&start)?;
        start = part.end.clone();
        parts.push((part, contents));
    }
    Ok(parts)
}
