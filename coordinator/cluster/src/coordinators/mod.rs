//! The group of coordinators: which of its members are replaced, and how a new group starts from a
//! snapshot.

pub mod membership;
pub mod record;
pub mod resize;
pub mod restore;
