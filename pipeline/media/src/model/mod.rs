//! The types that all stages share, and the rules that follow from them alone.
//!
//! A job applies a [`recipe`] and its [`edits`] to a [`source`], which [`trim`] may shorten first.
//! Together they determine the [`renditions`] and [`stills`] to encode, within the [`limits`] that
//! the operator has set. [`ladder`] fits these to what planning has noted in [`fitting`]. Each
//! [`task`] does one part of the work.
//!
//! Many of these types are stored as JSON in a job's plan, so their field names are a file format.

pub mod aac;
pub mod colours;
pub mod cue;
pub mod edits;
pub mod fitting;
pub mod flaw;
pub mod function;
pub mod ladder;
pub mod language;
pub mod limits;
pub mod live_chunk;
pub mod losses;
pub mod recipe;
pub mod renditions;
pub mod source;
pub mod stills;
pub mod subtitle_bundle;
pub mod subtitle_name;
pub mod task;
pub mod time;
pub mod tracks;
pub mod trim;
pub mod video_rendition;
pub mod warning;
