//! `batch` starts, shows and ends batches. A batch goes on when `vpctl` ends.

mod estimate;
mod prune;
mod render;
mod report;

use serde_json::json;
use vp_aws::s3::StoreError;
use vp_store::Store;
use vp_store::batches::{
    self, BatchState, Cause, Draft, Estimate, Filter, Sample, Status, advise_on_damage,
};

use crate::arguments::{BatchCommand, BatchStartArguments, DEFAULT_FAILURES, Format};
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, confirm, confirm_deletion, start_spinner, until_ctrl_c};
use crate::view;

pub async fn run(store: &Store, screen: &Screen, command: BatchCommand) -> Exit {
    match command {
        BatchCommand::Start(arguments) => Box::pin(start(store, screen, arguments)).await,
        BatchCommand::List => {
            let listing = batches::list(store).await?;
            screen.report_damaged(&listing.damaged);
            view::show(screen, &listing.records, &render::render_list(&listing.records, screen))
        }
        BatchCommand::Show { batch, wait, failures } => {
            show(store, screen, &batches::find_id(store, &batch).await?, wait, failures).await
        }
        BatchCommand::Report { batch } => {
            print_report(store, screen, &batches::find_id(store, &batch).await?).await
        }
        BatchCommand::Cancel { batch } => {
            cancel(store, screen, &batches::find_id(store, &batch).await?).await
        }
        BatchCommand::Prune { destination, older_than, dry_run } => {
            prune::run(store, screen, &destination, older_than, dry_run).await
        }
        BatchCommand::Delete { batch, yes } => {
            let id = batches::find_id(store, &batch).await?;
            let question = format!("This makes vp forget what batch {id} has done.");
            confirm_deletion(screen, &question, yes).await?;

            batches::delete(store, &id).await?;
            let text = format!("batch {id} is deleted; what it has delivered stays\n");
            view::show(screen, &json!({"batch": id}), &text)
        }
    }
}

async fn start(store: &Store, screen: &Screen, arguments: BatchStartArguments) -> Exit {
    let BatchStartArguments { source, destination, recipe, .. } = &arguments;
    let progress = follow(screen, "earlier batches");
    let mut draft = Draft::prepare(store, source, destination, recipe, progress).await?;
    screen.report_damaged(&draft.damaged);

    let spinner = start_spinner("listing");
    screen.show_progress(&spinner, "listing ", &source.to_string());
    let filter = Filter { includes: arguments.include, excludes: arguments.exclude };
    draft.select_items(store, &filter).await?;
    spinner.finish_and_clear();
    if let Some(warning) = estimate::warn_about_archived(&draft.selection.archived) {
        screen.note(&warning);
    }

    let selection = &draft.selection;
    let has_skipped = selection.omitted.iter().any(|object| object.cause == Cause::Delivered);
    if !filter.includes.is_empty() && selection.items.is_empty() && !has_skipped {
        screen.note("warning: --include selects no file; note that case matters in its patterns");
    }

    let must_ask = !arguments.yes && !draft.selection.items.is_empty();
    if must_ask || arguments.dry_run {
        let measuring = measure(store, screen, &draft, arguments.sample.into());
        let Some(estimate) = measuring.await? else { return Ok(EXIT_INTERRUPTED) };
        if arguments.dry_run {
            return view::show(screen, &estimate, &estimate::render(&estimate, screen));
        }

        screen.note(&estimate::render(&estimate, &screen.for_step()));
        let question = confirm(screen, "Start the batch?", "yes");
        let Some(consent) = until_ctrl_c(question).await else { return Ok(EXIT_INTERRUPTED) };
        consent?;
        draft.batch.estimated_cpu_s = (!estimate.has_only_failures()).then_some(estimate.cpu_s);
    }

    let batch = draft.start(store).await?;
    show(store, screen, &batch.id, arguments.wait, DEFAULT_FAILURES).await
}

/// Has the workers transcode a sample. Returns `None` after Ctrl-C.
async fn measure(
    store: &Store,
    screen: &Screen,
    draft: &Draft,
    sample_size: usize,
) -> Result<Option<Estimate>, Failure> {
    let sample = Sample::start(store, draft, sample_size).await?;
    screen.note("transcoding excerpts of a sample, to estimate the price; --yes skips this");

    let Some(measured) = until_ctrl_c(sample.measure(store, follow(screen, "sample"))).await else {
        batches::cancel(store, &sample.id).await?;
        return Ok(None);
    };
    Ok(Some(estimate::add_price(measured?)))
}

async fn show(store: &Store, screen: &Screen, id: &str, wait: bool, max_failures: usize) -> Exit {
    let work = Box::pin(async {
        if wait {
            batches::wait_until_ended(store, id, follow(screen, &format!("batch {id}"))).await?;
        }
        let status = batches::read_status(store, id, max_failures).await;
        let status = status.map_err(|error| advise_on_damage(id, error))?;
        screen.report_damaged(&status.damaged);
        view::show(screen, &status, &render::render_details(&status, screen))?;
        Ok(if status.has_ended_incomplete() { EXIT_FAILED } else { 0 })
    });
    let advice = format!("the batch continues: `vpctl batch show {id}`");
    screen.run_interruptibly(work, &advice).await
}

async fn print_report(store: &Store, screen: &Screen, id: &str) -> Exit {
    let listing = batches::read_report(store, id).await;
    let listing = listing.map_err(|error| advise_on_damage(id, error))?;
    screen.report_damaged(&listing.damaged);
    if screen.format == Format::Json {
        return view::show(screen, &listing.records, "");
    }
    screen.print_text(&report::render_csv(&listing.records)?);
    Ok(0)
}

async fn cancel(store: &Store, screen: &Screen, id: &str) -> Exit {
    let was_open = batches::cancel(store, id).await?;
    let status = match batches::read_status(store, id, DEFAULT_FAILURES).await {
        Err(damage @ StoreError::Malformed { .. }) if was_open => {
            screen.note(&format!("warning: {damage}"));
            let output = json!({"batch": id, "state": BatchState::Cancelling});
            return view::show(screen, &output, &format!("batch {id}: cancellation requested\n"));
        }
        status => status.map_err(|error| advise_on_damage(id, error))?,
    };

    let text = if was_open {
        let advice = format!("`vpctl batch show {id}` shows when it takes effect");
        format!("batch {id}: cancellation requested; {advice}\n")
    } else {
        format!("batch {id} is {} already: nothing to cancel\n", status.state)
    };
    view::show(screen, &status, &text)
}

/// Returns a callback that shows the progress of a batch, until it is dropped.
fn follow(screen: &Screen, name: &str) -> impl Fn(Option<&Status>) {
    let spinner = start_spinner(name);
    move |status| {
        let message = status.map_or_else(|| "no response".to_owned(), render::summarize);
        screen.show_progress(&spinner, &format!("{name}: "), &message);
    }
}
