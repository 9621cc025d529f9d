//! The keys under `web/` in the cluster's bucket.

vp_jobs::define_keys! {
    /// Holds a `User`.
    user(name: &str) = "web/users/{name}.json";
    /// Holds the `Identity` of the OpenID identity with this SHA-256.
    identity(sha256: &str) = "web/identities/{sha256}.json";
    /// Holds the `ApiToken` whose secret has this SHA-256.
    api_token(user: &str, sha256: &str) = "web/api-tokens/{user}/{sha256}";
    /// Holds the `Invitation` whose secret has this SHA-256.
    invitation(sha256: &str) = "web/tokens/{sha256}.json";
    /// Exists if that invitation has been used.
    used_invitation(sha256: &str) = "web/tokens/{sha256}.used";
    /// Holds a job's `Share`.
    share(job: &vp_jobs::JobId) = "web/shares/{job}.json";
    /// Holds a `Stream`.
    stream(owner: &str, stream: &str) = "web/streams/{owner}/{stream}";
    /// Holds a stream's latest `Notice`.
    notice(owner: &str, stream: &str) = "web/notices/{owner}/{stream}";
    /// Holds an owner's `Reservations`.
    reservations(owner: &str) = "web/reservations/{owner}.json";
    /// Holds an owner's `ArchiveUsage`.
    archive_usage(owner: &str) = "web/usage/archives/{owner}.json";
    /// Holds the `CachedSum` of the markers with this prefix.
    cached_sum(prefix: &str) = "web/usage/{prefix}sum.json";
}

pub const PREFIX: &str = "web/";
pub const USERS: &str = "web/users/";
pub const IDENTITIES: &str = "web/identities/";
pub const STREAMS: &str = "web/streams/";
pub const ARCHIVE_USAGE: &str = "web/usage/archives/";
pub const SETTINGS: &str = "web/settings.json";
pub const LIVE_INGEST: &str = "web/live-ingest.json";
pub const OUTBOX: &str = "web/outbox.json";
/// Holds the key that signs cookies. The web app creates a new one when it finds none.
pub const SESSION_KEY: &str = "web/session-key";

/// Returns the name in a [`user`] key.
pub fn parse_user(key: &str) -> Option<&str> {
    key.strip_prefix(USERS)?.strip_suffix(".json").filter(|name| vp_jobs::keys::is_owner(name))
}

/// Whether the record exists only to give access.
pub fn is_credential(key: &str) -> bool {
    let prefixes = ["web/api-tokens/", "web/tokens/", "web/shares/", SESSION_KEY];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}
