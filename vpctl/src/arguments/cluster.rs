//! The options of the commands that act on coordinators, nodes and slots.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use vp_input::time::parse_whole_seconds;

#[derive(Debug, Subcommand)]
pub enum CoordinatorsCommand {
    /// List coordinators and their Raft role
    List,
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the current state to a file
    Save {
        /// File to write
        file: PathBuf,
    },
    /// Show a snapshot's description and verify it
    Inspect {
        /// The snapshot
        file: PathBuf,
    },
    /// Restore the cluster from a snapshot, if no coordinator can lead any more
    ///
    /// See docs/operating/lost-quorum.md
    Restore {
        /// The snapshot
        file: PathBuf,
        /// The cluster's name, to confirm that changes after the snapshot are lost
        #[arg(long, value_name = "CLUSTER")]
        confirm: String,
        /// Restore although no coordinator answers, because all of them are terminated
        #[arg(long)]
        all_gone: bool,
    },
}

#[derive(Debug, Args)]
pub struct DrainArguments {
    /// Instance id (or an unambiguous prefix) or address
    pub node: String,
    /// Cancel the drain, or the replacement that vp has begun
    #[arg(long)]
    pub undo: bool,
    /// Wait until no slot is left on it
    #[arg(short, long, conflicts_with = "undo")]
    pub wait: bool,
    /// Stop waiting after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Args)]
pub struct MoveArguments {
    /// Role and index, e.g. kafka-2
    pub slot: String,
    /// Target instance: id, prefix, or address [default: chosen by the planner]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Start with an empty volume; a quorum's other members must have the data
    #[arg(long)]
    pub empty_disk: bool,
    /// Cancel the move
    #[arg(long, conflicts_with_all = ["to", "empty_disk"])]
    pub undo: bool,
}

#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Stop no slot and terminate no live instance for a time
    ///
    /// Drains, moves, resizes and scale-in wait too. Lost nodes are still recovered, AWS's notices
    /// are followed, and agents restart the processes that exit or hang.
    Pause {
        /// How long, for example 30m or 2h, and at most 7d
        #[arg(value_name = "DURATION", value_parser = vp_input::time::parse_duration)]
        duration: Duration,
    },
    /// End the pause now
    Resume,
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
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Subcommand)]
pub enum VolumesCommand {
    /// List the volumes that were kept after a rebuild, a move or a scale-in
    List,
    /// Delete kept volumes with their data; a volume in use is refused
    Delete {
        /// Ids from `vpctl volumes list`
        #[arg(value_name = "VOLUME", required = true)]
        ids: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum AlarmsCommand {
    /// Show or set the URL that receives alarms in Alertmanager's format
    Webhook {
        /// The new URL; one that ends in /api/v2/alerts is an Alertmanager itself
        url: Option<String>,
        /// Remove the webhook
        #[arg(long, conflicts_with = "url")]
        remove: bool,
    },
    /// Send a harmless alarm to the webhook and by e-mail
    Test,
    /// Print what to do about an alarm
    Runbook {
        /// The name in the alarm's message, e.g. s3_failing
        alarm: String,
    },
}
