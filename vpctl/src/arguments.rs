//! The command line: commands, options and their help.

mod captions;
mod cloud;
mod edits;
mod groups;
mod streams;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub use self::captions::{CaptionsArguments, CaptionsCommand};
pub use self::cloud::{CloudArguments, CloudCommand};
pub use self::edits::EditArguments;
pub use self::groups::{GROUPS, NODE_GROUPS, ResizeArguments, ScaleArguments};
pub use self::streams::{StreamsArguments, StreamsCommand};

const AFTER: &str = "\
vpctl takes the first cluster that it finds:
  1. options: --coordinators, or --region-name or --state for a local region
  2. VP_STATE, unless VP_COORDINATORS names another cluster
  3. VP_COORDINATORS, VP_UPLOADS_BUCKET, VP_RESULTS_BUCKET and AWS_*
  4. the local region `dev`
Exit codes: 0 success or healthy, 1 failed or no answer, 2 degraded,
3 no tolerance left, 4 quorum lost, 64 wrong usage.";

/// Manages a vp cluster: shows its state, moves slots, runs jobs and drills
#[derive(Debug, Parser)]
#[command(
    name = "vpctl",
    version,
    after_help = AFTER,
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
    /// Read any coordinator's copy and show its age
    #[arg(long, global = true)]
    pub stale: bool,
    /// Name of a local region [default: dev]
    #[arg(long, global = true, value_name = "NAME")]
    pub region_name: Option<String>,
    /// Directory of your certificate [default: the region's admin]
    #[arg(long, global = true, value_name = "DIR")]
    pub certificate: Option<PathBuf>,
    /// State directory of a local region
    #[arg(long, global = true, value_name = "DIR")]
    pub state: Option<PathBuf>,
}

impl ContextArguments {
    /// The given options, quoted for a shell; empty if none was given.
    pub fn words(&self) -> String {
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        let flags = [
            ("--coordinators", self.coordinators.join(",")),
            ("--certificate", path(&self.certificate)),
            ("--region-name", self.region_name.clone().unwrap_or_default()),
            ("--state", path(&self.state)),
        ];
        let given = flags.iter().filter(|(_, value)| !value.is_empty());
        given.map(|(flag, value)| format!("{flag} {}", quoted(value))).collect::<Vec<_>>().join(" ")
    }
}

