//! Writes logs to S3: this coordinator's own, the cluster's events, and those that nodes send.
//! None of this needs a leader, because logs matter most when there is none.

use std::sync::Arc;

use vp_aws::s3::ObjectStore;
use vp_cluster::{Event, Revision};
use vp_log_shipper::{Batch, Line, Origin, Shipper};

use crate::{leader::Leader, settings::Settings};

#[derive(Clone)]
pub struct Archive {
    pub store: ObjectStore,
    pub bucket: String,
}

impl Archive {
    /// Stores a batch unless it exists, so a node can repeat a call but cannot rewrite its past.
    pub async fn store(self, origin: Origin, gzip: Vec<u8>) -> Result<(), String> {
        let write = self.store.put_if(&self.bucket, &origin.key(), None, gzip.into()).await;
        write.map(drop).map_err(|error| error.to_string())
    }

    /// Starts to ship the logs of this coordinator's instance.
    pub fn start_shipper(self, settings: &Settings) -> std::io::Result<Shipper> {
        let instance = settings.instance_id.clone();
        let store = move |Batch { unix_ms, gzip, is_audit }| {
            let origin =
                Origin { unix_ms, instance: instance.clone(), is_coordinator: true, is_audit };
            self.clone().store(origin, gzip)
        };
        Shipper::start(settings.logs.clone(), store)
    }
}

/// Adds each event that this coordinator applies to its logs, until Raft has stopped.
pub async fn ship_events(leader: Arc<Leader>, shipper: Shipper) {
    let mut states = leader.state.clone();
    states.mark_changed();

    let mut shipped = Revision::default();
    while states.changed().await.is_ok() {
        let state = states.borrow().clone();
        for event in state.events.iter().filter(|event| event.revision > shipped) {
            shipper.add(to_line(event));
        }
        shipped = state.revision;

        // A resize is about to terminate this instance.
        if state.coordinators.leaving().is_some_and(|(member, _)| member == leader.member) {
            shipper.flush().await;
        }
    }
}

fn to_line(event: &Event) -> Line {
    let Event { revision, unix_ms, subject, kind } = event;
    let fields = serde_json::json!(kind);
    let code = fields["kind"].as_str().unwrap_or_default();
    let text = format!("{} {code} {subject} {kind}", revision.0).trim_end().to_owned();
    Line { unix_ms: *unix_ms, source: vp_log_shipper::EVENTS.to_owned(), text }
}
