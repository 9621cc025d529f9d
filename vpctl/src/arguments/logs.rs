//! The arguments of `logs`, `audit` and `bundle`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};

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
    /// Read the archive from this time on: 2h, or "2026-11-23 20:15:00" in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_age, group = "archive")]
    pub since: Option<Duration>,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_age, requires = "archive")]
    pub until: Option<Duration>,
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
    /// From this time on: 2h, or "2026-11-23 20:15:00" in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_age, default_value = "1d")]
    pub since: Duration,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    pub until: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct BundleArguments {
    /// The archive to write
    #[arg(default_value = "vp-bundle.tar.gz")]
    pub file: PathBuf,
    /// Include the logs from this time on
    #[arg(long, value_name = "TIME", value_parser = parse_age, default_value = "1h")]
    pub since: Duration,
}

/// Parses a duration or a point in time into how long ago that is.
pub(super) fn parse_age(text: &str) -> Result<Duration, &'static str> {
    if let Ok(time) = humantime::parse_rfc3339_weak(text) {
        return SystemTime::now().duration_since(time).or(Err("it is in the future; use UTC"));
    }
    humantime::parse_duration(text)
        .or(Err("give an age such as 30m, 2h or 3d, or a time such as \"2026-11-23 20:15:00\""))
}
