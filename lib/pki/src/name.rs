//! The name in a certificate. The parser accepts exactly the texts that `Display` writes.

use std::fmt;
use std::str::FromStr;

/// Maximum length of each part of a name, in bytes. An instance id has 19, a region's name at most
/// 30.
const LONGEST: usize = 64;

/// A node, coordinator or operator of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub cluster: String,
    pub who: Who,
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// The agent of an instance.
    Node { instance_id: String },
    Coordinator {
        /// Its id in the user data.
        id: u64,
    },
    /// A person or a tool.
    Operator { rank: Rank, name: String },
}

/// Permissions of an operator; each rank includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// May read.
    Viewer,
    /// May change what runs where: drain, cordon, move, scale.
    Operator,
    /// May do everything.
    Admin,
}

impl Rank {
    /// All ranks, lowest first.
    pub const ALL: [Rank; 3] = [Rank::Viewer, Rank::Operator, Rank::Admin];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a name in a cluster")]
pub struct NameError(String);

impl Name {
    pub fn node(cluster: &str, instance_id: &str) -> Self {
        Self { cluster: cluster.to_owned(), who: Who::Node { instance_id: instance_id.to_owned() } }
    }

    pub fn coordinator(cluster: &str, id: u64) -> Self {
        Self { cluster: cluster.to_owned(), who: Who::Coordinator { id } }
    }

    pub fn operator(cluster: &str, rank: Rank, name: &str) -> Self {
        Self { cluster: cluster.to_owned(), who: Who::Operator { rank, name: name.to_owned() } }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vp://{}/", self.cluster)?;
        match &self.who {
            Who::Node { instance_id } => write!(f, "node/{instance_id}"),
            Who::Coordinator { id } => write!(f, "coordinator/{id}"),
            Who::Operator { rank, name } => write!(f, "operator/{rank}/{name}"),
        }
    }
}

impl fmt::Display for Who {
    /// For messages: "the admin ada", "instance i-0ab".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { instance_id } => write!(f, "instance {instance_id}"),
            Self::Coordinator { id } => write!(f, "coordinator {id}"),
            Self::Operator { rank, name } => write!(f, "the {rank} {name}"),
        }
    }
}

fn plain(part: &str) -> Option<String> {
    // These are the characters that IAM allows in the names of users and sessions.
    let letters =
        part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@+=,".contains(&byte));
    (!part.is_empty() && part.len() <= LONGEST && letters).then(|| part.to_owned())
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let parse = || {
            let (cluster, rest) = text.strip_prefix("vp://")?.split_once('/')?;
            let who = match rest.split('/').collect::<Vec<_>>()[..] {
                ["node", instance_id] => Who::Node { instance_id: plain(instance_id)? },
                ["coordinator", id] => Who::Coordinator { id: id.parse().ok()? },
                ["operator", word, name] => {
                    let rank = Rank::ALL.into_iter().find(|rank| rank.as_str() == word)?;
                    Who::Operator { rank, name: plain(name)? }
                }
                _ => return None,
            };
            let name = Name { cluster: plain(cluster)?, who };
            // Refuses other spellings of the same name, such as "coordinator/+1" or
            // "coordinator/01".
            (name.to_string() == text).then_some(name)
        };
        parse().ok_or_else(|| NameError(text.chars().take(120).collect()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn malformed_names_are_refused() {
        for wrong in [
            "",
            "vp://",
            "vp://dev",
            "vp://dev/",
            "vp://dev/node",
            "vp://dev/node/",
            "vp://dev/node/i-1/x",
            "vp:///node/i-1",
            "vp://dev/node/i 1",
            "vp://dev/coordinator/x",
            "vp://dev/coordinator/+1",
            "vp://dev/coordinator/01",
            "vp://dev/operator/ada",
            "vp://dev/operator/root/ada",
            "vp://dev/operator/Admin/ada",
            "VP://dev/node/i-1",
            "spiffe://dev/node/i-1",
        ] {
            assert!(wrong.parse::<Name>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_operator_can_have_any_name_that_iam_allows() {
        let name = Name::operator("dev", Rank::Admin, &format!("{:a<64}", "A_1+b=c,d-e@f."));
        assert_eq!(name.to_string().parse::<Name>().unwrap(), name);
    }

    proptest! {
        #[test]
        fn a_parsed_name_is_formatted_as_the_same_text(
            text in "(vp://)?[a-z0-9/+._-]{0,40}",
        ) {
            if let Ok(name) = text.parse::<Name>() {
                prop_assert_eq!(name.to_string(), text);
            }
        }
    }
}
