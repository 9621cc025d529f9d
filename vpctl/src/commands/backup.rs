//! `backup` restores from the versions that S3 keeps. docs/operating/backups.md is its runbook.
//!
//! It needs only the buckets, so it also works while the cluster is down.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde_json::json;
use vp_aws::s3::ObjectStore;
use vp_store::ClusterStore;
use vp_store::backup::{self, Action, Change, accounts, format_time, require_versions, videos};

use crate::arguments::{BackupCommand, RestoreArguments};
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::terminal::{Screen, confirm};
use crate::view;

const ACCOUNTS_WARNING: &str = "All sessions, API tokens, share links and stream keys end.\n\
    Where a line says UNDOES, an old password or a removed user may work again.";
const VIDEOS_WARNING: &str =
    "This also brings back the videos that their owners have deleted since.";

pub async fn run(context: &Context, screen: &Screen, command: BackupCommand) -> Exit {
    let cluster = context.cluster_store().await?;
    let ClusterStore { objects, bucket } = &cluster;
    match command {
        BackupCommand::RestoreAccounts(options) => {
            require_versions(objects, bucket).await?;
            let changes = accounts::plan(&cluster, options.to_unix_s).await?;
            screen.report_damaged(&changes.damaged);
            restore(objects, screen, &options, &changes.records, ACCOUNTS_WARNING).await
        }
        BackupCommand::RestoreVideos { options, discard_overwrites } => {
            let store = context.store().await?;
            require_versions(objects, &store.uploads).await?;
            require_versions(objects, &store.results).await?;
            let changes = videos::plan(&store, options.to_unix_s, discard_overwrites).await?;
            restore(objects, screen, &options, &changes, VIDEOS_WARNING).await
        }
        BackupCommand::Fetch { key, file, at_unix_s } => {
            require_versions(objects, bucket).await?;
            fetch(objects, screen, bucket, &key, at_unix_s, &file).await
        }
    }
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
    backup::apply(objects, changes)
        .await
        .inspect_err(|_| screen.note("the restore is incomplete, and safe to repeat"))?;

    if changes.iter().any(|change| change.action == Action::KeepOverwrite) {
        let text = "restored, except for the overwritten files, which need --discard-overwrites\n";
        view::show(screen, &output, text)?;
        return Ok(EXIT_DEGRADED);
    }
    view::show(screen, &output, &format!("restored to {time} UTC\n"))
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

async fn fetch(
    objects: &ObjectStore,
    screen: &Screen,
    bucket: &str,
    key: &str,
    at_unix_s: u64,
    path: &Path,
) -> Exit {
    let (version, body) = backup::fetch(objects, bucket, key, at_unix_s).await?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(&body)).map_err(Failure::file(path))?;

    let output = json!({
        "file": path.to_string_lossy(),
        "written_unix_ms": version.written_unix_s * 1000,
    });
    let time = format_time(version.written_unix_s);
    view::show(screen, &output, &format!("{} has the version of {time} UTC\n", path.display()))
}
