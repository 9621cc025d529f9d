//! `batch start` checks the request, selects the items, and hands them to the driver.

use vp_jobs::Recipe;
use vp_jobs::batch::Batch;
use vp_jobs::keys::{self, BATCH_ACCESS, CAPTIONS};
use vp_jobs::location::{BatchAccess, Location};
use vp_jobs::recipe::{Kind, fingerprint};
use vp_store::Store;

use super::selection::{self, Selection};
use super::status::{self, BatchState};
use super::{estimate, records, request_cancel, show, wait_until_ended};
use crate::arguments::{BatchStartArguments, DEFAULT_FAILURES};
use crate::commands::recipes;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, confirm, start_spinner, until_ctrl_c};
use crate::view;

pub async fn run(store: &Store, screen: &Screen, arguments: BatchStartArguments) -> Exit {
    check_locations(store, &arguments.source, &arguments.destination).await?;
    let mut draft = draft_batch(store, &arguments).await?;
    let listing = records::list(store).await?;
    require_damaged_ended(store, &listing.damaged_keys).await?;
    listing.warn_of_damage(store, screen);

    let earlier = select_related(listing.batches, &draft);
    for batch in &earlier {
        protect_source(store, batch, &draft.destination)?;
        let ended = require_ended(store, screen, batch).await;
        ended.map_err(|failure| selection::advise_on_damage(store, batch, failure))?;
    }

    let spinner = start_spinner("listing");
    screen.show_progress(&spinner, "listing ", &draft.source.to_string());
    let Selection { items, skipped } = selection::select(store, &draft, &earlier).await?;
    spinner.finish_and_clear();
    draft.skipped = skipped;

    let must_ask = !arguments.yes && !items.is_empty();
    if must_ask || arguments.dry_run {
        let measuring = estimate::measure(store, screen, &draft, &items, arguments.sample.into());
        let Some(estimate) = measuring.await? else { return Ok(EXIT_INTERRUPTED) };
        if arguments.dry_run {
            return view::show(screen, &estimate, &estimate.render(screen));
        }

        screen.note(&estimate.render(&screen.for_step()));
        let question = confirm(screen, "Start the batch?", "yes");
        let Some(consent) = until_ctrl_c(question).await else { return Ok(EXIT_INTERRUPTED) };
        consent?;
        draft.estimated_cpu_s = (!estimate.has_only_failures()).then_some(estimate.cpu_s);
    }

    // The steps above can take minutes.
    if select_related(records::list(store).await?.batches, &draft) != earlier {
        return Err(explain_conflict());
    }
    let batch = records::create(store, draft, &items).await?;

    // Two commands can pass that check together, but at least one then sees the other's batch.
    let all = select_related(records::list(store).await?.batches, &batch);
    if all.iter().any(|other| other.id != batch.id && !earlier.contains(other)) {
        request_cancel(store, &batch).await?;
        return Err(explain_conflict());
    }
    show(store, screen, &batch, arguments.wait, DEFAULT_FAILURES).await
}

fn explain_conflict() -> Failure {
    let problem = "another batch that uses these directories was started meanwhile";
    Failure::with_advice(problem, "try again when `vpctl batch list` shows that it has ended")
}

async fn check_locations(
    store: &Store,
    source: &Location,
    destination: &Location,
) -> Result<(), Failure> {
    if source.overlaps(destination) {
        return Err(Failure::Usage(format!(
            "{source} and {destination} overlap, so results could replace sources: choose \
             another destination"
        )));
    }

    let own_buckets = [Some(&store.uploads), Some(&store.results), store.cluster.as_ref()];
    for location in [source, destination] {
        if own_buckets.contains(&Some(&location.bucket)) {
            let problem = format!("{location} belongs to the cluster: use a bucket of your own");
            return Err(Failure::Usage(problem));
        }
    }

    if let Some(bucket) = &store.cluster
        && let Some(access) = store.objects.read::<BatchAccess>(bucket, BATCH_ACCESS).await?
    {
        require_access(source, &access.sources, "batch_sources")?;
        require_access(destination, &access.destinations, "batch_destinations")?;
    }

    // Otherwise a missing bucket would show only after the first videos are transcoded.
    store.objects.list_first(&destination.bucket, &destination.prefix, 1).await?;
    Ok(())
}

