//! Finds and reads the subtitle files of a job while it is planned.

use std::sync::Arc;

use vp_jobs::input::Upload;
use vp_jobs::records::{Closed, State, Submitted};
use vp_jobs::{PlanOutline, hash, keys};
use vp_media::model::subtitle_bundle::{SubtitleBundle, SubtitleFile};
use vp_media::model::subtitle_name::{TrackName, has_readable_format};
use vp_media::package::subtitle_files::FileTracks;

use crate::failure::Failure;
use crate::store::Store;

/// The artifact with the job's [`FileTracks`].
pub const ARTIFACT: &str = "subtitle-files.json";

/// The subtitle files of a job, and the objects in which planning must store them.
pub struct JobSubtitles {
    pub has_tracks: bool,
    pub objects: Vec<(String, Vec<u8>)>,
}

/// Returns `None` if the job has no subtitle files.
pub async fn read(
    store: &Arc<dyn Store>,
    submitted: &Submitted,
) -> Result<Option<JobSubtitles>, Failure> {
    let job = &submitted.job;
    let mut objects = Vec::new();
    let mut tracks = match (&submitted.subtitles, submitted.input.batch_item()) {
        (Some(sha256), _) => {
            let json = fetch_bundle(&**store, submitted.input.owner(), sha256).await?;
            let bundle = serde_json::from_slice(&json).map_err(|_| explain_missing_bundle())?;
            // The owner's bundle expires, but a retry needs it for as long as the job exists.
            objects.push((keys::job_subtitles(job), json));
            FileTracks::read(&bundle, submitted.name())
        }
        (None, Some(item)) if !item.subtitles.is_empty() => {
            read_sidecars(&**store, &item.subtitles, remove_directory(&item.name)).await?
        }
        (None, _) => return Ok(None),
    };

    // Only the web app's player needs the copies, and it cannot reach a destination.
    tracks.has_copies = submitted.input.destination().is_none();
    objects.push((keys::artifact(job, ARTIFACT), serde_json::to_vec(&tracks)?));
    Ok(Some(JobSubtitles { has_tracks: !tracks.tracks.is_empty(), objects }))
}

async fn fetch_bundle(store: &dyn Store, owner: &str, sha256: &str) -> Result<Vec<u8>, Failure> {
    if !hash::is_hash(sha256) || !keys::is_owner(owner) {
        return Err(explain_missing_bundle());
    }
    let json = store.get(&keys::subtitles(owner, sha256)).await?;
    json.filter(|json| hash::digest(json) == sha256)
        .map(Vec::from)
        .ok_or_else(explain_missing_bundle)
}

fn explain_missing_bundle() -> Failure {
    Failure::bad_video("The subtitle files are no longer stored. Upload the video with them again.")
}

/// Reads the objects beside a batch's video, with one request each.
async fn read_sidecars(
    store: &dyn Store,
    sidecars: &[Upload],
    video_name: &str,
) -> Result<FileTracks, Failure> {
    let mut bundle = SubtitleBundle::default();
    let mut refused = Vec::new();
    for sidecar in sidecars {
        let name = remove_directory(&sidecar.key);
        if let Err(problem) = bundle.admit(name, sidecar.size) {
            refused.push((name, problem));
            continue;
        }
        let Some(content) = store.read_upload(sidecar, 0..sidecar.size).await? else {
            let problem = "was deleted or replaced before it was read. Start the batch again";
            return Err(Failure::bad_video(format!("The subtitle file {name} {problem}.")));
        };
        bundle.files.push(SubtitleFile::new(name.to_owned(), None, &content));
    }

    let mut tracks = FileTracks::read(&bundle, video_name);
    for (name, problem) in refused {
        let track_name = TrackName::from_file_name(name, video_name);
        let has_track = tracks.tracks.iter().any(|track| track.name.is_same_track(&track_name));
        // Nothing is lost if the same subtitles are also there in a format that vp reads.
        if has_readable_format(name) || !has_track {
            tracks.leave_out(name, &problem);
        }
    }
    Ok(tracks)
}

fn remove_directory(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// Returns the plan of the job whose outputs this one can copy, if there is one.
///
/// Any S3 client can name a job, so it counts only if it is the same owner's, and has made what
/// this one would. Otherwise this one is simply transcoded.
pub async fn find_reusable(
    store: &Arc<dyn Store>,
    submitted: &Submitted,
) -> Result<Option<PlanOutline>, Failure> {
    let Some(id) = &submitted.media_of else { return Ok(None) };
    let earlier: Option<Submitted> = store.read_json(&keys::submitted(id)).await?;
    let closed: Option<Closed> = store.read_json(&keys::closed(id)).await?;
    let Some((earlier, closed)) = earlier.zip(closed) else { return Ok(None) };

    let parse_edits = |record: &Submitted| {
        serde_json::from_str::<serde_json::Value>(record.edits.as_deref().unwrap_or("{}")).ok()
    };
    let find_size = |record: &Submitted| record.input.object().map(|object| object.size);
    let has_same_input = match earlier.input.broadcast() {
        // A copy of its recording takes the place of the original that it does not have.
        Some(_) => {
            closed.result.outputs.iter().any(|file| Some(file.bytes) == find_size(submitted))
        }
        None => earlier.recipe == submitted.recipe && find_size(&earlier) == find_size(submitted),
    };
    let is_alike = has_same_input
        && earlier.input.owner() == submitted.input.owner()
        && parse_edits(&earlier) == parse_edits(submitted);
    let keeps_outputs =
        submitted.input.destination().is_none() && !closed.result.outputs.is_empty();
    if !is_alike || !keeps_outputs || closed.result.state != State::Done {
        return Ok(None);
    }
    store.read_json(&keys::plan(id)).await
}
