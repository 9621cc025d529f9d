//! `bundle` writes one archive for a bug report. Each part is optional, because a bundle is needed
//! most when the coordinators or S3 do not answer.
//!
//! It never reads keys, accounts, settings or the roles' configuration, and redacts what it reads.

mod redact;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt, stream};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use vp_common::clock::{moment, unix_ms};
use vp_common::{keys, with_causes};
use vp_deploy::SavedState;
use vp_deploy::cluster::{Client, Cluster};
use vp_proto::status::ClusterStatus;
use vp_proto::v1::{LogsRequest, SlotRef};
use vp_store::jobs::{self, Job, JobState};
use vp_store::status::{self, History};
use vp_store::{ClusterStore, Listing, Verbatim};
use vp_trace::TraceStore;

use self::redact::Redactor;
use super::explain::parse_slot;
use super::log_archive::{self, Entry, Query};
use super::snapshot;
use crate::arguments::BundleArguments;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, units::format_size};

/// The bundle has this many of the newest jobs, and as many older ones that are open.
const JOBS: usize = 50;
/// If the archived logs are larger than this, their oldest lines are left out.
const LOG_BYTES: usize = 64 * 1024 * 1024;
/// This stays below the number of requests for logs that the leader queues for one node.
const CONCURRENT_REQUESTS: usize = 6;
/// The SDK would retry for over a minute if S3 is silent.
const S3_TIMEOUT: Duration = Duration::from_secs(20);

struct Bundle {
    redactor: Redactor,
    /// The content of each file, by its path.
    files: BTreeMap<String, String>,
    /// Why each missing part could not be read.
    missing: BTreeMap<String, String>,
}

pub async fn run(
    context: &Context,
    cluster: Result<Cluster, Failure>,
    screen: &Screen,
    BundleArguments { file, since }: BundleArguments,
) -> Exit {
    let redactor = Redactor::new().map_err(|error| Failure::malformed("a pattern", error))?;
    let mut bundle = Bundle { redactor, files: BTreeMap::new(), missing: BTreeMap::new() };

    screen.note("asking the coordinators");
    let asked = bundle.add_from_coordinators(cluster).await;
    bundle.note_failure("everything from the coordinators", asked);
    screen.note("reading S3");
    let read = bundle.add_from_s3(context, since, screen).await;
    bundle.note_failure("everything from S3", read);

    for (part, reason) in &bundle.missing {
        screen.note(&format!("missing: {part}: {reason}"));
    }
    if bundle.files.is_empty() {
        let advice = "`vpctl status` says how to reach the cluster";
        return Err(Failure::with_advice("nothing could be collected", advice));
    }

    let manifest = json!({
        "vpctl_version": env!("CARGO_PKG_VERSION"),
        "created_unix_ms": unix_ms(),
        "missing": bundle.missing,
    });
    bundle.add_json("manifest.json", Ok(manifest));
    let archive = bundle.pack().map_err(Failure::file(&file))?;
    snapshot::replace(&file, &archive)?;

    let text = format!(
        "wrote {} ({} files, {})\n\
         It names users, videos and addresses, so look through it before you share it.\n",
        file.display(),
        bundle.files.len(),
        format_size(archive.len() as u64)
    );
    let output = json!({"file": file, "bytes": archive.len(), "missing": bundle.missing});
    view::show(screen, &output, &text)
}

