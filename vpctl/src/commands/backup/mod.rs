//! `backup` restores from the versions that S3 keeps. docs/operating/backups.md is its runbook.
//!
//! It needs only the buckets, so it also works while the cluster is down.

mod accounts;
mod videos;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde_json::json;
use vp_aws::s3::{History, ObjectStore, Version};
use vp_common::clock::moment;

use super::cloud::confirm;
use crate::arguments::{BackupCommand, RestoreArguments};
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const CONCURRENT_REQUESTS: usize = 16;
/// An intruder chooses the size of what they write. No snapshot or log comes near this one.
const MAX_FETCH_BYTES: u64 = 256 << 20;

/// What a restore does to one object.
#[derive(Debug, Serialize)]
struct Change {
    bucket: String,
    key: String,
    action: Action,
    /// When the object was first written or deleted after the chosen time, if at all.
    changed_unix_ms: Option<u64>,
    /// The fields of a user whose later changes are lost.
    undoes: Vec<&'static str>,
    #[serde(skip)]
    request: Option<Request>,
}

/// These are in the order of the listing, which ends with what needs the most attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Revoke,
    Restore,
    Delete,
    RemoveUser,
    KeepOverwrite,
    DiscardOverwrite,
}

#[derive(Debug)]
enum Request {
    /// The write fails if the object no longer has the ETag that the plan has seen.
    Put {
        body: Vec<u8>,
        etag: Option<String>,
    },
    Delete,
    DeleteVersions(Vec<Version>),
}

pub async fn run(context: &Context, screen: &Screen, command: BackupCommand) -> Exit {
    let (objects, bucket) = context.cluster_bucket().await?;
    match command {
        BackupCommand::RestoreAccounts(options) => {
            require_versions(&objects, &bucket).await?;
            let changes = accounts::plan(&objects, &bucket, options.to_unix_s).await?;
            restore(&objects, screen, &options, &changes, accounts::WARNING).await
        }
        BackupCommand::RestoreVideos { options, discard_overwrites } => {
            let store = context.store().await?;
            require_versions(&objects, &store.uploads).await?;
            require_versions(&objects, &store.results).await?;
            let changes = videos::plan(&store, options.to_unix_s, discard_overwrites).await?;
            restore(&objects, screen, &options, &changes, videos::WARNING).await
        }
        BackupCommand::Fetch { key, file, at_unix_s } => {
            require_versions(&objects, &bucket).await?;
            let history = objects.read_history(&bucket, &key).await?;
            let version = history.at(at_unix_s).ok_or_else(|| {
                let problem = format!("{key} did not exist at {} UTC", format_time(at_unix_s));
                Failure::with_advice(problem, "docs/reference/storage.md lists the keys")
            })?;
            fetch(&objects, screen, &bucket, version, &file).await
        }
    }
}

pub async fn require_versions(objects: &ObjectStore, bucket: &str) -> Result<(), Failure> {
    if objects.is_versioned(bucket).await? {
        return Ok(());
    }
    Err(Failure::with_advice(
        format!("the bucket {bucket} keeps no versions"),
        "on AWS, enable its versioning again; a local region has versions only if it was created \
         with --strict or --empty",
    ))
}

async fn restore(
    objects: &ObjectStore,
    screen: &Screen,
    options: &RestoreArguments,
    changes: &[Change],
    warning: &str,
) -> Exit {
    let time = format_time(options.to_unix_s);
    let output = json!({"changes": changes, "dry_run": options.dry_run});
    if changes.is_empty() {
        let text = format!("no video was deleted or overwritten since {time} UTC\n");
        return view::show(screen, &output, &text);
    }
    if options.dry_run {
        return view::show(screen, &output, &render(changes));
    }

    screen.note(&format!("{}\n{warning}", render(changes)));
    if !options.yes {
        confirm(screen, &format!("Restore to {time} UTC?"), "yes").await?;
    }
    let requests = stream::iter(changes).map(|change| change.apply(objects));
    let work = requests.buffered(CONCURRENT_REQUESTS).try_collect::<()>();
    work.await.inspect_err(|_| screen.note("the restore is incomplete, and safe to repeat"))?;

    if changes.iter().any(|change| change.action == Action::KeepOverwrite) {
        let text = "restored, except for the overwritten files, which need --discard-overwrites\n";
        view::show(screen, &output, text)?;
        return Ok(EXIT_DEGRADED);
    }
    view::show(screen, &output, &format!("restored to {time} UTC\n"))
}

