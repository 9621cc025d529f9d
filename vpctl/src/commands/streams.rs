//! `streams` manages live streams through their records in S3, as the web app does
//! (web/service/streams.ts).

use serde::Serialize;
use serde_json::{Value, json};
use vp_aws::s3::ObjectStore;
use vp_common::clock::unix_ms;
use vp_jobs::live::{Grant, LiveIngest, Notice, Stream};
use vp_jobs::{hash, keys};

use crate::arguments::{StreamsArguments, StreamsCommand};
use crate::commands::user::require_not_removed;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;
use crate::view::table::Table;
use crate::view::units::format_duration;

const MAX_NAME_CHARACTERS: usize = 100;
const REVOKED: &str = "The key has ended with the password or token that made it. Replace the key.";

/// The streams of one owner.
struct Streams {
    store: ObjectStore,
    bucket: String,
    owner: String,
    /// The owner's record, or null if there is none.
    user: Value,
}

#[derive(Serialize)]
struct StreamSummary {
    id: String,
    name: String,
    notice: Option<Notice>,
}

pub async fn run(context: &Context, screen: &Screen, arguments: StreamsArguments) -> Exit {
    let owner = arguments.owner.unwrap_or_else(|| context.first_user().to_owned());
    if !keys::is_owner(&owner) {
        return Err(Failure::Usage(format!("{owner:?} is not the name of a user")));
    }

    let (store, bucket) = context.cluster_bucket().await?;
    let user = store.read(&bucket, &keys::user(&owner)).await?.unwrap_or_default();
    let streams = Streams { store, bucket, owner, user };

    match arguments.command {
        StreamsCommand::Create { name } => {
            streams.set_key(screen, streams.build_stream(&name)?).await
        }
        StreamsCommand::List => streams.list(screen).await,
        StreamsCommand::ReplaceKey { stream } => {
            streams.set_key(screen, streams.find(&stream).await?).await
        }
        StreamsCommand::Delete { stream } => streams.delete(screen, &stream).await,
    }
}

/// Returns the 32 hex digits of a UUID, of which the first 12 are fully random.
fn generate_hex() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

impl Streams {
    /// Builds a new stream that has no key yet.
    fn build_stream(&self, name: &str) -> Result<Stream, Failure> {
        let name = name.trim().to_owned();
        if !(1..=MAX_NAME_CHARACTERS).contains(&name.chars().count())
            || name.contains(char::is_control)
        {
            let problem =
                format!("a stream's name is one line of 1 to {MAX_NAME_CHARACTERS} characters");
            return Err(Failure::Usage(problem));
        }

        let id = generate_hex()[..12].to_owned();
        let owner = self.owner.clone();
        Ok(Stream {
            id,
            owner,
            name,
            key_sha256: String::new(),
            srt_passphrase: String::new(),
            grant: Grant::default(),
            created_unix_ms: unix_ms(),
        })
    }

    /// Reads the owner's streams, oldest first.
    async fn read_all(&self) -> Result<Vec<Stream>, Failure> {
        let mut streams: Vec<Stream> = Vec::new();
        for object in self.store.list(&self.bucket, &keys::stream(&self.owner, "")).await? {
            streams.extend(self.store.read(&self.bucket, &object.key).await?);
        }
        streams.sort_by_key(|stream| stream.created_unix_ms);
        Ok(streams)
    }

    async fn find(&self, id_or_name: &str) -> Result<Stream, Failure> {
        let mut matches = self.read_all().await?;
        matches.retain(|stream| stream.id == id_or_name || stream.name == id_or_name);
        if matches.len() > 1 {
            let problem = format!("{} streams are named {id_or_name}", matches.len());
            return Err(Failure::with_advice(problem, "`vpctl streams list` shows their ids"));
        }
        matches.pop().ok_or_else(|| Failure::missing("stream", id_or_name, "vpctl streams list"))
    }

    /// Stores the stream with a new key and passphrase. Only the RTMP URL goes to standard output.
    async fn set_key(&self, screen: &Screen, stream: Stream) -> Exit {
        let Some(LiveIngest { rtmp, srt }) =
            self.store.read(&self.bucket, keys::LIVE_INGEST).await?
        else {
            return Err(Failure::with_advice(
                "this cluster takes no live streams",
                "on AWS, set `live: true` in config.yaml; a local region needs conda-forge",
            ));
        };

        let key = generate_hex();
        let passphrase = generate_hex();
        let Stream { id, owner, name, .. } = stream.clone();
        let grant = Grant::from_user(&require_not_removed(&owner, self.user.clone())?);
        let key_sha256 = hash::digest(key.as_bytes());
        let srt_passphrase = passphrase.clone();
        let record = json!(Stream { key_sha256, srt_passphrase, grant, ..stream });
        let body = record.to_string().into();
        self.store.put(&self.bucket, &keys::stream(&owner, &id), body, "application/json").await?;

        let rtmp = format!("{rtmp}/{owner}/{id}?key={key}");
        // Without `linger`, ffmpeg closes the connection before its last frames have left.
        let options = "pkt_size=1316&linger=2";
        let srt = format!("{srt}?streamid={owner}/{id}&passphrase={passphrase}&{options}");

        screen.note(&format!("stream {name} ({id}); its key is shown only now. For SRT:\n{srt}"));

        let output = json!({"id": id, "name": name, "rtmp": rtmp, "srt": srt});
        view::show(screen, &output, &format!("{rtmp}\n"))
    }

    async fn delete(&self, screen: &Screen, id_or_name: &str) -> Exit {
        let Stream { id, owner, name, .. } = self.find(id_or_name).await?;
        for key in [keys::stream(&owner, &id), keys::notice(&owner, &id)] {
            self.store.delete(&self.bucket, &key).await?;
        }
        let text = format!("stream {name} is deleted; its recordings stay\n");
        view::show(screen, &json!({"id": id, "deleted": true}), &text)
    }

    async fn is_revoked(&self, grant: &Grant) -> Result<bool, Failure> {
        if let Some(token) = &grant.token
            && self.store.find(&self.bucket, &keys::api_token(&self.owner, token)).await?.is_none()
        {
            return Ok(true);
        }
        Ok(!grant.is_current(&self.user))
    }

    async fn list(&self, screen: &Screen) -> Exit {
        let mut streams = Vec::new();
        for Stream { id, owner, name, grant, .. } in self.read_all().await? {
            let notice = if self.is_revoked(&grant).await? {
                Some(Notice { text: REVOKED.to_owned(), is_problem: true, unix_ms: unix_ms() })
            } else {
                self.store.read(&self.bucket, &keys::notice(&owner, &id)).await?
            };
            streams.push(StreamSummary { id, name, notice });
        }
        if streams.is_empty() {
            return view::show(screen, &streams, "no streams yet: `vpctl streams create NAME`\n");
        }

        let age = |notice: &Notice| format_duration(unix_ms().saturating_sub(notice.unix_ms));
        let table = Table::new(&streams)
            .column("ID", |stream| &stream.id)
            .column("NAME", |stream| &stream.name)
            .optional("AGE", |stream| stream.notice.as_ref().map(age))
            .optional("LAST EVENT", |stream| stream.notice.as_ref().map(|notice| &notice.text));
        view::show(screen, &streams, &table.render(screen))
    }
}
