//! The options of `backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use vp_common::clock::unix_ms;
use vp_store::backup::BACKUP_DAYS;

use super::logs::parse_start;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Return users, streams and settings to an earlier time, and revoke all tokens, links and keys
    RestoreAccounts(RestoreArguments),
    /// Bring back the videos that were deleted since an earlier time
    RestoreVideos {
        #[command(flatten)]
        options: RestoreArguments,
        /// Also restore overwritten files, which deletes their newer content for good
        #[arg(long)]
        discard_overwrites: bool,
    },
    /// Download an earlier version of a snapshot, a key or a log from the cluster bucket
    Fetch {
        /// The object's key, such as coordinators/latest.snapshot
        key: String,
        /// The file to create
        file: PathBuf,
        /// The time at which that version was current: 2h, or "2026-11-23 20:15:00" in UTC
        #[arg(id = "at", long = "at", value_name = "TIME", value_parser = parse_backup_time)]
        at_unix_s: u64,
    },
}

#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// A time before the damage: 2h, or "2026-11-23 20:15:00" in UTC
    #[arg(id = "to", long = "to", value_name = "TIME", value_parser = parse_backup_time)]
    pub to_unix_s: u64,
    /// Only list what would change
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Refuses a time whose versions may have expired, because a user would then look like a new one.
fn parse_backup_time(text: &str) -> Result<u64, String> {
    // The clock is read first, so that an age of exactly this many days is allowed.
    let oldest_unix_ms = unix_ms().saturating_sub(BACKUP_DAYS * 86_400_000);
    let time_unix_ms = parse_start(text)?;
    if time_unix_ms < oldest_unix_ms {
        return Err(format!("versions are kept for only {BACKUP_DAYS} days"));
    }
    Ok(time_unix_ms / 1000)
}
