//! Jobs: their ids, S3 keys and records (`docs/reference/storage.md`).
//!
//! These types are the only definition. `tests/schema.rs` generates those of Python and TypeScript.
//! Readers ignore unknown fields, and a new field must be optional, so that two versions can run
//! during a rollout.

pub mod archive;
pub mod event;
pub mod hash;
pub mod ids;
pub mod input;
pub mod keys;
pub mod live;
pub mod location;
pub mod plan;
pub mod recipe;
pub mod records;
pub mod segment;
pub mod tasks;
pub mod trace;

pub use ids::JobId;
pub use plan::{Plan, PlanOutline};
pub use recipe::Recipe;
pub use vp_media::model::edits::{self, Edits};
