//! Replaces `mod.rs` in release builds, which have no emulator and so never find a local region.

use crate::arguments::ContextArguments;
use crate::failure::Failure;
use crate::region::{LocalInstance, LocalRegion, NoRegion};

const REASON: &str = "a release build of vpctl has no local regions";

pub fn refuse<T>() -> Result<T, Failure> {
    Err(Failure::with_advice(REASON, "run `make build` in a clone of vp, and use its bin/vpctl"))
}

pub fn find_region(_: &ContextArguments) -> Result<LocalRegion, NoRegion> {
    Err(NoRegion::Absent(REASON.to_owned()))
}

pub async fn kill_instance(_: &LocalRegion, _: &str) -> Result<(), Failure> {
    refuse()
}

pub async fn send_spot_notice(_: &LocalRegion, _: &str) -> Result<(), Failure> {
    refuse()
}

pub async fn list_workers(_: &LocalRegion) -> Vec<LocalInstance> {
    Vec::new()
}
