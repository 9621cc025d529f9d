//! The records of a batch. The objects that it transcodes are its *items*, which are numbered from
//! 0. The driver feeds them to the pipeline, each as a job of its own.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_jobs::location::Location;
use vp_media::model::warning::Warning;

/// Each page of items or of [`Omitted`] objects but the last has this many.
pub const ITEMS_PER_PAGE: u64 = 1000;
/// A source may hold this many objects, because `vpctl` keeps all their names in memory.
pub const MAX_OBJECTS: usize = 1_000_000;
/// A batch stops after this many jobs in a row have failed on workers, because a fault that affects
/// all of them would otherwise cost as much as the whole batch.
pub const MAX_CONSECUTIVE_FAILURES: u64 = 100;

/// What an operator has asked for. The record is written once, after the pages of its items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Batch {
    pub id: String,
    pub source: Location,
    pub destination: Location,
    pub recipe: String,
    pub recipe_version: String,
    /// Recipes with the same fingerprint make the same outputs.
    pub recipe_fingerprint: String,
    pub item_count: u64,
    /// The size of all items together.
    pub bytes: u64,
    /// The number of objects that are no items, because earlier batches have delivered them.
    pub skipped: u64,
    /// So many of the skipped objects were delivered with warnings.
    pub skipped_warned: u64,
    /// The number of objects that are no items because of their names.
    pub ignored: u64,
    /// Whether an output of the recipe has subtitles, so that videos get the files beside them.
    #[serde(default)]
    pub takes_subtitles: bool,
    /// So many of the `ignored` objects are such files.
    #[serde(default)]
    pub subtitles: u64,
    /// So many others are subtitle files that match no video.
    #[serde(default)]
    pub unmatched_subtitles: u64,
    /// A sample only measures the CPU time for an estimate, and delivers nothing.
    pub is_sample: bool,
    pub estimated_cpu_s: Option<f64>,
    pub started_unix_ms: u64,
}

/// The version that an object had when its batch was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedItem {
    /// The object's key, without the prefix of the batch's source.
    pub name: String,
    /// The object's ETag, without quotes.
    pub etag: String,
    /// The object's size in bytes.
    pub size: u64,
    /// Its subtitle files, ordered by their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subtitles: Vec<ListedFile>,
}

/// An object that belongs to an item. Its fields are like those of the item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedFile {
    pub name: String,
    pub etag: String,
    pub size: u64,
}

/// Consecutive items of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ItemPage {
    pub items: Vec<ListedItem>,
}

/// How far a batch is. An item before `next_item` is done, unless it is open, is cancelled or has
/// an `ItemFailure`, by which it has failed or is ignored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BatchProgress {
    /// The number of the first item that has no job yet.
    pub next_item: u64,
    pub open_items: Vec<u64>,
    pub cancelled_items: Vec<u64>,
    pub done: u64,
    /// So many of the items that are done have an `ItemWarnings`.
    pub warned: u64,
    pub failed: u64,
    /// The number of items that have turned out to be neither video nor audio.
    #[serde(default)]
    pub ignored: u64,
    #[serde(default)]
    pub ignored_bytes: u64,
    /// The number of jobs that have failed on workers since the last one that is done.
    pub consecutive_failures: u64,
    /// The size of the items that are done.
    pub done_bytes: u64,
    /// The size of the items that are done, have failed, or are ignored or cancelled.
    pub ended_bytes: u64,
    /// The CPU time of the jobs that have ended.
    pub cpu_s: f64,
    /// A sentence that says why none of the planned jobs gets a core, if that is so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<String>,
    pub updated_unix_ms: u64,
}

/// Why an item has no result. It outlives the records of the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ItemFailure {
    pub name: String,
    pub job: String,
    pub reason: String,
}

/// The warnings of an item that is done. They outlive the records of the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ItemWarnings {
    pub name: String,
    pub job: String,
    pub warnings: Vec<Warning>,
}

/// An object under a batch's source that is no item. Those with warnings are stored first, so that
/// they can be shown without reading all pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omitted {
    pub name: String,
    pub size: u64,
    pub cause: Cause,
    /// What an earlier batch has found the object to be, if its name does not say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only a subtitle file has this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subtitles: Option<SubtitleUse>,
    /// The job that has delivered the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The warnings of that job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// What a batch does with a subtitle file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubtitleUse {
    /// It belongs to the video with this name.
    PartOf(String),
    Unmatched,
}

/// Why an object is no item. It counts as *skipped* if it is delivered, and else as *ignored*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    Delivered,
    Hidden,
    Sidecar,
    Excluded,
}
