//! Keeps uploads that wait for Kafka from holding up those that do not need it.
//!
//! They go back into the queue of `ingest`, all in one FIFO group. However many wait, they thus
//! occupy only one invocation, and none of their owners' groups.

use serde::{Deserialize, Serialize};
use vp_aws::queues::{Ordering, Queues};
use vp_jobs::JobId;

use crate::settings::require_variable;

const MESSAGE_GROUP: &str = "deferred";

/// The body of the message for a planned job whose blocks Kafka has yet to acknowledge.
#[derive(Serialize, Deserialize)]
pub struct Deferral {
    pub deferred_job: JobId,
}

pub struct DeferralQueue {
    queues: Queues,
    url: String,
}

impl DeferralQueue {
    /// Reads `VP_INGEST_QUEUE`, and fails if it is missing.
    pub fn from_environment(queues: Queues) -> anyhow::Result<Self> {
        Ok(Self { queues, url: require_variable("VP_INGEST_QUEUE")? })
    }

    /// `message_id` is that of the upload's event, so that a repeated event is deferred only once.
    ///
    /// # Errors
    /// SQS is unavailable.
    pub async fn push(&self, job: JobId, message_id: &str) -> anyhow::Result<()> {
        let id = format!("{message_id}-{job}");
        let ordering = Ordering { group: MESSAGE_GROUP.to_owned(), id };
        let body = serde_json::to_string(&Deferral { deferred_job: job })?;
        Ok(self.queues.send(&self.url, &body, Some(ordering)).await?)
    }
}
