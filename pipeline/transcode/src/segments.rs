//! Writes and reads the objects of a broadcast's segments. Each has a line with its [`Segment`], a
//! line with the [`Report`] of its samples, and then its tracks.

use bytes::Bytes;
use vp_jobs::archive::format_part;
use vp_jobs::segment::{MAX_SEGMENT_RECORD_BYTES, Segment, SegmentTrack};
use vp_jobs::{JobId, Plan, keys};
use vp_media::model::task::RenditionId;
use vp_media::package::live::PackedTrack;
use vp_media::package::report::{Place, Report};

use crate::archive::MAX_HOLE;
use crate::failure::Failure;
use crate::store::Store;

/// A segment that is not stored yet. Its record and its report do not list its tracks.
#[derive(Clone, Debug)]
pub struct NewSegment {
    pub record: Segment,
    pub report: Report,
    pub video: Option<PackedTrack>,
    pub audio: Option<PackedTrack>,
}

/// The first two lines of an object. The report says where the samples are in the object.
#[derive(Clone, Debug)]
pub struct StoredSegment {
    pub record: Segment,
    pub report: Report,
    pub object_bytes: u64,
}

/// The segments of one broadcast, either in its archive or among the originals.
#[derive(Clone, Copy)]
pub struct Segments<'a> {
    store: &'a (dyn Store + 'static),
    job: &'a JobId,
    pub are_originals: bool,
}

impl<'a> Segments<'a> {
    pub fn archived(store: &'a (dyn Store + 'static), job: &'a JobId) -> Self {
        Self { store, job, are_originals: false }
    }

    /// Returns those that live ingest writes.
    pub fn as_sent(store: &'a (dyn Store + 'static), plan: &'a Plan) -> Self {
        let are_originals = plan.broadcast().is_some_and(|planned| planned.hides_original);
        Self { store, job: &plan.job, are_originals }
    }

    pub fn key(self, number: u64) -> String {
        let to_key = if self.are_originals { keys::original } else { keys::segment };
        to_key(self.job, &format_part(number))
    }

    /// Stores a segment, unless its number is taken. Returns whether this segment is now stored.
    ///
    /// # Errors
    /// The store is unavailable, as for all methods here.
    pub async fn add(self, segment: &NewSegment) -> Result<bool, Failure> {
        let key = self.key(segment.record.number);
        let object = Bytes::from(encode(segment)?);
        // An earlier call may have stored it, and lost the response.
        Ok(self.store.create(&key, object.clone(), "video/mp4").await?
            || self.store.get(&key).await? == Some(object))
    }

    /// Returns `None` if the segment is missing or damaged, as the other readers do.
    pub async fn read(self, number: u64) -> Result<Option<Segment>, Failure> {
        let start = self.store.get_prefix(&self.key(number), MAX_SEGMENT_RECORD_BYTES).await?;
        Ok(start.and_then(|start| Some(parse_record(&start, number)?.0)))
    }

    pub async fn read_with_report(self, number: u64) -> Result<Option<StoredSegment>, Failure> {
        let key = self.key(number);
        let start = self.store.get_prefix(&key, MAX_SEGMENT_RECORD_BYTES).await?;
        let mut start = start.unwrap_or_default();
        let Some((record, record_bytes)) = parse_record(&start, number) else { return Ok(None) };

        let header_bytes = record_bytes.saturating_add(record.report_bytes);
        if header_bytes > start.len() as u64 {
            start = self.store.get_prefix(&key, header_bytes).await?.unwrap_or_default();
        }
        Ok(parse_header(&start, &key, number))
    }

    pub async fn download(self, number: u64) -> Result<Option<(StoredSegment, Bytes)>, Failure> {
        let key = self.key(number);
        let object = self.store.get(&key).await?.unwrap_or_default();
        let stored = parse_header(&object, &key, number);
        Ok(stored.filter(|stored| stored.object_bytes == object.len() as u64).zip(Some(object)))
    }

    /// Whether this number or one of the next is taken, so that a lost segment ends no search.
    pub(crate) async fn exists_from(self, first: u64) -> Result<bool, Failure> {
        for number in first..=first + MAX_HOLE {
            if self.store.get_prefix(&self.key(number), 1).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl StoredSegment {
    /// Copies one of its tracks out of its object.
    pub(crate) fn extract_audio(&self, object: &[u8]) -> Option<PackedTrack> {
        let mut encoded = self.report.find_rendition(RenditionId::Audio(0))?.clone();
        let segment = encoded.segments.first_mut()?;
        let media = segment.extent().bytes;
        let init_start = media.start.checked_sub(self.record.audio.as_ref()?.init_bytes)?;
        segment.artifact.clear();
        segment.place = None;

        Some(PackedTrack {
            init_segment: object.get(init_start as usize..media.start as usize)?.to_vec(),
            media_segment: object.get(media.start as usize..media.end as usize)?.to_vec(),
            encoded,
        })
    }
}

fn encode(NewSegment { record, report, video, audio }: &NewSegment) -> Result<Vec<u8>, Failure> {
    let tracks = || video.iter().chain(audio);
    let encoded = tracks().map(|track| track.encoded.clone()).collect();
    let mut body = serde_json::to_vec(&Report { encoded, ..report.clone() })?;
    body.push(b'\n');
    let report_bytes = body.len() as u64;

    let mut append = |track: &PackedTrack| {
        let offset = body.len() as u64;
        body.extend(&track.init_segment);
        body.extend(&track.media_segment);
        SegmentTrack {
            offset,
            init_bytes: track.init_segment.len() as u64,
            bytes: track.media_segment.len() as u64,
            codec: track.name_codec(),
            width: track.size().map(|size| size.width),
            height: track.size().map(|size| size.height),
        }
    };
    let video = video.as_ref().map(&mut append);
    let audio = audio.as_ref().map(&mut append);

    let record = Segment { video, audio, report_bytes, ..record.clone() };
    Ok([serde_json::to_vec(&record)?, vec![b'\n'], body].concat())
}

/// Also returns the length of the record's line.
fn parse_record(start: &[u8], number: u64) -> Option<(Segment, u64)> {
    let line = start.split_inclusive(|byte| *byte == b'\n').next()?;
    let record: Segment = serde_json::from_slice(line).ok()?;
    (record.number == number).then_some((record, line.len() as u64))
}

fn parse_header(start: &[u8], key: &str, number: u64) -> Option<StoredSegment> {
    let (record, record_bytes) = parse_record(start, number)?;
    let line = start.get(record_bytes as usize..)?.get(..record.report_bytes as usize)?;
    let mut report: Report = serde_json::from_slice(line).ok()?;

    let tracks = || record.video.iter().chain(&record.audio);
    let track_bytes: u64 = tracks().map(|track| track.init_bytes + track.bytes).sum();
    let object_bytes = record_bytes + record.report_bytes + track_bytes;
    for (encoded, track) in report.encoded.iter_mut().zip(tracks()) {
        let segment = encoded.segments.first_mut()?;
        let start = record_bytes + track.offset + track.init_bytes;
        segment.place = Some(Place { start, artifact_bytes: object_bytes });
        key.clone_into(&mut segment.artifact);
    }
    Some(StoredSegment { record, report, object_bytes })
}
