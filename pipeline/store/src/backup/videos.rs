//! Plans the restore of uploads, outputs and job records.
//!
//! It deletes the versions that hide the wanted one. Copying that one instead would send an S3
//! event and change a multipart upload's ETag, so that each video would become a second job.

use std::collections::{BTreeMap, BTreeSet};

use vp_aws::s3::versions::{History, Version};
use vp_jobs::{JobId, keys};

use super::change::{Action, Change, Request};
use crate::{Error, Store};

/// The indexes come last, so that a job is listed only when its files are back.
const PREFIXES: [&str; 7] = [
    "watermarks/",
    "subtitles/",
    "results/",
    keys::JOBS,
    "output-sizes/",
    keys::OWNERS,
    keys::NEWEST,
];

/// The time at which each closed job was first closed, in Unix seconds.
type ClosingTimes = BTreeMap<JobId, u64>;

pub async fn plan(
    store: &Store,
    to_unix_s: u64,
    discard_overwrites: bool,
) -> Result<Vec<Change>, Error> {
    let Store { objects, uploads, results, .. } = store;
    let has_changed = |history: &History| !history.since(to_unix_s).is_empty();
    let plan_change = |bucket: &str, history: &History, final_unix_s: u64| {
        let (action, versions) = find_hiding_versions(history, to_unix_s, final_unix_s)?;
        if action == Action::DiscardOverwrite && !discard_overwrites {
            return Some(Change::new(bucket, history, to_unix_s, Action::KeepOverwrite, None));
        }
        let request = Request::DeleteVersions(versions);
        Some(Change::new(bucket, history, to_unix_s, action, Some(request)))
    };

    let mut changes = Vec::new();
    for history in objects.list_histories(uploads, "", has_changed).await? {
        changes.extend(plan_change(uploads, &history, to_unix_s));
    }

    let closing_times = list_jobs_with(store, "closed.json", to_unix_s).await?;
    for prefix in PREFIXES {
        for history in objects.list_histories(results, prefix, has_changed).await? {
            if let Some(final_unix_s) = find_final_time(&history.key, &closing_times, to_unix_s) {
                changes.extend(plan_change(results, &history, final_unix_s));
            }
        }
    }

    changes.extend(reopen_jobs(store, &closing_times, to_unix_s).await?);
    Ok(changes)
}

/// Lists the versions that were current at that time or later, the oldest first.
fn list_writes(history: &History, to_unix_s: u64) -> impl Iterator<Item = &Version> {
    let later = history.since(to_unix_s).iter().rev().filter(|version| !version.is_delete_marker());
    history.at(to_unix_s).into_iter().chain(later)
}

/// Returns the versions to delete, or `None` if the object is intact. Until `final_unix_s`, vp
/// itself may have overwritten the object.
fn find_hiding_versions(
    history: &History,
    to_unix_s: u64,
    final_unix_s: u64,
) -> Option<(Action, Vec<Version>)> {
    let mut writes = list_writes(history, to_unix_s);
    let mut wanted = writes.next()?;
    let mut overwrites = Vec::new();
    for write in writes {
        // vp may write an empty index marker again at any time.
        let is_marker = write.size_bytes == 0 && wanted.size_bytes == 0;
        if write.written_unix_s < final_unix_s || is_marker {
            wanted = write;
        } else {
            overwrites.push(write);
        }
    }
    if history.current() == Some(wanted) {
        return None;
    }

    // A copy with the same bytes goes too, because its storage class or headers can be harmful.
    let loses_content = overwrites.iter().any(|write| write.etag != wanted.etag);
    let action = if loses_content { Action::DiscardOverwrite } else { Action::Restore };
    let markers = history.since(to_unix_s).iter().filter(|version| version.is_delete_marker());
    Some((action, markers.chain(overwrites.into_iter().rev()).cloned().collect()))
}

/// Returns from when on vp no longer overwrites this key of the results bucket, or `None` if the
/// key must not be restored.
fn find_final_time(key: &str, closing_times: &ClosingTimes, to_unix_s: u64) -> Option<u64> {
    let parse_output = || {
        let (job, name) = key.strip_prefix("results/")?.split_once('/')?;
        Some((job.parse().ok()?, name))
    };
    let Some((job, name)) = keys::parse_record(key).or_else(parse_output) else {
        return Some(to_unix_s);
    };

    match (name, closing_times.get(&job)) {
        ("submitted.json" | "closed.json", _) => Some(to_unix_s),
        // The claim of an earlier cluster's driver would keep the present one from the job.
        ("result.json", None) => None,
        (_, None) => Some(u64::MAX),
        _ if name.starts_with("webhook") => Some(u64::MAX),
        (_, Some(closed_unix_s)) => Some(to_unix_s.max(closed_unix_s + 1)),
    }
}

