//! The steps in which a cluster's root is replaced (`docs/operating/credentials.md`).
//!
//! Instances of two consecutive steps accept each other's certificates, so they can be replaced one
//! at a time. Instances that are two steps apart do not.

use serde::{Deserialize, Serialize};

/// The effect of the latest step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// There is only one root, as before and after a rotation.
    Settled,
    /// The old root signs, and the new one is trusted too.
    Added,
    /// The new root signs, and the old one is still trusted.
    Switched,
}

/// The number of steps that all rotations of a cluster have taken so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub steps: u32,
}

impl Rotation {
    pub fn stage(self) -> Stage {
        match self.steps % 3 {
            0 => Stage::Settled,
            1 => Stage::Added,
            _ => Stage::Switched,
        }
    }

    #[must_use]
    pub fn next(self) -> Self {
        Self { steps: self.steps.saturating_add(1) }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::{Authority, Credentials, Rank, RootHash, SealingKey, tls};

    /// Returns the authority before a rotation, and after each step, as read from the bucket.
    fn rotate(key: &SealingKey) -> [Authority; 4] {
        let mut stored = Authority::create("dev").unwrap().seal(key).unwrap();
        [Stage::Settled, Stage::Added, Stage::Switched, Stage::Settled].map(|stage| {
            let open = || Authority::open("dev", &stored, key).unwrap();
            let authority = open();
            assert_eq!(authority.rotation().stage(), stage);
            stored = open().advance_rotation().unwrap().seal(key).unwrap();
            authority
        })
    }

    fn issue(authority: &Authority) -> Credentials {
        authority.operator(Rank::Admin, "ada", vp_common::clock::unix_ms() / 1000).unwrap()
    }

    async fn can_connect(client: &Credentials, trusted: &[RootHash], server: &Authority) -> bool {
        let server_config = tls::members_only(server, &server.coordinator(1).unwrap()).unwrap();
        let connector = TlsConnector::from(tls::client(trusted, Some(client)).unwrap());
        let (client_end, server_end) = tokio::io::duplex(1 << 16);
        let (connected, accepted) = tokio::join!(
            connector.connect(ServerName::try_from("coordinator").unwrap(), client_end),
            TlsAcceptor::from(server_config).accept(server_end)
        );
        connected.is_ok() && accepted.is_ok()
    }

    #[tokio::test]
    async fn members_connect_exactly_if_they_are_at_most_one_step_apart() {
        let steps = rotate(&SealingKey::generate().unwrap());
        for (client_step, client) in steps.iter().map(issue).enumerate() {
            for (server_step, server) in steps.iter().enumerate() {
                assert_eq!(
                    can_connect(&client, &client.roots(), server).await,
                    client_step.abs_diff(server_step) <= 1,
                    "from step {client_step} to step {server_step}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_thief_of_the_old_root_is_neither_a_client_nor_a_server_afterwards() {
        let [_, added, _, retired] = rotate(&SealingKey::generate().unwrap());
        // The thief accepts both roots and presents both, so only the other side can refuse.
        assert!(!can_connect(&issue(&added), &added.hashes(), &retired).await);
        assert!(!can_connect(&issue(&retired), &retired.hashes(), &added).await);
    }

    #[test]
    fn a_coordinator_uses_only_those_stored_roots_that_its_user_data_names() {
        let key = SealingKey::generate().unwrap();
        let steps = rotate(&key);
        let old = steps[0].hash();
        let new = steps[3].hash();
        for (launched_at, stored_at, expected) in [
            // It restarts before the rollout has replaced it.
            (0, 1, Some(vec![old])),
            (1, 2, Some(vec![new, old])),
            (2, 3, Some(vec![new])),
            // Somebody has restored an earlier version of the object.
            (3, 2, Some(vec![new])),
            (3, 1, Some(vec![new])),
            (3, 0, None),
        ] {
            let stored = Authority::open("dev", &steps[stored_at].seal(&key).unwrap(), &key);
            let used = stored.unwrap().restrict_to(&steps[launched_at].hashes());
            assert_eq!(used.ok().map(|used| used.hashes()), expected, "{launched_at} {stored_at}");
        }
    }

    #[test]
    fn the_files_of_roles_cover_both_roots_and_begin_with_the_one_that_signs() {
        let steps = rotate(&SealingKey::generate().unwrap());
        let keys = steps.each_ref().map(|authority| authority.derive_shared_keys("tokens"));
        let bundles = steps.each_ref().map(|authority| issue(authority).to_pem()[2].clone());
        for [old, added, switched, new] in [keys, bundles] {
            assert_ne!(old, new);
            assert_eq!(added, format!("{old}{new}"));
            assert_eq!(switched, format!("{new}{old}"));
        }
    }
}
