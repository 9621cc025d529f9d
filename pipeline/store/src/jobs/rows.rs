//! Reads a job's rows from any byte on, while its broadcast runs or afterwards.
//!
//! A broadcast's rows are first stored by segment, then by part, and for a recording as one file.
//! Each is the concatenation of the former, so a byte position is valid in all of them.
//! `web/service/content/rows.ts` reads them in the same way.

use bytes::Bytes;
use vp_aws::s3::StoreError;
use vp_jobs::archive::Series;
use vp_jobs::records::{Closed, JobResult, State};
use vp_jobs::{JobId, PlanOutline, keys};
use vp_transcode::Transcoder;
use vp_transcode::archive::Archive;

use crate::transcoder::create_transcoder;
use crate::{Error, Store};

const PAGE_BYTES: u64 = 8 << 20;

#[derive(Debug, PartialEq, Eq)]
pub enum RowsPage {
    /// These are the next bytes. A segment without rows has none.
    Bytes(Bytes),
    /// The job will have more rows.
    Pending,
    End,
}

/// The first segment of a broadcast that a reader has not finished.
#[derive(Clone, Copy)]
struct Segment {
    number: u64,
    /// The position of its first byte in the final file.
    start: u64,
}

/// One of a plan's `rows` outputs.
#[derive(Clone)]
struct RowsOutput {
    name: String,
    /// Its index among those.
    index: usize,
    is_live: bool,
}

pub struct RowsReader<'a> {
    store: &'a Store,
    transcoder: Transcoder,
    job: JobId,
    /// The output's name, if the caller has chosen one.
    wanted_name: Option<String>,
    /// This is known once the job has a plan.
    output: Option<RowsOutput>,
    /// This is set once the reader is beyond the archive.
    segment: Option<Segment>,
    /// This part follows the one that was read last.
    next_part: Option<u64>,
    position: u64,
}

impl<'a> RowsReader<'a> {
    /// Reads the output `name`, or the job's only rows, without their first `position` bytes.
    pub fn new(store: &'a Store, job: &JobId, name: Option<String>, position: u64) -> Self {
        Self {
            store,
            transcoder: create_transcoder(store.objects.clone(), store.results.clone()),
            job: job.clone(),
            wanted_name: name,
            output: None,
            segment: None,
            next_part: None,
            position,
        }
    }

    pub fn job(&self) -> &JobId {
        &self.job
    }

    /// Returns the position after the bytes that were read last.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Skips the parts of a broadcast that have expired, or that end before this time.
    ///
    /// # Errors
    /// S3 is unavailable, or the job has no such rows.
    pub async fn skip_parts_before(&mut self, unix_ms: u64) -> Result<(), Error> {
        let Some(output) = self.find_output().await? else { return Ok(()) };
        let archive = self.archive();
        let part = match archive.find_part(|part| part.end.unix_ms < unix_ms).await? {
            Some(number) => archive.read_next(number).await?,
            None => None,
        };
        let start = match part {
            Some(part) => Some(part.start),
            None => self.read_result().await?.and_then(|result| Some(result.archive?.rows)),
        };
        self.position = start.unwrap_or_default().count_bytes(output.index);
        Ok(())
    }

    /// Reads on without waiting. After an error of S3, the caller can try again.
    ///
    /// # Errors
    /// The job has no such rows, has ended without a result, or has fewer bytes than were skipped,
    /// or the next rows have expired.
    pub async fn read(&mut self) -> Result<RowsPage, Error> {
        let output = self.find_output().await?;
        if let Some(output) = output.as_ref().filter(|output| output.is_live)
            && let Some(page) = self.read_broadcast(output).await?
        {
            return Ok(page);
        }

        let Store { objects, results, .. } = self.store;
        let Some(Closed { result, .. }) = objects.read(results, &keys::closed(&self.job)).await?
        else {
            return Ok(RowsPage::Pending);
        };
        let name = output.as_ref().map(|output| &output.name);
        let file = result.outputs.iter().find(|file| Some(&file.name) == name);
        let Some(file) = file.filter(|_| result.state == State::Done) else {
            if output.is_some_and(|output| output.is_live) {
                return Ok(RowsPage::End);
            }
            let problem = format!("job {} has ended without its rows", self.job);
            let advice = format!("`vpctl jobs show {}` says why", self.job);
            return Err(Error::refused(problem, advice));
        };

        if self.position > file.bytes {
            return Err(Error::Invalid(format!("{} has only {} bytes", file.name, file.bytes)));
        }
        let range = self.position..file.bytes.min(self.position + PAGE_BYTES);
        if range.is_empty() {
            return Ok(RowsPage::End);
        }

        let key = keys::output(&self.job, &file.name);
        let bytes = objects.get_range(results, &key, None, range.clone()).await?;
        self.position = range.end;
        self.segment = None;
        Ok(RowsPage::Bytes(bytes))
    }