fn require_access(location: &Location, allowed: &[Location], setting: &str) -> Result<(), Failure> {
    if allowed.iter().any(|directory| directory.contains(location)) {
        return Ok(());
    }
    Err(Failure::with_advice(
        format!("the cluster has no permission for {location}"),
        format!("add it to `{setting}` in config.yaml, and run `vpctl cloud up`"),
    ))
}

/// Builds a batch without items, which [`records::create`] completes.
async fn draft_batch(store: &Store, arguments: &BatchStartArguments) -> Result<Batch, Failure> {
    let current = recipes::load(store, &arguments.recipe).await?;
    check_captions(store, &current.recipe).await?;
    Ok(Batch {
        id: String::new(),
        source: arguments.source.clone(),
        destination: arguments.destination.clone(),
        recipe: arguments.recipe.clone(),
        recipe_version: current.version,
        recipe_fingerprint: fingerprint(&current.recipe),
        item_count: 0,
        bytes: 0,
        skipped: 0,
        is_sample: false,
        estimated_cpu_s: None,
        started_unix_ms: 0,
    })
}

/// While captions are off, each job would fail, but only after its video is transcoded.
async fn check_captions(store: &Store, recipe: &Recipe) -> Result<(), Failure> {
    let has_captions =
        recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Captions { .. }));
    if has_captions && store.objects.find(&store.results, CAPTIONS).await?.is_none() {
        let problem = format!("recipe {} makes captions, but they are off", recipe.name);
        return Err(Failure::with_advice(problem, "`vpctl captions on`"));
    }
    Ok(())
}

/// Keeps the batches that write where `draft` reads or writes, or read where it writes.
fn select_related(mut batches: Vec<Batch>, draft: &Batch) -> Vec<Batch> {
    batches.retain(|batch| {
        let is_related = batch.destination.overlaps(&draft.destination)
            || batch.destination.overlaps(&draft.source)
            || batch.source.overlaps(&draft.destination);
        is_related && batch.item_count > 0
    });
    batches
}

/// On AWS, `config.yaml` keeps sources apart from destinations, but a local region has none.
fn protect_source(store: &Store, batch: &Batch, destination: &Location) -> Result<(), Failure> {
    let Batch { id, source, .. } = batch;
    if !source.overlaps(destination) {
        return Ok(());
    }
    let record = format!("s3://{}/{}", store.results, keys::batch(id));
    Err(Failure::with_advice(
        format!("results in {destination} could replace the sources of batch {id} in {source}"),
        format!("choose another destination, or delete {record} if they are no longer sources"),
    ))
}

/// The driver keeps a batch's record in memory, so it may deliver after that was damaged.
async fn require_damaged_ended(store: &Store, damaged_keys: &[String]) -> Result<(), Failure> {
    let Store { objects, results, .. } = store;
    for key in damaged_keys {
        let id = key.trim_start_matches(keys::BATCHES).trim_end_matches(".json");
        if objects.find(results, &keys::open_batch(id)).await?.is_some() {
            return Err(Failure::with_advice(
                format!("batch {id} still runs, and a damaged record hides where it delivers"),
                format!("restore s3://{results}/{key}, or try again when the batch has ended"),
            ));
        }
    }
    Ok(())
}

/// A batch that still delivers could mix its files with those of a new one, or replace its sources.
async fn require_ended(store: &Store, screen: &Screen, batch: &Batch) -> Result<(), Failure> {
    let Batch { id, destination, .. } = batch;
    match status::read(store, batch, 0).await?.state {
        BatchState::Running => Err(Failure::with_advice(
            format!("batch {id} still delivers to {destination}"),
            format!("`vpctl batch show {id} --wait`, or `vpctl batch cancel {id}`"),
        )),
        BatchState::Cancelling => wait_until_ended(store, screen, batch).await,
        BatchState::Done | BatchState::Cancelled | BatchState::Stopped => Ok(()),
    }
}
