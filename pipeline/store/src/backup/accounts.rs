//! Plans the restore of the web app's records. It only adds versions, so it can be repeated with
//! another time.
//!
//! No token, link or key is restored. Whoever could damage the records could also read some of
//! these secrets, and a token that its owner has revoked looks like one that an intruder deleted.

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use vp_aws::s3::{History, ObjectStore, StoreError, Version};
use vp_common::clock::unix_ms;
use vp_jobs::keys::{SHARED, STREAMS, is_owner};

use super::change::{Action, CONCURRENT_REQUESTS, Change, Request, already_damaged, format_time};
use crate::Error;

const USERS: &str = "web/users/";
const PREFIX: &str = "web/";
/// The web app creates a new session key when it finds none.
const CREDENTIALS: [&str; 4] = ["web/api-tokens/", "web/tokens/", "web/shares/", "web/session-key"];
const REPORTED_FIELDS: [&str; 6] =
    ["password", "oidc", "removed", "admin", "quota_bytes", "keep_days"];

// An intruder chooses the size and the number of the versions.
const MAX_RECORD_BYTES: u64 = 4 << 20;
const MAX_COMPARED_VERSIONS: usize = 100;

pub async fn plan(store: &ObjectStore, bucket: &str, to_unix_s: u64) -> Result<Vec<Change>, Error> {
    let histories = store.list_histories(bucket, PREFIX, |_| true).await?;
    let mut users = histories.iter().filter(|history| parse_user(&history.key).is_some());
    if users.all(|user| user.at(to_unix_s).is_none()) {
        let problem = format!("there was no user yet at {} UTC", format_time(to_unix_s));
        return Err(Error::refused(problem, "choose a later time"));
    }

    let planner = Planner { store, bucket, to_unix_s, epoch: unix_ms() };
    let decisions = histories
        .iter()
        .filter_map(|history| choose_action(history, to_unix_s).map(|action| (history, action)));
    stream::iter(decisions)
        .map(|(history, action)| planner.prepare_change(history, action))
        .buffered(CONCURRENT_REQUESTS)
        .try_collect()
        .await
}

fn choose_action(history: &History, to_unix_s: u64) -> Option<Action> {
    let key = &history.key;
    let exists = history.current().is_some();
    if is_credential(key) {
        return exists.then_some(Action::Revoke);
    }

    let user = parse_user(key);
    if history.at(to_unix_s).is_none() {
        // A new user may be genuine and have videos, so the name must stay reserved.
        if user.is_some_and(|name| name != SHARED) {
            return Some(Action::RemoveUser);
        }
        return exists.then_some(Action::Delete);
    }
    if !history.since(to_unix_s).is_empty() {
        return Some(Action::Restore);
    }
    (user.is_some() || key.starts_with(STREAMS)).then_some(Action::Revoke)
}

fn is_credential(key: &str) -> bool {
    CREDENTIALS.iter().any(|prefix| key.starts_with(prefix))
}

fn parse_user(key: &str) -> Option<&str> {
    key.strip_prefix(USERS)?.strip_suffix(".json").filter(|name| is_owner(name))
}

struct Planner<'a> {
    store: &'a ObjectStore,
    bucket: &'a str,
    to_unix_s: u64,
    /// The users' new epoch. It is the time, because the old epoch plus one may have been in use.
    epoch: u64,
}

impl Planner<'_> {
    async fn prepare_change(&self, history: &History, action: Action) -> Result<Change, Error> {
        let key = &history.key;
        let mut change =
            Change::new(self.bucket, history, self.to_unix_s, action, Some(Request::Delete));
        if action == Action::Delete || is_credential(key) {
            return Ok(change);
        }

        let mut record = json!({"removed": {"delete_videos": false}, "epoch": self.epoch});
        if let Some(version) = history.at(self.to_unix_s) {
            record = self.read(version).await?.ok_or_else(|| already_damaged(version))?;
            if parse_user(key).is_some() {
                change.undoes = self.find_undone_fields(history, &record).await?;
                let user = record.as_object_mut().ok_or_else(|| already_damaged(version))?;
                user.insert("epoch".to_owned(), json!(self.epoch));
            } else if key.starts_with(STREAMS) {
                // An owner without a record gets no new epoch, so the key gets one that nobody has.
                let stream = record.as_object_mut().ok_or_else(|| already_damaged(version))?;
                stream.insert("grant".to_owned(), json!({"epoch": self.epoch - 1}));
            }
        }

        let etag = history.current().and_then(|version| version.etag.clone());
        change.request = Some(Request::Put { body: record.to_string().into_bytes(), etag });
        Ok(change)
    }

    /// Compares all later versions, because an intruder's write may hide a genuine one.
    async fn find_undone_fields(
        &self,
        history: &History,
        restored: &Value,
    ) -> Result<Vec<&'static str>, Error> {
        let later_versions = history.since(self.to_unix_s);
        let mut undone = REPORTED_FIELDS.to_vec();
        if later_versions.len() > MAX_COMPARED_VERSIONS {
            return Ok(undone);
        }

        let mut unchanged = REPORTED_FIELDS.to_vec();
        for version in later_versions {
            match self.read(version).await {
                Ok(Some(later)) => unchanged.retain(|field| later[field] == restored[field]),
                Ok(None) => {}
                // An intruder can write a version that nobody can read, for example into Glacier.
                Err(StoreError::Denied { .. } | StoreError::Refused { .. }) => unchanged.clear(),
                Err(error) => return Err(error.into()),
            }
        }
        undone.retain(|field| !unchanged.contains(field));
        Ok(undone)
    }

    /// Returns `None` for a delete marker, and for anything else that is not a record.
    async fn read(&self, version: &Version) -> Result<Option<Value>, StoreError> {
        if version.is_delete_marker() || version.size_bytes > MAX_RECORD_BYTES {
            return Ok(None);
        }
        Ok(serde_json::from_slice(&self.store.get_version(self.bucket, version).await?).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::super::change::build_history;
    use super::Action::{Delete, RemoveUser, Restore, Revoke};
    use super::*;

    #[test]
    fn records_return_to_the_chosen_time_but_credentials_end() {
        for (key, events, expected) in [
            ("web/users/ada.json", &[(9, "a"), (10, "-")][..], Some(Restore)),
            ("web/users/ada.json", &[(9, "a"), (11, "b")], Some(Restore)),
            ("web/users/ada.json", &[(9, "a")], Some(Revoke)),
            ("web/users/eve.json", &[(10, "a")], Some(RemoveUser)),
            ("web/users/eve.json", &[(11, "a"), (12, "-")], Some(RemoveUser)),
            ("web/users/shared.json", &[(11, "a")], Some(Delete)),
            ("web/users/no name.json", &[(11, "a")], Some(Delete)),
            ("web/settings.json", &[(9, "a")], None),
            ("web/settings.json", &[(11, "a")], Some(Delete)),
            ("web/streams/ada/1", &[(9, "a")], Some(Revoke)),
            ("web/streams/ada/1", &[(8, "a"), (9, "-")], None),
            ("web/api-tokens/ada/1", &[(9, "a"), (11, "-")], None),
            ("web/shares/1", &[(9, "a")], Some(Revoke)),
            ("web/session-key", &[(9, "a"), (11, "b")], Some(Revoke)),
        ] {
            let action = choose_action(&build_history(key, events), 10);
            assert_eq!(action, expected, "{key} {events:?}");
        }
    }
}
