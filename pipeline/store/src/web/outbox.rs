//! The records from which the web app resumes the delivery of webhooks.

/// Of the jobs that were submitted before `since_unix_ms`, only `jobs` still need a message.
#[derive(Debug, schemars::JsonSchema)]
pub struct OutboxCheckpoint {
    pub since_unix_ms: u64,
    pub jobs: Vec<String>,
}

/// A job's record `webhook.json`. Each earlier message has one too, such as `webhook-stalled.json`.
#[derive(Debug, schemars::JsonSchema)]
pub struct WebhookDelivery {
    pub attempts: u64,
    /// When the next attempt is due, unless the message has been delivered.
    pub next_unix_ms: Option<u64>,
}
