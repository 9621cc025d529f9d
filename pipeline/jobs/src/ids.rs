//! The id of a job.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A text is not a valid id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a job id: 20 hex digits in lower case")]
pub struct InvalidId(String);

/// A job: the first 20 hex digits of SHA-256 over bucket, key, entity tag, recipe name and edits.
///
/// The same bytes under the same key with the same recipe are the same job, however often the event
/// is delivered.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String")]
pub struct JobId(String);

impl JobId {
    /// The id of an object's job. `etag` may have quotes.
    pub fn of(bucket: &str, key: &str, etag: &str, recipe: &str) -> Self {
        let mut hash = Sha256::new();
        hash.update([bucket, key, etag.trim_matches('"'), recipe].join("\0"));
        let mut digits = hex::encode(hash.finalize());
        digits.truncate(20);
        Self(digits)
    }

    pub fn as_str(&self) -> &str {
        &self.0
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
        if text.len() == 20 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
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
        let id = JobId::of("up", "a.mp4", "abc", "default");
        // python: hashlib.sha256(b"up\0a.mp4\0abc\0default").hexdigest()[:20]
        assert_eq!(id.as_str(), "2656fe45f6c897d66411");
        assert_eq!(id, JobId::of("up", "a.mp4", "\"abc\"", "default"));
        assert_ne!(id, JobId::of("up", "a.mp4", "abd", "default"));
        assert_ne!(id, JobId::of("up", "a.mp4", "abc", "360p"));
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
