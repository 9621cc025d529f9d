//! The Lambda `probe`, and the client with which `ingest` calls it.
//!
//! The Lambda runs ffprobe without a sandbox, so a video may take it over. It therefore gets
//! nothing but a presigned URL for that video, and the client believes nothing that it returns.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use vp_aws::error::CloudError;
use vp_aws::lambdas::{MAX_PAYLOAD_BYTES, Response};
use vp_aws::s3::presigned::{PresignedGet, PresignedReader};
use vp_aws::s3::{ObjectStore, StoreError, backoff};
use vp_jobs::input::Upload;
use vp_jobs::{hash, keys};
use vp_media::BadVideo;
use vp_store::transcoder::classify;
use vp_transcode::Failure;
use vp_transcode::ffprobe::{Ffprobe, Report, Request, download_and_run};

use crate::invoke::Invoke;

/// This is the Lambda's timeout in `deploy/cluster.yaml.j2`.
const URL_LIFETIME: Duration = Duration::from_secs(600);
/// This holds about three million packets, and stops a gzip bomb.
const MAX_UNPACKED_BYTES: usize = 64_000_000;
/// A header takes up to 200 times its size when it is parsed. Real ones have a few kB per stream.
const MAX_HEADER_BYTES: usize = 2_000_000;
const MAX_MESSAGE_CHARS: usize = 500;

/// The payload with which `ingest` invokes the Lambda.
#[derive(Serialize, Deserialize)]
pub struct Event {
    pub upload: PresignedGet,
    /// A packed [`Request`].
    request: String,
}

/// What the Lambda returns, unless it fails.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// A packed [`Report`].
    Report(String),
    /// The report does not fit into a response.
    TooLarge,
    /// The text of a [`Failure::Bad`].
    Bad(String),
    /// The text of a [`Failure::Interrupted`].
    Interrupted(String),
}

/// The handler of the Lambda.
///
/// # Errors
/// The event is malformed, or ffprobe has crashed or lacks memory or disk space.
pub async fn handle(event: Event) -> anyhow::Result<Reply> {
    let request: Request = unpack(&event.request)?;
    let reader = &PresignedReader::new(event.upload);
    let read = |range| async move {
        reader.get_range(range).await.map_err(|error| match error {
            StoreError::NotFound { .. } | StoreError::PreconditionFailed { .. } => {
                Failure::upload_gone()
            }
            error => classify(error),
        })
    };

    match download_and_run(&request, read).await {
        Ok(report) => Ok(pack(&report)?.map_or(Reply::TooLarge, Reply::Report)),
        Err(Failure::Bad(reason)) => Ok(Reply::Bad(reason.0)),
        Err(Failure::Interrupted(reason)) => Ok(Reply::Interrupted(reason)),
        Err(failure) => Err(failure.into()),
    }
}

/// Runs ffprobe in the Lambda.
pub(crate) struct RemoteFfprobe<'a> {
    pub store: &'a ObjectStore,
    pub lambda: &'a dyn Invoke,
    pub name: &'a str,
    /// The id of the job's batch, if it has one.
    pub batch: Option<&'a str>,
    /// Until then, an invocation is repeated while Lambda throttles it or is unavailable.
    pub deadline: Instant,
}

#[async_trait(?Send)]
impl Ffprobe for RemoteFfprobe<'_> {
    async fn run(&self, upload: &Upload, request: Request) -> Result<Option<Report>, Failure> {
        let Some(request) = pack(&request)? else { return Ok(None) };
        let Upload { bucket, key, etag, .. } = upload;
        // An exploit can stay in its execution environment and read later events, so each owner is
        // a tenant with environments of their own. Lambda allows only some characters in the id.
        // A whole batch is one tenant, because Lambda limits the number of environments.
        let tenant_name = match self.batch {
            Some(batch) => format!("batch {batch}"),
            None => format!("{bucket}/{}", keys::owner(key)),
        };
        let tenant = hash::digest(tenant_name.as_bytes());

        let mut attempt = 0;
        loop {
            let presigned = self.store.presign_get(bucket, key, etag, URL_LIFETIME).await;
            let event = Event { upload: presigned.map_err(classify)?, request: request.clone() };
            let payload = serde_json::to_vec(&event)?;

            match self.lambda.invoke(self.name, Some(&tenant), payload).await {
                Ok(response) => return parse_response(response),
                Err(error @ CloudError::Unreachable { .. }) if Instant::now() < self.deadline => {
                    tracing::info!(attempt, %error, "invoking probe failed, retrying");
                }
                Err(error) => return Err(Failure::Broken(error.to_string())),
            }
            tokio::time::sleep(backoff(attempt)).await;
            attempt += 1;
        }
    }
}

