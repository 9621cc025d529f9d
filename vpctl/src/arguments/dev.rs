//! The options of `dev`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use vp_input::time::parse_whole_seconds;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InstanceKind {
    /// Boot the image with systemd, and run Kubernetes
    Machines,
    /// Groups of processes: need no root, and run everything except Kubernetes
    Processes,
}

#[derive(Debug, Subcommand)]
pub enum DevCommand {
    /// Start the region, bring it back with its videos and its options, or repair it
    Up(UpArguments),
    /// End the region's processes, and keep its videos, accounts, recipes and functions
    Stop,
    /// Remove the region with all its videos; any region but `dev` must be named
    Down {
        /// Do not ask, even in a terminal
        #[arg(short, long)]
        yes: bool,
    },
    /// Show the region's services and instances
    Status,
    /// Print environment variables for other tools: eval "$(vpctl dev env)"
    Env,
    /// Show logs of services, instances and slots; without a name, list them
    Logs {
        /// A service (instance-manager), an instance id, or a slot (kafka-1)
        name: Option<String>,
        /// Keep printing new lines
        #[arg(short, long)]
        follow: bool,
        /// Number of lines from the end
        #[arg(short = 'n', long, default_value_t = 40)]
        lines: usize,
    },
}

#[derive(Debug, Args)]
pub struct UpArguments {
    /// Use the network 10.N.0.0/16 or 127.N.0.0/16 [default: the first free from 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(20..=254))]
    pub network: Option<u8>,
    /// Kind of instances [default: machines as root after make image, else processes]
    #[arg(long, value_name = "KIND")]
    pub instances: Option<InstanceKind>,
    /// Size of the group core [default: as in the spec, else 3]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=60))]
    pub nodes: Option<u32>,
    /// Size of the group workers [default: as in the spec, else 1..4]
    #[arg(long, value_name = "MIN[..MAX]", value_parser = parse_bounds)]
    pub workers: Option<(u32, u32)>,
    /// Type where the spec names none [default: t3.small; machines: t3.large, workers t3.medium]
    #[arg(long, value_name = "TYPE")]
    pub instance_type: Option<String>,
    /// Milliseconds without a heartbeat after which a node is lost [default: 4000]
    #[arg(long, value_name = "MS")]
    pub lease_ms: Option<u64>,
    /// File with the cluster spec (YAML) instead of the default one
    #[arg(long, value_name = "FILE")]
    pub spec: Option<PathBuf>,
    /// Also serve the web app here, e.g. 0.0.0.0:8080 for other machines
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<std::net::SocketAddr>,
    /// Stop serving the web app on the address of an earlier --listen
    #[arg(long, conflicts_with = "listen")]
    pub no_listen: bool,
    /// The AWS region to emulate [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    pub aws_region: Option<String>,
    /// Start only the AWS services, to try `vpctl cloud` with them
    #[arg(long)]
    pub empty: bool,
    /// Behave like AWS: enforce IAM policies and security groups, be slow, throttle
    #[arg(long)]
    pub strict: bool,
    /// Delay each request to S3 by this many milliseconds, as a distant S3 would
    #[arg(long, value_name = "MS")]
    pub s3_delay_ms: Option<u64>,
    /// Do not wait until the cluster is healthy
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting for health after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: u64,
}

/// Parses `MIN..MAX`, or one number for both.
fn parse_bounds(text: &str) -> Result<(u32, u32), String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    match (min.parse(), max.parse()) {
        (Ok(min), Ok(max)) if min <= max => Ok((min, max)),
        _ => Err("give a number, or MIN..MAX such as 1..4".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_one_number_or_a_range() {
        assert_eq!(parse_bounds("2"), Ok((2, 2)));
        assert_eq!(parse_bounds("0..4"), Ok((0, 4)));
        assert!(["4..1", "1..", "many"].iter().all(|text| parse_bounds(text).is_err()));
    }
}
