//! Deletes the video that only functions may see, without leaving a version of it.

use futures::{StreamExt, TryStreamExt, stream};
use vp_aws::s3::{Listed, StoreError};
use vp_jobs::archive::parse_part;
use vp_jobs::records::JobResult;
use vp_jobs::{JobId, PlanOutline, keys};

use crate::Store;

/// An original is deleted at this age even if a function still needs it.
const MAX_AGE_MS: u64 = 3600 * 1000;
/// So many stay behind the archive, because a function can see them as neighbours.
const NEIGHBOURS: u64 = 90;
const CONCURRENT_DELETIONS: usize = 16;

/// Returns whether there were any originals. They are listed without regard to their jobs, so that
/// those of a deleted job are found too.
pub(super) async fn erase_originals(store: &Store, now_unix_ms: u64) -> Result<bool, StoreError> {
    let Store { objects, results, .. } = store;
    let originals = objects.list(results, keys::ORIGINALS).await?;

    let mut obsolete = Vec::new();
    for own in originals.chunk_by(|one, next| parse_job(one) == parse_job(next)) {
        let Some(job) = parse_job(&own[0]) else { continue };
        let first_needed = find_first_needed(store, &job).await?;
        let is_obsolete = |original: &&Listed| {
            original.modified_unix_ms + MAX_AGE_MS <= now_unix_ms
                || parse_part(&original.key).is_some_and(|number| number < first_needed)
        };
        obsolete.extend(own.iter().filter(is_obsolete).map(|original| original.key.clone()));
    }

    let deletions =
        stream::iter(obsolete).map(|key| async move { objects.erase(results, &key).await });
    deletions.buffered(CONCURRENT_DELETIONS).try_collect::<()>().await?;
    Ok(!originals.is_empty())
}

fn parse_job(original: &Listed) -> Option<JobId> {
    original.key.split('/').nth(1)?.parse().ok()
}

async fn find_first_needed(store: &Store, job: &JobId) -> Result<u64, StoreError> {
    let Store { objects, results, .. } = store;
    if objects.find(results, &keys::open(job)).await?.is_none() {
        return Ok(u64::MAX);
    }
    let plan = objects.read_intact::<PlanOutline>(results, &keys::plan(job)).await?;
    let Some(planned) = plan.as_ref().and_then(PlanOutline::broadcast) else { return Ok(0) };
    let result = objects.read_intact::<JobResult>(results, &keys::result(job)).await?;
    let ends = result.and_then(|result| result.archive).unwrap_or_default();

    let video_end = (planned.renditions > 0).then_some(ends.video.segment);
    let rows_end = planned.rows_lookahead_s.map(|_| ends.rows.segment);
    Ok(video_end.into_iter().chain(rows_end).min().unwrap_or(0).saturating_sub(NEIGHBOURS))
}
