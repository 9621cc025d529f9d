//! A slot's name inside the agent: ordered, printable, safe as a directory name.

use std::fmt;

use serde::{Deserialize, Serialize};
use vp_proto::v1::{SlotGeneration, SlotRef};

/// The identity of a slot, which survives moves. It is shown and stored as `role-index`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Slot {
    role: String,
    index: u32,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0:?} is not the name of a slot: lower-case letters, digits and hyphens, then -INDEX")]
pub struct BadSlot(String);

impl Slot {
    /// Checks that the role's name, which comes over the wire, is a safe directory and host name.
    pub fn new(role: &str, index: u32) -> Result<Self, BadSlot> {
        if !vp_common::role::is_name(role) {
            return Err(BadSlot(format!("{role}-{index}")));
        }
        Ok(Self { role: role.to_owned(), index })
    }

    /// Returns the role's name, which is also the name of its directory in `roles/`.
    pub fn role(&self) -> &str {
        &self.role
    }

    pub fn index(&self) -> u32 {
        self.index
    }

    pub fn to_wire(&self) -> SlotRef {
        SlotRef { role: self.role.clone(), index: self.index }
    }

    pub fn at(&self, generation: u64) -> SlotGeneration {
        SlotGeneration { slot: Some(self.to_wire()), generation }
    }
}

impl TryFrom<&SlotRef> for Slot {
    type Error = BadSlot;
    fn try_from(wire: &SlotRef) -> Result<Self, BadSlot> {
        Self::new(&wire.role, wire.index)
    }
}

impl TryFrom<String> for Slot {
    type Error = BadSlot;
    fn try_from(name: String) -> Result<Self, BadSlot> {
        let bad = || BadSlot(name.clone());
        let (role, index) = name.rsplit_once('-').ok_or_else(bad)?;
        Self::new(role, index.parse().map_err(|_| bad())?)
    }
}

impl From<Slot> for String {
    fn from(slot: Slot) -> Self {
        slot.to_string()
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_name_that_leaves_its_directory_is_refused() {
        for role in ["", "..", "a/b", "../etc", "-a", "a-", "A", "a b", "1a"] {
            assert!(Slot::new(role, 1).is_err(), "{role}");
        }
    }
}
