//! `batch` works on the records in S3 alone. The driver does the rest, so a batch goes on when
//! `vpctl` ends (`pipeline/driver/vpdriver/feeder.py`).

mod estimate;
mod records;
mod render;
mod sampling;
mod selection;
mod start;
mod status;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::batch::Batch;
use vp_jobs::keys;
use vp_store::Store;

use self::status::{BatchState, Status};
use crate::arguments::{BatchCommand, DEFAULT_FAILURES};
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::{Screen, start_spinner};
use crate::view;

const CONCURRENT_REQUESTS: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(store: &Store, screen: &Screen, command: BatchCommand) -> Exit {
    match command {
        BatchCommand::Start(arguments) => Box::pin(start::run(store, screen, arguments)).await,
        BatchCommand::List => list(store, screen).await,
        BatchCommand::Show { batch, wait, failures } => {
            let batch = records::find_by_prefix(store, &batch).await?;
            show(store, screen, &batch, wait, failures).await
        }
        BatchCommand::Cancel { batch } => cancel(store, screen, &batch).await,
    }
}

async fn list(store: &Store, screen: &Screen) -> Exit {
    let listing = records::list(store).await?;
    listing.warn_of_damage(store, screen);

    let newest_first = listing.batches.iter().rev();
    let reads = stream::iter(newest_first).map(|batch| status::read(store, batch, 0));
    let statuses: Vec<Status> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    view::show(screen, &statuses, &render::render_list(&statuses, screen))
}

async fn show(
    store: &Store,
    screen: &Screen,
    batch: &Batch,
    wait: bool,
    max_failures: usize,
) -> Exit {
    let work = Box::pin(async {
        if wait {
            wait_until_ended(store, screen, batch).await?;
        }
        let status = status::read(store, batch, max_failures).await?;
        view::show(screen, &status, &render::render_details(&status, screen))?;
        Ok(if status.has_ended_incomplete() { EXIT_FAILED } else { 0 })
    });
    let advice = format!("the batch continues: `vpctl batch show {}`", batch.id);
    screen.run_interruptibly(work, &advice).await
}

async fn cancel(store: &Store, screen: &Screen, name: &str) -> Exit {
    let batch = records::find_by_prefix(store, name).await?;
    let mut status = status::read(store, &batch, DEFAULT_FAILURES).await?;
    let id = &batch.id;
    if status.state.has_ended() {
        let text = format!("batch {id} is {} already: nothing to cancel\n", status.state);
        return view::show(screen, &status, &text);
    }

    request_cancel(store, &batch).await?;
    status.state = BatchState::Cancelling;
    let text = format!(
        "batch {id}: cancellation requested; `vpctl batch show {id}` shows when it takes effect\n"
    );
    view::show(screen, &status, &text)
}

/// Asks the driver to cancel the open jobs of a batch, and to begin no more.
async fn request_cancel(store: &Store, batch: &Batch) -> Result<(), Failure> {
    let record = json!({"requested_unix_ms": unix_ms()});
    store.objects.write_once(&store.results, &keys::batch_cancel(&batch.id), &record).await?;
    Ok(())
}

/// Polls a batch and shows its progress. It keeps trying while S3 does not respond.
async fn wait_until_ended(store: &Store, screen: &Screen, batch: &Batch) -> Result<(), Failure> {
    let name = if batch.is_sample { "sample".to_owned() } else { format!("batch {}", batch.id) };
    let spinner = start_spinner(&name);
    loop {
        let message = match status::read(store, batch, 0).await {
            Ok(status) if status.state.has_ended() => return Ok(()),
            Ok(status) => render::summarize(&status),
            Err(Failure::Store(StoreError::Unreachable { .. })) => "no response".to_owned(),
            Err(failure) => return Err(failure),
        };
        screen.show_progress(&spinner, &format!("{name}: "), &message);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
