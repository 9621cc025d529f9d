//! The format of the archive: each object is a gzip file of JSON lines from one instance.

use std::io::{self, BufRead, Read, Write};
use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use vp_common::clock::moment;

/// No batch is larger than this, whether it is compressed or not.
pub const MAX_BYTES: usize = 1024 * 1024;
/// The template's lifecycle rule deletes a batch after this time.
pub const RETENTION_DAYS: u64 = 14;

const PREFIX: &str = "logs/";
const SUFFIX: &str = ".jsonl.gz";
const COORDINATOR_MARK: &str = "_coordinator";
const AUDIT_MARK: &str = "_audit";
const HOUR_MS: u64 = 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Line {
    /// When the line was logged or, if its log does not say so, when it was read.
    pub unix_ms: u64,
    /// A slot, a pod, `vp-agent`, `vp-coordinator`, `system` or [`crate::EVENTS`].
    pub source: String,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// When the batch was closed, which identifies it among those of its instance.
    pub unix_ms: u64,
    pub gzip: Vec<u8>,
    /// Whether its lines are entries of the [audit log](crate::audit).
    pub is_audit: bool,
}

impl Batch {
    pub fn compress(unix_ms: u64, json_lines: &[u8]) -> io::Result<Self> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(json_lines)?;
        Ok(Self { unix_ms, gzip: encoder.finish()?, is_audit: false })
    }
}

/// Reads the lines of a batch.
///
/// # Errors
/// Fails if it is damaged or exceeds [`MAX_BYTES`], which a hostile node can arrange.
pub fn decode(gzip: &[u8]) -> io::Result<Vec<Line>> {
    let mut json_lines = Vec::new();
    GzDecoder::new(gzip).take(MAX_BYTES as u64 + 1).read_to_end(&mut json_lines)?;
    if json_lines.len() > MAX_BYTES {
        return Err(io::Error::other("the batch is too large"));
    }
    json_lines.lines().map(|json| Ok(serde_json::from_str(&json?)?)).collect()
}

/// What the key of a batch says about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Origin {
    pub unix_ms: u64,
    pub instance: String,
    /// Readers accept events only from coordinators, because a node could forge them.
    pub is_coordinator: bool,
    pub is_audit: bool,
}

impl Origin {
    /// Returns a key such as `logs/2026-11-23/20/15-04.123_i-0abc.jsonl.gz`, which sorts by time.
    pub fn key(&self) -> String {
        let hour = format_hour_prefix(self.unix_ms);
        let within_hour = moment(self.unix_ms)["YYYY-MM-DD hh:".len()..].replace(':', "-");
        let mark = if self.is_coordinator { COORDINATOR_MARK } else { "" };
        let audit_mark = if self.is_audit { AUDIT_MARK } else { "" };
        format!("{hour}{within_hour}_{}{mark}{audit_mark}{SUFFIX}", self.instance)
    }

    pub fn from_key(key: &str) -> Option<Self> {
        let (time, sender) = key.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split_once('_')?;
        let (day, time_of_day) = time.split_once('/')?;
        let unix_ms = parse_rfc3339(&format!("{day}T{}Z", time_of_day.replace(['/', '-'], ":")))?;
        let is_audit = sender.ends_with(AUDIT_MARK);
        let sender = sender.trim_end_matches(AUDIT_MARK);
        let is_coordinator = sender.ends_with(COORDINATOR_MARK);
        let instance = sender.trim_end_matches(COORDINATOR_MARK).to_owned();
        Some(Self { unix_ms, instance, is_coordinator, is_audit })
    }
}

/// Lists the key prefixes of all hours that a period touches, oldest first.
pub fn list_prefixes(period_unix_ms: &RangeInclusive<u64>) -> impl Iterator<Item = String> {
    let hours = period_unix_ms.start() / HOUR_MS..=period_unix_ms.end() / HOUR_MS;
    hours.map(|hour| format_hour_prefix(hour * HOUR_MS))
}

fn format_hour_prefix(unix_ms: u64) -> String {
    format!("{PREFIX}{}/", moment(unix_ms)[.."YYYY-MM-DD hh".len()].replace(' ', "/"))
}

/// Parses a time in UTC into Unix milliseconds.
pub(crate) fn parse_rfc3339(text: &str) -> Option<u64> {
    let since_epoch = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    since_epoch.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX_MS: u64 = 1_795_464_904_123;

    #[test]
    fn a_key_names_the_time_and_the_instance() {
        for (is_coordinator, is_audit, key) in [
            (false, false, "logs/2026-11-23/20/15-04.123_i-1.jsonl.gz"),
            (true, true, "logs/2026-11-23/20/15-04.123_i-1_coordinator_audit.jsonl.gz"),
            (true, false, "logs/2026-11-23/20/15-04.123_i-1_coordinator.jsonl.gz"),
        ] {
            let origin =
                Origin { unix_ms: UNIX_MS, instance: "i-1".into(), is_coordinator, is_audit };
            assert_eq!(origin.key(), key);
            assert_eq!(Origin::from_key(key), Some(origin));
        }
        assert_eq!(Origin::from_key("logs/notes_1.jsonl.gz"), None);
    }

    #[test]
    fn a_period_may_span_midnight() {
        let period = UNIX_MS + 3 * HOUR_MS..=UNIX_MS + 4 * HOUR_MS;
        assert!(list_prefixes(&period).eq(["logs/2026-11-23/23/", "logs/2026-11-24/00/"]));
    }

    #[test]
    fn a_batch_that_expands_too_far_is_refused() {
        let line = "{\"unix_ms\":1,\"source\":\"a\",\"text\":\"b\"}\n";
        let decode_lines =
            |count| decode(&Batch::compress(1, line.repeat(count).as_bytes()).unwrap().gzip);
        assert_eq!(decode_lines(2).unwrap().len(), 2);
        assert!(decode_lines(MAX_BYTES / line.len() + 1).is_err());
    }

    #[test]
    fn the_template_has_the_same_retention() {
        let rule = format!("Prefix: {PREFIX}, ExpirationInDays: {RETENTION_DAYS}}}");
        assert!(include_str!("../../../deploy/cluster.yaml.j2").contains(&rule));
    }
}
