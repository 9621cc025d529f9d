//! Delivers the outputs of a batch's job to its destination.
//!
//! Such a job *stages* its outputs among its intermediate files, so nothing reaches the destination
//! before all are complete, and no second copy stays. The task that finishes the job also delivers.
//!
//! A file that only other files refer to gets a hash into its name, so a new version of the video
//! is written beside the old one, whose viewers go on undisturbed (`docs/using/cdn.md`).

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::location::Location;
use vp_jobs::records::Output;
use vp_jobs::tasks::{Finished, Outcome, Task};
use vp_jobs::{hash, keys};
use vp_media::model::task::Work;
use vp_media::model::warning::{Warning, WarningCode};
use vp_media::package::references::{
    add_hash, can_refer, find_references, replace_references, strip_hash,
};

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::store::{CONCURRENT_REQUESTS, Delivery};
use crate::upload::UploadReader;

/// This report lists the outputs that wait for the captions.
const BEFORE_CAPTIONS_REPORT: &str = "before-captions";
/// This report lists all outputs, for the task `deliver`.
const UNDELIVERED_REPORT: &str = "undelivered";
/// Each file may occupy `Transcoder::part_bytes` of memory.
const CONCURRENT_FILES: usize = 4;
/// The warning about leftover files names this many of them.
const MAX_LEFTOVER_NAMES: usize = 10;

/// Files are delivered in this order, so that no viewer is led to one that is still missing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Nobody knows the names of these files yet.
    Immutable,
    Standalone,
    /// These are the master playlists of HLS, the manifests of DASH and the WebVTT of thumbnails.
    Manifests,
}

/// Delivers the outputs if `outcome` finishes a job with a destination. Returns what the driver
/// gets instead, which lists no outputs because the results bucket keeps none.
pub async fn deliver_if_finished(
    attempt: &Attempt<'_>,
    work: &Work,
    mut outcome: Outcome,
) -> Result<Outcome, Failure> {
    let Some(destination) = &attempt.plan.destination else { return Ok(outcome) };
    let Some(mut finished) = outcome.finished.take() else { return Ok(outcome) };
    let report_key = |name| keys::report(attempt.job, name);

    // The driver gets no result before the captions, because the job could then no longer fail.
    if !outcome.stages.is_empty() {
        attempt.store.write_json(&report_key(BEFORE_CAPTIONS_REPORT), &finished).await?;
        return Ok(outcome);
    }
    if matches!(work, Work::Captions(_)) {
        finished = attempt.read_report::<Finished>(BEFORE_CAPTIONS_REPORT).await?.merge(finished);
    }

    match deliver(attempt, &finished.outputs, destination).await {
        Ok(leftovers) => {
            if !leftovers.is_empty() {
                finished.warnings.push(warn_about_leftovers(&leftovers));
            }
            outcome.finished = Some(Finished { outputs: Vec::new(), ..finished });
        }
        Err(Failure::Cancelled) => return Err(Failure::Cancelled),
        Err(failure) if *work == Work::Deliver => return Err(failure),
        // If this task failed, the video might be transcoded again. So a task of its own retries.
        Err(_) => {
            attempt.store.write_json(&report_key(UNDELIVERED_REPORT), &finished).await?;
            attempt.ensure_open().await?;
            outcome.stages = vec![vec![Task::new("deliver", 0.0, Work::Deliver)]];
        }
    }
    Ok(outcome)
}

/// Restores the outcome of the task whose delivery has failed.
pub async fn read_undelivered(attempt: &Attempt<'_>) -> Result<Outcome, Failure> {
    let finished = attempt.read_report(UNDELIVERED_REPORT).await?;
    Ok(Outcome { finished: Some(finished), ..Outcome::default() })
}

