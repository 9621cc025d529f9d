//! Live streams (`docs/internals/live.md`). A stream is an address with a key, and a broadcast is
//! the job that transcodes what is sent to it.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::archive::Retention;
use vp_jobs::keys::is_owner;
use vp_jobs::{JobId, Plan, hash};

use super::keys;
use super::tokens::{Grant, generate_secret};
use super::users::{User, check_name};
use crate::store::ClusterStore;
use crate::update::{Stored, update};
use crate::{Error, Listing};

pub const ID_DIGITS: usize = 12;
pub const MAX_NAME_CHARACTERS: usize = 100;
pub const REVOKED: &str =
    "The key has ended with the password or token that made it. Replace the key.";

/// What the owner of a stream chooses. `vpctl` and the HTTP API accept and list these fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, clap::Args)]
pub struct StreamOptions {
    /// Name of the stream, which its recordings also get
    pub name: String,
    /// Recipe of its broadcasts and their recordings
    #[arg(short, long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipe: Option<String>,
    /// Delete video after this time, such as 7d; broadcasts then become no recordings
    #[arg(long = "keep", value_name = "DURATION", value_parser = parse_seconds)]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_s: Option<u64>,
    /// Keep rows for this long, if that is longer than their video
    #[arg(long = "keep-rows", value_name = "DURATION", value_parser = parse_seconds)]
    #[arg(requires = "keep_s")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_rows_s: Option<u64>,
}

impl StreamOptions {
    pub fn retention(&self) -> Retention {
        Retention { keep_s: self.keep_s, keep_rows_s: self.keep_rows_s }
    }
}

/// Parses a retention.
///
/// # Errors
/// The text is no positive duration.
pub fn parse_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds = vp_input::time::parse_duration(text).map(|duration| duration.as_secs());
    seconds.ok().filter(|seconds| *seconds > 0).ok_or("give a duration such as 12h or 30d")
}

/// An address to which a user can publish.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Stream {
    #[serde(flatten)]
    pub options: StreamOptions,
    /// Only the SHA-256 of the secret stream key is stored, in hex.
    pub key_sha256: String,
    /// This secret is stored as it is, because SRT's keys are derived from it. It is replaced
    /// together with the key.
    pub srt_passphrase: String,
    pub grant: Grant,
    pub created_unix_ms: u64,
}

/// The last thing that happened to a publisher of a stream. Live ingest writes it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// A sentence for the user.
    pub text: String,
    /// Whether the user may have to act.
    pub is_problem: bool,
    pub unix_ms: u64,
}

/// Live ingest writes this, so that viewers notice a new broadcast without a listing.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct NewestBroadcast {
    pub job: JobId,
}

/// Where publishers connect, as `SCHEME://HOST:PORT`. It exists while live ingest is on.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LiveIngest {
    pub rtmp: String,
    pub srt: String,
}

impl LiveIngest {
    fn format_rtmp_url(&self, path: &StreamPath, key: &str) -> String {
        format!("{}/{path}?key={key}", self.rtmp)
    }

    /// Without `linger`, ffmpeg closes the connection before its last frames have left.
    fn format_srt_url(&self, path: &StreamPath, passphrase: &str) -> String {
        format!("{}?streamid={path}&passphrase={passphrase}&pkt_size=1316&linger=2", self.srt)
    }
}

/// A stream with its secret URLs, which are known only when its key is made.
#[derive(Serialize)]
pub struct StreamWithKey {
    pub id: String,
    pub name: String,
    #[serde(flatten)]
    pub retention: Retention,
    pub rtmp: String,
    pub srt: String,
}

/// What a listing shows of a stream.
#[derive(Debug, Serialize)]
pub struct StreamSummary {
    pub id: String,
    #[serde(flatten)]
    pub options: StreamOptions,
    pub notice: Option<Notice>,
    #[serde(skip)]
    created_unix_ms: u64,
}

/// Names a stream. As text it is `OWNER/ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamPath {
    pub owner: String,
    pub id: String,
}

impl StreamPath {
    pub fn parse(path: &str) -> Option<Self> {
        let (owner, id) = path.split_once('/')?;
        Self::new(owner, id)
    }

    /// Returns the stream of a broadcast, or `None` for the plan of an upload.
    pub fn from_plan(plan: &Plan) -> Option<Self> {
        Self::new(&plan.owner, &plan.broadcast()?.stream)
    }

    /// Validates both parts, because they come from anybody on the network and go into S3 keys.
    pub fn new(owner: &str, id: &str) -> Option<Self> {
        let is_valid = is_owner(owner) && hash::is_lower_hex(id, ID_DIGITS);
        is_valid.then(|| Self { owner: owner.to_owned(), id: id.to_owned() })
    }

    fn record_key(&self) -> String {
        keys::stream(&self.owner, &self.id)
    }

