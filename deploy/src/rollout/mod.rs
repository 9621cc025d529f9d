//! What `vpctl cloud` decides and waits for. Each operation has a part that only reads, so that the
//! caller can ask the operator before anything changes.

mod cloud;
mod contact;
pub mod files;
pub mod finalize;
mod plan;
pub mod rotation;
mod sizing;
mod spec;
pub mod up;

pub use cloud::Cloud;
pub use plan::Plan;
