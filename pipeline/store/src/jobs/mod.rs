//! The life of a job, from its submission to its deletion.
//!
//! The web app repeats some of these rules, so both run the cases in `tests/cases/jobs.json`.

mod actions;
#[cfg(test)]
mod cases;
mod closing;
mod job;
pub(crate) mod reading;
pub mod restart;
mod retry;
mod rows;
mod submission;
mod subtitles;

pub use self::actions::{cancel, delete};
pub use self::closing::{close_if_final, delete_work, refuse};
pub use self::job::{Job, JobState};
pub use self::reading::{find_by_prefix, list, list_open, read};
pub(crate) use self::retry::submit_reference;
pub use self::retry::{Changes, retry};
pub use self::rows::{RowsPage, RowsReader};
pub use self::submission::{
    NewUpload, create_key, encode_metadata, identify, identify_event, submit,
};
pub use self::subtitles::store_subtitles;
