//! Types only: the replicated state, the commands that change it, what the leader observes, and
//! what the decisions return. Import them from here, whichever file has them.
//!
//! Texts for people are written beside the variants, as `#[error("…")]`. `thiserror` makes
//! `Display` of them, also for types that are not errors.

mod alarm;
mod check;
mod command;
mod coordinators;
mod event;
mod exit;
mod external_text;
mod fault;
mod gate;
mod group;
mod ids;
mod join_refusal;
mod node;
mod observations;
mod rejection;
mod replacement;
mod requests;
mod spec;
mod state;

pub use alarm::*;
pub use check::*;
pub use command::*;
pub use coordinators::*;
pub use event::*;
pub use exit::*;
pub use external_text::*;
pub use fault::*;
pub use gate::*;
pub use group::*;
pub use ids::*;
pub use join_refusal::*;
pub use node::*;
pub use observations::*;
pub use rejection::*;
pub use replacement::*;
pub use requests::*;
pub use spec::*;
pub use state::*;
