//! Sends the blocks of an upload to Kafka.

use std::time::Instant;

use anyhow::bail;
use futures::{StreamExt, TryStreamExt, stream};
use vp_cloud::s3::backoff;
use vp_jobs::Plan;
use vp_kafka::{Block, Kafka, MAX_IN_FLIGHT};
use vp_transcode::{Failure, Transcoder};

/// Returns when Kafka has acknowledged every block. After a failure it reconnects and resumes at
/// the first unacknowledged block, until `deadline`.
pub async fn send_upload(
    kafka: &Kafka,
    transcoder: &Transcoder,
    plan: &Plan,
    deadline: Instant,
) -> anyhow::Result<()> {
    let block_count = plan.upload()?.block_count();
    let mut next_block = 0;
    let mut attempt = 0;

    while let Err(error) = send_remaining(kafka, transcoder, plan, &mut next_block).await {
        if is_permanent(&error) {
            return Err(error);
        }
        kafka.disconnect().await;

        let reason = format!("{error:#}");
        let delay = backoff(attempt);
        if Instant::now() + delay >= deadline {
            let progress = format!("{next_block} of {block_count}");
            bail!("kafka: not all records were acknowledged in time ({progress}): {reason}");
        }

        attempt += 1;
        tracing::info!(attempt, %reason, "sending to kafka failed, retrying");
        tokio::time::sleep(delay).await;
    }
    Ok(())
}

/// Makes one attempt, and advances `next_block` past each block that Kafka acknowledges.
async fn send_remaining(
    kafka: &Kafka,
    transcoder: &Transcoder,
    plan: &Plan,
    next_block: &mut u64,
) -> anyhow::Result<()> {
    let upload = plan.upload()?;
    let producer = kafka.connect().await?;
    let send = async |number: u64| {
        let payload = transcoder.record_value(plan, number).await?;
        let block = Block { number, byte_range: upload.block_range(number), payload: &payload };
        producer.send(&plan.job, &block).await
    };

    let remaining = *next_block..upload.block_count();
    let mut acknowledgements = stream::iter(remaining).map(send).buffered(MAX_IN_FLIGHT);
    while acknowledgements.try_next().await?.is_some() {
        *next_block += 1;
    }
    Ok(())
}

/// A retry repairs neither a deleted upload nor an invalid list of brokers.
fn is_permanent(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Bad(_))) || error.is::<serde_json::Error>()
}
