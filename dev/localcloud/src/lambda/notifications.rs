//! S3's notifications: each new object causes a message in the queue that the template names.
//!
//! The S3 server calls its webhook once, without retries. So a sweep follows the server's log, and
//! sends what is missing. Its work does not grow with the buckets. After a restart of this service
//! it sends everything in the log again, which S3 may also do. The sweep applies the lifecycle rule
//! for incomplete uploads too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tracing::{debug, info, warn};
use vp_aws::{queues::Queues, s3::ObjectStore};
use vp_common::clock::unix_ms;

use super::event::{Created, Object};
use crate::deployed::{Bucket, Deployed, Notification};

/// The log has a write at most so long after the time of its object.
const LOGGED_MS: u64 = 60_000;
/// A message that was sent so long ago is forgotten.
const FORGET_MS: u64 = 600_000;
/// Incomplete uploads are looked at so many times within their allowed age.
const ABORT_CHECKS: u64 = 100;
/// The server logs a request byte by byte, so the line that begins like this can land inside it.
const WEBHOOK_ERROR: &[u8] = b"failed to send webhook event: ";

/// Bucket and prefix of keys that were written → no object before this time was.
type Writes = BTreeMap<(String, String), u64>;

/// The state of an object's message.
#[derive(Clone, Copy)]
enum Message {
    InFlight,
    Sent { at_unix_ms: u64 },
}

pub struct Notifications {
    region: String,
    deployed: watch::Receiver<Deployed>,
    queues: Queues,
    messages: Mutex<BTreeMap<Object, Message>>,
}

impl Notifications {
    pub fn new(region: String, deployed: watch::Receiver<Deployed>, queues: Queues) -> Self {
        Self { region, deployed, queues, messages: Mutex::default() }
    }

    fn messages(&self) -> MutexGuard<'_, BTreeMap<Object, Message>> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the message for an object, if a notification matches it. False if that has failed.
    pub async fn send(&self, created: Created) -> bool {
        let Object { bucket, key, .. } = &created.object;
        let matches = |one: &&Notification| {
            one.bucket == *bucket && key.starts_with(&one.prefix) && key.ends_with(&one.suffix)
        };
        let found = self.deployed.borrow().notifications.iter().find(matches).cloned();
        let Some(Notification { queue, .. }) = found else { return true };
        let payload = created.payload(&self.region).to_string();
        self.messages().insert(created.object.clone(), Message::InFlight);
        if let Err(error) = self.queues.send(&queue, &payload, None).await {
            warn!(bucket, key, %error, "event not sent; the sweep will try again");
            self.messages().remove(&created.object);
            return false;
        }
        self.messages().insert(created.object, Message::Sent { at_unix_ms: unix_ms() });
        true
    }

    /// Runs for ever. `log`: the output of the S3 server.
    pub async fn sweep(&self, store: &ObjectStore, log: &Path, every: Duration) {
        let mut writes = Writes::new();
        let mut position = 0;
        let mut read_ms = 0_u64;
        let mut aborted_ms = BTreeMap::<String, u64>::new();
        loop {
            let since_ms = std::mem::replace(&mut read_ms, unix_ms()).saturating_sub(LOGGED_MS);
            let add = |place| _ = writes.entry(place).or_insert(since_ms);
            if let Err(error) = read_writes(log, &mut position, add) {
                debug!(%error, "log of S3 not read");
            }
            // Their events may still arrive.
            tokio::time::sleep(every).await;
            for (place, since_ms) in std::mem::take(&mut writes) {
                if !self.send_missing(store, &place, since_ms).await {
                    writes.insert(place, since_ms);
                }
            }
            self.messages().retain(|_, message| match *message {
                Message::InFlight => true,
                Message::Sent { at_unix_ms } => at_unix_ms + FORGET_MS > unix_ms(),
            });
            let buckets = self.deployed.borrow().buckets.clone();
            for Bucket { name, abort_after_s } in buckets {
                let last_ms = aborted_ms.entry(name.clone()).or_default();
                let is_due = |age_s: &u64| *last_ms + age_s * 1000 / ABORT_CHECKS <= unix_ms();
                if let Some(age_s) = abort_after_s.filter(is_due) {
                    *last_ms = unix_ms();
                    abort_old_uploads(store, &name, age_s).await;
                }
            }
        }
    }

