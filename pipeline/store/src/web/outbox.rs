//! The record from which the web app resumes the delivery of webhooks.

/// Of the jobs that were submitted before `since_unix_ms`, only `jobs` still need a message.
#[derive(Debug, schemars::JsonSchema)]
pub struct OutboxCheckpoint {
    pub since_unix_ms: u64,
    pub jobs: Vec<String>,
}
