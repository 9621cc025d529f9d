//! What a job transcodes: an uploaded file or a live broadcast.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::keys;

/// The input of a job. The variants have no field in common, so their JSON needs no tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum JobInput {
    Upload(Upload),
    Broadcast(Broadcast),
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

/// What a publisher sends to a live stream in one session, including its reconnections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Broadcast {
    pub owner: String,
    /// The id of the owner's stream.
    pub stream: String,
    /// Lists of jobs show the title where an upload has its file name.
    pub title: String,
    pub started_unix_ms: u64,
}

impl JobInput {
    /// Returns the user who sees the job, and whose quota it counts against.
    pub fn owner(&self) -> &str {
        match self {
            Self::Upload(upload) => keys::owner(&upload.key),
            Self::Broadcast(broadcast) => &broadcast.owner,
        }
    }

    pub fn upload(&self) -> Option<&Upload> {
        match self {
            Self::Upload(upload) => Some(upload),
            Self::Broadcast(_) => None,
        }
    }

    pub fn broadcast(&self) -> Option<&Broadcast> {
        match self {
            Self::Upload(_) => None,
            Self::Broadcast(broadcast) => Some(broadcast),
        }
    }
}
