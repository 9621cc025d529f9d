//! Idempotent requests. A client that got no answer repeats its command with the same request id.
//! The state keeps the answers to the last requests, so each one is applied once.

use super::{apply, version};
use crate::model::{Answer, ClusterState, Command, MAX_ANSWERS, Rejection, Revision};

/// The longest request id.
pub const MAX_REQUEST_ID_BYTES: usize = 64;

/// Like [`apply()`], but applies each request id only once.
pub fn apply_idempotent(
    state: &mut ClusterState,
    index: u64,
    unix_ms: u64,
    request: Option<&str>,
    command: &Command,
) -> Answer {
    // Older binaries cannot read such an entry, not even its request id.
    if let Some(refused) = refuse_newer(state, index, command.needs()) {
        return refused;
    }
    if let Some(answer) = request.and_then(|request| state.requests.answer(request)).cloned() {
        skip_entry(state, index);
        return answer;
    }
    let rejection = match request.filter(|request| request.len() > MAX_REQUEST_ID_BYTES) {
        Some(_) => {
            skip_entry(state, index);
            Some(Rejection::RequestIdTooLong { limit: MAX_REQUEST_ID_BYTES })
        }
        None => apply(state, index, unix_ms, command).err(),
    };
    let answer = Answer { revision: state.revision, rejection };
    if let Some(request) = request.filter(|request| request.len() <= MAX_REQUEST_ID_BYTES) {
        state.requests.answered.push_back((request.to_owned(), answer.clone()));
        while state.requests.answered.len() > MAX_ANSWERS {
            state.requests.answered.pop_front();
        }
    }
    answer
}

/// Skips a command that needs a newer apply version, as older binaries do.
fn refuse_newer(state: &mut ClusterState, index: u64, needs: u32) -> Option<Answer> {
    let rejection = version::check(needs, state.apply_version).err()?;
    skip_entry(state, index);
    Some(Answer { revision: state.revision, rejection: Some(rejection) })
}

/// Applies an entry that changes nothing but the revision.
pub fn skip_entry(state: &mut ClusterState, index: u64) {
    state.revision = state.revision.max(Revision(index));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No command needs a newer version yet, so the rule is tested directly.
    #[test]
    fn a_command_that_older_binaries_cannot_read_leaves_every_state_alike() {
        let mut old = ClusterState::default();
        let mut new = ClusterState::default();
        skip_entry(&mut old, 5);
        let refused = refuse_newer(&mut new, 5, 1).and_then(|answer| answer.rejection);
        assert_eq!(refused, Some(Rejection::VersionTooOld { needs: 1, current: 0 }));
        assert_eq!(old, new);
        assert_eq!(refuse_newer(&mut new, 6, 0), None);
        new.apply_version = 1;
        assert_eq!(refuse_newer(&mut new, 6, 1), None);
    }
}
