//! The unit of timed text.

use serde::{Deserialize, Serialize};

/// A subtitle, a chapter title or a thumbnail reference, with its interval on the timeline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cue {
    pub start_ms: i64,
    pub end_ms: i64,
    /// The text is not escaped, and can contain the tags `<b>`, `<i>` and `<u>`.
    pub text: String,
}
