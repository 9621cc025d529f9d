//! The id of a job.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::hash;

const DIGITS: usize = 20;

/// The error for a text that does not have the form of a [`JobId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a job id: 20 hex digits in lower case")]
pub struct InvalidId(String);

/// The first 20 hex digits of a SHA-256 over the job's input, recipe name and edits.
///
/// Because the id is derived, an event that is delivered twice does not create a second job.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String")]
pub struct JobId(String);

impl JobId {
    /// Derives the id of an upload's job. `etag` may have quotes. `settings` is the name of the
    /// recipe, followed by a NUL and the edits if there are any.
    pub fn from_upload(bucket: &str, key: &str, etag: &str, settings: &str) -> Self {
        Self::from_fields(&[bucket, key, etag.trim_matches('"'), settings])
    }

    /// Derives the id of a broadcast's job. It hashes fewer fields than any upload has, so no
    /// upload can get the same id.
    pub fn from_broadcast(owner: &str, stream: &str, started_unix_ms: u64) -> Self {
        let address = format!("{owner}/{stream}");
        Self::from_fields(&["broadcast", &address, &started_unix_ms.to_string()])
    }

    /// Derives the id of the job for a batch's item, also from fewer fields than an upload has.
    pub fn from_batch(batch: &str, number: u64) -> Self {
        Self::from_fields(&["batch", batch, &number.to_string()])
    }

    /// Derives the id of an import's job, also from fewer fields than an upload has.
    pub fn from_import(owner: &str, request: &str) -> Self {
        Self::from_fields(&["import", owner, request])
    }

    fn from_fields(fields: &[&str]) -> Self {
        let mut digits = hash::digest(fields.join("\0").as_bytes());
        digits.truncate(DIGITS);
        Self(digits)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for JobId {
    /// Returns a valid id that no job has. An empty one would be the prefix of all others.
    fn default() -> Self {
        Self("0".repeat(DIGITS))
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for JobId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        if hash::is_lower_hex(text, DIGITS) {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidId(text.to_owned()))
        }
    }
}

impl TryFrom<String> for JobId {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_id_is_the_same_for_the_same_object_and_recipe_and_differs_otherwise() {
        let id = JobId::from_upload("up", "a.mp4", "abc", "default");
        // python: hashlib.sha256(b"up\0a.mp4\0abc\0default").hexdigest()[:20]
        assert_eq!(id.as_str(), "2656fe45f6c897d66411");
        assert_eq!(id, JobId::from_upload("up", "a.mp4", "\"abc\"", "default"));
        assert_ne!(id, JobId::from_upload("up", "a.mp4", "abd", "default"));
        assert_ne!(id, JobId::from_upload("up", "a.mp4", "abc", "360p"));
        assert_eq!(id.to_string().parse::<JobId>().unwrap(), id);
    }

    #[test]
    fn a_job_id_from_outside_is_twenty_hex_digits_and_nothing_else() {
        for text in [
            "",
            "../../etc/passwd",
            "2656FE45F6C897D66411",
            "2656fe45f6c897d6641",
            "2656fe45f6c897d66411/",
        ] {
            assert!(text.parse::<JobId>().is_err(), "{text}");
        }
    }
}
