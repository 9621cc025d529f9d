//! Moves the oldest segments of a broadcast into the next part of its archive.
//!
//! It checks every segment first. One that was skipped, lacks a rendition or is damaged is encoded
//! again, and becomes a reported gap only if its input is lost too.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::archive::{
    ArchivePart, ArchivePosition, ArchivedSegment, ArchivedTrack, PackRange, Series, format_part,
};
use vp_jobs::tasks::{Outcome, Segment, Task};
use vp_jobs::{hash, keys};
use vp_media::live::{self, ChunkBatch};
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::losses::Loss;
use vp_media::model::renditions::Renditions;
use vp_media::model::task::{Extent, RenditionId};
use vp_media::package::archive::{encode_init_segment, fills_chunk, have_same_format};
use vp_media::package::report::{Place, Report};

use super::attempt::Attempt;
use super::live_rows::{find_gap, list_rows_outputs};
use crate::archive::{Archive, Contents};
use crate::failure::Failure;
use crate::live::{build_segments, require_chunk};
use crate::store::CONCURRENT_REQUESTS;

/// The intermediate files of so many archived segments stay, which is over two minutes.
/// Viewers still play them, and functions see them as neighbours.
const KEPT_SEGMENTS: u64 = 90;

/// A segment with everything that its tasks have stored.
struct Checked {
    chunk: LiveChunk,
    /// It has none if it is not recorded, or if its rows are packed.
    video_report: Option<Report>,
    /// These are the bytes of the report's segments, by their artifacts.
    media: BTreeMap<String, Bytes>,
    /// If rows are packed and the segment has a task for them, each `rows` output has an entry.
    rows: Vec<Bytes>,
    rows_failure: Option<String>,
}

/// Returns either the new end of the archive, or a stage with the tasks that must run again first.
pub async fn pack(attempt: &Attempt<'_>, range: &PackRange) -> Result<Outcome, Failure> {
    let archive = Archive { store: &**attempt.store, job: attempt.job, series: range.series };
    let mut outcome = Outcome::default();
    if let Some(part) = archive.read_part(range.start.part).await? {
        outcome.archive = Some(part.end);
        return Ok(outcome);
    }

    let segments = read_segments(attempt, range).await?;
    let renditions = plan_archived_renditions(attempt, &range.start)?;
    let checks = stream::iter(&segments).map(|segment| check(attempt, range, &renditions, segment));
    let results: Vec<_> = checks.buffered(CONCURRENT_REQUESTS).try_collect().await?;

    let mut checked = Vec::new();
    let mut repairs = Vec::new();
    for result in results {
        match result {
            Ok(segment) => checked.push(segment),
            Err(task) => repairs.push(task),
        }
    }
    if !repairs.is_empty() {
        outcome.stages.push(repairs);
    } else if let Some(alike) = checked.chunk_by(can_share_part).next() {
        outcome.archive =
            Some(write_part(attempt, archive, &renditions, &range.start, alike).await?.end);

        let has_rows = attempt.broadcast()?.rows_lookahead_s.is_some();
        if range.series == Series::Rows || !has_rows {
            delete_archived(attempt, &range.start).await?;
        }
    } else {
        // Only lost records are left, and no later one says how long their segments were.
        let segment = if range.is_last { range.end_segment } else { range.start.segment };
        outcome.archive = Some(ArchivePosition { segment, ..range.start.clone() });
    }
    Ok(outcome)
}

/// Only a recording needs the smaller renditions.
fn plan_archived_renditions(
    attempt: &Attempt<'_>,
    start: &ArchivePosition,
) -> Result<Renditions, Failure> {
    let mut renditions = live::plan_renditions(&attempt.plan.spec.recipe, attempt.source()?)?;
    if start.time_s >= attempt.broadcast()?.max_recording_s {
        renditions.videos.truncate(1);
    }
    Ok(renditions)
}

