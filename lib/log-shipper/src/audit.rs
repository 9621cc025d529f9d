//! The audit log, which says who did what from where. Its entries are lines of the archive, but
//! in batches of their own, so other lines cannot displace them and readers download little.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::batch::{Line, Origin};

/// The outcome of an action that has succeeded.
pub const OK: &str = "ok";
/// The outcome of an action that is still running, or whose end nobody saw.
pub const UNKNOWN: &str = "unknown";
/// `vpctl` stores its own entries, under an instance name that begins with this.
pub const VPCTL: &str = "vpctl";
pub const COORDINATOR: &str = "coordinator";
pub const WEB: &str = "web";

/// Without a limit, a caller could make its entry so long that it is cut off and unreadable.
const DETAIL_BYTES: usize = 200;

/// One action in the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "AuditEntry")]
pub struct Entry {
    /// It is missing if the caller has not been authenticated.
    pub user: Option<String>,
    /// The caller's IP address, or the name of the host on which `vpctl` ran.
    pub address: Option<String>,
    /// The load balancer that has reported `address`.
    pub proxy: Option<String>,
    pub action: String,
    /// [`OK`], [`UNKNOWN`], or the code of a failure.
    pub outcome: String,
    pub details: BTreeMap<String, String>,
}

impl Entry {
    pub fn to_line(&self, unix_ms: u64, source: &str) -> Line {
        let mut entry = self.clone();
        for value in entry.details.values_mut().filter(|value| value.len() > DETAIL_BYTES) {
            value.truncate(value.floor_char_boundary(DETAIL_BYTES));
            value.push('…');
        }
        Line { unix_ms, source: source.to_owned(), text: serde_json::json!(entry).to_string() }
    }
}

/// Returns the entry's JSON if the web app has printed `{"audit":ENTRY}`. No other source counts,
/// because programs such as ffmpeg print whatever a stranger's file says.
pub(crate) fn find_in_output(line: &Line) -> Option<&str> {
    let json = line.text.strip_prefix(r#"{"audit":"#)?.strip_suffix('}')?;
    line.source.starts_with("web-").then_some(json)
}

/// Says who has recorded a batch. This depends only on its key, which a node cannot choose.
pub fn identify_source(origin: &Origin) -> &'static str {
    if origin.is_coordinator {
        COORDINATOR
    } else if origin.instance.starts_with(VPCTL) {
        VPCTL
    } else {
        WEB
    }
}