/// Lists the jobs that had this record at that time or later, with the time of its first write.
async fn list_jobs_with(
    store: &Store,
    record: &str,
    to_unix_s: u64,
) -> Result<BTreeMap<JobId, u64>, Error> {
    let parse = |history: &History| {
        let (job, _) = keys::parse_record(&history.key).filter(|(_, name)| *name == record)?;
        Some((job, list_writes(history, to_unix_s).next()?.written_unix_s))
    };
    let is_wanted = |history: &History| parse(history).is_some();
    let histories = store.objects.list_histories(&store.results, keys::JOBS, is_wanted).await?;
    Ok(histories.iter().filter_map(parse).collect())
}

/// Writes the missing markers of unfinished jobs anew, because their versions last only a day.
async fn reopen_jobs(
    store: &Store,
    closing_times: &ClosingTimes,
    to_unix_s: u64,
) -> Result<Vec<Change>, Error> {
    let Store { objects, results, .. } = store;
    let jobs = list_jobs_with(store, "submitted.json", to_unix_s).await?;
    let markers = objects.list(results, keys::OPEN).await?;
    let markers: BTreeSet<_> = markers.into_iter().map(|marker| marker.key).collect();

    let unfinished = jobs.keys().filter(|job| !closing_times.contains_key(job));
    let missing_markers = unfinished.map(keys::open).filter(|key| !markers.contains(key));
    let changes = missing_markers.map(|key| Change {
        bucket: results.clone(),
        key,
        action: Action::Restore,
        changed_unix_ms: None,
        undoes: Vec::new(),
        request: Some(Request::Put { body: Vec::new(), etag: None }),
    });
    Ok(changes.collect())
}

#[cfg(test)]
mod tests {
    use super::super::change::build_history;
    use super::Action::{DiscardOverwrite, Restore};
    use super::*;

    #[test]
    fn only_delete_markers_and_foreign_overwrites_are_deleted() {
        for (events, final_unix_s, expected) in [
            (&[(9, "a"), (10, "-"), (11, "-")][..], 10, Some((Restore, vec![11, 10]))),
            (&[(11, "a"), (12, "-")], 10, Some((Restore, vec![12]))),
            (&[(11, "a")], 10, None),
            (&[(8, "a"), (9, "-"), (11, "-")], 10, None),
            (&[(8, "a"), (9, "-"), (11, "b")], 10, None),
            (&[(9, "a"), (11, "a")], 10, Some((Restore, vec![11]))),
            (&[(9, ""), (11, "")], 10, None),
            (&[(9, "a"), (11, "")], 10, Some((DiscardOverwrite, vec![11]))),
            (&[(8, "a"), (9, "b"), (10, "c")], 10, Some((DiscardOverwrite, vec![10]))),
            (&[(11, "a"), (12, "b"), (13, "-")], 10, Some((DiscardOverwrite, vec![13, 12]))),
            (&[(9, "a"), (11, "b")], 12, None),
            (&[(9, "a"), (11, "b"), (12, "c")], 12, Some((DiscardOverwrite, vec![12]))),
        ] {
            let hiding = find_hiding_versions(&build_history("key", events), 10, final_unix_s);
            let times = hiding.map(|(action, versions)| {
                (action, versions.iter().map(|version| version.written_unix_s).collect())
            });
            assert_eq!(times, expected, "{events:?}");
        }
    }

    #[test]
    fn the_files_of_a_job_are_final_once_it_is_closed() {
        let [old, new, open] = ["1", "2", "3"].map(|key| JobId::from_upload("b", key, "e", "r"));
        let closing_times = ClosingTimes::from([(old.clone(), 5), (new.clone(), 20)]);
        for (key, expected) in [
            (keys::output(&old, "hls/a.mp4"), Some(10)),
            (keys::output(&new, "hls/a.mp4"), Some(21)),
            (keys::output(&open, "hls/a.mp4"), Some(u64::MAX)),
            (keys::result(&new), Some(21)),
            (keys::result(&open), None),
            (keys::submitted(&open), Some(10)),
            (keys::records(&old) + "webhook.json", Some(u64::MAX)),
            (keys::newest(1, &new), Some(10)),
        ] {
            assert_eq!(find_final_time(&key, &closing_times, 10), expected, "{key}");
        }
    }
}
