//! The steps of which a restore consists.

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use vp_aws::s3::{
    ObjectStore,
    versions::{History, Version},
};
use vp_common::clock::moment;

use crate::Error;

pub(super) const CONCURRENT_REQUESTS: usize = 16;

/// What a restore does to one object.
#[derive(Debug, Serialize)]
pub struct Change {
    pub bucket: String,
    pub key: String,
    pub action: Action,
    /// When the object was first written or deleted after the chosen time, if at all.
    pub changed_unix_ms: Option<u64>,
    /// The fields of a user whose later changes are lost.
    pub undoes: Vec<&'static str>,
    #[serde(skip)]
    pub(super) request: Option<Request>,
}

/// These are in the order of the listing, which ends with what needs the most attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Revoke,
    Restore,
    Delete,
    RemoveUser,
    KeepOverwrite,
    DiscardOverwrite,
}

#[derive(Debug)]
pub(super) enum Request {
    /// The write fails if the object no longer has the ETag that the plan has seen.
    Put {
        body: Vec<u8>,
        etag: Option<String>,
    },
    Delete,
    DeleteVersions(Vec<Version>),
}

impl Change {
    pub(super) fn new(
        bucket: &str,
        history: &History,
        to_unix_s: u64,
        action: Action,
        request: Option<Request>,
    ) -> Self {
        let first_change = history.since(to_unix_s).last();
        Self {
            bucket: bucket.to_owned(),
            key: history.key.clone(),
            action,
            changed_unix_ms: first_change.map(|version| version.written_unix_s * 1000),
            undoes: Vec::new(),
            request,
        }
    }

    async fn apply(&self, objects: &ObjectStore) -> Result<(), Error> {
        let Self { bucket, key, .. } = self;
        match &self.request {
            None => {}
            Some(Request::Delete) => objects.delete(bucket, key).await?,
            Some(Request::DeleteVersions(versions)) => {
                objects.delete_versions(bucket, versions).await?;
            }
            Some(Request::Put { body, etag }) => {
                let body = body.clone().into();
                let is_written = objects.put_if(bucket, key, etag.as_deref(), body).await?;
                if !is_written {
                    return Err(Error::refused(
                        format!("{key:?} has changed during the restore"),
                        "make sure that no intruder has access any more, and run the command again",
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Carries out a plan. After an error it is safe to plan and apply the restore again.
pub async fn apply(objects: &ObjectStore, changes: &[Change]) -> Result<(), Error> {
    let requests = stream::iter(changes).map(|change| change.apply(objects));
    requests.buffered(CONCURRENT_REQUESTS).try_collect().await
}

pub fn format_time(unix_s: u64) -> String {
    moment(unix_s * 1000).trim_end_matches(".000").to_owned()
}

pub(super) fn already_damaged(version: &Version) -> Error {
    Error::refused(
        format!("{:?} was already damaged at that time", version.key),
        format!("choose a time before {} UTC", format_time(version.written_unix_s)),
    )
}

/// Builds a history from pairs of a time and an ETag, the oldest first. `-` is a delete marker.
#[cfg(test)]
pub(super) fn build_history(key: &str, events: &[(u64, &str)]) -> History {
    let versions = events.iter().rev().map(|&(written_unix_s, etag)| Version {
        etag: (etag != "-").then(|| etag.to_owned()),
        size_bytes: etag.len() as u64,
        written_unix_s,
        ..Version::default()
    });
    History { key: key.to_owned(), versions: versions.collect() }
}
