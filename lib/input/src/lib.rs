//! Reads what people write: small files, YAML and times (docs/reference/input.md). Each ordinary
//! way of writing something gives the same value, or a message that names the cause.

pub mod file;
pub mod text;
pub mod time;
pub mod yaml;
