//! The answers to the last requests. With them a repeated request is not applied again.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{ids::Revision, rejection::Rejection};

/// How many answers the state keeps; the oldest are dropped.
pub const MAX_ANSWERS: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The revision at which it was applied for the first time.
    pub revision: Revision,
    pub rejection: Option<Rejection>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    pub(crate) answered: VecDeque<(String, Answer)>,
}

impl Requests {
    /// Returns the answer to a request, if the state still has it.
    pub fn answer(&self, request: &str) -> Option<&Answer> {
        self.answered.iter().rev().find(|(id, _)| id == request).map(|(_, answer)| answer)
    }

    pub fn len(&self) -> usize {
        self.answered.len()
    }

    pub fn is_empty(&self) -> bool {
        self.answered.is_empty()
    }
}
