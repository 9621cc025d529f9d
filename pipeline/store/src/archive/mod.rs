//! The archive of a stream, which consists of those of its broadcasts (`docs/internals/live.md`).

mod exports;
mod originals;
mod retention;
mod rows;

use vp_common::clock::{moment, unix_ms};
use vp_jobs::JobId;
use vp_jobs::input::{Broadcast, Interval};
use vp_jobs::records::Submitted;

pub use self::retention::Keeper;
use self::rows::list_broadcasts;
pub use self::rows::{Cursor, StreamRows};
use crate::jobs::submit_reference;
use crate::web::streams::StreamPath;
use crate::{ClusterStore, Error, Store};

/// One task lays out an export, with all its samples in memory.
pub const MAX_EXPORT_HOURS: u64 = 12;

/// Finds one of the owner's streams. An id also finds a deleted one that still has an archive.
pub async fn find_stream(
    store: &Store,
    owner: &str,
    id_or_name: &str,
) -> Result<StreamPath, Error> {
    if let Some(path) = StreamPath::new(owner, id_or_name)
        && !list_broadcasts(store, &path).await?.is_empty()
    {
        return Ok(path);
    }
    ClusterStore::open(store)?.find_stream(owner, id_or_name).await
}

/// Submits a job that makes a video of an interval, which ends now at the latest. Without a
/// recipe, it only copies the packets.
///
/// # Errors
/// The interval is empty or too long, the recipe is unknown, or S3 is unavailable.
pub async fn export(
    store: &Store,
    stream: &StreamPath,
    interval: Interval,
    recipe: Option<&str>,
) -> Result<JobId, Error> {
    let now_unix_ms = unix_ms();
    let from_unix_ms = interval.from_unix_ms;
    let to_unix_ms = interval.to_unix_ms.min(now_unix_ms);
    if !(1..=MAX_EXPORT_HOURS * 3_600_000).contains(&to_unix_ms.saturating_sub(from_unix_ms)) {
        let rule = format!("an export ends after its start, and within {MAX_EXPORT_HOURS} hours");
        return Err(Error::Invalid(rule));
    }

    let web = ClusterStore::open(store)?;
    let name = web.read_stream_name(stream).await?;
    let export = Broadcast {
        owner: stream.owner.clone(),
        stream: stream.id.clone(),
        title: format!(
            "Export of {}",
            write_title(name.as_ref().unwrap_or(&stream.id), from_unix_ms)
        ),
        started_unix_ms: now_unix_ms,
        export: Some(Interval { from_unix_ms, to_unix_ms }),
    };
    let mut submitted = Submitted::from_broadcast(export);
    if let Some(recipe) = recipe {
        submitted.recipe_version = Some(web.find_current(recipe).await?.version);
        recipe.clone_into(&mut submitted.recipe);
    }
    submit_reference(store, submitted).await
}

/// Names the video of a stream that begins at this time. The title serves as a file name.
pub fn write_title(stream_name: &str, start_unix_ms: u64) -> String {
    let start_time = moment(start_unix_ms);
    let start_minute = &start_time[.."YYYY-MM-DD hh:mm".len()];
    format!("{}, {start_minute} UTC", stream_name.replace('/', " "))
}