/// Returns the names of the other files in the directory.
///
/// An attempt can pause for any time, and must not then overwrite what a newer job has delivered.
/// So it first notes the ETags, then checks that its job is current, and writes only over those
/// ETags. A newer delivery makes either the check or the write fail.
async fn deliver(
    attempt: &Attempt<'_>,
    outputs: &[Output],
    directory: &Location,
) -> Result<Vec<String>, Failure> {
    let is_sample = attempt.plan.sample_factor.is_some();
    if is_sample {
        return Ok(Vec::new());
    }

    let destinations = attempt.transcoder.destinations.as_ref();
    let destinations = destinations.ok_or_else(|| Failure::missing("the client for deliveries"))?;
    let old_etags = destinations.list_etags(directory).await?;
    let leftovers = find_leftovers(old_etags.keys(), directory, outputs);
    let find_old_etag =
        |file: &Delivery| old_etags.get(&directory.key(&file.output.name)).map(String::as_str);

    let mut pending = Vec::new();
    for file in prepare_files(attempt, outputs).await? {
        let is_delivered = find_old_etag(&file).is_some()
            && (file.is_immutable || destinations.is_delivered(&file.output, directory).await);
        if !is_delivered {
            pending.push(file);
        }
    }
    if pending.is_empty() {
        return Ok(leftovers);
    }
    ensure_current(attempt).await?;

    pending.sort_by_cached_key(choose_phase);
    for files in pending.chunk_by(|left, right| choose_phase(left) == choose_phase(right)) {
        let copies = stream::iter(files)
            .map(|file| destinations.deliver(file, directory, find_old_etag(file)));
        // The others go on after a failure, because a dropped copy would leave its parts behind.
        let results: Vec<_> = copies.buffer_unordered(CONCURRENT_FILES).collect().await;
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(leftovers)
}

/// Reads the outputs that can refer to others, and gives all files their final names.
async fn prepare_files(
    attempt: &Attempt<'_>,
    outputs: &[Output],
) -> Result<Vec<Delivery>, Failure> {
    let reads = stream::iter(outputs).map(async |output| {
        let mut file = Delivery { output: output.clone(), text: None, is_immutable: false };
        if can_refer(&output.name) {
            let body = attempt.store.require(&output.key).await?;
            file.text = Some(String::from_utf8_lossy(&body).into_owned());
        }
        Ok::<_, Failure>(file)
    });
    let mut files: Vec<Delivery> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;

    let referenced: BTreeSet<String> =
        files.iter().flat_map(list_references).map(str::to_owned).collect();
    for file in &mut files {
        let name = &file.output.name;
        let is_in_recipe = attempt.plan.outputs.iter().any(|output| output.name == *name);
        file.is_immutable = referenced.contains(name) && !is_in_recipe;
    }
    rename(&mut files);
    Ok(files)
}

/// Puts hashes into the names of the immutable files, and into the references to them.
fn rename(files: &mut [Delivery]) {
    // The hash of a media playlist covers the new names of its media, and a master playlist needs
    // the new names of both.
    files.sort_by_cached_key(|file| (!file.is_immutable, !list_references(file).is_empty()));

    let mut new_names: BTreeMap<String, String> = BTreeMap::new();
    for Delivery { output, text, is_immutable } in files {
        if let Some(text) = text {
            let find_new_name = |name: &str| new_names.get(name).map(String::as_str);
            *text = replace_references(&output.name, text, find_new_name);
            output.bytes = text.len() as u64;
            output.sha256 = hash::digest(text.as_bytes());
        }
        if *is_immutable {
            let new_name = add_hash(&output.name, &output.sha256);
            new_names.insert(output.name.clone(), new_name.clone());
            output.name = new_name;
        }
    }
}

fn list_references(file: &Delivery) -> Vec<&str> {
    find_references(&file.output.name, file.text.as_deref().unwrap_or_default())
}

/// Files with a hash do not count, because they cannot be outdated, and `batch prune` deletes them.
fn find_leftovers<'a>(
    keys: impl Iterator<Item = &'a String>,
    directory: &Location,
    outputs: &[Output],
) -> Vec<String> {
    keys.filter_map(|key| key.strip_prefix(&directory.prefix))
        // S3 allows both `a` and `a/b` as sources, so a subdirectory belongs to another video.
        .filter(|name| !name.is_empty() && !name.contains('/'))
        .filter(|name| strip_hash(name).is_none())
        .filter(|name| outputs.iter().all(|output| output.name != *name))
        .map(str::to_owned)
        .collect()
}

fn warn_about_leftovers(names: &[String]) -> Warning {
    let mut list = names[..names.len().min(MAX_LEFTOVER_NAMES)].join(", ");
    if names.len() > MAX_LEFTOVER_NAMES {
        list += &format!(" and {} more", names.len() - MAX_LEFTOVER_NAMES);
    }

    let message = format!(
        "The destination still has files from an earlier delivery, which may be outdated: {list}. \
         Delete them unless you need them."
    );
    Warning::new(WarningCode::LeftoverFiles, message)
}

/// Fails if the job is closed or cancelled, or if its source was replaced or deleted.
async fn ensure_current(attempt: &Attempt<'_>) -> Result<(), Failure> {
    attempt.ensure_wanted().await?;
    UploadReader::new(attempt.store, &attempt.plan.upload()?.object).read(0..1).await?;
    Ok(())
}

fn choose_phase(file: &Delivery) -> Phase {
    if file.is_immutable {
        Phase::Immutable
    } else if list_references(file).is_empty() {
        Phase::Standalone
    } else {
        Phase::Manifests
    }
}
