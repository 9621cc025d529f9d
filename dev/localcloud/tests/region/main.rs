//! Real local regions whose instances run a small script instead of vp.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod fixture;
mod groups;
mod instance_manager;
mod life;
mod metadata;
mod restart;
