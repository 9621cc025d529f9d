//! The options of `usage`.

use clap::Args;

use super::logs::{parse_end, parse_start};

#[derive(Debug, Args)]
pub struct UsageArguments {
    /// Begin with the day of this time, in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_start, default_value = "30d")]
    pub since: u64,
    /// Leave out the days that begin at this time or later
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    pub until: Option<u64>,
    /// Only this user, or '(batch)' for the batches
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
}