/// Reads the records for one part, and replaces those that are lost.
async fn read_segments(attempt: &Attempt<'_>, range: &PackRange) -> Result<Vec<Segment>, Failure> {
    let part_s = attempt.broadcast()?.part_s;
    let reads = stream::iter(range.start.segment..range.end_segment)
        .map(|number| attempt.transcoder.find_segment(attempt.job, number));
    let mut records = reads.buffered(CONCURRENT_REQUESTS);

    let mut segments: Vec<Segment> = Vec::new();
    while let Some(record) = records.try_next().await? {
        let Some(segment) = record else { continue };
        let next_number = range.start.segment + segments.len() as u64;
        if require_chunk(&segment)?.number > next_number {
            segments.extend(replace_lost_records(attempt, next_number, &segment).await?);
        }

        let end_s = segment.task.start_s + segment.durations.video_s;
        segments.push(segment);
        if end_s - range.start.time_s >= part_s {
            break;
        }
    }
    Ok(segments)
}

/// Writes records without input for the segments from `first_number` up to `next`.
async fn replace_lost_records(
    attempt: &Attempt<'_>,
    first_number: u64,
    next: &Segment,
) -> Result<Vec<Segment>, Failure> {
    let previous = match first_number.checked_sub(1) {
        Some(number) => Some(attempt.transcoder.read_segment(attempt.job, number).await?),
        None => None,
    };
    let previous_chunk = previous.as_ref().map(require_chunk).transpose()?;
    let chunks = LiveChunk::fill_gap(previous_chunk, require_chunk(next)?);
    // No block has this input, so the tasks report it as lost.
    let batch = ChunkBatch { input: b"lost".to_vec(), chunks, notes: Vec::new() };

    let mut segments = build_segments(attempt.plan, &batch, &[])?;
    for (number, segment) in (first_number..).zip(&mut segments) {
        segment.is_recorded = next.is_recorded;
        attempt.store.write_json(&keys::segment(attempt.job, &number.to_string()), segment).await?;
    }
    Ok(segments)
}

/// Reads what the segment's tasks have stored, or returns the task that must run again.
async fn check(
    attempt: &Attempt<'_>,
    range: &PackRange,
    renditions: &Renditions,
    segment: &Segment,
) -> Result<Result<Checked, Task>, Failure> {
    let chunk = require_chunk(segment)?.clone();
    let mut video_report = None;
    let mut media = BTreeMap::new();
    if range.series == Series::Video && segment.is_recorded && !renditions.videos.is_empty() {
        let key = keys::report(attempt.job, &segment.task.name);
        let mut video = read_video(attempt, renditions, &chunk, &key).await?;
        // The driver gives up a task that viewers wait for, although its input may be intact.
        video.take_if(|(report, _)| {
            range.repairs_empty && report.losses.contains(Loss::EmptySegments)
        });
        let Some((report, artifacts)) = video else {
            // With a transform, only the first report counts.
            attempt.store.delete(&[key]).await?;
            return Ok(Err(segment.task.clone()));
        };
        video_report = Some(report);
        media = artifacts;
    }

    let mut rows = Vec::new();
    let mut rows_failure = None;
    if let Some(task) = segment.rows.as_ref().filter(|_| range.series == Series::Rows) {
        for (name, _) in list_rows_outputs(renditions) {
            let key = keys::live_rows(attempt.job, name, &chunk.number.to_string());
            let stored = attempt.store.get(&key).await?;
            let Some(lines) = stored.filter(|lines| lines.is_empty() || lines.ends_with(b"}\n"))
            else {
                attempt.store.delete(&[key]).await?;
                return Ok(Err(task.clone()));
            };
            rows_failure = rows_failure.or(find_gap(&lines).map(|failure| failure.reason));
            rows.push(lines);
        }
        if rows_failure.is_some() {
            let key = keys::report(attempt.job, &task.name);
            let report = attempt.store.read_intact::<Report>(&key).await?;
            rows_failure = report.and_then(|report| report.function_failure).or(rows_failure);
        }
    }
    Ok(Ok(Checked { chunk, video_report, media, rows, rows_failure }))
}

