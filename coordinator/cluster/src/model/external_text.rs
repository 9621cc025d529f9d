//! Text from outside, as the replicated state keeps it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Text from outside, such as an error of EC2 or the claim of an unknown caller. It is cut, because
/// the log keeps it and a caller could make it as long as it likes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExternalText(String);

impl ExternalText {
    pub const MAX_CHARS: usize = 200;

    pub fn new(text: impl fmt::Display) -> Self {
        let text = text.to_string();
        match text.char_indices().nth(Self::MAX_CHARS) {
            Some((end, _)) => Self(format!("{}…", &text[..end])),
            None => Self(text),
        }
    }
}

impl fmt::Display for ExternalText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
