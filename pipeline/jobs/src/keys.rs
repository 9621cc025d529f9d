//! The S3 keys of all records and files. A key is in the results bucket unless its description
//! names another one (`docs/reference/storage.md`).

use crate::ids::JobId;

/// A job's rank is this minus the time of its submission. Every rank has 13 digits until the year
/// 2255, so ranks sort correctly as text.
pub const LAST_UNIX_MS: u64 = 9_999_999_999_999;

/// Defines a function for each key, and the table from which other languages get theirs.
#[macro_export]
macro_rules! define_keys {
    ($(
        #[doc = $doc:literal] $name:ident($($argument:ident: $kind:ty),*) = $template:literal;
    )*) => {
        $(#[doc = $doc]
        pub fn $name($($argument: $kind),*) -> String {
            format!($template, $($argument = $argument),*)
        })*

        /// The name, description and template of each key.
        pub const TEMPLATES: &[[&str; 3]] = &[$([stringify!($name), $doc, $template]),*];
    };
}

define_keys! {
    /// The prefix of all records of a job.
    records(job: &JobId) = "jobs/{job}/";
    /// Holds the job's `Submitted` record.
    submitted(job: &JobId) = "jobs/{job}/submitted.json";
    /// Holds the job's `Plan`.
    plan(job: &JobId) = "jobs/{job}/plan.json";
    /// Holds the driver's copy of a broadcast's `Plan`, from which it restores a damaged one.
    plan_copy(job: &JobId) = "jobs/{job}/plan-copy.json";
    /// Holds the job's copy of its `SubtitleBundle`, which does not expire.
    job_subtitles(job: &JobId) = "jobs/{job}/subtitles.json";
    /// Holds the job's `JobResult`.
    result(job: &JobId) = "jobs/{job}/result.json";
    /// Exists if somebody has asked to cancel the job.
    cancel(job: &JobId) = "jobs/{job}/cancel.json";
    /// Asks the driver to resume a broadcast that is held. The driver deletes it.
    retry(job: &JobId) = "jobs/{job}/retry.json";
    /// Holds the web app's latest retry of the job, so that a repeated request makes no second one.
    retried(job: &JobId) = "jobs/{job}/retried.json";
    /// Holds the job's `Closed` record.
    closed(job: &JobId) = "jobs/{job}/closed.json";
    /// Holds the `Trace` of a job that is closed.
    trace(job: &JobId) = "jobs/{job}/trace.json";
    /// An empty marker that exists from the submission until the job is closed.
    open(job: &JobId) = "open/{job}";
    /// Tells the driver that `ingest` has failed the job. The driver counts it, and deletes this.
    refused(job: &str) = "open/refused.{job}";
    /// An empty marker. `rank` falls with the time of submission, so S3 lists the newest first.
    newest(rank: u64, job: &JobId) = "newest/{rank}-{job}";
    /// A marker like `newest` for one owner. `size` is the bytes that the job's input occupies.
    owned(owner: &str, rank: u64, job: &JobId, size: u64) = "owners/{owner}/{rank}-{job}-{size}";
    /// A marker like `owned` for a job that is done. `size` is the bytes of all its outputs.
    output_size(owner: &str, rank: u64, job: &JobId, size: u64) =
        "output-sizes/{owner}/{rank}-{job}-{size}";
    /// The prefix of an owner's `owned` markers.
    owned_by(owner: &str) = "owners/{owner}/";
    /// The prefix of an owner's `output_size` markers.
    output_sizes(owner: &str) = "output-sizes/{owner}/";
    /// A marker for a deleted retry, ranked by its deletion. S3 still bills its `size` bytes.
    deleted_retry(owner: &str, rank: u64, job: &JobId, size: u64) =
        "deleted-retries/{owner}/{rank}-{job}-{size}";
    /// The prefix of an owner's `deleted_retry` markers.
    deleted_retries(owner: &str) = "deleted-retries/{owner}/";
    /// A marker like `newest` for a broadcast of one stream.
    broadcast(owner: &str, stream: &str, rank: u64, job: &JobId) =
        "streams/{owner}/{stream}/{rank}-{job}";
    /// The prefix of a stream's `broadcast` markers.
    broadcasts(owner: &str, stream: &str) = "streams/{owner}/{stream}/";
    /// A marker that keeps the retention away from what an export needs, from this time on.
    export(owner: &str, stream: &str, from_unix_ms: u64, job: &JobId) =
        "exports/{owner}/{stream}/{from_unix_ms}-{job}";
    /// The prefix of a broadcast's archive.
    archive(job: &JobId) = "archive/{job}/";
    /// Holds a `Segment` that may be served. `number` has nine digits.
    segment(job: &JobId, number: &str) = "archive/{job}/segments/{number}";
    /// Holds a `Segment` that only functions may see, for at most an hour.
    original(job: &JobId, number: &str) = "originals/{job}/{number}";
    /// Holds an `ArchivePart`. `part` has nine digits.
    archive_part(job: &JobId, series: &str, part: &str) = "archive/{job}/parts/{series}/{part}";
    /// Holds the record from which files are assembled, or a track of format version 0.
    archived_video(job: &JobId, name: &str) = "archive/{job}/video/{name}";
    /// Holds a part's rows of one output, or the record from which files are assembled.
    archived_rows(job: &JobId, name: &str) = "archive/{job}/rows/{name}";
    /// Holds the job's `Manifest`.
    manifest(job: &JobId) = "results/{job}/manifest.json";
    /// Holds one output file.
    output(job: &JobId, name: &str) = "results/{job}/{name}";
    /// The prefix of the intermediate files, which `publish` deletes.
    work(job: &JobId) = "work/{job}/";
    /// Holds the `Tasks` of an upload. A broadcast has none.
    tasks(job: &JobId) = "work/{job}/tasks.json";
    /// Holds the container headers that tasks put in front of their byte ranges of the upload.
    headers(job: &JobId) = "work/{job}/headers";
    /// Holds the value of the Kafka record with this number.
    block(job: &JobId, block: &str) = "work/{job}/in/{block}";
    /// Holds an intermediate file, such as a media segment or a playlist of the preview.
    artifact(job: &JobId, name: &str) = "work/{job}/out/{name}";
    /// Holds the part of a broadcast's rows that belongs to one segment. It is written only once.
    live_rows(job: &JobId, name: &str, segment: &str) = "work/{job}/out/{name}.{segment}";
    /// Holds one output file of a batch's job, which is delivered from there.
    staged(job: &JobId, name: &str) = "work/{job}/staged/{name}";
    /// Holds a manifest with captions, which replaces the output of this name as the job is closed.
    captioned(job: &JobId, name: &str) = "work/{job}/captioned/{name}";
    /// Holds the `Losses` of segments that live ingest has dropped, as their numbers were taken.
    dropped(job: &JobId, name: &str) = "work/{job}/dropped/{name}";
    /// Lists what a task has produced. It is written last, so it also marks the task as done.
    report(job: &JobId, task: &str) = "work/{job}/done/{task}";
    /// Exists if a chunk has failed, so that the video is transcoded unchunked instead.
    fallback(job: &JobId) = "work/{job}/fallback.json";
    /// Holds the `Progress` of the unchunked task.
    progress(job: &JobId) = "work/{job}/progress.json";
    /// Holds a `TracePage`. The names of pages sort by time.
    trace_page(job: &JobId, page: &str) = "work/{job}/trace/{page}";
    /// Holds the `Live` window of a broadcast, once one of its segments has had a task.
    window(job: &JobId) = "work/{job}/window.json";
    /// Holds the MP4 to which a recording or an export applies its recipe.
    joined(job: &JobId) = "work/{job}/joined.mp4";
    /// Holds a `Batch`.
    batch(batch: &str) = "batches/{batch}.json";
    /// An empty marker that exists while a batch runs. The driver finds it among those of the jobs.
    open_batch(batch: &str) = "open/batch.{batch}";
    /// The prefix of the other records of a batch.
    batch_state(batch: &str) = "batch-state/{batch}/";
    /// Holds an `ItemPage`. Pages are numbered from 0.
    batch_items(batch: &str, page: u64) = "batch-state/{batch}/items/{page}";
    /// Holds the `BatchProgress`, once the driver has found the batch.
    batch_progress(batch: &str) = "batch-state/{batch}/progress.json";
    /// Holds the `ItemFailure` of the item with this number.
    batch_failure(batch: &str, number: &str) = "batch-state/{batch}/failures/{number}";
    /// Holds the `ItemFailure` of the item with this number, if that is neither video nor audio.
    batch_ignored(batch: &str, number: &str) = "batch-state/{batch}/ignored/{number}";
    /// Holds the `ItemWarnings` of the item with this number, if it has any.
    batch_warnings(batch: &str, number: &str) = "batch-state/{batch}/warnings/{number}";
    /// Holds a list of `Omitted` objects. Pages are numbered from 0.
    batch_omitted(batch: &str, page: u64) = "batch-state/{batch}/omitted/{page}";
    /// Exists if somebody has asked to cancel the batch.
    batch_cancel(batch: &str) = "batch-state/{batch}/cancel";
    /// Holds the `Reference` of a batch's job until that has ended, or else a `Submitted`.
    reference(job: &JobId) = "references/{job}";
    /// Holds the PNG with this SHA-256. It expires 90 days after it was last written.
    watermark(owner: &str, sha256: &str) = "watermarks/{owner}/{sha256}";
    /// Holds each owner's seconds of CPU time, as one run of the driver has counted them on a day.
    usage(day: &str, run: &str) = "usage/{day}/{run}";
    /// Holds the `SubtitleBundle` with this SHA-256. It expires like a watermark.
    subtitles(owner: &str, sha256: &str) = "subtitles/{owner}/{sha256}";
    /// Holds the tar archive with this SHA-256: the speech-to-text runtime or a model.
    speech_archive(sha256: &str) = "captions/{sha256}";
    /// Holds the tar archive with this SHA-256: the packages or the directory of a function.
    function_archive(sha256: &str) = "functions/{sha256}";
    /// Holds the `RecipeSource` with this version, in the cluster's bucket.
    recipe(version: &str) = "recipes/versions/{version}";
}

