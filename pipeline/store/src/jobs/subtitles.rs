//! Stores the subtitle files of new jobs, as `web/service/jobs/subtitles.ts` does.

use vp_aws::s3::StoreError;
use vp_jobs::records::Submitted;
use vp_jobs::{hash, keys};
use vp_media::model::subtitle_bundle::SubtitleBundle;

use super::job::{Job, JobState};
use crate::{Error, Store};

/// Returns the hash by which a job of this owner names the files, or `None` if there are none.
pub async fn store_subtitles(
    store: &Store,
    owner: &str,
    bundle: &SubtitleBundle,
) -> Result<Option<String>, StoreError> {
    if bundle.files.is_empty() {
        return Ok(None);
    }
    let json = serde_json::json!(bundle).to_string();
    let sha256 = hash::digest(json.as_bytes());
    let key = keys::subtitles(owner, &sha256);
    store.objects.put(&store.results, &key, json.into(), "application/json").await?;
    Ok(Some(sha256))
}

/// Stores the files of an earlier job again, because its owner's bundle may have expired, together
/// with any that are added. Returns their hash.
pub(super) async fn renew(
    store: &Store,
    earlier: &Submitted,
    added: &SubtitleBundle,
) -> Result<Option<String>, Error> {
    let key = keys::job_subtitles(&earlier.job);
    let mut bundle: SubtitleBundle =
        store.objects.read(&store.results, &key).await?.unwrap_or_default();
    bundle.add(added.clone()).map_err(Error::Invalid)?;

    let sha256 = store_subtitles(store, earlier.input.owner(), &bundle).await?;
    // A job that has ended without a plan has no copy.
    Ok(sha256.or_else(|| earlier.subtitles.clone()))
}

/// Refuses a job to whose outputs no subtitles can be added.
pub(super) fn require_video(job: &Job) -> Result<(), Error> {
    let id = &job.job;
    if job.state != JobState::Done {
        let advice = "`vpctl submit VIDEO --subtitles FILE` transcodes a video with them";
        return Err(Error::refused(format!("job {id} is {}, not done", job.state), advice));
    }
    let is_video = |name: &str| matches!(name.rsplit('.').next(), Some("mp4" | "m3u8"));
    if job.destination.is_none() && !job.outputs.iter().any(|output| is_video(&output.name)) {
        let advice =
            format!("`vpctl jobs retry {id} --recipe web` makes a video that can have them");
        return Err(Error::refused(format!("job {id} has no output with subtitles"), advice));
    }
    Ok(())
}