impl Change {
    fn new(
        bucket: &str,
        history: &History,
        to_unix_s: u64,
        action: Action,
        request: Option<Request>,
    ) -> Self {
        let first_change = history.since(to_unix_s).last();
        Self {
            bucket: bucket.to_owned(),
            key: history.key.clone(),
            action,
            changed_unix_ms: first_change.map(|version| version.written_unix_s * 1000),
            undoes: Vec::new(),
            request,
        }
    }

    async fn apply(&self, objects: &ObjectStore) -> Result<(), Failure> {
        let Self { bucket, key, .. } = self;
        match &self.request {
            None => {}
            Some(Request::Delete) => objects.delete(bucket, key).await?,
            Some(Request::DeleteVersions(versions)) => {
                objects.delete_versions(bucket, versions).await?;
            }
            Some(Request::Put { body, etag }) => {
                let body = body.clone().into();
                let is_written = objects.put_if(bucket, key, etag.as_deref(), body).await?;
                if !is_written {
                    return Err(Failure::with_advice(
                        format!("{key:?} has changed during the restore"),
                        "make sure that no intruder has access any more, and run the command again",
                    ));
                }
            }
        }
        Ok(())
    }
}

fn render(changes: &[Change]) -> String {
    let mut sorted: Vec<_> = changes.iter().collect();
    sorted.sort_by_key(|change| (!change.undoes.is_empty(), change.action, change.changed_unix_ms));

    let mut text = format!("{:<19}  {:<16}  KEY\n", "CHANGED (UTC)", "ACTION");
    for change in sorted {
        let time = change.changed_unix_ms.map(|ms| format_time(ms / 1000)).unwrap_or_default();
        let action = match change.action {
            Action::Revoke => "revoke",
            Action::Restore => "restore",
            Action::Delete => "delete",
            Action::RemoveUser => "remove new user",
            Action::KeepOverwrite => "keep overwritten",
            Action::DiscardOverwrite => "DISCARD NEWER",
        };
        // A planted key could otherwise forge lines of this listing.
        text += &format!("{time:<19}  {action:<16}  {}", change.key.escape_debug());
        if !change.undoes.is_empty() {
            text += &format!("  UNDOES: {}", change.undoes.join(", "));
        }
        text.push('\n');
    }
    text
}

fn format_time(unix_s: u64) -> String {
    moment(unix_s * 1000).trim_end_matches(".000").to_owned()
}

async fn fetch(
    objects: &ObjectStore,
    screen: &Screen,
    bucket: &str,
    version: &Version,
    path: &Path,
) -> Exit {
    if version.size_bytes > MAX_FETCH_BYTES {
        return Err(already_damaged(version));
    }
    let body = objects.get_version(bucket, version).await?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(&body)).map_err(Failure::file(path))?;

    let output = json!({
        "file": path.to_string_lossy(),
        "written_unix_ms": version.written_unix_s * 1000,
    });
    let time = format_time(version.written_unix_s);
    view::show(screen, &output, &format!("{} has the version of {time} UTC\n", path.display()))
}

fn already_damaged(version: &Version) -> Failure {
    Failure::with_advice(
        format!("{:?} was already damaged at that time", version.key),
        format!("choose a time before {} UTC", format_time(version.written_unix_s)),
    )
}

/// Builds a history from pairs of a time and an ETag, the oldest first. `-` is a delete marker.
#[cfg(test)]
fn build_history(key: &str, events: &[(u64, &str)]) -> History {
    let versions = events.iter().rev().map(|&(written_unix_s, etag)| Version {
        etag: (etag != "-").then(|| etag.to_owned()),
        size_bytes: etag.len() as u64,
        written_unix_s,
        ..Version::default()
    });
    History { key: key.to_owned(), versions: versions.collect() }
}