fn parse_response(response: Response) -> Result<Option<Report>, Failure> {
    let blame = |problem: String| {
        Failure::Crashed(format!("the probe Lambda has failed: {}", sanitize(&problem)))
    };
    let json = match response {
        Response::Returned(json) => json,
        Response::Failed(error) => return Err(blame(error)),
    };

    match serde_json::from_slice(&json).map_err(|error| blame(error.to_string()))? {
        Reply::Report(text) => {
            let report: Report = unpack(&text).map_err(|error| blame(error.to_string()))?;
            Ok((report.output.len() <= MAX_HEADER_BYTES).then_some(report))
        }
        Reply::TooLarge => Ok(None),
        Reply::Bad(reason) => Err(BadVideo(sanitize(&reason)).into()),
        Reply::Interrupted(reason) => Err(Failure::Interrupted(sanitize(&reason))),
    }
}

/// Makes a message fit for a job record, a log and a terminal.
fn sanitize(message: &str) -> String {
    message.chars().filter(|character| !character.is_control()).take(MAX_MESSAGE_CHARS).collect()
}

/// Encodes a value as JSON, gzip and Base64. Returns `None` if it is too large for a payload.
fn pack(value: &impl Serialize) -> Result<Option<String>, Failure> {
    let json = serde_json::to_vec(value)?;
    if json.len() > MAX_UNPACKED_BYTES {
        return Ok(None);
    }

    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&json)?;
    let text = BASE64_STANDARD.encode(gzip.finish()?);
    Ok((text.len() <= MAX_PAYLOAD_BYTES).then_some(text))
}

fn unpack<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    let gzip = BASE64_STANDARD.decode(text)?;
    let mut json = Vec::new();
    GzDecoder::new(gzip.as_slice()).take(MAX_UNPACKED_BYTES as u64 + 1).read_to_end(&mut json)?;
    anyhow::ensure!(json.len() <= MAX_UNPACKED_BYTES, "the payload is too large when unpacked");
    Ok(serde_json::from_slice(&json)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn returned(reply: &Reply) -> Response {
        Response::Returned(serde_json::to_vec(reply).unwrap())
    }

    #[test]
    fn a_hostile_response_becomes_one_short_line() {
        let text = "\u{1b}[2J\nERROR forged".repeat(1000);
        for response in [
            Response::Failed(text.clone()),
            Response::Returned(serde_json::to_vec(&text).unwrap()),
            returned(&Reply::Bad(text.clone())),
            returned(&Reply::Interrupted(text.clone())),
            returned(&Reply::Report(text.clone())),
            returned(&Reply::Report(pack(&text).unwrap().unwrap())),
        ] {
            let message = parse_response(response).unwrap_err().to_string();
            assert!(message.len() < 600 && !message.contains(char::is_control), "{message}");
        }
    }

    #[test]
    fn a_huge_header_is_not_parsed() {
        for (bytes, is_used) in [(MAX_HEADER_BYTES, true), (MAX_HEADER_BYTES + 1, false)] {
            let report = Report { output: " ".repeat(bytes), ..Report::default() };
            let reply = Reply::Report(pack(&report).unwrap().unwrap());
            assert_eq!(parse_response(returned(&reply)).unwrap().is_some(), is_used);
        }
    }

    #[test]
    fn a_gzip_bomb_is_refused() {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&vec![b' '; MAX_UNPACKED_BYTES]).unwrap();
        gzip.write_all(&serde_json::to_vec(&Report::default()).unwrap()).unwrap();
        let bomb = Reply::Report(BASE64_STANDARD.encode(gzip.finish().unwrap()));

        assert!(parse_response(returned(&bomb)).unwrap_err().to_string().contains("too large"));
    }
}
