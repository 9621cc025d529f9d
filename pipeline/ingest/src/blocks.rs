//! Sends the blocks of an upload to Kafka.

use std::time::Duration;

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, timeout_at};
use vp_aws::s3::backoff;
use vp_jobs::Plan;
use vp_kafka::{Block, Kafka, MAX_IN_FLIGHT};
use vp_transcode::{Failure, Transcoder};

struct Progress {
    next_block: u64,
    /// When the last block was acknowledged, or else when sending began.
    advanced_at: Instant,
}

/// Returns when Kafka has acknowledged every block. After a failure it reconnects and resumes at
/// the first unacknowledged block, until none has been acknowledged for `timeout`.
pub async fn send_upload(
    kafka: &Kafka,
    transcoder: &Transcoder,
    plan: &Plan,
    timeout: Duration,
) -> anyhow::Result<()> {
    // An export is only announced, and the driver also finds it by itself.
    let Ok(upload) = plan.upload() else { return kafka.announce(&plan.job, 0).await };
    let block_count = upload.block_count();
    let mut progress = Progress { next_block: 0, advanced_at: Instant::now() };
    let mut attempt = 0;

    while let Err(error) = send_remaining(kafka, transcoder, plan, timeout, &mut progress).await {
        if is_permanent(&error) {
            return Err(error);
        }

        let reason = format!("{error:#}");
        let delay = backoff(attempt);
        if Instant::now() + delay >= progress.advanced_at + timeout {
            let count = format!("{} of {block_count}", progress.next_block);
            bail!("kafka: not all records were acknowledged in time ({count}): {reason}");
        }

        kafka.disconnect().await;
        attempt += 1;
        tracing::info!(attempt, %reason, "sending to kafka failed, retrying");
        tokio::time::sleep(delay).await;
    }
    Ok(())
}

/// Makes one attempt, and advances `progress` past each block that Kafka acknowledges.
async fn send_remaining(
    kafka: &Kafka,
    transcoder: &Transcoder,
    plan: &Plan,
    timeout: Duration,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let upload = plan.upload()?;
    let connection = timeout_at(progress.advanced_at + timeout, kafka.connect());
    let producer = connection.await.context("no connection")??;
    let send = async |number: u64| {
        let payload = transcoder.record_value(plan, number).await?;
        let block = Block { number, byte_range: upload.block_range(number), payload: &payload };
        producer.send(&plan.job, &block).await
    };

    let remaining = progress.next_block..upload.block_count();
    let mut acknowledgements = stream::iter(remaining).map(send).buffered(MAX_IN_FLIGHT);
    while progress.next_block < upload.block_count() {
        let next = timeout_at(progress.advanced_at + timeout, acknowledgements.try_next());
        next.await.context("no acknowledgement")??;
        progress.next_block += 1;
        progress.advanced_at = Instant::now();
    }
    Ok(())
}

/// A retry repairs neither a deleted upload nor an invalid list of brokers.
fn is_permanent(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Bad(_))) || error.is::<serde_json::Error>()
}
