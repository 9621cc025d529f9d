//! Checks the request for a batch, selects its items, and hands them to the driver.

use vp_jobs::keys::BATCH_ACCESS;
use vp_jobs::location::{BatchAccess, Location};
use vp_jobs::recipe::{Kind, fingerprint};

use super::filter::Filter;
use super::records::{Batch, MAX_OBJECTS};
use super::selection::{self, Selection, advise_on_damage};
use super::status::{self, BatchState, Status};
use super::storage;
use crate::error::Error;
use crate::listing::{Damaged, Listing};
use crate::recipes::{captions, refuse_outdated};
use crate::store::{ClusterStore, Store};

/// A batch of which nothing is stored yet.
pub struct Draft {
    pub batch: Batch,
    pub selection: Selection,
    /// A source with more objects is refused.
    pub max_objects: usize,
    /// What these earlier batches have done is ignored.
    pub damaged: Vec<Damaged>,
    /// The batches that have used the same directories, oldest first.
    earlier: Vec<Batch>,
}

impl Draft {
    /// Checks a request. If a batch in its way is being cancelled, it waits and reports `progress`.
    pub async fn prepare(
        store: &Store,
        source: &Location,
        destination: &Location,
        recipe: &str,
        progress: impl Fn(Option<&Status>),
    ) -> Result<Self, Error> {
        check_locations(store, source, destination).await?;
        let batch = draft_batch(store, source, destination, recipe).await?;
        let Listing { records: earlier, damaged } = list_related(store, &batch).await?;

        require_damaged_ended(store, &damaged).await?;
        for other in &earlier {
            protect_source(other, destination)?;
            require_ended(store, other, &progress).await?;
        }
        Ok(Self {
            batch,
            selection: Selection::default(),
            max_objects: MAX_OBJECTS,
            damaged,
            earlier,
        })
    }

    /// Lists the source, and sets aside what is ignored or what earlier batches have delivered.
    pub async fn select_items(&mut self, store: &Store, filter: &Filter) -> Result<(), Error> {
        let Self { batch, earlier, max_objects, .. } = &*self;
        self.selection = selection::select(store, batch, earlier, filter, *max_objects).await?;
        Ok(())
    }

    pub async fn start(self, store: &Store) -> Result<Batch, Error> {
        // The selection and an estimate can take minutes.
        if list_related(store, &self.batch).await?.records != self.earlier {
            return Err(explain_conflict());
        }
        let Selection { items, omitted, .. } = &self.selection;
        let batch = storage::create(store, self.batch, items, omitted).await?;

        // Two commands can pass that check together, but at least one then sees the other's batch.
        let related = list_related(store, &batch).await?.records;
        if related.iter().any(|other| other.id != batch.id && !self.earlier.contains(other)) {
            storage::cancel(store, &batch.id).await?;
            return Err(explain_conflict());
        }
        Ok(batch)
    }
}

/// Fails while a batch delivers to this directory, or to one above or below it.
pub(super) async fn require_no_delivery(store: &Store, directory: &Location) -> Result<(), Error> {
    let Listing { records, damaged } = storage::list(store).await?;
    require_damaged_ended(store, &damaged).await?;
    for batch in records.iter().filter(|batch| batch.destination.overlaps(directory)) {
        require_ended(store, batch, |_| ()).await?;
    }
    Ok(())
}

fn explain_conflict() -> Error {
    let problem = "another batch that uses these directories was started meanwhile";
    Error::refused(problem, "try again when `vpctl batch list` shows that it has ended")
}

