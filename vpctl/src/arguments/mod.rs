//! The command line. The doc comments of commands and options are their help texts, which the
//! book's reference also shows.

mod backup;
mod batch;
mod captions;
mod cloud;
mod cluster;
pub mod dev;
mod functions;
mod groups;
mod help;
mod jobs;
mod logs;
mod recipes;
mod streams;
mod usage;
mod users;

use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};

pub use self::backup::{BackupCommand, RestoreArguments};
pub use self::batch::{BatchCommand, BatchStartArguments, DEFAULT_FAILURES};
pub use self::captions::{CaptionsArguments, CaptionsCommand};
pub use self::cloud::{
    Check, CloudArguments, CloudCommand, RotateRootArguments, RotationStep, VerifyArguments,
};
pub use self::cluster::{
    AlarmsCommand, BrakeCommand, CoordinatorsCommand, DrainArguments, DrillArguments,
    MoveArguments, RepairCommand, SnapshotCommand, VolumesCommand,
};
pub use self::dev::DevCommand;
pub use self::functions::{FunctionsArguments, FunctionsCommand};
pub use self::groups::{GROUPS, NODE_GROUPS, ResizeArguments, ScaleArguments};
pub use self::jobs::{
    JobsCommand, JobsListArguments, RetryArguments, RowsArguments, SubmitArguments,
};
pub use self::logs::{AuditArguments, BundleArguments, LogsArguments};
pub use self::recipes::{RecipesArguments, RecipesCommand};
pub use self::streams::{
    ExportArguments, StreamChanges, StreamRowsArguments, StreamsArguments, StreamsCommand,
};
pub use self::usage::UsageArguments;
pub use self::users::UserCommand;

const HELP_FOOTER: &str = "\
vpctl takes the first cluster that it finds:
  1. options: --coordinators, or --region-name or --state-dir for a local region
  2. VP_STATE, unless VP_COORDINATORS names another cluster
  3. VP_COORDINATORS, VP_UPLOADS_BUCKET, VP_RESULTS_BUCKET and AWS_*
  4. the only local region, or else the one named `dev`
Exit codes: 0 success or healthy, 1 failed or no response, 2 degraded,
3 no tolerance left, 4 quorum lost, 64 wrong usage.";

/// Manages a vp cluster: shows its state, moves slots, runs jobs and drills
#[derive(Debug, Parser)]
#[command(
    name = "vpctl",
    version,
    after_help = HELP_FOOTER,
    disable_help_subcommand = true,
    next_help_heading = "Global options"
)]
pub struct Arguments {
    #[command(flatten)]
    pub context: ContextArguments,
    /// Output format: table, wide or json
    #[arg(
        short = 'o',
        long,
        global = true,
        value_enum,
        value_name = "FORMAT",
        default_value_t = Format::Table,
        hide_possible_values = true
    )]
    pub format: Format,
    /// Print debug logs to stderr
    #[arg(long, global = true)]
    pub verbose: bool,
    #[command(subcommand)]
    pub command: Command,
}

/// Options that say which cluster to use.
#[derive(Debug, Clone, Default, Args)]
pub struct ContextArguments {
    /// Addresses of coordinators, separated by commas [port: 7400]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub coordinators: Vec<String>,
    /// Accept a follower's copy of the state, and show its age
    #[arg(long, global = true)]
    pub stale: bool,
    /// Name of a local region [default: the only one, else dev]
    #[arg(long, global = true, value_name = "NAME")]
    pub region_name: Option<String>,
    /// Directory of your certificate [default: the region's admin]
    #[arg(long, global = true, value_name = "DIR")]
    pub certificate: Option<PathBuf>,
    /// State directory of a local region
    #[arg(long, global = true, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
}

