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
    /// Holds the `Share` of the job or the stream with this id.
    share(id: &str) = "web/shares/{id}.json";
    /// An empty marker by which an owner's links are listed.
    share_marker(owner: &str, id: &str) = "web/share-markers/{owner}/{id}";
    /// Holds an owner's `SearchIndex`.
    search_index(owner: &str) = "web/search/{owner}.json";
    /// An empty marker that exists while the web app waits for the one PUT of an upload.
    awaited_upload(owner: &str, id: &str) = "web/awaited/{owner}/{id}";
    /// Holds a `Stream`.
    stream(owner: &str, stream: &str) = "web/streams/{owner}/{stream}";
    /// Holds a stream's latest `Notice`.
    notice(owner: &str, stream: &str) = "web/notices/{owner}/{stream}";
    /// Holds a stream's `Retention` once that has been changed. It outlives the stream.
    retention(owner: &str, stream: &str) = "web/retentions/{owner}/{stream}";
    /// Holds a stream's `NewestBroadcast`.
    newest_broadcast(owner: &str, stream: &str) = "web/broadcasts/{owner}/{stream}";
    /// Holds the time of submission of a job whose files the web app is still deleting.
    deletion(job: &str) = "web/deletions/{job}";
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
pub const AWAITED_UPLOADS: &str = "web/awaited/";
pub const SETTINGS: &str = "web/settings.json";
pub const LIVE_INGEST: &str = "web/live-ingest.json";
pub const OUTBOX: &str = "web/outbox.json";
/// Holds the key that signs cookies. The web app creates a new one when it finds none.
pub const SESSION_KEY: &str = "web/session-key";

/// Returns the name in a [`user`] key.
pub fn parse_user(key: &str) -> Option<&str> {
    key.strip_prefix(USERS)?.strip_suffix(".json").filter(|name| vp_jobs::keys::is_owner(name))
}

/// Whether a restore of the accounts deletes the record, because it gives access, is an index or
/// is outdated.
pub fn is_discarded_by_restore(key: &str) -> bool {
    let credentials = ["web/api-tokens/", "web/tokens/", "web/shares/", SESSION_KEY];
    let indexes = ["web/share-markers/", "web/search/", "web/usage/", AWAITED_UPLOADS];
    let passing = ["web/deletions/", "web/notices/"];
    credentials.iter().chain(&indexes).chain(&passing).any(|prefix| key.starts_with(prefix))
}
