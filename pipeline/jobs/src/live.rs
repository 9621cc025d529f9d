//! The records of live streams (`docs/live.md`). A stream is an address with a key. A broadcast is
//! the job that transcodes what is sent to it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::tasks::Task;

pub use vp_media::live::RECIPE;

/// In the cluster's bucket. The page and `vpctl` write it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stream {
    /// 12 hex digits.
    pub id: String,
    pub owner: String,
    pub name: String,
    /// Of the secret key, in hex.
    pub key_sha256: String,
    #[serde(default)]
    pub grant: Grant,
    pub created_unix_ms: u64,
}

/// The access with which a stream key or a share link was made. They end when it ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// From the user's record. A new password and a removal raise it there.
    pub epoch: u64,
    /// The id of the token, if a script made the call. Its record must still exist.
    pub token: Option<String>,
}

impl Grant {
    /// The present access of the user with this record, which is null for an owner without one.
    pub fn from_user(user: &Value) -> Self {
        Self { epoch: user["epoch"].as_u64().unwrap_or(0), token: None }
    }

    /// Whether the user with this record still has this access. The caller must check `token`.
    pub fn is_current(&self, user: &Value) -> bool {
        user.get("removed").is_none() && self.epoch == Self::from_user(user).epoch
    }
}

/// Whether a stream can have this id.
pub fn is_stream_id(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// The last thing that happened to a publisher of a stream. The entrance writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// A sentence for the user.
    pub text: String,
    /// Whether the user may have to act.
    pub is_problem: bool,
    pub unix_ms: u64,
}

/// Where publishers connect. It exists while live input is on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LiveIngest {
    /// `HOST:PORT`.
    pub rtmp: String,
    /// `HOST:PORT`.
    pub srt: String,
}

/// The length of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Durations {
    /// 0 in the last segment of a broadcast, which has only audio.
    pub video_s: f64,
    pub audio_s: f64,
}

/// The entrance writes it when Kafka has the blocks of its task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Segment {
    pub task: Task,
    pub durations: Durations,
    /// Sentences for the user about what the publisher sends.
    pub notes: Vec<String>,
}

/// What can be played of a broadcast now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Live {
    /// The number of the first of `segments`.
    pub first: u64,
    /// The newest ones that are transcoded.
    pub segments: Vec<Durations>,
    /// So many of the largest sizes are left out.
    pub dropped: usize,
    /// Sentences for the user.
    pub notes: Vec<String>,
}