    /// False if it must be repeated.
    async fn send_missing(
        &self,
        store: &ObjectStore,
        (bucket, prefix): &(String, String),
        since_ms: u64,
    ) -> bool {
        let is_watched = |one: &Notification| {
            one.bucket == *bucket
                && (prefix.starts_with(&one.prefix) || one.prefix.starts_with(prefix))
        };
        if !self.deployed.borrow().notifications.iter().any(is_watched) {
            return true;
        }
        // S3 may be restarting.
        let Ok(listed) = store.list(bucket, prefix).await else { return false };
        for found in listed.into_iter().filter(|found| found.modified_unix_ms >= since_ms) {
            let object = Object { bucket: bucket.clone(), key: found.key, etag: found.etag };
            let message = self.messages().get(&object).copied();
            match message {
                // The webhook's attempt may still fail, so the next sweep looks again.
                Some(Message::InFlight) => return false,
                Some(Message::Sent { .. }) => continue,
                None if object.key.ends_with('/') => continue,
                None => {}
            }
            info!(bucket, key = object.key, "sweep found an object without an event");
            let size = found.size;
            let at_unix_ms = unix_ms();
            if !self.send(Created { object, size, how: "Put".into(), at_unix_ms }).await {
                return false;
            }
        }
        true
    }
}

/// Calls `add` with the bucket and the beginning of the key of each write in the new lines.
fn read_writes(
    log: &Path,
    position: &mut u64,
    mut add: impl FnMut((String, String)),
) -> io::Result<()> {
    let mut file = BufReader::new(File::open(log)?);
    let mut line = Vec::new();
    if file.get_ref().metadata()?.len() >= *position {
        file.seek(SeekFrom::Start(*position))?;
    } else {
        *position = 0;
    }
    while file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        if let Some(start) = line.windows(WEBHOOK_ERROR.len()).position(|at| at == WEBHOOK_ERROR) {
            line.truncate(start);
            continue;
        }
        *position = file.stream_position()?;
        parse_write(&String::from_utf8_lossy(&line)).into_iter().for_each(&mut add);
        line.clear();
    }
    Ok(())
}

/// `TIME | vgw | STATUS | LATENCY | CLIENT | METHOD | /BUCKET/KEY | ERROR | QUERY`. The key is used
/// up to its first character that could be encoded.
fn parse_write(line: &str) -> Option<(String, String)> {
    let fields: Vec<&str> = line.split('|').map(str::trim).collect();
    let [_, _, "200", _, _, "PUT" | "POST", path, ..] = fields[..] else { return None };
    let (bucket, key) = path.strip_prefix('/')?.split_once('/')?;
    let plain = key.split(|it: char| !it.is_ascii_alphanumeric() && !"/._-".contains(it)).next()?;
    (!key.is_empty()).then(|| (bucket.to_owned(), plain.to_owned()))
}

async fn abort_old_uploads(store: &ObjectStore, name: &str, age_s: u64) {
    match store.abort_uploads(name, "", unix_ms().saturating_sub(age_s * 1000)).await {
        Ok(keys) => keys.iter().for_each(|key| info!(bucket = name, key, "old upload aborted")),
        Err(error) => debug!(bucket = name, %error, "uploads not listed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_found_wherever_the_error_of_its_webhook_interrupts_its_line() {
        let request = "12:57:13 | vgw | 200 | 894µs | 127.0.0.1 | PUT | /uploads/a.mp4 | - | \n";
        let error = b"failed to send webhook event: connection refused\n";
        let log = tempfile::NamedTempFile::new().unwrap();

        for cut in 0..=request.len() {
            let (before, after) = request.as_bytes().split_at(cut);
            let mut position = 0;
            let mut writes = Vec::new();
            for content in [[before, error].concat(), [before, error, after].concat()] {
                std::fs::write(&log, content).unwrap();
                read_writes(log.path(), &mut position, |write| writes.push(write)).unwrap();
            }

            assert_eq!(writes, [("uploads".to_owned(), "a.mp4".to_owned())], "cut at {cut}");
        }
    }
}