/// Returns `None` unless the report fits the chunk, and all its artifacts are intact.
async fn read_video(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    chunk: &LiveChunk,
    report_key: &str,
) -> Result<Option<(Report, BTreeMap<String, Bytes>)>, Failure> {
    let Some(mut report) = attempt.store.read_intact::<Report>(report_key).await? else {
        return Ok(None);
    };
    report.encoded.retain(|encoded| match encoded.rendition {
        RenditionId::Video(index) => index < renditions.videos.len(),
        RenditionId::Audio(_) => true,
    });
    if !fills_chunk(&report, renditions, chunk) {
        return Ok(None);
    }

    let mut artifacts = BTreeMap::new();
    for segment in report.encoded.iter().flat_map(|encoded| &encoded.segments) {
        let stored = attempt.store.get(&keys::artifact(attempt.job, &segment.artifact)).await?;
        let is_intact = |bytes: &Bytes| {
            bytes.len() as u64 == segment.bytes() && segment.crc32 == Some(crc32fast::hash(bytes))
        };
        let Some(bytes) = stored.filter(is_intact) else { return Ok(None) };
        artifacts.insert(segment.artifact.clone(), bytes);
    }
    Ok(Some((report, artifacts)))
}

fn can_share_part(one: &Checked, next: &Checked) -> bool {
    match (&one.video_report, &next.video_report) {
        (Some(report), Some(next_report)) => {
            one.chunk.format == next.chunk.format && have_same_format(report, next_report)
        }
        (report, next_report) => report.is_none() && next_report.is_none(),
    }
}

/// Two attempts can have different content, so each names its files after that, and the first
/// index counts.
async fn write_part(
    attempt: &Attempt<'_>,
    archive: Archive<'_>,
    renditions: &Renditions,
    start: &ArchivePosition,
    segments: &[Checked],
) -> Result<ArchivePart, Failure> {
    let mut contents = Contents {
        spec: attempt.plan.spec.clone(),
        chunks: segments.iter().map(|segment| segment.chunk.clone()).collect(),
        reports: segments.iter().filter_map(|segment| segment.video_report.clone()).collect(),
    };
    let mut fingerprint = serde_json::to_vec(&contents)?;
    fingerprint.extend(segments.iter().flat_map(|segment| &segment.rows).flatten());
    let stem = format!("{}-{}", format_part(start.part), &hash::digest(&fingerprint)[..8]);

    let first_chunk = &segments[0].chunk;
    let last_chunk = &segments[segments.len() - 1].chunk;
    let end = ArchivePosition {
        part: start.part + 1,
        segment: last_chunk.number + 1,
        time_s: last_chunk.start_s() + last_chunk.video_s(),
        unix_ms: last_chunk.span_unix_ms().end.max(start.unix_ms),
        bytes: Vec::new(),
    };
    let start_unix_ms = first_chunk.span_unix_ms().start;
    let mut part =
        ArchivePart { start: start.clone(), end, start_unix_ms, stem, video: None, audio: None };

    if archive.series == Series::Rows {
        contents.reports = write_rows(attempt, renditions, segments, &mut part).await?;
    } else {
        part.end.bytes.push(start.count_bytes(0));
        let videos = (0..renditions.videos.len()).map(RenditionId::Video);
        for rendition in videos.chain([RenditionId::Audio(0)]) {
            let reports = &mut contents.reports;
            write_track(attempt, renditions, rendition, segments, reports, &mut part).await?;
        }
    }
    attempt.store.write_json(&archive.contents_key(&part.stem), &contents).await?;

    // A job that is closed may have been deleted with its archive.
    attempt.ensure_open().await?;
    attempt.store.get_or_insert(&archive.index_key(&format_part(start.part)), part).await
}

