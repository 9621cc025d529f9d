//! Replaces `mod.rs` in what is deployed, which has no emulator and so never finds a local region.

use crate::arguments::ContextArguments;
use crate::failure::Failure;
use crate::region::{LocalInstance, LocalRegion, NoRegion};

const REASON: &str = "this vpctl is built for deployments, and has no local regions";

pub fn refuse<T>() -> Result<T, Failure> {
    Err(Failure::with_advice(REASON, "use the bin/vpctl of vp's package, or of a built clone"))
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
