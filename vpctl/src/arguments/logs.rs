//! The arguments of `logs`, `audit` and `bundle`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use vp_common::clock::unix_ms;
use vp_input::time::parse_moment;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("archive").multiple(true).conflicts_with_all(["follow", "lines"])))]
pub struct LogsArguments {
    /// A slot or role; in the archive also a pod, instance, agent, coordinator, events or system
    #[arg(required_unless_present = "archive")]
    pub name: Option<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines from the end, of the last 64 KiB
    #[arg(short = 'n', long, default_value_t = 40)]
    pub lines: usize,
    /// Read the archive from this time on: 2h, yesterday, or "2026-11-23 20:15" in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_start, group = "archive")]
    pub since: Option<u64>,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_end, requires = "archive")]
    pub until: Option<u64>,
    /// Read the archived lines that name this job, and the events meanwhile
    #[arg(long, group = "archive")]
    pub job: Option<String>,
}

#[derive(Debug, Args)]
pub struct AuditArguments {
    /// Only entries with this text, such as an action, a job, a file or an address
    pub text: Option<String>,
    /// Only what this user or operator did
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Only entries whose outcome is not `ok`
    #[arg(long)]
    pub failed: bool,
    /// From this time on: 2h, yesterday, or "2026-11-23 20:15" in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_start, default_value = "1d")]
    pub since: u64,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    pub until: Option<u64>,
}

#[derive(Debug, Args)]
pub struct BundleArguments {
    /// The archive to write
    #[arg(default_value = "vp-bundle.tar.gz")]
    pub file: PathBuf,
    /// Include the logs from this time on
    #[arg(long, value_name = "TIME", value_parser = parse_start, default_value = "1h")]
    pub since: u64,
}

/// Parses the beginning of a period, or another time that must have passed, into Unix milliseconds.
pub(super) fn parse_start(text: &str) -> Result<u64, String> {
    let start_unix_ms = parse_end(text)?;
    if start_unix_ms > unix_ms() {
        return Err(
            "it is in the future; a time is in UTC unless +01:00 or the like follows".into()
        );
    }
    Ok(start_unix_ms)
}

/// Parses the end of a period, which may be in the future, into Unix milliseconds.
pub(super) fn parse_end(text: &str) -> Result<u64, String> {
    parse_moment(text, unix_ms())
}
