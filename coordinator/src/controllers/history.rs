//! Records the last day ([`vp_cluster::history`]), and saves it on S3 for the web app.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::info;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_cluster::history::{History, Recorder};
use vp_common::keys::HISTORY;

use crate::leader::Leader;

/// This is short enough to see the work of a single clip.
const RECORD_INTERVAL: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Nothing is recorded during a save, so an outage of S3 must not hold it up for long.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs for ever, and writes only while this coordinator leads.
pub async fn run(leader: Arc<Leader>, store: ObjectStore, bucket: String) {
    let mut recorder = Recorder::new(&leader.state());
    let mut next_save = Instant::now();
    loop {
        sleep(RECORD_INTERVAL).await;
        let now_unix_ms = (leader.unix_ms)();
        let is_leader = leader.leads();
        let obs = is_leader.then(|| leader.observations());
        recorder.record(&leader.state(), obs.as_ref(), now_unix_ms);

        if !is_leader || Instant::now() < next_save {
            continue;
        }
        next_save = Instant::now() + SAVE_INTERVAL;
        let saving = save(&store, &bucket, &recorder.history, now_unix_ms);
        match timeout(SAVE_TIMEOUT, saving).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => info!(%error, "history not saved to S3 yet"),
            Err(error) => info!(%error, "history not saved to S3 yet"),
        }
    }
}

/// The write needs no condition, because the next one restores what a former leader overwrites.
async fn save(
    store: &ObjectStore,
    bucket: &str,
    recorded: &History,
    now_unix_ms: u64,
) -> anyhow::Result<()> {
    let mut history = match store.read(bucket, HISTORY).await {
        Err(StoreError::Malformed { .. }) => History::default(),
        saved => saved?.unwrap_or_default(),
    };
    history.merge(recorded);
    history.trim(now_unix_ms);

    store.put(bucket, HISTORY, serde_json::to_vec(&history)?.into(), "application/json").await?;
    Ok(())
}
