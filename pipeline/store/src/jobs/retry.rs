//! Makes a new job from the original of a finished one, as `web/service/jobs/actions.ts` does.
//!
//! The new job has a copy of the original, so each of the two can be deleted without the other.

use uuid::Uuid;
use vp_aws::s3::{ObjectHead, percent_encoded};
use vp_common::clock::unix_ms;
use vp_jobs::input::{Broadcast, Import, JobInput, Upload};
use vp_jobs::records::{DEFAULT_RECIPE, ReasonCode, Submitted};
use vp_jobs::{Edits, JobId, keys};
use vp_media::live::{MP4, MP4_STEM};
use vp_media::model::subtitle_bundle::SubtitleBundle;

use super::actions::{find_original, require_finished};
use super::job::Job;
use super::submission::{describe_upload, register};
use super::subtitles;
use crate::{Error, Store};

/// How a retry differs from the job that it repeats.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub recipe: Option<String>,
    /// The version of `recipe`. Without one, `ingest` takes the current one.
    pub recipe_version: Option<String>,
    /// Edits as JSON, each of which replaces the same edit of the first job.
    pub edits: Option<String>,
    /// The other edits of the first job are dropped.
    pub clears_edits: bool,
    /// These files join the first job's. If nothing else changes, its outputs are only copied.
    pub subtitles: SubtitleBundle,
}

/// The recipe, the edits and the subtitles of a job.
struct Settings {
    recipe: String,
    recipe_version: Option<String>,
    edits: Option<String>,
    subtitles: Option<String>,
    media_of: Option<JobId>,
}

impl Changes {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn adds_subtitles(&self) -> bool {
        !self.subtitles.files.is_empty()
    }

    fn apply(&self, old: &Submitted) -> Result<Settings, Error> {
        let mut edits = old.edits.clone().filter(|_| !self.clears_edits);
        if let Some(json) = &self.edits {
            // Any S3 client can have written the old edits, and invalid ones have had no effect.
            let parse = |json: &str| serde_json::from_str::<Edits>(json).unwrap_or_default();
            let merged = parse(json).or(edits.as_deref().map(parse).unwrap_or_default());
            merged.check().map_err(|problem| {
                Error::Invalid(format!("with the edits of job {}, {problem}", old.job))
            })?;
            edits = Some(serde_json::json!(merged).to_string());
        }

        let (recipe, recipe_version) = match &self.recipe {
            Some(recipe) => (recipe.clone(), self.recipe_version.clone()),
            None => (old.recipe.clone(), old.recipe_version.clone()),
        };
        let media_of = self.adds_subtitles().then(|| old.job.clone());
        Ok(Settings { recipe, recipe_version, edits, subtitles: None, media_of })
    }
}

/// Submits a copy of a finished job's upload or recording, repeats an export or an import, or
/// resumes a broadcast that is held. Returns the id of the job that then runs, and the key of any
/// copy.
pub async fn retry(
    store: &Store,
    job: &Job,
    changes: &Changes,
) -> Result<(JobId, Option<String>), Error> {
    let id = &job.job;
    if let Some(batch) = &job.batch {
        let advice = "start that batch again, which retries what is not done; \
                      `--include` and `--recipe` choose a video and another recipe";
        return Err(Error::refused(format!("job {id} belongs to batch {batch}"), advice));
    }
    if job.reason_code == Some(ReasonCode::Held) && changes.is_empty() {
        let key = keys::retry(id);
        store.objects.put(&store.results, &key, "{}".into(), "application/json").await?;
        return Ok((id.clone(), None));
    }
    require_finished(job)?;

    let Some(old) = &job.submitted else { return Err(explain_missing_upload(id)) };
    if changes.adds_subtitles() {
        subtitles::require_video(job)?;
    }
    let mut settings = changes.apply(old)?;
    settings.subtitles = subtitles::renew(store, old, &changes.subtitles).await?;
    settings.media_of.take_if(|_| !job.outputs_deleted.is_empty());

    let input = match &old.input {
        JobInput::Import(import) => {
            // The operator may have replaced a source that was damaged.
            let head = store.objects.head(&import.source.bucket, &import.source.key).await?;
            let source = Upload { etag: head.etag, size: head.size, ..import.source.clone() };
            let request = Uuid::new_v4().to_string();
            JobInput::Import(Import { request, source, ..import.clone() })
        }
        JobInput::Broadcast(broadcast) if broadcast.export.is_some() && changes.is_empty() => {
            JobInput::Broadcast(Broadcast { started_unix_ms: unix_ms(), ..broadcast.clone() })
        }
        JobInput::Broadcast(broadcast) => {
            return submit_recording(store, job, broadcast, changes, settings).await;
        }
        JobInput::Upload(_) | JobInput::BatchItem(_) => {
            let original = find_original(store, job).await?;
            let Upload { key, .. } = original.ok_or_else(|| explain_missing_upload(id))?;
            let head = store.objects.head(&store.uploads, key).await?;
            let source = format!("{}/{key}", store.uploads);
            return submit_copy(store, &source, keys::owner(key), head, settings).await;
        }
    };

    let submitted = Submitted {
        recipe_version: settings.recipe_version,
        subtitles: settings.subtitles,
        media_of: settings.media_of,
        metadata: old.metadata.clone(),
        ..Submitted::new(input, &settings.recipe, settings.edits)
    };
    Ok((submit_reference(store, submitted).await?, None))
}

