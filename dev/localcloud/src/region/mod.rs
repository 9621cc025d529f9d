//! A local region: started step by step, inspected, stopped, and removed. Instances are in
//! `instance-manager`; what runs on them is in the image.
//!
//! ```text
//! up: checks → state directory → control API → Lambda service → S3 → resolver → manager
//!     → load balancer → image → buckets → stack
//! ```

mod checks;
mod deploy;
mod down;
mod env;
mod error;
mod handle;
mod landlock;
mod lock;
mod options;
mod progress;
mod record;
mod restart;
mod roles;
mod services;
mod spec;
mod status;
mod up;

pub use crate::network::Network;
pub use crate::process::RecordedProcess;
pub use down::{down, stop};
pub use error::RegionError;
pub use handle::{Region, SPOT_NOTICE};
pub use landlock::check_confinement;
pub use options::{UpOptions, list_regions, state_of};
pub use progress::{Progress, Report};
pub use record::Record;
pub use status::{InstanceStatus, RegionStatus, ServiceStatus};
