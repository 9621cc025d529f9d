//! Collects the events of one command.

use std::sync::Arc;

use crate::model::{ClusterState, EVENT_RING, EXIT_EVENTS, Event, EventKind, Revision};

pub(crate) struct Events {
    revision: Revision,
    pub(super) unix_ms: u64,
    list: Vec<Arc<Event>>,
}

impl Events {
    pub(crate) fn new(revision: Revision, unix_ms: u64) -> Self {
        Self { revision, unix_ms, list: Vec::new() }
    }

    pub(crate) fn commit(self, state: &mut ClusterState) {
        let is_exit = |event: &Arc<Event>| matches!(event.kind, EventKind::SlotExited { .. });
        if self.list.iter().any(is_exit)
            && state.events.iter().filter(|event| is_exit(event)).count() >= EXIT_EVENTS
            && let Some(oldest) = state.events.iter().position(is_exit)
        {
            state.events.remove(oldest);
        }
        state.events.extend(self.list);
        while state.events.len() > EVENT_RING {
            state.events.pop_front();
        }
    }

    pub(crate) fn record(&mut self, subject: impl ToString, kind: EventKind) {
        let revision = self.revision;
        let unix_ms = self.unix_ms;
        let subject = subject.to_string();
        self.list.push(Arc::new(Event { revision, unix_ms, subject, kind }));
    }
}