async fn check_locations(
    store: &Store,
    source: &Location,
    destination: &Location,
) -> Result<(), Error> {
    if source.overlaps(destination) {
        return Err(Error::Invalid(format!(
            "{source} and {destination} overlap, so results could replace sources: choose \
             another destination"
        )));
    }

    let own_buckets = [Some(&store.uploads), Some(&store.results), store.cluster.as_ref()];
    for location in [source, destination] {
        if own_buckets.contains(&Some(&location.bucket)) {
            let problem = format!("{location} belongs to the cluster: use a bucket of your own");
            return Err(Error::Invalid(problem));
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

fn require_access(location: &Location, allowed: &[Location], setting: &str) -> Result<(), Error> {
    if allowed.iter().any(|directory| directory.contains(location)) {
        return Ok(());
    }
    Err(Error::refused(
        format!("the cluster has no permission for {location}"),
        format!("add it to `{setting}` in config.yaml, and run `vpctl cloud up`"),
    ))
}

/// Builds a batch without items, which [`storage::create`] completes.
async fn draft_batch(
    store: &Store,
    source: &Location,
    destination: &Location,
    name: &str,
) -> Result<Batch, Error> {
    let recipes = ClusterStore::open(store)?;
    let current = recipes.find_current(name).await?;
    let recipe = recipes.load(name, Some(&current.version)).await?;

    // Each job would fail, but only after its video is transcoded.
    if current.has_captions && !captions::are_on(store).await? {
        let problem = format!("recipe {name} makes captions, but they are off");
        return Err(Error::refused(problem, "`vpctl captions on`"));
    }
    refuse_outdated(store, name).await?;

    Ok(Batch {
        id: String::new(),
        source: source.clone(),
        destination: destination.clone(),
        recipe: current.name,
        recipe_version: current.version,
        recipe_fingerprint: fingerprint(&recipe),
        item_count: 0,
        bytes: 0,
        skipped: 0,
        skipped_warned: 0,
        ignored: 0,
        takes_subtitles: recipe.outputs.iter().any(|output| {
            matches!(output.kind, Kind::Transcode { excerpt: None, .. } | Kind::Hls { .. })
        }),
        subtitles: 0,
        unmatched_subtitles: 0,
        is_sample: false,
        estimated_cpu_s: None,
        started_unix_ms: 0,
    })
}

/// Lists the batches that write where `draft` reads or writes, or read where it writes.
async fn list_related(store: &Store, draft: &Batch) -> Result<Listing<Batch>, Error> {
    let mut listing = storage::list(store).await?;
    listing.records.retain(|batch| {
        let is_related = batch.destination.overlaps(&draft.destination)
            || batch.destination.overlaps(&draft.source)
            || batch.source.overlaps(&draft.destination);
        is_related && batch.item_count > 0
    });
    Ok(listing)
}

/// On AWS, `config.yaml` keeps sources apart from destinations, but a local region has none.
fn protect_source(batch: &Batch, destination: &Location) -> Result<(), Error> {
    let Batch { id, source, .. } = batch;
    if !source.overlaps(destination) {
        return Ok(());
    }
    Err(Error::refused(
        format!("results in {destination} could replace the sources of batch {id} in {source}"),
        format!("choose another destination, or `vpctl batch delete {id}` if they may go"),
    ))
}

/// The driver keeps a batch's record in memory, so it may deliver after that was damaged.
async fn require_damaged_ended(store: &Store, damaged: &[Damaged]) -> Result<(), Error> {
    for Damaged { place, .. } in damaged {
        let id = storage::parse_id(place);
        if storage::is_open(store, id).await? {
            return Err(Error::refused(
                format!("batch {id} still runs, and a damaged record hides where it delivers"),
                format!("restore s3://{place}, wait for its end, or `vpctl batch cancel {id}`"),
            ));
        }
    }
    Ok(())
}

/// A batch that still delivers could mix its files with those of a new one, or replace its sources.
async fn require_ended(
    store: &Store,
    batch: &Batch,
    progress: impl Fn(Option<&Status>),
) -> Result<(), Error> {
    let Batch { id, destination, .. } = batch;
    match status::read(store, batch, 0).await.map_err(|error| advise_on_damage(id, error))?.state {
        BatchState::Running => Err(Error::refused(
            format!("batch {id} still delivers to {destination}"),
            format!("`vpctl batch show {id} --wait`, or `vpctl batch cancel {id}`"),
        )),
        BatchState::Cancelling => Ok(status::wait_until_ended(store, id, progress).await?),
        BatchState::Done | BatchState::Cancelled | BatchState::Stopped => Ok(()),
    }
}