/// Submits a job that has no upload. The event of its reference makes the Lambda `ingest` plan it.
pub(crate) async fn submit_reference(store: &Store, submitted: Submitted) -> Result<JobId, Error> {
    store.objects.write_once(&store.results, &keys::reference(&submitted.job), &submitted).await?;
    Ok(register(store, submitted).await)
}

fn explain_missing_upload(id: &JobId) -> Error {
    let problem = format!("the video of job {id} was deleted or replaced");
    Error::refused(problem, "upload it again: `vpctl submit FILE`")
}

/// The recording has the packets that were sent, so it takes the place of an original.
async fn submit_recording(
    store: &Store,
    job: &Job,
    broadcast: &Broadcast,
    changes: &Changes,
    mut settings: Settings,
) -> Result<(JobId, Option<String>), Error> {
    let id = &job.job;
    let names = job.outputs.iter().map(|output| output.name.as_str());
    if !names.filter(|name| name.starts_with(MP4_STEM)).eq([MP4]) {
        let problem = format!("job {id} comes from a stream, and has no single {MP4}");
        let advice = format!(
            "`vpctl streams export {}` without a recipe makes one from the archive",
            broadcast.stream
        );
        return Err(Error::refused(problem, advice));
    }

    // The stream's recipe has shaped the recording already.
    if changes.recipe.is_none() {
        settings = Settings { recipe: DEFAULT_RECIPE.to_owned(), recipe_version: None, ..settings };
    }

    let key = keys::output(id, MP4);
    let mut head = store.objects.head(&store.results, &key).await?;
    head.metadata.insert(keys::NAME_METADATA.to_owned(), percent_encoded(&broadcast.title));
    submit_copy(store, &format!("{}/{key}", store.results), &broadcast.owner, head, settings).await
}

/// Copies `source`, which is `BUCKET/KEY` and has this `head`, into an upload of the owner.
async fn submit_copy(
    store: &Store,
    source: &str,
    owner: &str,
    mut head: ObjectHead,
    settings: Settings,
) -> Result<(JobId, Option<String>), Error> {
    for (name, value) in [
        (keys::RECIPE_METADATA, Some(settings.recipe)),
        (keys::RECIPE_VERSION_METADATA, settings.recipe_version),
        (keys::EDITS_METADATA, settings.edits),
        (keys::SUBTITLES_METADATA, settings.subtitles),
        (keys::MEDIA_OF_METADATA, settings.media_of.map(|job| job.to_string())),
    ] {
        head.metadata.remove(name);
        head.metadata.extend(value.map(|value| (name.to_owned(), value)));
    }

    let name = source.rsplit('/').next().unwrap_or(source);
    let key = format!("{owner}/{}{}/{name}", keys::RETRY_PREFIX, Uuid::new_v4());
    store.objects.copy_as(source, &store.uploads, &key, &head).await?;
    let head = store.objects.head(&store.uploads, &key).await?;
    let job = register(store, describe_upload(&store.uploads, &key, head)).await;
    Ok((job, Some(key)))
}
