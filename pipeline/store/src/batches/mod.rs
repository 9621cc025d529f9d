//! A batch transcodes the objects under a prefix (`docs/using/batches.md`). These operations work
//! on its records alone, and the driver does the rest (`pipeline/driver/vpdriver/feeder.py`).

mod estimate;
mod records;
mod sampling;
mod selection;
mod start;
mod status;
mod storage;

pub use estimate::{Estimate, Sample, SampleFailure, Workers};
pub use records::*;
pub use selection::advise_on_damage;
pub use start::Draft;
pub use status::{BatchState, Status, list, read_status, wait_until_ended};
pub use storage::{cancel, delete, find_id};
