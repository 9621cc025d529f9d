//! The places in the operator's own buckets from which batches read, and to which they deliver.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key has at most 1024 bytes, and this leaves room for the longest name of an output.
const MAX_PREFIX_BYTES: usize = 890;

/// A directory in S3.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Location {
    pub bucket: String,
    /// The prefix is empty, or ends with a slash.
    pub prefix: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    #[error("write it as s3://BUCKET/PREFIX/")]
    Syntax,
    #[error("no part of the path may be empty, `.` or `..`")]
    AmbiguousPath,
    #[error("the path must not contain control characters")]
    ControlCharacter,
    #[error("the path must not be longer than {MAX_PREFIX_BYTES} bytes")]
    TooLong,
}

impl Location {
    /// Whether `other` is this directory, or lies below it.
    pub fn contains(&self, other: &Self) -> bool {
        self.bucket == other.bucket && other.prefix.starts_with(&self.prefix)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }

    /// Returns the key of a file in this directory.
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the subdirectory for a source's outputs, which must then be validated. It keeps the
    /// source's extension, so that `a.mp4` and `a.mov` do not collide.
    #[must_use]
    pub fn join(&self, relative_key: &str) -> Self {
        Self { bucket: self.bucket.clone(), prefix: self.key(relative_key) + "/" }
    }

    /// Checks that files can be written to this directory, and be found again by their URLs.
    ///
    /// # Errors
    /// S3 takes `a/../b` literally, but browsers and file systems would resolve it.
    pub fn validate(&self) -> Result<(), LocationError> {
        if self.prefix.len() > MAX_PREFIX_BYTES {
            return Err(LocationError::TooLong);
        }
        if self.prefix.contains(char::is_control) {
            return Err(LocationError::ControlCharacter);
        }
        if self.prefix.split_terminator('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(LocationError::AmbiguousPath);
        }
        Ok(())
    }
}

impl FromStr for Location {
    type Err = LocationError;

    /// Adds a missing slash at the end, so that `s3://b/2019` does not include `2019-private/`.
    fn from_str(url: &str) -> Result<Self, LocationError> {
        let path = url.strip_prefix("s3://").ok_or(LocationError::Syntax)?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));

        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
        if !(3..=63).contains(&bucket.len()) || !bucket.bytes().all(is_allowed) {
            return Err(LocationError::Syntax);
        }

        let mut location = Self { bucket: bucket.to_owned(), prefix: prefix.to_owned() };
        if !prefix.is_empty() && !prefix.ends_with('/') {
            location.prefix.push('/');
        }
        location.validate()?;
        Ok(location)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", self.bucket, self.prefix)
    }
}

/// What `config.yaml` allows batches to reach. IAM enforces it, and the record `batch-access.json`
/// lets `vpctl` and the web app refuse work that would fail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchAccess {
    pub sources: Vec<Location>,
    pub destinations: Vec<Location>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Location {
        url.parse().unwrap()
    }

    #[test]
    fn a_url_names_a_directory() {
        for (url, expected) in [
            ("s3://site", Ok("s3://site/")),
            ("s3://site/", Ok("s3://site/")),
            ("s3://site/a b/ä", Ok("s3://site/a b/ä/")),
            ("site/a", Err(LocationError::Syntax)),
            ("s3://site*/a", Err(LocationError::Syntax)),
            ("s3:///a", Err(LocationError::Syntax)),
            ("s3://site//", Err(LocationError::AmbiguousPath)),
        ] {
            let printed = url.parse().map(|location: Location| location.to_string());
            assert_eq!(printed, expected.map(str::to_owned), "{url}");
        }
    }

    #[test]
    fn directories_overlap_only_if_one_is_inside_the_other() {
        for (url, overlaps) in [
            ("s3://site", true),
            ("s3://site/2019", true),
            ("s3://site/2019/hls", true),
            ("s3://site/2019-hls", false),
            ("s3://site2/2019", false),
        ] {
            assert_eq!(parse("s3://site/2019").overlaps(&parse(url)), overlaps, "{url}");
        }
    }

    #[test]
    fn no_source_key_leads_out_of_the_destination() {
        for (key, expected) in [
            ("a/-b +%20#?ü..mp4", Ok(())),
            ("../a.mp4", Err(LocationError::AmbiguousPath)),
            ("a/.", Err(LocationError::AmbiguousPath)),
            ("/a.mp4", Err(LocationError::AmbiguousPath)),
            ("", Err(LocationError::AmbiguousPath)),
            ("a\r.mp4", Err(LocationError::ControlCharacter)),
            (&"a".repeat(900), Err(LocationError::TooLong)),
        ] {
            assert_eq!(parse("s3://site/video").join(key).validate(), expected, "{key}");
        }
    }
}
