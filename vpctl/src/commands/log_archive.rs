//! `logs --since` and `logs --job` read the archive in S3, so they need no coordinator.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::RangeInclusive;

use futures::{StreamExt, stream};
use serde::Serialize;
use vp_aws::s3::ObjectStore;
use vp_common::clock::{moment, unix_ms};
use vp_log_shipper::batch::{self, Origin, RETENTION_DAYS};
use vp_log_shipper::{EVENTS, Line, audit};
use vp_store::ClusterStore;

use crate::arguments::{Format, LogsArguments};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view::to_json_line;

const CONCURRENT_REQUESTS: usize = 32;
/// A line is in a batch that was closed within this time, unless its daemon was not running.
const BATCH_DELAY_MS: u64 = 5 * 60_000;
/// A job's period is extended by this, because clocks differ, a killed task may log late, and an
/// idle driver needs up to 10 s to learn that `ingest` has failed a job.
const JOB_MARGIN_MS: u64 = 20_000;
const JOB_ID_CHARS: usize = 20;
/// S3 rounds the time of an expiry up to the next midnight.
const MAX_AGE_MS: u64 = (RETENTION_DAYS + 1) * 86_400_000;

/// A line with the instance that has sent it.
#[derive(Serialize)]
pub struct Entry {
    pub instance: String,
    #[serde(flatten)]
    pub line: Line,
}

pub struct Query {
    period_unix_ms: RangeInclusive<u64>,
    name: Option<String>,
    job: Option<String>,
    /// Whether to read the audit log instead of the other lines.
    is_audit: bool,
}

impl Query {
    /// Selects all lines from this time on.
    pub fn since(start_unix_ms: u64) -> Self {
        Self {
            period_unix_ms: clamp_to_archive(start_unix_ms)..=unix_ms(),
            name: None,
            job: None,
            is_audit: false,
        }
    }

    /// Selects the audit entries between two times in Unix milliseconds.
    pub fn for_audit(since: u64, until: Option<u64>) -> Result<Self, Failure> {
        Ok(Self { period_unix_ms: to_period(since, until)?, name: None, job: None, is_audit: true })
    }

    async fn from_arguments(context: &Context, arguments: LogsArguments) -> Result<Self, Failure> {
        let LogsArguments { name, since, until, mut job, .. } = arguments;
        let period = to_period(since.unwrap_or(0), until)?;
        let (mut start, mut end) = period.into_inner();

        // With `--since` and a whole id no record is needed, so that works for a deleted job.
        if let Some(prefix) = &job
            && (since.is_none() || prefix.len() < JOB_ID_CHARS)
        {
            let record = vp_store::jobs::find_by_prefix(&context.store().await?, prefix).await?;
            start = start.max(record.submitted_unix_ms.unwrap_or(0).saturating_sub(JOB_MARGIN_MS));
            end = end.min(record.closed_unix_ms.unwrap_or(end).saturating_add(JOB_MARGIN_MS));
            job = Some(record.job.to_string());
        }
        Ok(Self { period_unix_ms: start..=end, name, job, is_audit: false })
    }

    /// Returns the name if it is an instance's id or the beginning of one.
    fn instance(&self) -> Option<&str> {
        self.name.as_deref().filter(|name| name.starts_with("i-"))
    }

    fn matches(&self, line: &Line) -> bool {
        let has_name = self.instance().is_some()
            || self.name.as_ref().is_none_or(|name| is_named(&line.source, name));
        let concerns_job =
            line.source == EVENTS || self.job.as_ref().is_none_or(|job| line.text.contains(job));
        has_name && concerns_job && self.period_unix_ms.contains(&line.unix_ms)
    }
}

fn to_period(since: u64, until: Option<u64>) -> Result<RangeInclusive<u64>, Failure> {
    let period = clamp_to_archive(since)..=clamp_to_archive(until.unwrap_or(u64::MAX));
    if period.is_empty() {
        return Err(Failure::Usage("--until must be later than --since".to_owned()));
    }
    Ok(period)
}

fn clamp_to_archive(time_unix_ms: u64) -> u64 {
    let now_unix_ms = unix_ms();
    time_unix_ms.clamp(now_unix_ms.saturating_sub(MAX_AGE_MS), now_unix_ms)
}

