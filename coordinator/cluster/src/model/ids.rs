//! Identifiers. Each kind is a type of its own, so they cannot be confused.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub String);

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.to_owned())
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(
    /// The EC2 instance id of a node, which is never reused.
    NodeId
);
name!(
    /// An availability zone, for example `us-east-1a`.
    Zone
);
name!(
    /// A role, for example `kafka`.
    RoleName
);
name!(VolumeId);

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// The Raft index of the last applied entry. Rejected commands count too.
    Revision
);
number!(
    /// The fencing token, which is the Raft index of a slot's assignment, or 0 before the first.
    Generation
);
number!(
    /// The Raft index at which a node registered. Each registration begins a new session.
    Session
);
number!(
    /// A coordinator's id in its Raft group. It is never reused, so a disk that lost its votes
    /// cannot vote again.
    MemberId
);

/// A slot: a role and an index from 1, written `kafka-2`. It stays the same when the slot moves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SlotId {
    pub role: RoleName,
    pub index: u32,
}

impl SlotId {
    pub fn new(role: &str, index: u32) -> Self {
        Self { role: role.into(), index }
    }
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role, self.index)
    }
}

impl From<SlotId> for String {
    fn from(slot: SlotId) -> Self {
        slot.to_string()
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a slot: expected ROLE-INDEX, for example kafka-2")]
pub struct NotASlot(String);

impl TryFrom<String> for SlotId {
    type Error = NotASlot;
    fn try_from(text: String) -> Result<Self, NotASlot> {
        text.parse()
    }
}

impl FromStr for SlotId {
    type Err = NotASlot;
    fn from_str(text: &str) -> Result<Self, NotASlot> {
        let bad = || NotASlot(text.to_owned());
        let (role, index) = text.rsplit_once('-').ok_or_else(bad)?;
        let index: u32 = index.parse().map_err(|_| bad())?;
        if role.is_empty() || index == 0 {
            return Err(bad());
        }
        Ok(Self::new(role, index))
    }
}
