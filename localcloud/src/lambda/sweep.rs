//! The sweep: lists the buckets and creates events for objects without one.
//!
//! The S3 server sends each event once, without retries, so events can be lost. If all attempts for
//! an event fail, the sweep repeats it with growing delays: a long outage loses no job.
//!
//! It also aborts multipart uploads that were not completed for days. On AWS a lifecycle rule does
//! that (docs/contracts.md §5); the S3 server of a local region has none.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use vp_cloud::s3::{Listed, ObjectStore};
use vp_config::clock::unix_ms;

use super::{
    config::{Config, Function},
    delivery::Delivery,
    event::{Created, Object},
    journal::{DeliveryState, Entry},
};

/// Younger objects are ignored: their event may still arrive.
const YOUNG_MS: u64 = 3_000;
/// Delay after a failed event, doubled each time up to an hour.
const REDRIVE_MS: u64 = 60_000;
const REDRIVE_AT_MOST_MS: u64 = 3_600_000;

/// Whether an object needs an event now.
fn is_due(entry: Option<Entry>, modified_unix_ms: u64, now_unix_ms: u64) -> bool {
    match entry {
        None => modified_unix_ms + YOUNG_MS <= now_unix_ms,
        Some(Entry { state: DeliveryState::Accepted | DeliveryState::Done, .. }) => false,
        Some(Entry { state: DeliveryState::Failed, times_failed, at_unix_ms }) => {
            let wait_ms = REDRIVE_MS
                .saturating_mul(1 << times_failed.saturating_sub(1).min(10))
                .min(REDRIVE_AT_MOST_MS);
            at_unix_ms + wait_ms <= now_unix_ms
        }
    }
}

pub async fn sweep(config: Config, deliveries: Vec<Arc<Delivery>>, store: ObjectStore) {
    let mut every = tokio::time::interval(Duration::from_millis(config.sweep_every_ms));
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        abort_old_uploads(&config, &store).await;
        for delivery in deliveries.iter().filter(|delivery| !delivery.function.at_most_once) {
            let Function { bucket, prefix, .. } = &delivery.function;
            match store.list(bucket, prefix).await {
                Ok(listed) => listed.into_iter().for_each(|found| deliver_if_due(delivery, found)),
                // The bucket may not exist yet, or S3 is restarting.
                Err(error) => tracing::debug!(bucket, %error, "bucket cannot be listed"),
            }
        }
    }
}

fn deliver_if_due(delivery: &Delivery, found: Listed) {
    let Function { name: function, bucket, .. } = &delivery.function;
    let object = Object { bucket: bucket.clone(), key: found.key, etag: found.etag };
    let (key, now) = (&object.key, unix_ms());
    let due = is_due(delivery.journal.state(function, &object), found.modified_unix_ms, now);
    if due && delivery.wants(&object) && !key.ends_with('/') {
        tracing::info!(function, key, "sweep found an object without a delivered event");
        delivery.accept(&Created { object, size: found.size, how: "Put".into(), at_unix_ms: now });
    }
}

async fn abort_old_uploads(config: &Config, store: &ObjectStore) {
    let begun_before = unix_ms().saturating_sub(config.abort_uploads_after_ms);
    let buckets: BTreeSet<&str> =
        config.functions.iter().map(|function| function.bucket.as_str()).collect();
    for bucket in buckets {
        match store.abort_uploads(bucket, "", begun_before).await {
            Ok(keys) => {
                keys.iter().for_each(|key| tracing::info!(bucket, key, "abandoned upload aborted"))
            }
            Err(error) => tracing::debug!(bucket, %error, "uploads cannot be listed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_without_an_event_is_due_once_it_is_not_young() {
        assert!(!is_due(None, 10_000, 10_000 + YOUNG_MS - 1));
        assert!(is_due(None, 10_000, 10_000 + YOUNG_MS));
    }

    #[test]
    fn failed_events_are_tried_again_later_and_later() {
        let entry = |state, times_failed| Some(Entry { state, times_failed, at_unix_ms: 0 });
        assert!(!is_due(entry(DeliveryState::Failed, 1), 0, REDRIVE_MS - 1));
        assert!(is_due(entry(DeliveryState::Failed, 1), 0, REDRIVE_MS));
        assert!(!is_due(entry(DeliveryState::Failed, 3), 0, 4 * REDRIVE_MS - 1));
        assert!(is_due(entry(DeliveryState::Failed, 99), 0, REDRIVE_AT_MOST_MS));
        assert!(!is_due(entry(DeliveryState::Accepted, 0), 0, u64::MAX / 2));
        assert!(!is_due(entry(DeliveryState::Done, 0), 0, u64::MAX / 2));
    }
}
