//! Runs jobs on this machine alone: a directory takes the place of S3, and a loop that of Spark.

mod directory_store;
mod dry_run;
mod runner;

pub use self::directory_store::DirectoryStore;
pub use self::dry_run::{TaskDescription, check_commands, describe_tasks};
pub use self::runner::{Event, Runner, TaskFailure};
