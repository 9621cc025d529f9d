pub mod edits;
pub mod recipe;
pub mod renditions;
pub mod source;
pub mod time;
