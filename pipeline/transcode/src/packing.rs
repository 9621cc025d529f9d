//! Writes the parts of an archive. A part of video is only an index of its segments, so live ingest
//! packs it without reading any media.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::archive::{
    ArchivePart, ArchivePosition, ArchivedSegment, ArchivedTrack, PackRange, SegmentPlace,
    format_part,
};
use vp_jobs::hash;
use vp_jobs::segment::{Segment, SegmentTrack};
use vp_media::model::task::RenditionId;

use crate::archive::{Archive, Contents};
use crate::failure::Failure;
use crate::segments::{Segments, StoredSegment};
use crate::store::CONCURRENT_REQUESTS;

/// The segments of the next part. Its range also covers those that are missing.
pub(crate) struct Selection<T> {
    pub segments: Vec<T>,
    pub numbers: Range<u64>,
    pub end_s: f64,
}

impl AsRef<Segment> for StoredSegment {
    fn as_ref(&self) -> &Segment {
        &self.record
    }
}

/// Reads segments until a part is full, or until the next one cannot share it.
pub(crate) async fn select<T: AsRef<Segment>, Read>(
    range: &PackRange,
    part_s: f64,
    read: impl Fn(u64) -> Read,
) -> Result<Selection<T>, Failure>
where
    Read: Future<Output = Result<Option<T>, Failure>>,
{
    let numbers = range.start.segment..range.end_segment;
    let mut reads = stream::iter(numbers.clone()).map(read).buffered(CONCURRENT_REQUESTS);
    let mut selection = Selection { segments: Vec::<T>::new(), numbers, end_s: range.end_s };

    while let Some(segment) = reads.try_next().await? {
        let Some(segment) = segment else { continue };
        let next = segment.as_ref();
        let is_full = next.start_s - range.start.time_s >= part_s;
        let is_boundary = |first: &T| {
            let first = first.as_ref();
            let is_alike = first.format == next.format && first.is_recorded == next.is_recorded;
            // The retention deletes whole parts, and must leave no frames without their keyframe.
            !next.chunk.is_end_marker() && (!is_alike || (is_full && !next.chunk.is_dependent))
        };
        if selection.segments.first().is_some_and(is_boundary) {
            selection.numbers.end = next.number;
            selection.end_s = next.start_s;
            break;
        }
        selection.segments.push(segment);
    }
    Ok(selection)
}

impl<T: AsRef<Segment>> Selection<T> {
    /// Describes a part without tracks or bytes. Two attempts can have different `content`, so each
    /// names its files after that, and the first index counts.
    pub(crate) fn describe(&self, start: &ArchivePosition, content: &[u8]) -> ArchivePart {
        let first = self.segments.first().map(AsRef::as_ref);
        let last = self.segments.last().map(AsRef::as_ref);
        let end = ArchivePosition {
            part: start.part + 1,
            segment: self.numbers.end,
            time_s: self.end_s,
            unix_ms: last.map_or(0, |last| last.chunk.span_unix_ms().end).max(start.unix_ms),
            bytes: Vec::new(),
        };
        ArchivePart {
            start: start.clone(),
            end,
            start_unix_ms: first.map_or(start.unix_ms, |first| first.unix_ms),
            stem: format!("{}-{}", format_part(start.part), &hash::digest(content)[..8]),
            format: first.map_or(0, |first| first.format),
            video: None,
            audio: None,
        }
    }
}

impl Selection<StoredSegment> {
    /// Describes the part of video that these segments make.
    pub(crate) fn index(
        &self,
        start: &ArchivePosition,
    ) -> Result<(ArchivePart, Contents), Failure> {
        let recorded: Vec<_> = self.segments.iter().filter(|own| own.record.is_recorded).collect();
        let contents = Contents {
            chunks: self.segments.iter().map(|stored| stored.record.chunk.clone()).collect(),
            reports: recorded.iter().map(|stored| stored.report.clone()).collect(),
        };

        let mut part = self.describe(start, &serde_json::to_vec(&contents)?);
        part.video = index_track(&recorded, RenditionId::Video(0), |record| &record.video);
        part.audio = index_track(&recorded, RenditionId::Audio(0), |record| &record.audio);
        let bytes: u64 = recorded.iter().map(|stored| stored.object_bytes).sum();
        part.end.bytes.push(start.count_bytes(0) + bytes);
        Ok((part, contents))
    }
}

fn index_track(
    segments: &[&StoredSegment],
    rendition: RenditionId,
    find_track: fn(&Segment) -> &Option<SegmentTrack>,
) -> Option<ArchivedTrack> {
    let index = |StoredSegment { record, report, .. }: &&StoredSegment| {
        let bytes = report.find_rendition(rendition)?.segments.first()?.extent().bytes;
        let is_independent = !record.chunk.is_dependent;
        Some(ArchivedSegment {
            unix_ms: record.unix_ms,
            duration_s: record.duration_s,
            bytes: bytes.end - bytes.start,
            place: Some(SegmentPlace {
                number: record.number,
                offset: bytes.start,
                is_independent,
            }),
        })
    };
    let first = segments.iter().find_map(|stored| find_track(&stored.record).as_ref())?;
    Some(ArchivedTrack {
        init_bytes: first.init_bytes,
        codec: first.codec.clone(),
        segments: segments.iter().filter_map(index).collect(),
    })
}

impl Archive<'_> {
    /// Writes the next part of video, unless it exists, and returns where it ends.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn pack_video(
        self,
        range: &PackRange,
        part_s: f64,
    ) -> Result<ArchivePosition, Failure> {
        let segments = Segments::archived(self.store, self.job);
        let selection = select(range, part_s, |number| segments.read_with_report(number)).await?;
        let (part, contents) = selection.index(&range.start)?;
        self.store_part(part, &contents).await
    }

    /// A damaged index stays, because workers may delete nothing here, and readers pass over it.
    pub(crate) async fn store_part(
        self,
        part: ArchivePart,
        contents: &Contents,
    ) -> Result<ArchivePosition, Failure> {
        self.store.write_json(&self.contents_key(&part.stem), contents).await?;
        let key = self.index_key(&format_part(part.start.part));
        if self.store.put_if_absent(&key, serde_json::to_vec(&part)?.into()).await? {
            return Ok(part.end);
        }
        Ok(self.read_part(part.start.part).await?.unwrap_or(part).end)
    }
}