pub const JOBS: &str = "jobs/";
pub const OPEN: &str = "open/";
pub const NEWEST: &str = "newest/";
pub const OWNERS: &str = "owners/";
pub const OUTPUT_SIZES: &str = "output-sizes/";
pub const USAGE: &str = "usage/";
pub const RESULTS: &str = "results/";
pub const STREAMS: &str = "streams/";
/// The name of the file that [`joined`] holds.
pub const JOINED_NAME: &str = "joined.mp4";
pub const EXPORTS: &str = "exports/";
pub const ORIGINALS: &str = "originals/";
pub const ARCHIVE: &str = "archive/";
pub const BATCHES: &str = "batches/";
/// Holds the `Captions` record, and exists only while captions are on.
pub const CAPTIONS: &str = "captions/settings.json";
/// Holds the `BatchAccess` record, in the cluster's bucket. It is absent where nothing enforces it.
pub const BATCH_ACCESS: &str = "batch-access.json";
/// Holds the `Catalog` of recipes and functions, in the cluster's bucket.
pub const RECIPE_CATALOG: &str = "recipes/catalog.json";

/// The entry in an upload's S3 metadata that names its recipe.
pub const RECIPE_METADATA: &str = "vp-recipe";
/// The entry in an upload's S3 metadata that pins the version of its recipe.
pub const RECIPE_VERSION_METADATA: &str = "vp-recipe-version";
/// The entry in an upload's S3 metadata that holds its `Edits`, as JSON.
pub const EDITS_METADATA: &str = "vp-edits";
/// The entry in an upload's S3 metadata that holds the SHA-256 of its `SubtitleBundle`.
pub const SUBTITLES_METADATA: &str = "vp-subtitles";
/// The entry in an upload's S3 metadata that names the job whose outputs it copies.
pub const MEDIA_OF_METADATA: &str = "vp-media-of";
/// The entry in an upload's S3 metadata that holds its file name, percent-encoded.
pub const NAME_METADATA: &str = "vp-name";
/// The entry in an upload's S3 metadata that holds the caller's own `Metadata`, as JSON.
pub const CALLER_METADATA: &str = "vp-metadata";
/// The copy that a retry makes has the key `OWNER/retry-UUID/FILE`.
pub const RETRY_PREFIX: &str = "retry-";

