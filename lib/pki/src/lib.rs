//! Authentication between instances, coordinators and operators: certificates, and TLS connections
//! that verify them.
//!
//! Each cluster has one root certificate, which signs all others. Its hash is in the user data of
//! every instance, so an instance can verify the server in its first call. The root key is stored
//! encrypted, and only coordinators can decrypt it. A certificate contains one name:
//! `vp://CLUSTER/node/INSTANCE`, `vp://CLUSTER/coordinator/ID` or
//! `vp://CLUSTER/operator/RANK/NAME`.
//!
//! ```text
//! authority ── issues ──> credentials ──> tls ──┬─ dial ─────> connection to a coordinator
//! (root key)           (certificate and key)    └─ listener ─> connections from clients
//! ```
//!
//! While the root is being replaced, a second one is trusted too (`rotation`).
//!
//! The coordinator decides what a caller may do (`api::admission`), and whether an instance belongs
//! to the cluster (`api::identity`).

pub mod authority;
pub mod certificate;
pub mod credentials;
pub mod dial;
pub mod listener;
pub mod name;
pub mod proof;
pub mod request;
mod rotation;
pub mod seal;
pub mod tls;
mod verify;

pub use authority::{Authority, AuthorityError};
pub use certificate::{Certificate, Serial};
pub use credentials::{Credentials, CredentialsError};
pub use dial::{DialError, DialOptions, dial};
pub use listener::{Bounds, Caller, Listener, lower_thread_priority};
pub use name::{Name, Rank, Who};
pub use request::{Request, RequestError};
pub use rotation::{Rotation, Stage};
pub use seal::SealingKey;

/// SHA-256 of a root certificate (DER).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootHash([u8; 32]);

impl RootHash {
    pub fn of(root: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, root);
        Self(digest.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

impl std::fmt::Display for RootHash {
    /// 64 hex digits.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Not 64 hex digits.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a SHA-256 hash: 64 hex digits")]
pub struct NotAHash(String);

impl std::str::FromStr for RootHash {
    type Err = NotAHash;

    fn from_str(text: &str) -> Result<Self, NotAHash> {
        let mut hash = [0; 32];
        hex::decode_to_slice(text, &mut hash)
            .map_err(|_| NotAHash(text.chars().take(80).collect()))?;
        Ok(Self(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_hash_is_read_as_it_is_written() {
        let hash = RootHash::of(b"root");
        assert_eq!(hash.to_string().parse::<RootHash>().unwrap(), hash);
        for wrong in ["", "ab", &"g".repeat(64), &"ä".repeat(32), &hash.to_string()[1..]] {
            assert!(wrong.parse::<RootHash>().is_err(), "{wrong}");
        }
    }
}
