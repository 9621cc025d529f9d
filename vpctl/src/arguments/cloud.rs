//! The options of the commands that deploy a cluster on AWS.

use std::fmt;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use vp_deploy::template::REDELIVERY_S;
use vp_input::time::parse_whole_seconds;

const FILES: &str = "\
These commands read two files in the current directory:
  .env          aws_access_key, aws_secret_access_key, aws_session_token; else AWS_* variables
  config.yaml   name, region, instance types and sizes; every key is optional
They write the operator's certificate into .vp/. docs/operating/aws.md explains all steps.";

#[derive(Debug, Args)]
#[command(after_help = FILES)]
pub struct CloudArguments {
    /// Directory with .env and config.yaml
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    pub directory: PathBuf,
    /// Directory that `make release` has filled
    #[arg(long, global = true, value_name = "DIR", env = "VP_RELEASE")]
    pub release: Option<PathBuf>,
    #[command(subcommand)]
    pub command: CloudCommand,
}

#[derive(Debug, Subcommand)]
pub enum CloudCommand {
    /// Validate config.yaml and .env, and show the values that apply; needs no network
    ///
    /// Only `diff` asks AWS whether the keys work, and whether the region has the instance types
    Check,
    /// Deploy the cluster, roll out a changed config.yaml or a new version, or restore it
    ///
    /// Shows the changes and the cost, and asks first. After Ctrl-C or an error, run it again
    Up {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Stop waiting for a healthy cluster after this many seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 1200)]
        #[arg(value_parser = parse_whole_seconds)]
        timeout: u64,
    },
    /// Test the deployed cluster, also by terminating instances, and write a report
    ///
    /// Says what it will disturb, and asks first. The report, verify-report.json, has no secrets.
    /// Exits with 1 if a check fails
    Verify(VerifyArguments),
    /// Complete an upgrade: enable the new version's formats, and give up the rollback
    ///
    /// Run it with the release that `up` has rolled out. docs/operating/upgrades.md has all steps
    Finalize {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Replace the root certificate while the cluster runs, in three steps
    ///
    /// Each step replaces all instances, one at a time. After Ctrl-C or an error, run it again.
    /// docs/operating/credentials.md has the runbook
    RotateRoot(RotateRootArguments),
    /// Discard the root certificate and the services' passwords of a cluster that is down
    ///
    /// The next `up` creates new ones. Users and videos stay
    ResetKeys {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Show the stack, its instances and the web app's address
    Status,
    /// Show what `up` would change, and the cost
    Diff,
    /// Print the CloudFormation template exactly as `up` sends it; needs no account
    ///
    /// It is the same for every config.yaml, which it does not read
    Template,
    /// Remove everything that costs money, except the buckets with the videos
    Down {
        /// Do not ask for confirmation, except before deleting the buckets
        #[arg(short, long)]
        yes: bool,
        /// Also delete the buckets, with all videos and users
        #[arg(long)]
        delete_buckets: bool,
    },
    /// Start a shell or a command in which vpctl and kubectl use this cluster
    Shell {
        /// Command to run, e.g. vpctl status [default: $SHELL]
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct RotateRootArguments {
    /// The step to take or to finish
    pub step: RotationStep,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Stop waiting for a healthy cluster after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1200)]
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RotationStep {
    /// Create a new root, and trust it too
    Add,
    /// Issue all certificates under the new root
    Switch,
    /// Stop trusting the old root
    Retire,
}

#[derive(Debug, Args)]
pub struct VerifyArguments {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Run only these checks, separated by commas
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    pub only: Vec<Check>,
    /// Fail a check after waiting this many seconds for one of its steps
    // The default lets a job survive one failed invocation of a Lambda.
    #[arg(long, value_name = "SECONDS", default_value_t = 900 + REDELIVERY_S)]
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: u64,
}

/// The checks of `cloud verify`, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Check {
    /// Confirm that CloudFormation has completed the stack
    Stack,
    /// Confirm that all coordinators, nodes and services are healthy
    Health,
    /// Probe the instances' internal ports, which must be closed
    Ports,
    /// Reach RTMP and SRT through their load balancer, if there is one
    Live,
    /// Confirm that Lambda runs ffprobe separately for each owner
    Probe,
    /// Delete an object, and restore it from its versions
    Backups,
    /// Upload, transcode and download a video through the web app
    Video,
    /// Find a refused request in the audit log, with its true address
    Audit,
    /// Terminate a core node, and follow its volumes to the next one
    Node,
    /// Terminate the leading coordinator, and reach its successor
    Coordinator,
    /// Send another video through the repaired cluster
    VideoAgain,
    /// Run one worker more than the minimum, and see it leave again
    Scaling,
}

impl Check {
    /// Whether the check belongs to the second part of a run, which disturbs the cluster.
    pub fn is_disruptive(self) -> bool {
        self >= Self::Node
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().unwrap_or_default().get_name())
    }
}
