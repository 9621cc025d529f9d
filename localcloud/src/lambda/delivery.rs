//! Delivery of events to one function, with retries like Lambda's asynchronous invocation.
//!
//! A failed attempt (error, crash, timeout) is repeated after each delay of `retry_after_ms`. If
//! the last attempt fails, the journal records the failure.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::Notify;
use tracing::{info, warn};
use vp_config::clock::unix_ms;
use vp_jobs::keys::owner;

use super::{
    config::Function,
    event::{Created, Object},
    journal::{DeliveryState, Journal},
    queue::{Event, FairQueue},
};

/// An event that a worker is processing.
#[derive(Clone, Debug)]
pub struct InFlight {
    pub event: Event,
    /// Deadline of this attempt, Unix milliseconds.
    pub deadline_unix_ms: u64,
}

#[derive(Default)]
struct Events {
    waiting: FairQueue,
    /// By worker.
    in_flight: BTreeMap<usize, InFlight>,
}

pub struct Delivery {
    pub function: Function,
    pub journal: Arc<Journal>,
    retry_after_ms: Vec<u64>,
    events: Mutex<Events>,
    queued: Notify,
}

impl Delivery {
    pub fn new(function: Function, journal: Arc<Journal>, retry_after_ms: Vec<u64>) -> Self {
        Self { function, journal, retry_after_ms, events: Mutex::default(), queued: Notify::new() }
    }

    fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue(&self, event: Event) {
        self.events().waiting.push(event);
        self.queued.notify_waiters();
    }

    /// Whether the creation of this object invokes the function.
    pub fn wants(&self, object: &Object) -> bool {
        let Function { bucket, prefix, suffix, .. } = &self.function;
        object.bucket == *bucket && object.key.starts_with(prefix) && object.key.ends_with(suffix)
    }

    pub fn accept(&self, created: &Created) {
        let function = &self.function.name;
        let Created { object, how, .. } = created;
        if !self.function.at_most_once {
            self.journal.note(function, object, DeliveryState::Accepted, unix_ms());
        }
        let id = uuid::Uuid::new_v4().to_string();
        info!(function, id, bucket = object.bucket, key = object.key, how, "event accepted");
        let payload = created.payload(function);
        self.queue(Event { id, payload, object: object.clone(), failures: 0 });
    }

    /// Waits for the next event for a worker. If the worker asks again without an answer, its last
    /// attempt has failed.
    pub async fn next(self: &Arc<Self>, worker: usize) -> InFlight {
        let message = "the function asked for an event without answering the last one";
        self.fail_worker(worker, "Runtime.ExitError", message);
        loop {
            // Created first, so that it also sees an event that is queued during `assign`.
            let queued = self.queued.notified();
            if let Some(attempt) = self.assign(worker) {
                return attempt;
            }
            queued.await;
        }
    }

    /// Gives the worker a waiting event. One owner's events never occupy all of the function's
    /// workers, unless there is only one.
    fn assign(&self, worker: usize) -> Option<InFlight> {
        let Events { waiting, in_flight } = &mut *self.events();
        let busy_with = |name: &str| {
            in_flight.values().filter(|one| owner(&one.event.object.key) == name).count()
        };
        let limit = self.function.concurrency.saturating_sub(1).max(1);
        let event = waiting.pop(|name| busy_with(name) < limit)?;
        let attempt = InFlight { event, deadline_unix_ms: unix_ms() + self.function.timeout_ms };
        in_flight.insert(worker, attempt.clone());
        Some(attempt)
    }

    /// Waits until an attempt of the worker exceeds its deadline.
    pub async fn overdue(&self, worker: usize) {
        loop {
            let left_ms = match self.events().in_flight.get(&worker) {
                Some(attempt) => attempt.deadline_unix_ms.saturating_sub(unix_ms()),
                None => self.function.timeout_ms,
            };
            if left_ms == 0 {
                return;
            }
            // An attempt that begins meanwhile has a later deadline.
            tokio::time::sleep(Duration::from_millis(left_ms)).await;
        }
    }

    /// Ends the attempt with this request id, if there is one.
    pub fn take(&self, id: &str) -> Option<Event> {
        let in_flight = &mut self.events().in_flight;
        let worker = *in_flight.iter().find(|(_, attempt)| attempt.event.id == id)?.0;
        in_flight.remove(&worker).map(|attempt| attempt.event)
    }

    pub fn succeeded(&self, event: &Event) {
        let function = &self.function.name;
        if !self.function.at_most_once {
            self.journal.note(function, &event.object, DeliveryState::Done, unix_ms());
            info!(function, id = event.id, failures = event.failures, "event delivered");
        }
    }

    /// Fails the worker's current attempt, if any: the process crashed, hung or lost the event.
    pub fn fail_worker(self: &Arc<Self>, worker: usize, kind: &str, message: &str) {
        let Some(attempt) = self.events().in_flight.remove(&worker) else { return };
        self.failed(attempt.event, kind, message);
    }

    pub fn failed(self: &Arc<Self>, event: Event, kind: &str, message: &str) {
        let (function, id) = (&self.function.name, &event.id);
        if self.function.at_most_once {
            warn!(function, id, kind, message, "invocation failed, the event is dropped");
            return;
        }
        let retry_ms = self.retry_after_ms.get(event.failures).copied();
        let failures = event.failures + 1;
        warn!(function, id, failures, kind, message, retry_ms, "invocation failed");
        let Some(retry_ms) = retry_ms else {
            self.journal.note(function, &event.object, DeliveryState::Failed, unix_ms());
            return;
        };
        let delivery = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(retry_ms)).await;
            delivery.queue(Event { failures, ..event });
        });
    }
}
