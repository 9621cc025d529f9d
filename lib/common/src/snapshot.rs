//! Format of a saved snapshot of the replicated state: two lines of JSON, the header and the state.
//! `head -1` prints the header, `tail -1 | jq` the state.

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The only format so far.
pub const FORMAT: u32 = 1;

/// The first line.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Header {
    /// [`FORMAT`].
    pub format: u32,
    pub cluster: String,
    /// Name and incarnation of the cluster.
    pub cluster_id: String,
    /// Raft index of the state.
    pub index: u64,
    /// Raft term of the state.
    pub term: u64,
    pub saved_unix_ms: u64,
    /// [`sha256`] of the state.
    pub sha256: String,
}

/// Separates the header from the state, and checks both.
pub fn parse(bytes: &[u8]) -> Result<(Header, &[u8]), String> {
    let end = bytes.iter().position(|byte| *byte == b'\n').ok_or("it has only one line")?;
    let header: Header =
        serde_json::from_slice(&bytes[..end]).map_err(|error| error.to_string())?;
    if header.format != FORMAT {
        return Err(format!("its format is {}, expected {FORMAT}", header.format));
    }
    let state = bytes[end + 1..].strip_suffix(b"\n").unwrap_or(&bytes[end + 1..]);
    if sha256(state) != header.sha256 {
        return Err("its state is damaged: the hash differs".to_owned());
    }
    Ok((header, state))
}

/// The hash in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
