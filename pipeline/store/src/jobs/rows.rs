//! Reads a job's rows from any byte on, while its broadcast runs or afterwards.
//!
//! The final file is the concatenation of one object for each segment, so a position in it is also
//! one in those objects. `web/service/rows.ts` reads them in the same way.

use std::collections::BTreeMap;

use bytes::Bytes;
use vp_aws::s3::StoreError;
use vp_jobs::records::{Closed, State};
use vp_jobs::{JobId, Plan, keys};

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
#[derive(Clone, Copy, Default)]
struct Segment {
    number: u64,
    /// The position of its first byte in the final file.
    start: u64,
}

pub struct RowsReader<'a> {
    store: &'a Store,
    job: &'a JobId,
    /// The output's name, if the caller has chosen one.
    wanted_name: Option<String>,
    /// This is known once the job has a plan.
    name: Option<String>,
    /// Only a broadcast has segments.
    segment: Option<Segment>,
    position: u64,
}

impl<'a> RowsReader<'a> {
    /// Reads the output `name`, or the job's only rows, without their first `position` bytes.
    pub fn new(store: &'a Store, job: &'a JobId, name: Option<String>, position: u64) -> Self {
        Self { store, job, wanted_name: name, name: None, segment: None, position }
    }

    /// Reads on without waiting. After an error of S3, the caller can try again.
    ///
    /// # Errors
    /// The job has no such rows, has ended without a result, or has fewer bytes than were skipped.
    pub async fn read(&mut self) -> Result<RowsPage, Error> {
        if self.name.is_none() {
            self.read_plan().await?;
        }
        if let Some(bytes) = self.read_segment().await? {
            return Ok(RowsPage::Bytes(bytes));
        }

        let Store { objects, results, .. } = self.store;
        let Some(Closed { result, .. }) = objects.read(results, &keys::closed(self.job)).await?
        else {
            return Ok(RowsPage::Pending);
        };
        let output = result.outputs.iter().find(|output| Some(&output.name) == self.name.as_ref());
        let Some(output) = output.filter(|_| result.state == State::Done) else {
            let problem = format!("job {} has ended without its rows", self.job);
            return Err(Error::refused(
                problem,
                format!("`vpctl jobs show {}` says why", self.job),
            ));
        };

        if self.position > output.bytes {
            let problem = format!("{} has only {} bytes", output.name, output.bytes);
            return Err(Error::Invalid(problem));
        }
        let range = self.position..output.bytes.min(self.position + PAGE_BYTES);
        if range.is_empty() {
            return Ok(RowsPage::End);
        }

        let key = keys::output(self.job, &output.name);
        let bytes = objects.get_range(results, &key, None, range.clone()).await?;
        self.position = range.end;
        self.segment = None;
        Ok(RowsPage::Bytes(bytes))
    }

    async fn read_plan(&mut self) -> Result<(), Error> {
        let Store { objects, results, .. } = self.store;
        let Some(plan) = objects.read::<Plan>(results, &keys::plan(self.job)).await? else {
            return Ok(());
        };

        let name = choose_output(&plan, self.wanted_name.as_deref())?;
        if plan.broadcast().is_some() {
            self.segment = Some(self.find_segment(&name).await?);
        }
        self.name = Some(name);
        Ok(())
    }

    /// Skips the segments before the reader's position by their sizes.
    async fn find_segment(&self, name: &str) -> Result<Segment, StoreError> {
        let prefix = keys::live_rows(self.job, name, "");
        let mut sizes = BTreeMap::<u64, u64>::new();
        for object in self.store.objects.list(&self.store.results, &prefix).await? {
            let number = object.key.strip_prefix(&prefix).and_then(|text| text.parse::<u64>().ok());
            sizes.extend(number.map(|number| (number, object.size)));
        }

        let mut segment = Segment::default();
        while let Some(size) = sizes.get(&segment.number)
            && segment.start + size <= self.position
        {
            segment = Segment { number: segment.number + 1, start: segment.start + size };
        }
        Ok(segment)
    }

    /// Returns `None` unless the job is a running broadcast whose next segment has its rows.
    async fn read_segment(&mut self) -> Result<Option<Bytes>, StoreError> {
        let Store { objects, results, .. } = self.store;
        let Some(name) = &self.name else { return Ok(None) };
        let Some(segment) = self.segment else { return Ok(None) };
        let key = keys::live_rows(self.job, name, &segment.number.to_string());
        let Some((bytes, _)) = objects.find(results, &key).await? else { return Ok(None) };

        // Once the job is closed and its files are deleted, a late attempt could write other rows.
        if objects.find(results, &keys::open(self.job)).await?.is_none() {
            return Ok(None);
        }

        let end = segment.start + bytes.len() as u64;
        let skipped_bytes = self.position.min(end) - segment.start;
        self.position = self.position.max(end);
        self.segment = Some(Segment { number: segment.number + 1, start: end });
        Ok(Some(bytes.slice(skipped_bytes as usize..)))
    }
}

fn choose_output(plan: &Plan, wanted_name: Option<&str>) -> Result<String, Error> {
    let outputs = plan.outputs.iter().filter(|output| output.kind == "rows");
    let names: Vec<&str> = outputs.map(|output| output.name.as_str()).collect();

    match (wanted_name, &names[..]) {
        (_, []) => Err(Error::refused(
            format!("job {} makes no rows", plan.job),
            "use a recipe that has an output of the kind `rows`",
        )),
        (None, [name]) => Ok((*name).to_owned()),
        (Some(name), _) if names.contains(&name) => Ok(name.to_owned()),
        _ => Err(Error::Invalid(format!("name one of the job's rows: {}", names.join(", ")))),
    }
}
