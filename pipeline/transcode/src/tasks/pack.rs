//! Writes the next part of the rows, or of video that live ingest cannot pack itself.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::archive::{ArchivePosition, PackRange, Series};
use vp_jobs::keys;
use vp_jobs::segment::Segment;
use vp_jobs::tasks::{Outcome, Task};
use vp_media::encode::live::write_gap_row;
use vp_media::model::task::Extent;
use vp_media::package::report::Report;

use super::attempt::Attempt;
use super::live_rows::{EXPIRED_INPUT, find_gap, list_rows_outputs};
use crate::archive::{Archive, Contents};
use crate::failure::Failure;
use crate::packing::{Selection, select};
use crate::segments::Segments;
use crate::store::CONCURRENT_REQUESTS;

/// The new end of the archive, or else the tasks that must run first.
type Packed = Result<ArchivePosition, Vec<Task>>;

/// Returns either the new end of the archive, or a stage with the tasks that must run first.
pub async fn pack(attempt: &Attempt<'_>, range: &PackRange) -> Result<Outcome, Failure> {
    let archive = Archive { store: &**attempt.store, job: attempt.job, series: range.series };
    if let Some(part) = archive.read_part(range.start.part).await? {
        return Ok(Outcome { archive: Some(part.end), ..Outcome::default() });
    }

    let inputs = Segments::as_sent(&**attempt.store, attempt.plan);
    let selection =
        select(range, attempt.broadcast()?.part_s, |number| inputs.read(number)).await?;
    // A job that is closed may have been deleted with its archive.
    attempt.ensure_open().await?;
    let packed = match range.series {
        Series::Video => pack_video(attempt, archive, range, selection).await?,
        Series::Rows => pack_rows(attempt, archive, &range.start, selection).await?,
    };
    Ok(match packed {
        Ok(end) => Outcome { archive: Some(end), ..Outcome::default() },
        Err(repairs) => Outcome { stages: vec![repairs], ..Outcome::default() },
    })
}

/// A segment that a transform has skipped is encoded first, as long as its original exists.
async fn pack_video(
    attempt: &Attempt<'_>,
    archive: Archive<'_>,
    range: &PackRange,
    inputs: Selection<Segment>,
) -> Result<Packed, Failure> {
    let archived = Segments::archived(&**attempt.store, attempt.job);
    let mut repairs = Vec::new();
    for input in inputs.segments.into_iter().filter(|input| input.is_recorded) {
        if attempt.store.get_prefix(&archived.key(input.number), 1).await?.is_none() {
            repairs.extend(input.task);
        }
    }
    if !repairs.is_empty() {
        return Ok(Err(repairs));
    }

    let range = PackRange { end_segment: inputs.numbers.end, end_s: inputs.end_s, ..range.clone() };
    Ok(Ok(archive.pack_video(&range, attempt.broadcast()?.part_s).await?))
}

/// Writes one file for each output that has rows in this part.
async fn pack_rows(
    attempt: &Attempt<'_>,
    archive: Archive<'_>,
    start: &ArchivePosition,
    selection: Selection<Segment>,
) -> Result<Packed, Failure> {
    let renditions = attempt.plan_live_renditions()?;
    let mut files = Vec::new();
    for (name, _) in list_rows_outputs(&renditions) {
        match gather_rows(attempt, name, start, &selection).await? {
            Ok(pieces) => files.push(pieces),
            Err(repairs) => return Ok(Err(repairs)),
        }
    }

    let bodies: Vec<Vec<u8>> = files.iter().map(|pieces| pieces.concat()).collect();
    let mut part = selection.describe(start, &bodies.concat());
    let describe = |index: usize| Report {
        function_failure: files
            .iter()
            .find_map(|pieces| Some(find_gap(pieces.get(index)?)?.reason)),
        ..Report::default()
    };
    let piece_count = files.iter().map(Vec::len).max().unwrap_or(0);
    let mut reports: Vec<Report> = (0..piece_count).map(describe).collect();

    for (output, ((name, function), body)) in list_rows_outputs(&renditions).zip(bodies).enumerate()
    {
        part.end.bytes.push(start.count_bytes(output) + body.len() as u64);
        if !body.is_empty() {
            let key = keys::archived_rows(attempt.job, &format!("{}.{name}", part.stem));
            reports[0].rows.insert(function, Extent::from_artifact(&key, body.len() as u64));
            attempt.store.put(&key, body.into(), "application/x-ndjson").await?;
        }
    }

    let chunks = selection.segments.into_iter().map(|segment| segment.chunk).collect();
    Ok(Ok(archive.store_part(part, &Contents { chunks, reports }).await?))
}

/// Returns the rows of each segment, and one gap for each run of segments whose input is gone.
async fn gather_rows(
    attempt: &Attempt<'_>,
    name: &str,
    start: &ArchivePosition,
    selection: &Selection<Segment>,
) -> Result<Result<Vec<Bytes>, Vec<Task>>, Failure> {
    let to_key = |number: u64| keys::live_rows(attempt.job, name, &number.to_string());
    let read = async |number| attempt.store.get(&to_key(number)).await;
    let reads = stream::iter(selection.numbers.clone()).map(read).buffered(CONCURRENT_REQUESTS);
    let stored: Vec<_> = reads.try_collect().await?;

    let mut pieces = Vec::new();
    let mut repairs = Vec::new();
    let mut records = selection.segments.iter().peekable();
    let mut gap_start = Some((start.time_s, start.unix_ms));
    for (number, lines) in selection.numbers.clone().zip(stored) {
        let record = records.next_if(|record| record.number == number);
        let is_intact = |lines: &Bytes| lines.is_empty() || lines.ends_with(b"}\n");
        if let Some(lines) = lines.filter(is_intact) {
            pieces.push(lines);
        } else if let Some(record) = record {
            if let Some(task) = &record.rows {
                attempt.store.delete(&[to_key(number)]).await?;
                repairs.push(task.clone());
            }
        } else if let Some((start_s, unix_ms)) = gap_start.take() {
            let end_s = records.peek().map_or(selection.end_s, |next| next.start_s);
            pieces.push(write_gap_row(start_s..end_s, unix_ms.cast_signed(), EXPIRED_INPUT).into());
        }

        if let Some(Segment { start_s, duration_s, chunk, .. }) = record {
            gap_start = Some((start_s + duration_s, chunk.span_unix_ms().end));
        }
    }
    Ok(if repairs.is_empty() { Ok(pieces) } else { Err(repairs) })
}
