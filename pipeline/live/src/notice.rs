//! What live ingest tells the owner of a stream. The code passes these values around, and they
//! become sentences only when they are stored.

use std::fmt;

use vp_media::model::time::format_duration;
use vp_store::web::quota::Limit;

fn explain(limit: Limit) -> &'static str {
    match limit {
        Limit::Storage => "your quota is full. Delete videos, or discard unfinished uploads",
        Limit::OpenJobs => "you have too many videos in progress. Wait until one is done",
    }
}

/// Something that has happened to a publisher or a broadcast. A stream shows only its latest one.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    Connected,
    Disconnected,
    Ended,

    WrongKey,
    SecondPublisher,
    RefusedAtLimit(Limit),

    /// One recording is left out for this reason, but the publisher stays connected.
    RecordingSkipped(String),
    /// The publisher is disconnected for this reason.
    UnusableInput(String),
    NoKeyframe,
    ConnectionBroken,
    Overloaded,
    Restarting,

    Closing,
    KeyReplaced,
    JobAborted,
    EndedAtLimit(Limit),
    EndedAtMaxDuration {
        max_duration_s: f64,
    },
}

impl Notice {
    /// Whether the owner may have to act.
    pub fn is_problem(&self) -> bool {
        !matches!(self, Self::Connected | Self::Disconnected | Self::Ended)
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connected => "A publisher is connected.",
            Self::Disconnected => {
                "The publisher has disconnected. If it returns within a minute, the broadcast \
                 continues."
            }
            Self::Ended => "The last broadcast has ended.",
            Self::WrongKey => {
                "A publisher was refused, because its key or passphrase is wrong or was replaced."
            }
            Self::SecondPublisher => {
                "A second publisher was refused, because another one is connected."
            }
            Self::Restarting => {
                "The publisher was disconnected, because the server was restarted for maintenance."
            }
            Self::NoKeyframe => {
                "The publisher was disconnected. It sent no keyframe for 20 s or 64 MB. Set the \
                 interval to 2 s."
            }
            Self::ConnectionBroken => {
                "The connection was closed, because the publisher sent nothing for 10 s, or \
                 something invalid such as a new track. What it sent after that is lost."
            }
            Self::Overloaded => {
                "The publisher was disconnected, because the cluster cannot take in the stream \
                 now. What has arrived is kept."
            }
            Self::Closing => "The publisher was disconnected, because the broadcast was ended.",
            Self::KeyReplaced => "The broadcast has ended, because the key was replaced.",
            Self::JobAborted => {
                "The publisher was disconnected, because the job was cancelled or has failed."
            }
            Self::RecordingSkipped(reason) => {
                return write!(f, "A part of the stream is left out. {reason}");
            }
            Self::UnusableInput(reason) => {
                return write!(f, "The publisher was disconnected. {reason}");
            }
            Self::RefusedAtLimit(limit) => {
                return write!(f, "The broadcast was refused, because {}.", explain(*limit));
            }
            Self::EndedAtLimit(limit) => {
                return write!(f, "The broadcast has ended, because {}.", explain(*limit));
            }
            Self::EndedAtMaxDuration { max_duration_s } => {
                let limit = format_duration(*max_duration_s);
                return write!(f, "The broadcast has ended at its limit of {limit}.");
            }
        })
    }
}
