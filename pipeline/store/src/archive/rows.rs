//! Reads the rows of a stream across its broadcasts.

use std::str::FromStr;

use serde::Deserialize;
use vp_aws::s3::StoreError;
use vp_jobs::{JobId, keys};

use crate::jobs::{RowsPage, RowsReader};
use crate::web::streams::StreamPath;
use crate::{Error, Store};

/// Where a reader begins. As text it is `JOB-POSITION`, `sTIME` or both, as in the HTTP API, whose
/// further fields only save requests. Both follow `tests/cases/archive.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Without a broadcast, it begins with the one that ran at its time.
    pub job: Option<JobId>,
    pub position: u64,
    /// Rows are skipped until one has this time.
    pub since_unix_ms: u64,
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_number = |field: &str| {
            let is_plain = field.len() <= 15 && field.bytes().all(|byte| byte.is_ascii_digit());
            field.parse::<u64>().ok().filter(|_| is_plain)
        };
        let parse = || {
            let mut fields: Vec<&str> = text.split('-').collect();
            let since = fields.pop_if(|field| field.starts_with('s'));
            let since_unix_ms = since.map_or(Some(0), |field| parse_number(&field[1..]))?;
            let Some((job, numbers)) = fields.split_first() else {
                return Some(Self { since_unix_ms, ..Self::default() });
            };

            let numbers: Vec<u64> =
                numbers.iter().map(|field| parse_number(field)).collect::<Option<_>>()?;
            let position = match numbers[..] {
                [] => 0,
                [position] | [position, _, _] => position,
                _ => return None,
            };
            Some(Self { job: Some(job.parse().ok()?), position, since_unix_ms })
        };
        parse().ok_or("give the `vp_cursor` of a row")
    }
}

pub struct StreamRows<'a> {
    store: &'a Store,
    stream: StreamPath,
    name: Option<String>,
    /// Rows are skipped until one has this time.
    since_unix_ms: u64,
    /// The first row with this time ends the reading.
    until_unix_ms: Option<u64>,
    has_reached_end: bool,
    reader: Option<RowsReader<'a>>,
    /// When the reader's broadcast was submitted, which is known once it has been listed.
    submitted_unix_ms: Option<u64>,
    /// The bytes that were read after the last complete row.
    incomplete_row: Vec<u8>,
}

impl<'a> StreamRows<'a> {
    /// Reads the output `name`, or the only rows of each broadcast.
    pub fn new(
        store: &'a Store,
        stream: StreamPath,
        name: Option<String>,
        start: Cursor,
        until_unix_ms: Option<u64>,
    ) -> Self {
        let Cursor { job, position, since_unix_ms } = start;
        let reader = job.map(|job| RowsReader::new(store, &job, name.clone(), position));
        Self {
            store,
            stream,
            name,
            since_unix_ms,
            until_unix_ms,
            has_reached_end: false,
            reader,
            submitted_unix_ms: None,
            incomplete_row: Vec::new(),
        }
    }