    fn notice_key(&self) -> String {
        keys::notice(&self.owner, &self.id)
    }
}

impl fmt::Display for StreamPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.id)
    }
}

fn parse_name(text: &str) -> Result<String, Error> {
    let name = text.trim();
    let has_valid_length = (1..=MAX_NAME_CHARACTERS).contains(&name.chars().count());
    if has_valid_length && !name.contains(char::is_control) {
        return Ok(name.to_owned());
    }
    let rule = format!("a stream's name is one line of 1 to {MAX_NAME_CHARACTERS} characters");
    Err(Error::Invalid(rule))
}

fn unknown_stream(id_or_name: &str) -> Error {
    Error::missing("stream", id_or_name, "vpctl streams list")
}

impl ClusterStore {
    /// Lists the streams of one owner or of all, each with the ETag of its record.
    pub async fn list_stream_etags(
        &self,
        owner: Option<&str>,
    ) -> Result<BTreeMap<StreamPath, String>, StoreError> {
        let prefix = owner.map_or(keys::STREAMS.to_owned(), |owner| keys::stream(owner, ""));
        let objects = self.objects.list(&self.bucket, &prefix).await?;
        let streams = objects.into_iter().filter_map(|object| {
            let path = StreamPath::parse(object.key.strip_prefix(keys::STREAMS)?)?;
            Some((path, object.etag))
        });
        Ok(streams.collect())
    }

    /// Lists the owner's streams, oldest first.
    pub async fn list_streams(&self, owner: &str) -> Result<Listing<StreamSummary>, Error> {
        check_name(owner)?;
        let mut listing = Listing::default();
        let user = self.read_user(owner).await.map(|user| Some(user.unwrap_or_default()));
        // The keys of a damaged user are refused like those of a removed one.
        let user = listing.skip_damaged(user)?.unwrap_or_else(User::tombstone);

        for path in self.list_stream_etags(Some(owner)).await?.into_keys() {
            let stream = listing.skip_damaged(self.read(&path.record_key()).await)?;
            let Some(Stream { options, grant, created_unix_ms, .. }) = stream else { continue };
            let notice = if self.is_revoked(owner, &user, &grant).await? {
                Some(Notice { text: REVOKED.to_owned(), is_problem: true, unix_ms: unix_ms() })
            } else {
                listing.skip_damaged(self.read(&path.notice_key()).await)?
            };
            listing.records.push(StreamSummary { id: path.id, options, notice, created_unix_ms });
        }

        listing.records.sort_by_key(|stream| stream.created_unix_ms);
        Ok(listing)
    }

    /// Finds one of the owner's streams. An id also finds a damaged one.
    pub async fn find_stream(&self, owner: &str, id_or_name: &str) -> Result<StreamPath, Error> {
        if let Some(path) = StreamPath::new(owner, id_or_name)
            && self.objects.find(&self.bucket, &path.record_key()).await?.is_some()
        {
            return Ok(path);
        }

        let mut matches = self.list_streams(owner).await?.records;
        matches.retain(|stream| stream.options.name == id_or_name);
        if matches.len() > 1 {
            let problem = format!("{} streams are named {id_or_name}", matches.len());
            return Err(Error::refused(problem, "`vpctl streams list` shows their ids"));
        }
        let stream = matches.pop().ok_or_else(|| unknown_stream(id_or_name))?;
        Ok(StreamPath { owner: owner.to_owned(), id: stream.id })
    }

    /// Returns `None` if the stream is deleted.
    pub async fn read_stream_name(&self, path: &StreamPath) -> Result<Option<String>, StoreError> {
        Ok(self.read::<Stream>(&path.record_key()).await?.map(|stream| stream.options.name))
    }

    /// Returns `None` if the stream is deleted, or if its key is revoked.
    pub async fn read_active_stream(
        &self,
        path: &StreamPath,
    ) -> Result<Option<Stream>, StoreError> {
        let Some(stream) = self.read::<Stream>(&path.record_key()).await? else { return Ok(None) };
        let user = self.read_user(&path.owner).await?.unwrap_or_default();
        let is_revoked = self.is_revoked(&path.owner, &user, &stream.grant).await?;
        Ok((!is_revoked).then_some(stream))
    }

    pub async fn create_stream(
        &self,
        owner: &str,
        mut options: StreamOptions,
    ) -> Result<StreamWithKey, Error> {
        check_name(owner)?;
        options.name = parse_name(&options.name)?;
        self.check_live_recipe(&options).await?;

        let id = generate_secret()[..ID_DIGITS].to_owned();
        let stream = Stream { options, created_unix_ms: unix_ms(), ..Stream::default() };
        self.save_with_new_key(&StreamPath { owner: owner.to_owned(), id }, stream).await
    }

    async fn check_live_recipe(&self, options: &StreamOptions) -> Result<(), Error> {
        let Some(recipe) = &options.recipe else { return Ok(()) };
        self.find_current(recipe).await?.live_refusal.map_or(Ok(()), |why| Err(Error::Invalid(why)))
    }

