//! Asks S3 whether it works, and SQS whether the Lambdas do.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{sleep, timeout};
use vp_aws::{
    queues::{QueueLength, Queues},
    s3::{ObjectStore, StoreError},
};
use vp_cluster::{Alarm, AlarmKind, ExternalText};

use crate::leader::Leader;

/// At this rate, the probes cost $0.35 a month.
const S3_INTERVAL: Duration = Duration::from_secs(3);
/// After a failure the probes are faster, so that an alarm both begins and ends soon.
const S3_INTERVAL_AFTER_FAILURE: Duration = Duration::from_millis(500);
const S3_TIMEOUT: Duration = Duration::from_secs(5);
const QUEUE_INTERVAL: Duration = Duration::from_secs(15);

pub async fn watch_s3(leader: &Leader, store: ObjectStore) {
    // Retries would hide that a part of the requests fails.
    let store = store.without_retries();
    loop {
        let mut pause = S3_INTERVAL;
        if leader.leads() {
            let error = probe_s3(&store, &leader.settings.user_data.buckets.cluster).await;
            let probes = &mut leader.external.lock().alarms.s3_reads;
            probes.record(error.map(ExternalText::new));
            if probes.has_failures() {
                pause = S3_INTERVAL_AFTER_FAILURE;
            }
        }
        sleep(pause).await;
    }
}

/// Returns the error of one request. It is a GET, because the answer to a HEAD has no error text.
async fn probe_s3(store: &ObjectStore, bucket: &str) -> Option<String> {
    match timeout(S3_TIMEOUT, store.get(bucket, vp_common::keys::ROOT)).await {
        Ok(Ok(_)) => None,
        Ok(Err(StoreError::Unreachable { reason, .. })) => Some(reason),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("no answer within {} s", S3_TIMEOUT.as_secs())),
    }
}

/// Finds the queues that nobody reads. Only CloudWatch knows the age of a message, so the template
/// has the alarms for that. `urls` has the queue of each Lambda.
pub async fn watch_queues(leader: &Leader, queues: Queues, urls: &BTreeMap<String, String>) {
    loop {
        sleep(QUEUE_INTERVAL).await;
        if !leader.leads() {
            continue;
        }

        let mut stalled = Vec::new();
        for (lambda, url) in urls {
            let reason = match queues.measure(url).await {
                Ok(QueueLength { waiting: waiting @ 1.., in_flight: 0 }) => {
                    ExternalText::new(format!("the Lambda takes no messages ({waiting} waiting)"))
                }
                Ok(_) => continue,
                Err(error) => ExternalText::new(error),
            };
            stalled.push(Alarm::new(lambda, AlarmKind::QueueStalled { reason }));
        }
        leader.external.lock().alarms.stalled_queues = stalled;
    }
}