/// The owner of uploads whose key names no owner. All users can see their jobs.
pub const SHARED: &str = "shared";
/// The owner of the jobs of all batches. No user can have this name, so no quota applies.
pub const BATCH_OWNER: &str = "(batch)";

/// Returns the owner of the upload with the key `OWNER/…`.
pub fn owner(upload_key: &str) -> &str {
    match upload_key.split_once('/') {
        Some((owner, _)) if !owner.is_empty() => owner,
        _ => SHARED,
    }
}

/// Checks an owner's name. It may have letters, digits, `-` and `_`, and dots except at its ends.
pub fn is_owner(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=64).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('.')
        && !name.ends_with('.')
}

/// Splits the key `jobs/JOB/NAME` into the job and the record's name.
pub fn parse_record(key: &str) -> Option<(JobId, &str)> {
    let (job, name) = key.strip_prefix(JOBS)?.split_once('/')?;
    Some((job.parse().ok()?, name))
}

/// Extracts the job from an [`open`] or [`newest`] marker.
pub fn parse_marker(key: &str) -> Option<JobId> {
    key.rsplit(['/', '-']).next()?.parse().ok()
}

/// Extracts the job and the time of its submission from a [`broadcast`] marker.
pub fn parse_ranked_marker(key: &str) -> Option<(JobId, u64)> {
    let (rank, job) = key.rsplit('/').next()?.split_once('-')?;
    Some((job.parse().ok()?, LAST_UNIX_MS.checked_sub(rank.parse().ok()?)?))
}

/// Extracts the job and the size in bytes from an [`owned`] or [`output_size`] marker.
pub fn parse_sized_marker(key: &str) -> Option<(JobId, u64)> {
    let (marker, size) = key.rsplit_once('-')?;
    Some((parse_marker(marker)?, size.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_key_gives_back_its_job_and_name() {
        let job = JobId::from_upload("b", "k", "e", "r");
        assert_eq!(parse_record(&result(&job)), Some((job, "result.json")));
        for key in ["jobs/x/result.json", "results/aaaaaaaaaaaaaaaaaaaa/manifest.json", "jobs/", ""]
        {
            assert_eq!(parse_record(key), None, "{key}");
        }
    }
}
