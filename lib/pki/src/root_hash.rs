//! The hash by which instances and operators recognise a root certificate.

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
