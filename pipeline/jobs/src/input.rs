//! What a job transcodes: an uploaded file, a live broadcast, or an object in an operator's bucket.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;
use crate::keys;
use crate::location::Location;

/// The input of a job. Each variant has a field of its own, so their JSON needs no tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum JobInput {
    Upload(Upload),
    Broadcast(Broadcast),
    Import(Import),
    /// The web app ignores these jobs, so its types leave them out.
    #[schemars(skip)]
    BatchItem(BatchItem),
}

/// One version of an uploaded S3 object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Upload {
    pub bucket: String,
    /// The uploader chooses the key, so it must never be used as a path.
    pub key: String,
    /// The object's ETag, without quotes.
    pub etag: String,
    /// The object's size in bytes.
    pub size: u64,
}

impl Upload {
    /// Describes the intermediate file of a recording or an export, which has no bucket of its own.
    pub fn from_joined(job: &JobId, size: u64) -> Self {
        Self::from_result(keys::joined(job), size)
    }

    /// Describes any object in the results bucket, which is read like a joined file.
    pub fn from_result(key: String, size: u64) -> Self {
        Self { bucket: String::new(), key, etag: String::new(), size }
    }

    pub fn is_joined(&self) -> bool {
        self.bucket.is_empty()
    }
}

/// What a publisher sends to a live stream in one session, including its reconnections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Broadcast {
    pub owner: String,
    /// The id of the owner's stream.
    pub stream: String,
    /// Lists of jobs show the title where an upload has its file name.
    pub title: String,
    pub started_unix_ms: u64,
    /// With this, the job only makes a video from the stream's archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export: Option<Interval>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Interval {
    pub from_unix_ms: u64,
    /// This is exclusive.
    pub to_unix_ms: u64,
}

/// One object in an operator's own bucket, which an administrator has submitted. Unlike an item of
/// a batch, it is an ordinary job of its owner. vp only reads the object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Import {
    pub owner: String,
    /// Tells this submission from others of the same object.
    pub request: String,
    pub source: Upload,
    /// The outputs are delivered to this directory, instead of being kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<Location>,
}

/// An object in an operator's own bucket. It is kept apart from uploads, which vp may delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchItem {
    /// The id of the batch.
    pub batch: String,
    pub number: u64,
    /// The object's key, without the prefix of the batch's source.
    pub name: String,
    pub source: Upload,
    /// The subtitle files beside it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subtitles: Vec<Upload>,
    /// The destination of the whole batch.
    pub destination: Location,
    /// About how many more items will take this job's place in the batch's window.
    pub following: u64,
    /// A sample only measures the CPU time for an estimate, and delivers nothing.
    pub is_sample: bool,
}

/// Takes the place of an upload for an item: the S3 event of this record begins its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reference {
    pub item: BatchItem,
    pub recipe: String,
    pub recipe_version: String,
}

impl BatchItem {
    /// Returns where the item's outputs are delivered.
    pub fn directory(&self) -> Location {
        self.destination.join(&self.name)
    }
}

impl JobInput {
    /// Derives the id of the job that has this input. The id therefore covers the owner.
    pub fn derive_job_id(&self, recipe: &str, edits: Option<&str>) -> JobId {
        match self {
            Self::Upload(Upload { bucket, key, etag, .. }) => {
                let edits = edits.map(|json| format!("\0{json}")).unwrap_or_default();
                JobId::from_upload(bucket, key, etag, &format!("{recipe}{edits}"))
            }
            Self::Broadcast(Broadcast { owner, stream, started_unix_ms, .. }) => {
                JobId::from_broadcast(owner, stream, *started_unix_ms)
            }
            Self::Import(Import { owner, request, .. }) => JobId::from_import(owner, request),
            Self::BatchItem(item) => JobId::from_batch(&item.batch, item.number),
        }
    }

    /// Returns the user who sees the job, and whose quota it counts against.
    pub fn owner(&self) -> &str {
        match self {
            Self::Upload(upload) => keys::owner(&upload.key),
            Self::Broadcast(broadcast) => &broadcast.owner,
            Self::Import(import) => &import.owner,
            Self::BatchItem(_) => keys::BATCH_OWNER,
        }
    }

    pub fn upload(&self) -> Option<&Upload> {
        match self {
            Self::Upload(upload) => Some(upload),
            Self::Broadcast(_) | Self::Import(_) | Self::BatchItem(_) => None,
        }
    }

    pub fn batch_item(&self) -> Option<&BatchItem> {
        match self {
            Self::Upload(_) | Self::Broadcast(_) | Self::Import(_) => None,
            Self::BatchItem(item) => Some(item),
        }
    }

    /// Returns the object to transcode. It may be an operator's own, so it must only be read.
    pub fn object(&self) -> Option<&Upload> {
        match self {
            Self::Upload(upload) => Some(upload),
            Self::Import(import) => Some(&import.source),
            Self::BatchItem(item) => Some(&item.source),
            Self::Broadcast(_) => None,
        }
    }

    /// Returns the directory to which the outputs are delivered, unless vp keeps them.
    pub fn destination(&self) -> Option<Location> {
        match self {
            Self::Import(import) => import.destination.clone(),
            Self::BatchItem(item) => Some(item.directory()),
            Self::Upload(_) | Self::Broadcast(_) => None,
        }
    }

    pub fn broadcast(&self) -> Option<&Broadcast> {
        match self {
            Self::Upload(_) | Self::Import(_) | Self::BatchItem(_) => None,
            Self::Broadcast(broadcast) => Some(broadcast),
        }
    }
}
