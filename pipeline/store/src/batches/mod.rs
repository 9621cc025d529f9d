//! A batch transcodes the objects under a prefix (`docs/using/batches.md`). These operations work
//! on its records alone, and the driver does the rest
//! (`pipeline/driver/vpdriver/control/feeder.py`).

mod estimate;
mod filter;
mod item_jobs;
mod outcomes;
mod pruning;
mod records;
mod report;
mod retrieval;
mod sampling;
mod selection;
mod start;
mod status;
mod storage;
mod subtitles;

pub use estimate::{Estimate, Sample, SampleFailure, Workers};
pub use filter::Filter;
pub use item_jobs::{ItemJob, list_jobs};
pub use outcomes::SourceState;
pub use pruning::{Pruned, prune};
pub use records::*;
pub use report::{ReportLine, read_report};
pub use selection::{Selection, advise_on_damage};
pub use start::Draft;
pub use status::{BatchState, Status, VideoWarning, list, read_status, wait_until_ended};
pub use storage::{cancel, delete, find_id};