/// A value quoted for a shell.
pub fn quoted(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+=".contains(c);
    if !value.is_empty() && value.chars().all(plain) {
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
    /// For programs; its keys are described in docs/reference/json.md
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
        /// Continue with new events
        #[arg(short, long)]
        follow: bool,
        /// Only events after this revision
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        after: u64,
    },
    /// Show the coordinator's planned actions and what it waits for
    Plan,
    /// Explain why a slot is where it is, or why a group has its size
    Explain {
        /// A slot (kafka-2), a group (workers, core, coordinators) or a service in pods (web)
        #[arg(value_name = "NAME")]
        slot: String,
    },
    /// Show the log of a slot's process
    Logs {
        /// Role and index, e.g. kafka-2
        slot: String,
        /// Continue with new lines
        #[arg(short, long)]
        follow: bool,
        /// Number of lines from the end, of the last 64 KiB
        #[arg(short = 'n', long, default_value_t = 40)]
        lines: usize,
    },
    /// Move all slots off an instance
    Drain(DrainArguments),
    /// Assign no new slots to an instance; it keeps those that it has
    Cordon {
        /// Instance id (or an unambiguous prefix) or address
        node: String,
        /// Allow new slots again
        #[arg(long)]
        undo: bool,
    },
    /// Move one slot to another instance
    Move(MoveArguments),
    /// Set the number of nodes of a group, or of replicas of a role
    Scale(ScaleArguments),
    /// Change a group's instance type or image; replaces one instance at a time
    Resize(ResizeArguments),
    /// Apply a cluster spec
    Apply {
        /// The spec (YAML), as for `vpctl dev up --spec`
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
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
    /// List, add or remove coordinators
    Coordinators {
        #[command(subcommand)]
        command: CoordinatorsCommand,
    },
    /// Save, check or restore a snapshot of the cluster's state
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Upload videos for processing
    Submit(SubmitArguments),
    /// List and manage jobs
    Jobs {
        #[command(subcommand)]
        command: JobsCommand,
    },
    /// Manage live streams: addresses and keys for RTMP and SRT
    Streams(StreamsArguments),
    /// Turn automatic captions on or off
    Captions(CaptionsArguments),
    /// Manage the users of the web page
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Print the settings for kubectl. They contain your key: save them in a private file
    Kubeconfig,
    /// Show or replace the web page's settings: webhook, OpenID sign-in
    PageSettings {
        /// The new settings (JSON); without a file the current ones are printed
        file: Option<PathBuf>,
    },
    /// Kill an instance and measure the recovery
    Drill(DrillArguments),
    /// Deploy a cluster on AWS, from .env and config.yaml
    Cloud(CloudArguments),
    /// Manage a local region on this machine
    Dev {
        #[command(subcommand)]
        command: DevCommand,
    },
    /// Print the completion script of a shell: vpctl completion bash > …
    Completion {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
pub enum CoordinatorsCommand {
    /// List coordinators and their Raft role
    List,
    /// Add coordinators, two at a time, so that their number stays odd
    Add {
        /// Number, address, zone and Auto Scaling Group of each
        #[arg(required = true, value_name = "ID=ADDRESS,ZONE,GROUP")]
        wanted: Vec<String>,
    },
    /// Remove coordinators, two at a time
    Remove {
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u32>,
    },
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the current state to a file
    Save { file: PathBuf },
    /// Show a snapshot's description and verify it
    Inspect { file: PathBuf },
    /// Restore the cluster from a snapshot, if no coordinator can lead any more
    ///
    /// See docs/operating/lost-quorum.md
    Restore {
        file: PathBuf,
        /// The cluster's name, to confirm that changes after the snapshot are lost
        #[arg(long, value_name = "CLUSTER")]
        confirm: String,
        /// Restore although no coordinator answers, because all of them are terminated
        #[arg(long)]
        all_gone: bool,
    },
}

/// Options of `drain`.
#[derive(Debug, Args)]
pub struct DrainArguments {
    /// Instance id (or an unambiguous prefix) or address
    pub node: String,
    /// Cancel the drain
    #[arg(long)]
    pub undo: bool,
    /// Wait until no slot is left on it
    #[arg(short, long, conflicts_with = "undo")]
    pub wait: bool,
    /// Stop waiting after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub timeout: u64,
}

/// Options of `move`.
#[derive(Debug, Args)]
pub struct MoveArguments {
    /// Role and index, e.g. kafka-2
    pub slot: String,
    /// Target instance: id, prefix, or address [default: chosen by the planner]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Start with an empty volume; other members of the role must have the data
    #[arg(long)]
    pub empty_disk: bool,
    /// Cancel the move
    #[arg(long, conflicts_with_all = ["to", "empty_disk"])]
    pub undo: bool,
}

#[derive(Debug, Subcommand)]
pub enum BrakeCommand {
    /// Show whether the brake is on, which nodes are silent, and which were released
    Show,
    /// Confirm that all silent instances are gone, so that vp terminates and replaces them
    Release {
        /// Your name, for the event [default: $USER]
        #[arg(long, value_name = "NAME")]
        by: Option<String>,
    },
}

#[derive(Debug, Args)]
pub struct SubmitArguments {
    /// Video files
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Recipe for processing
    #[arg(short, long, default_value = "web", value_name = "NAME")]
    pub recipe: String,
    /// Owner of the videos [default: the region's first user]
    #[arg(long, value_name = "NAME")]
    pub owner: Option<String>,
    /// Wait for the results
    #[arg(short, long)]
    pub wait: bool,
    /// Directory for the results (subdirectories for several videos); replaces no file
    #[arg(long, value_name = "DIR", requires = "wait")]
    pub output: Option<PathBuf>,
    /// Stop waiting after this many seconds (the jobs continue)
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    pub timeout: Option<u64>,
    #[command(flatten)]
    pub edits: EditArguments,
}

#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List the newest jobs, and older ones that are not over
    List {
        /// Number of newest jobs
        #[arg(short = 'n', long, default_value_t = 20)]
        limit: usize,
    },
    /// Show one job with all details
    Show {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Download a finished job's results and verify them
    Fetch {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Directory to write to; replaces no file
        #[arg(long, value_name = "DIR", default_value = ".")]
        output: PathBuf,
    },
    /// Cancel a job
    Cancel {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Delete a finished job: the uploaded video, the results and the records
    Delete {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Submit a finished job's video again, as a new job
    Retry {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Wait for the results
        #[arg(short, long)]
        wait: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user or set a new password; prints the password
    ///
    /// A new password ends the user's sessions, tokens, share links and stream keys
    Add {
        /// Letters, digits, - and _; also the owner of the user's videos
        name: String,
        /// Storage limit for uploaded videos in gigabytes; 0: no limit [default: 100, or
        /// `limits.quota_gb` of the page's settings]
        #[arg(long, value_name = "GB")]
        quota_gb: Option<u64>,
        /// Delete each video this many days after it is done [default: never]
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u64>,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
    },
    /// Change a user's storage limit, retention or OpenID identity; the password stays
    Set {
        /// Name of the user, or `shared` for videos without an owner
        name: String,
        /// Storage limit for uploaded videos in gigabytes; 0: no limit
        #[arg(long, value_name = "GB", required_unless_present_any = ["keep_days", "openid"])]
        quota_gb: Option<u64>,
        /// Delete each video this many days after it is done; 0: never
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u64>,
        /// Let this person at the OpenID provider sign in as the user; the page logs the identity
        /// of a refused sign-in
        #[arg(long, value_name = "'ISSUER SUBJECT'")]
        openid: Option<String>,
    },
    /// Create an API token for scripts, with the rights of this user
    ///
    /// The web page lists and revokes tokens
    Token {
        /// Name of the user
        name: String,
        /// Purpose of the token
        #[arg(long = "for", value_name = "TEXT", default_value = "vpctl")]
        purpose: String,
        /// Days until the token expires
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=365))]
        days: u64,
    },
    /// List the users
    List,
    /// Remove a user: ends sessions, tokens, links and streams; nobody else gets the name
    Remove {
        /// Name of the user
        name: String,
        /// Also delete the user's videos
        #[arg(long)]
        delete_videos: bool,
    },
    /// Undo a removal: the user can sign in again and has the remaining videos and links
    Restore {
        /// Name of the user
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct DrillArguments {
    /// Instance to kill: id, prefix, or address [default: the one with most slots]
    #[arg(value_name = "NODE", conflicts_with_all = ["role", "coordinator"])]
    pub node: Option<String>,
    /// Kill an instance that holds a slot of this role
    #[arg(long, value_name = "ROLE", conflicts_with = "coordinator")]
    pub role: Option<String>,
    /// Kill the instance of this coordinator
    #[arg(long, value_name = "ID")]
    pub coordinator: Option<u64>,
    /// Kill it with SIGKILL, without a call to EC2 (only in a local region)
    #[arg(long)]
    pub silent: bool,
    /// Give a worker a spot notice instead (only in a local region)
    #[arg(long, conflicts_with_all = ["role", "coordinator", "silent"])]
    pub spot: bool,
    /// Run even if the cluster tolerates no failure
    #[arg(long)]
    pub force: bool,
    /// Stop measuring after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 180)]
    pub timeout: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InstanceKind {
    /// Boot the image with systemd, and run Kubernetes
    Machines,
    /// Groups of processes: need no root, and run everything except Kubernetes
    Processes,
}

#[derive(Debug, Subcommand)]
pub enum DevCommand {
    /// Start the region, or repair it
    Up(UpArguments),
    /// Remove the region: processes, mounts, directory
    Down {
        /// Keep the state directory (logs, objects, disks)
        #[arg(long)]
        keep: bool,
    },
    /// Show the region's services and instances
    Status,
    /// Print environment variables for other programs: eval "$(vpctl dev env)"
    Env,
    /// Show logs of services, instances and slots; without a name, list them
    Logs {
        /// A service (instance-manager), an instance id, or a slot (kafka-1)
        name: Option<String>,
        /// Continue with new lines
        #[arg(short, long)]
        follow: bool,
        /// Number of lines from the end
        #[arg(short = 'n', long, default_value_t = 40)]
        lines: usize,
    },
}

#[derive(Debug, Args)]
pub struct UpArguments {
    /// N of 10.N.0.0/16 or 127.N.0.0/16 [default: the first free from 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(20..=254))]
    pub network: Option<u8>,
    /// Kind of instances [default: machines as root after make image, else processes]
    #[arg(long, value_name = "KIND")]
    pub instances: Option<InstanceKind>,
    /// Size of the group core [default: as in the spec, else 3]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=60))]
    pub nodes: Option<u32>,
    /// Size of the group workers [default: as in the spec, else 1..4]
    #[arg(long, value_name = "MIN[..MAX]", value_parser = crate::commands::dev::bounds)]
    pub workers: Option<(u32, u32)>,
    /// Type where the spec names none [default: t3.small; core machines: t3.large]
    #[arg(long, value_name = "TYPE")]
    pub instance_type: Option<String>,
    /// Lease, milliseconds
    #[arg(long, value_name = "MS", default_value_t = 4000)]
    pub lease_ms: u64,
    /// File with the cluster spec (YAML) instead of the default one
    #[arg(long, value_name = "FILE")]
    pub spec: Option<PathBuf>,
    /// Also serve the web page here, e.g. 0.0.0.0:8080 for other machines
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<std::net::SocketAddr>,
    /// The AWS region to emulate [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    pub aws_region: Option<String>,
    /// Start only the AWS services, to try `vpctl cloud` with them
    #[arg(long)]
    pub empty: bool,
    /// Behave like AWS: enforce rights and security groups, be slow, throttle (docs/reference/local-region.md)
    #[arg(long)]
    pub strict: bool,
    /// Do not wait until the cluster is healthy
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting for health after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub timeout: u64,
}