/// Whether `name` is the source itself, its role or its deployment, or a daemon's short name.
fn is_named(source: &str, name: &str) -> bool {
    source.strip_prefix("vp-") == Some(name)
        || source.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

pub async fn run(context: &Context, screen: &Screen, arguments: LogsArguments) -> Exit {
    let query = Query::from_arguments(context, arguments).await?;
    let ClusterStore { objects, bucket } = context.cluster_store().await?;

    let mut is_empty = true;
    let print = |entry: Entry| {
        is_empty = false;
        let is_json = screen.format == Format::Json;
        screen.print_data(&if is_json { to_json_line(&entry)? } else { render(&entry, screen) });
        Ok(())
    };
    let sources = read(&objects, &bucket, &query, screen, print).await?;

    if is_empty {
        screen.note("no archived line matches");
        if query.name.is_some() && !sources.is_empty() {
            screen.note(&format!("there are logs of {}", Vec::from_iter(sources).join(", ")));
        }
    }
    if unix_ms().saturating_sub(*query.period_unix_ms.end()) < 60_000 {
        screen.note("the lines of the last minute may not be archived yet");
    }
    Ok(0)
}

fn render(Entry { instance, line }: &Entry, screen: &Screen) -> String {
    let origin = screen.paint(Style::Dim, &format!("{} {instance}", moment(line.unix_ms)));
    let style = if line.source == EVENTS { Style::Warn } else { Style::Bold };
    let source = screen.paint(style, &format!("{:<14}", line.source));
    // Further lines are indented, so that they cannot pose as those of another instance.
    format!("{origin} {source} {}", line.text).replace('\n', "\n    ")
}

/// Passes on the matching lines in the order of their times, and warns about damaged batches. It
/// holds only a few minutes of lines in memory. Returns the names of all sources that it has seen.
///
/// # Errors
/// Fails if a download has failed, but only after it has passed on the lines of all others.
pub async fn read(
    objects: &ObjectStore,
    bucket: &str,
    query: &Query,
    screen: &Screen,
    mut emit: impl FnMut(Entry) -> Result<(), Failure>,
) -> Result<BTreeSet<String>, Failure> {
    let batches = list_batches(objects, bucket, query).await?;
    let mut downloads = stream::iter(&batches)
        .map(async |(key, origin)| (key, origin, objects.find(bucket, key).await))
        .buffered(CONCURRENT_REQUESTS);

    let mut errors = Vec::new();
    let mut sources = BTreeSet::new();
    let mut seen_events = HashSet::new();
    let mut pending: BTreeMap<u64, Vec<Entry>> = BTreeMap::new();
    while let Some((key, origin, download)) = downloads.next().await {
        let gzip = match download {
            Ok(Some((gzip, _))) => gzip,
            // It has expired since it was listed.
            Ok(None) => continue,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        let lines = batch::decode(&gzip).unwrap_or_else(|error| {
            screen.note(&format!("warning: {key} is damaged, and was skipped: {error}"));
            Vec::new()
        });

        for mut line in lines {
            if origin.is_audit {
                line.source = audit::identify_source(origin).to_owned();
            }
            sources.insert(line.source.clone());
            let is_wanted = line.source != EVENTS
                || (origin.is_coordinator && seen_events.insert(line.clone()));
            if is_wanted && query.matches(&line) {
                let instance = origin.instance.clone();
                pending.entry(line.unix_ms).or_default().push(Entry { instance, line });
            }
        }

        let recent = pending.split_off(&origin.unix_ms.saturating_sub(BATCH_DELAY_MS));
        let settled = std::mem::replace(&mut pending, recent);
        settled.into_values().flatten().try_for_each(&mut emit)?;
    }
    pending.into_values().flatten().try_for_each(emit)?;

    let Some(error) = errors.first() else { return Ok(sources) };
    let problem = format!("{} of {} batches are missing: {error}", errors.len(), batches.len());
    Err(Failure::with_advice(problem, "try again when S3 has recovered"))
}

/// Lists the batches that may have matching lines, by their keys.
async fn list_batches(
    objects: &ObjectStore,
    bucket: &str,
    query: &Query,
) -> Result<BTreeMap<String, Origin>, Failure> {
    let period = *query.period_unix_ms.start()..=query.period_unix_ms.end() + BATCH_DELAY_MS;
    let mut listings = stream::iter(batch::list_prefixes(&period))
        .map(async |prefix| objects.list(bucket, &prefix).await)
        .buffered(CONCURRENT_REQUESTS);

    let mut batches = BTreeMap::new();
    while let Some(objects) = listings.next().await {
        for object in objects? {
            if let Some(origin) = Origin::from_key(&object.key)
                && origin.is_audit == query.is_audit
                && period.contains(&origin.unix_ms)
                && origin.instance.starts_with(query.instance().unwrap_or_default())
            {
                batches.insert(object.key, origin);
            }
        }
    }
    Ok(batches)
}