impl Bundle {
    fn note_failure<T>(&mut self, part: &str, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|failure| self.missing.insert(part.to_owned(), with_causes(&failure))).ok()
    }

    fn add_json(&mut self, path: &str, result: Result<impl Serialize, Failure>) {
        if let Some(record) = self.note_failure(path, result) {
            let mut value = json!(record);
            self.redactor.redact_json(&mut value);
            self.files.insert(path.to_owned(), format!("{value:#}\n"));
        }
    }

    async fn add_from_coordinators(
        &mut self,
        cluster: Result<Cluster, Failure>,
    ) -> Result<(), Failure> {
        let cluster = cluster?;
        let status = cluster.status().await?;
        self.add_json("status.json", Ok(&status));

        let plan = cluster.plan().await.map_err(Failure::from);
        if plan.is_ok() {
            self.add_log_tails(&cluster, &status).await;
        }
        self.add_json("plan.json", plan);
        Ok(())
    }

    /// Adds the end of each slot's log from its node, because the archive lacks the last minute.
    async fn add_log_tails(&mut self, cluster: &Cluster, status: &ClusterStatus) {
        let slots = status.slots.iter().filter_map(|status| parse_slot(&status.slot).ok());
        let read_tail = async |slot: SlotRef| {
            let path = format!("tails/{}.log", to_file_name(&slot.to_string()));
            let request = LogsRequest { slot: Some(slot), after: None };
            (path, cluster.call_leader("logs", Client::logs, request).await)
        };

        let mut tails = stream::iter(slots).map(read_tail).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some((path, response)) = tails.next().await {
            if let Some(part) = self.note_failure(&path, response.map_err(Failure::from)) {
                self.files.insert(path, self.redactor.redact(&String::from_utf8_lossy(&part.data)));
            }
        }
    }

    async fn add_from_s3(
        &mut self,
        context: &Context,
        since: u64,
        screen: &Screen,
    ) -> Result<(), Failure> {
        let ClusterStore { objects, bucket } = context.cluster_store().await?;
        let download = async |key| Ok::<_, Failure>(objects.get(&bucket, key).await?.0);

        let snapshot = tokio::time::timeout(S3_TIMEOUT, download(keys::LATEST_SNAPSHOT)).await;
        let snapshot = snapshot.map_err(|_| Failure::Refused("S3 does not answer".to_owned()))?;
        self.add_json("state.json", snapshot.and_then(|bytes| parse_state(&bytes)));
        let status = download(keys::STATUS).await;
        let status = status.and_then(|json| parse_record::<status::ClusterStatus>(&json));
        self.add_json("last-status.json", status);
        let history = download(keys::HISTORY).await;
        self.add_json("history.json", history.and_then(|json| parse_record::<History>(&json)));

        let added = self.add_jobs(context).await;
        self.note_failure("jobs.json", added);

        let mut newest = NewestEntries::default();
        let keep = |entry| {
            newest.push(entry);
            Ok(())
        };
        let read = log_archive::read(&objects, &bucket, &Query::since(since), screen, keep).await;
        self.note_failure("logs", read);
        self.add_archived_logs(newest);
        Ok(())
    }

    async fn add_jobs(&mut self, context: &Context) -> Result<(), Failure> {
        let store = context.store().await?;
        let Listing { records: jobs, damaged } = jobs::list(&store, JOBS).await?;
        self.missing.extend(damaged.into_iter().map(|record| (record.place, record.reason)));
        self.add_json("jobs.json", Ok(&jobs));

        let traces = TraceStore {
            store: &store.objects,
            results_bucket: &store.results,
            cluster_bucket: store.cluster.as_deref(),
        };
        for Job { job: id, .. } in jobs.iter().filter(|job| job.state != JobState::Done) {
            let trace = traces.read(id, unix_ms()).await.map_err(Failure::from);
            self.add_json(&format!("traces/{id}.json"), trace);
        }
        Ok(())
    }

    fn add_archived_logs(&mut self, newest: NewestEntries) {
        if newest.is_truncated {
            let reason = format!("the logs exceed {}", format_size(LOG_BYTES as u64));
            self.missing.insert("the oldest lines".to_owned(), reason);
        }

        for Entry { instance, line } in newest.entries {
            let path = if line.source == vp_log_shipper::EVENTS {
                "events.log".to_owned()
            } else {
                format!("logs/{}/{}.log", to_file_name(&instance), to_file_name(&line.source))
            };
            let text = format!("{} {}\n", moment(line.unix_ms), self.redactor.redact(&line.text));
            self.files.entry(path).or_default().push_str(&text);
        }
    }

    fn pack(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, content) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(unix_ms() / 1000);
            archive.append_data(&mut header, format!("vp-bundle/{path}"), content.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

/// The last entries that fit into [`LOG_BYTES`].
#[derive(Default)]
struct NewestEntries {
    entries: VecDeque<Entry>,
    bytes: usize,
    is_truncated: bool,
}

impl NewestEntries {
    fn push(&mut self, entry: Entry) {
        let measure =
            |entry: &Entry| size_of::<Entry>() + entry.line.source.len() + entry.line.text.len();
        self.bytes += measure(&entry);
        self.entries.push_back(entry);

        while self.bytes > LOG_BYTES
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= measure(&oldest);
            self.is_truncated = true;
        }
    }
}

/// A node chooses the names of its sources, so they must not be able to form a path.
fn to_file_name(name: &str) -> String {
    name.chars().take(100).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect()
}

/// The record may come from a newer release, whose additional fields belong in a bug report.
fn parse_record<T: DeserializeOwned>(json: &[u8]) -> Result<Verbatim<T>, Failure> {
    serde_json::from_slice(json).map_err(|error| Failure::malformed("the object", error))
}

fn parse_state(snapshot: &[u8]) -> Result<Verbatim<SavedState>, Failure> {
    let (_, state) = vp_common::snapshot::parse(snapshot)
        .map_err(|reason| Failure::malformed("the snapshot", reason))?;
    parse_record(state)
}
