//! File next to the log of a member that joined: the other members' addresses, used until it has a
//! state.

use std::{collections::BTreeMap, net::SocketAddr, path::Path};

use super::{BootstrapError, join_client::Joined};

const JOINED: &str = "joined.json";

pub(super) fn write(directory: &Path, joined: &Joined) -> Result<(), BootstrapError> {
    let path = directory.join(JOINED);
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| vp_config::files::replace(&path, &serde_json::to_vec(joined)?));
    written.map_err(|source| BootstrapError::File { path, source })
}

/// Empty if the file is missing. The member then learns the leader's address from its messages,
/// which it accepts even from an unknown id.
pub(super) fn read(directory: &Path, member: u64) -> BTreeMap<u64, SocketAddr> {
    std::fs::read(directory.join(JOINED))
        .ok()
        .and_then(|bytes| members(&bytes, member))
        .unwrap_or_default()
}

/// The other members' addresses for `member`, from that file. `None`: the file is damaged or
/// belongs to another member.
pub fn members(file: &[u8], member: u64) -> Option<BTreeMap<u64, SocketAddr>> {
    let kept: Joined = serde_json::from_slice(file).ok()?;
    (kept.member == member).then_some(kept.members)
}