/// Writes the file of one rendition, and makes `reports` and `part` refer to it.
async fn write_track(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    rendition: RenditionId,
    segments: &[Checked],
    reports: &mut [Report],
    part: &mut ArchivePart,
) -> Result<(), Failure> {
    let mut encodings = Vec::new();
    for (checked, report) in segments.iter().zip(reports) {
        let own = report.encoded.iter_mut().find(|encoded| encoded.rendition == rendition);
        encodings.extend(own.map(|encoded| (checked, encoded)));
    }
    let Some((_, first)) = encodings.first() else { return Ok(()) };

    let mut body = encode_init_segment(attempt.source()?, renditions, first);
    let mut track = ArchivedTrack { init_bytes: body.len() as u64, segments: Vec::new() };
    let media_bytes: u64 = encodings.iter().map(|(_, encoded)| encoded.segments[0].bytes()).sum();
    let artifact_bytes = track.init_bytes + media_bytes;
    let key = keys::archived_video(attempt.job, &format!("{}.{}.m4s", part.stem, rendition.name()));

    for (Checked { chunk, media, .. }, encoded) in encodings {
        let segment = &mut encoded.segments[0];
        segment.place = Some(Place { start: body.len() as u64, artifact_bytes });
        body.extend_from_slice(&media[&segment.artifact]);
        segment.artifact.clone_from(&key);

        let is_video = matches!(rendition, RenditionId::Video(_));
        track.segments.push(ArchivedSegment {
            unix_ms: chunk.span_unix_ms().start,
            duration_s: if is_video { chunk.video_s() } else { chunk.audio_s() },
            bytes: segment.bytes(),
        });
    }
    attempt.store.put(&key, body.into(), "video/mp4").await?;

    part.end.bytes[0] += artifact_bytes;
    match rendition {
        RenditionId::Video(0) => part.video = Some(track),
        RenditionId::Video(_) => {}
        RenditionId::Audio(_) => part.audio = Some(track),
    }
    Ok(())
}

/// Writes one file for each output that has rows in this part. Returns a report for each segment.
async fn write_rows(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    segments: &[Checked],
    part: &mut ArchivePart,
) -> Result<Vec<Report>, Failure> {
    let with_rows: Vec<_> = segments.iter().filter(|segment| !segment.rows.is_empty()).collect();
    let describe = |segment: &&Checked| Report {
        function_failure: segment.rows_failure.clone(),
        ..Report::default()
    };
    let mut reports: Vec<Report> = with_rows.iter().map(describe).collect();

    for (output, (name, function)) in list_rows_outputs(renditions).enumerate() {
        let body =
            with_rows.iter().map(|segment| &*segment.rows[output]).collect::<Vec<_>>().concat();
        part.end.bytes.push(part.start.count_bytes(output) + body.len() as u64);
        if !body.is_empty() {
            let key = keys::archived_rows(attempt.job, &format!("{}.{name}", part.stem));
            reports[0].rows.insert(function, Extent::from_artifact(&key, body.len() as u64));
            attempt.store.put(&key, body.into(), "application/x-ndjson").await?;
        }
    }
    Ok(reports)
}

/// Deletes the intermediate files of the segments that were archived long before `start`, which the
/// driver has made durable. The listing also finds what late attempts have written since.
async fn delete_archived(attempt: &Attempt<'_>, start: &ArchivePosition) -> Result<(), Failure> {
    let Some(first_kept) = start.segment.checked_sub(KEPT_SEGMENTS) else { return Ok(()) };
    let segment = attempt.transcoder.find_segment(attempt.job, first_kept).await?;
    let first_block = segment.and_then(|segment| segment.task.blocks.first().copied()).unwrap_or(0);

    let prefix = keys::work(attempt.job);
    let mut obsolete = attempt.store.list(&prefix).await?;
    obsolete.retain(|key| is_obsolete(&key[prefix.len()..], first_kept, first_block));
    attempt.store.delete(&obsolete).await
}

/// `name` is a key within the job's intermediate files.
fn is_obsolete(name: &str, first_segment: u64, first_block: u64) -> bool {
    let last_word = name.trim_end_matches(".m4s").rsplit(['/', '-', '.']).next();
    let Some(Ok(number)) = last_word.map(str::parse::<u64>) else { return false };
    if name.starts_with("in/") {
        return number < first_block;
    }
    let patterns = ["segments/", "live-", "done/rows-", ".jsonl."];
    number < first_segment && patterns.iter().any(|pattern| name.contains(pattern))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_old_segments_are_obsolete() {
        let obsolete = "in/499 segments/9 done/live-9 done/rows-9 out/live-v0-9.m4s \
            out/4f-live-a0-9.m4s out/a.jsonl.9";
        let needed = "in/500 segments/10 done/live-10 out/live-v0-10.m4s out/a.jsonl.10 out/v0.mp4 \
            out/v0.3.mp4 out/live.m3u8 trace/17-000001 done/part-recording.mp4-00001";
        assert!(obsolete.split(' ').all(|name| is_obsolete(name, 10, 500)));
        assert!(!needed.split(' ').any(|name| is_obsolete(name, 10, 500)));
    }
}