    /// Works like [`RowsReader::read`], but yields whole rows, each with its `vp_cursor`.
    /// [`RowsPage::End`] means that no broadcast runs, and a later call can still yield rows.
    ///
    /// # Errors
    /// S3 is unavailable, a broadcast has no such rows, or the next ones have expired.
    pub async fn read(&mut self) -> Result<RowsPage, Error> {
        if self.has_reached_end {
            return Ok(RowsPage::End);
        }
        if self.reader.is_some() && self.submitted_unix_ms.is_none() {
            self.submitted_unix_ms = Some(self.locate_cursor().await?);
        }
        let Some(reader) = &mut self.reader else { return self.open_next().await };
        let bytes = match reader.read().await? {
            RowsPage::Bytes(bytes) => bytes,
            RowsPage::Pending if !is_deleted(self.store, reader.job()).await? => {
                return Ok(RowsPage::Pending);
            }
            RowsPage::Pending | RowsPage::End => return self.open_next().await,
        };

        let mut text = std::mem::take(&mut self.incomplete_row);
        text.extend_from_slice(&bytes);
        let mut position = reader.position() - text.len() as u64;
        let job = reader.job().clone();

        let mut rows = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            position += line.len() as u64;
            if !line.ends_with(b"\n") {
                self.incomplete_row = line.to_vec();
            } else if self.until_unix_ms.is_some_and(|unix_ms| has_reached(line, unix_ms)) {
                self.has_reached_end = true;
                break;
            } else if let Some(fields) = line.strip_suffix(b"}\n").filter(|_| self.is_due(line)) {
                self.since_unix_ms = 0;
                rows.extend(fields);
                rows.extend(format!(", \"vp_cursor\": \"{job}-{position}\"}}\n").bytes());
            }
        }
        Ok(RowsPage::Bytes(rows.into()))
    }

    fn is_due(&self, line: &[u8]) -> bool {
        self.since_unix_ms == 0 || has_reached(line, self.since_unix_ms)
    }

    async fn locate_cursor(&self) -> Result<u64, Error> {
        let broadcasts = list_broadcasts(self.store, &self.stream).await?;
        let own_job = self.reader.as_ref().map(RowsReader::job);
        let own = broadcasts.iter().find(|(job, _)| Some(job) == own_job);
        own.map(|(_, submitted_unix_ms)| *submitted_unix_ms).ok_or_else(|| {
            let problem = "the broadcast of this cursor has expired, or is not of this stream";
            Error::refused(problem, "--since TIME reads newer rows")
        })
    }

    /// Goes on to the next broadcast, or at first to the one that ran at the reader's time.
    async fn open_next(&mut self) -> Result<RowsPage, Error> {
        let broadcasts = list_broadcasts(self.store, &self.stream).await?;
        let count_until =
            |unix_ms| broadcasts.partition_point(|(_, submitted)| *submitted <= unix_ms);
        let first = match self.submitted_unix_ms {
            Some(unix_ms) => count_until(unix_ms),
            None => count_until(self.since_unix_ms).saturating_sub(1),
        };

        for (index, (job, submitted_unix_ms)) in broadcasts.iter().enumerate().skip(first) {
            let mut reader = RowsReader::new(self.store, job, self.name.clone(), 0);
            match reader.skip_parts_before(self.since_unix_ms).await {
                // An earlier version of the recipe may have lacked these rows.
                Err(Error::Invalid(_) | Error::Refused { .. }) if index + 1 < broadcasts.len() => {
                    continue;
                }
                result => result?,
            }

            self.reader = Some(reader);
            self.submitted_unix_ms = Some(*submitted_unix_ms);
            self.incomplete_row.clear();
            return Ok(RowsPage::Bytes(Vec::new().into()));
        }
        Ok(RowsPage::End)
    }
}

fn has_reached(line: &[u8], unix_ms: u64) -> bool {
    #[derive(Deserialize)]
    struct Row {
        unix_ms: u64,
    }
    serde_json::from_slice::<Row>(line).is_ok_and(|row| row.unix_ms >= unix_ms)
}

/// A broadcast has a plan from its beginning.
async fn is_deleted(store: &Store, job: &JobId) -> Result<bool, StoreError> {
    Ok(store.objects.find(&store.results, &keys::plan(job)).await?.is_none())
}

/// Lists a stream's broadcasts with the times of their submission, oldest first.
pub(super) async fn list_broadcasts(
    store: &Store,
    stream: &StreamPath,
) -> Result<Vec<(JobId, u64)>, StoreError> {
    let prefix = keys::broadcasts(&stream.owner, &stream.id);
    let markers = store.objects.list(&store.results, &prefix).await?;
    Ok(markers.iter().rev().filter_map(|marker| keys::parse_ranked_marker(&marker.key)).collect())
}