    pub async fn read_stream_options(&self, path: &StreamPath) -> Result<StreamOptions, Error> {
        let stream = self.read::<Stream>(&path.record_key()).await?;
        Ok(stream.ok_or_else(|| unknown_stream(&path.id))?.options)
    }

    /// Keeps the key. A new retention applies to the whole archive.
    pub async fn change_stream(
        &self,
        path: &StreamPath,
        options: &StreamOptions,
    ) -> Result<(), Error> {
        let change = async |stored: Stored<Stream>| {
            let stream = stored.ok().flatten().ok_or_else(|| unknown_stream(&path.id))?;
            if stream.options.recipe != options.recipe {
                self.check_live_recipe(options).await?;
            }
            // This record decides what is deleted, and an interrupted change can have left other
            // times in it than the stream shows.
            self.write(&keys::retention(&path.owner, &path.id), &options.retention()).await?;
            Ok((Some(Stream { options: options.clone(), ..stream }), ()))
        };
        update(&self.objects, &self.bucket, &path.record_key(), change).await
    }

    /// With `None`, each broadcast keeps the retention of its plan. A damaged record keeps all.
    pub async fn read_changed_retention(
        &self,
        path: &StreamPath,
    ) -> Result<Option<Retention>, StoreError> {
        match self.read(&keys::retention(&path.owner, &path.id)).await {
            Err(StoreError::Malformed { .. }) => Ok(Some(Retention::default())),
            retention => retention,
        }
    }

    pub async fn write_newest_broadcast(
        &self,
        path: &StreamPath,
        job: JobId,
    ) -> Result<(), StoreError> {
        self.write(&keys::newest_broadcast(&path.owner, &path.id), &NewestBroadcast { job }).await
    }

    pub async fn replace_stream_key(&self, path: &StreamPath) -> Result<StreamWithKey, Error> {
        let stream = self.read(&path.record_key()).await?;
        self.save_with_new_key(path, stream.ok_or_else(|| unknown_stream(&path.id))?).await
    }

    async fn save_with_new_key(
        &self,
        path: &StreamPath,
        mut stream: Stream,
    ) -> Result<StreamWithKey, Error> {
        let Some(ingest) = self.read::<LiveIngest>(keys::LIVE_INGEST).await? else {
            return Err(Error::refused(
                "this cluster takes no live streams",
                "set `live: true` in config.yaml, or add the role `live` to a local region's spec",
            ));
        };
        let user = self.read_user(&path.owner).await?.unwrap_or_default();

        let key = generate_secret();
        stream.key_sha256 = hash::digest(key.as_bytes());
        stream.srt_passphrase = generate_secret();
        stream.grant = Grant { epoch: user.require_not_removed(&path.owner)?.epoch, token: None };
        self.write(&path.record_key(), &stream).await?;

        let rtmp = ingest.format_rtmp_url(path, &key);
        let srt = ingest.format_srt_url(path, &stream.srt_passphrase);
        let retention = stream.options.retention();
        Ok(StreamWithKey { id: path.id.clone(), name: stream.options.name, retention, rtmp, srt })
    }

    pub async fn delete_stream(&self, path: &StreamPath) -> Result<(), StoreError> {
        self.objects.delete(&self.bucket, &path.record_key()).await?;
        self.objects.delete(&self.bucket, &path.notice_key()).await
    }

    pub async fn write_notice(&self, path: &StreamPath, notice: &Notice) -> Result<(), StoreError> {
        self.write(&path.notice_key(), notice).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn names_ids_keys_and_urls_follow_the_shared_cases() {
        let json = include_str!("../../../../tests/cases/streams.json");
        let cases: BTreeMap<String, Vec<Value>> = serde_json::from_str(json).unwrap();

        for case in &cases["names"] {
            let repeats = case["repeats"].as_u64().unwrap_or(1) as usize;
            let expand = |field: &str| case[field].as_str().map(|text| text.repeat(repeats));
            assert_eq!(parse_name(&expand("given").unwrap()).ok(), expand("stored"), "{case}");
        }
        for case in &cases["ids"] {
            let path = StreamPath::new("ada", case[0].as_str().unwrap());
            assert_eq!(case[1], path.is_some(), "{case}");
        }
        for case in &cases["urls"] {
            let text = |field: &str| case[field].as_str().unwrap();
            let ingest = LiveIngest::deserialize(&case["ingest"]).unwrap();
            let path = StreamPath::parse(text("path")).unwrap();
            assert_eq!(ingest.format_rtmp_url(&path, text("key")), text("rtmp"));
            assert_eq!(ingest.format_srt_url(&path, text("passphrase")), text("srt"));
            assert_eq!(hash::digest(text("key").as_bytes()), text("key_sha256"));
        }
    }
}