    fn archive(&self) -> Archive<'_> {
        Archive { store: &*self.transcoder.store, job: &self.job, series: Series::Rows }
    }

    async fn find_output(&mut self) -> Result<Option<RowsOutput>, Error> {
        let Store { objects, results, .. } = self.store;
        if self.output.is_none()
            && let Some(plan) = objects.read::<PlanOutline>(results, &keys::plan(&self.job)).await?
        {
            self.output = Some(choose_output(&plan, self.wanted_name.as_deref())?);
        }
        Ok(self.output.clone())
    }

    async fn read_result(&self) -> Result<Option<JobResult>, StoreError> {
        self.store.objects.read_intact(&self.store.results, &keys::result(&self.job)).await
    }

    /// Returns `None` if neither the archive nor a segment has further rows now.
    async fn read_broadcast(&mut self, output: &RowsOutput) -> Result<Option<RowsPage>, Error> {
        if let Some(bytes) = self.read_segment(&output.name).await? {
            return Ok(Some(RowsPage::Bytes(bytes)));
        }

        let result = self.read_result().await?;
        let end =
            result.as_ref().and_then(|result| result.archive.clone()).unwrap_or_default().rows;
        let archived_bytes = end.count_bytes(output.index);
        if self.position < archived_bytes {
            self.segment = None;
            return Ok(Some(RowsPage::Bytes(self.read_part(output).await?)));
        }

        let Some(segment) = self.segment.filter(|segment| segment.number >= end.segment) else {
            self.segment = Some(Segment { number: end.segment, start: archived_bytes });
            return Ok(Some(RowsPage::Bytes(Bytes::new())));
        };

        // The last segment has no rows. Its job may take long to end, during which the stream's
        // next broadcast can have rows.
        let count = result.and_then(|result| result.live?.count_if_ended());
        Ok(count.is_some_and(|count| segment.number + 1 >= count).then_some(RowsPage::End))
    }

    /// Reads the rest of the part that has the reader's position.
    async fn read_part(&mut self, output: &RowsOutput) -> Result<Bytes, Error> {
        let archive = self.archive();
        let position = self.position;
        let expired = || {
            let problem = format!("the rows of job {} at byte {position} have expired", self.job);
            Error::refused(problem, "`vpctl streams rows --since TIME` reads newer ones")
        };

        let mut part = match self.next_part {
            Some(number) => archive.read_part(number).await?,
            None => None,
        };
        part.take_if(|part| part.end.count_bytes(output.index) <= position);
        if part.is_none() {
            let number =
                archive.find_part(|part| part.end.count_bytes(output.index) <= position).await?;
            part = archive.read_next(number.ok_or_else(expired)?).await?;
        }
        let part = part.ok_or_else(expired)?;

        let start = part.start.count_bytes(output.index);
        let end = part.end.count_bytes(output.index);
        let skipped_bytes = position.checked_sub(start).ok_or_else(expired)?;
        let key = keys::archived_rows(&self.job, &format!("{}.{}", part.stem, output.name));
        let Store { objects, results, .. } = self.store;
        let bytes = objects.get_range(results, &key, None, skipped_bytes..end - start).await?;

        self.position = end;
        self.next_part = Some(part.end.part);
        Ok(bytes)
    }

    /// Returns `None` unless the broadcast is running, and its next segment has its rows.
    async fn read_segment(&mut self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let Store { objects, results, .. } = self.store;
        let Some(segment) = self.segment else { return Ok(None) };
        let key = keys::live_rows(&self.job, name, &segment.number.to_string());
        let Some((bytes, _)) = objects.find(results, &key).await? else { return Ok(None) };

        // Once the job is closed and its files are deleted, a late attempt could write other rows.
        if objects.find(results, &keys::open(&self.job)).await?.is_none() {
            return Ok(None);
        }

        let end = segment.start + bytes.len() as u64;
        let skipped_bytes = self.position.min(end) - segment.start;
        self.position = self.position.max(end);
        self.segment = Some(Segment { number: segment.number + 1, start: end });
        Ok(Some(bytes.slice(skipped_bytes as usize..)))
    }
}

fn choose_output(plan: &PlanOutline, wanted_name: Option<&str>) -> Result<RowsOutput, Error> {
    let outputs = plan.outputs.iter().filter(|output| output.kind == "rows");
    let names: Vec<&str> = outputs.map(|output| output.name.as_str()).collect();
    if names.is_empty() {
        let advice = "use a recipe that has an output of the kind `rows`";
        return Err(Error::refused(format!("job {} makes no rows", plan.job), advice));
    }

    let index = match wanted_name {
        Some(wanted_name) => names.iter().position(|name| *name == wanted_name),
        None => (names.len() == 1).then_some(0),
    };
    let Some(index) = index else {
        return Err(Error::Invalid(format!("name one of the job's rows: {}", names.join(", "))));
    };
    Ok(RowsOutput { name: names[index].to_owned(), index, is_live: plan.broadcast().is_some() })
}