impl ContextArguments {
    /// Returns the given options as they would be typed into a shell.
    pub fn format_flags(&self) -> String {
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        let flags = [
            ("--coordinators", self.coordinators.join(",")),
            ("--certificate", path(&self.certificate)),
            ("--region-name", self.region_name.clone().unwrap_or_default()),
            ("--state-dir", path(&self.state_dir)),
        ];
        flags
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(flag, value)| format!("{flag} {}", quote_for_shell(value)))
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// Quotes a value for a shell, unless it needs no quotes.
pub fn quote_for_shell(value: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+=".contains(c);
    if !value.is_empty() && value.chars().all(is_safe) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\'', "'\\''"))
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people
    Table,
    /// For people with wide terminals
    Wide,
    /// For scripts; its keys are described in docs/reference/json.md
    Json,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the cluster's state; the exit code shows its health
    Status {
        /// Refresh every second until Ctrl-C
        #[arg(short, long)]
        watch: bool,
    },
    /// List nodes by group, with their state and slots
    Nodes,
    /// List services and their slots with holder and generation
    Roles,
    /// Show past events
    Events {
        /// Keep printing new events
        #[arg(short, long)]
        follow: bool,
        /// Only events after this revision
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        after: u64,
    },
    /// Show the coordinator's planned actions and what it waits for
    Plan,
    /// Explain the state of a slot, a role, an instance, a group or a job
    Explain {
        /// A slot (kafka-2), role (kafka), service in pods (web), instance, group (workers) or job
        name: String,
    },
    /// Show a slot's current log, or search the archive of all logs
    Logs(LogsArguments),
    /// Show who signed in, shared, deleted or changed what
    Audit(AuditArguments),
    /// Write one archive for a bug report, also without a quorum
    Bundle(BundleArguments),
    /// Set where alarms go, test them, or print a runbook
    Alarms {
        #[command(subcommand)]
        command: AlarmsCommand,
    },
    /// Move all slots off an instance
    Drain(DrainArguments),
    /// Leave an instance as it is: it gets no new slots, and is not replaced
    Cordon {
        /// Instance id (or an unambiguous prefix) or address
        node: String,
        /// Allow new slots and repairs again
        #[arg(long)]
        undo: bool,
    },
    /// Move one slot to another instance
    Move(MoveArguments),
    /// Set the number of nodes of a group, or of replicas of a role
    Scale(ScaleArguments),
    /// Change a group's instance type or image; replaces one instance at a time
    Resize(ResizeArguments),
    /// Apply a cluster spec; the roles that it omits are removed
    Apply {
        /// The spec (YAML), as for `vpctl dev up --spec`
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// List or delete the volumes that slots have left behind
    Volumes {
        #[command(subcommand)]
        command: VolumesCommand,
    },
    /// Pause or resume repairs, drains and resizes
    Repair {
        #[command(subcommand)]
        command: RepairCommand,
    },
    /// Show or release the brake, which stops replacing nodes if too many are silent
    Brake {
        #[command(subcommand)]
        command: BrakeCommand,
    },
    /// Confirm that a lost instance is terminated, if EC2 no longer lists it
    ///
    /// Its slots then move to other instances. See docs/operating/lost-quorum.md
    Gone {
        /// Full instance id. Check first: if the instance still runs, its roles will run twice
        instance: String,
        /// Your name, for the event [default: $USER]
        #[arg(long, value_name = "NAME")]
        by: Option<String>,
    },
    /// Restart a damaged ZooKeeper server without its data
    ///
    /// Read `vpctl alarms runbook rebuild_blocked` first
    Reset {
        /// Role and index, e.g. zookeeper-1
        slot: String,
        /// Confirm that writes are lost if only the damaged servers have them
        #[arg(long, required = true)]
        accept_data_loss: bool,
    },
    /// Show the coordinators
    Coordinators {
        #[command(subcommand)]
        command: CoordinatorsCommand,
    },
    /// Save, check or restore a snapshot of the cluster's state
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Restore accounts and videos that were deleted or overwritten
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Upload videos and transcode them
    Submit(SubmitArguments),
    /// List and manage jobs
    Jobs {
        #[command(subcommand)]
        command: JobsCommand,
    },
    /// Transcode a library from one bucket to another
    Batch {
        #[command(subcommand)]
        command: BatchCommand,
    },
    /// Add up CPU time, its price and storage, by day and owner
    Usage(UsageArguments),
    /// Manage the recipes, which say what to make from a video
    Recipes(RecipesArguments),
    /// Manage your own Python functions, which recipes run over the frames
    Functions(FunctionsArguments),
    /// Manage live streams: addresses and keys for RTMP and SRT
    Streams(StreamsArguments),
    /// Turn automatic captions on or off
    Captions(CaptionsArguments),
    /// Manage the users of the web app
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Print settings for kubectl, valid for up to 12 hours; they contain your key
    Kubeconfig,
    /// Show or replace the web app's settings: webhook, OpenID sign-in
    WebSettings {
        /// The new settings (JSON); without a file the current ones are printed
        file: Option<PathBuf>,
    },
    /// Kill an instance and measure the recovery
    Drill(DrillArguments),
    /// Deploy a cluster on AWS, from .env and config.yaml
    Cloud(CloudArguments),
    /// Manage a local region on this machine (not in the container image)
    Dev {
        #[command(subcommand)]
        command: DevCommand,
    },
    /// Print the completion script for a shell
    Completion {
        /// The shell that will load the script
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

/// Reads an environment variable. An empty one counts as missing.
pub fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the definition of the command line, with all help texts.
pub fn command() -> clap::Command {
    help::group_commands(Arguments::command())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// clap would silently pass the value of such an argument to the global flag too.
    #[test]
    fn no_argument_has_the_name_of_a_global_flag() {
        let root = crate::command();
        let mut commands: Vec<_> = root.get_subcommands().collect();
        while let Some(command) = commands.pop() {
            for argument in command.get_arguments() {
                let id = argument.get_id();
                assert!(
                    root.get_arguments().all(|global| global.get_id() != id),
                    "{command}: {id}"
                );
            }
            commands.extend(command.get_subcommands());
        }
    }

    #[test]
    fn exports_survive_a_shell() {
        assert_eq!(quote_for_shell("http://127.38.0.2:5000"), "http://127.38.0.2:5000");
        assert_eq!(quote_for_shell("a b'c$(d)"), "'a b'\\''c$(d)'");
        assert_eq!(quote_for_shell(""), "''");
    }
}
