//! The options of `usage`.

use std::time::Duration;

use clap::Args;

use super::logs::parse_age;

#[derive(Debug, Args)]
pub struct UsageArguments {
    /// Begin with the day of this time, in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_age, default_value = "30d")]
    pub since: Duration,
    /// Leave out the days that begin at this time or later
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    pub until: Option<Duration>,
    /// Only this user, or '(batch)' for the batches
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
}
