//! Plans the restore of the web app's records. It only adds versions, so it can be repeated with
//! another time.
//!
//! No token, link or key is restored. An intruder who damaged the records could also read some of
//! these secrets, and a token that its owner has revoked looks like one that an intruder deleted.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::IgnoredAny;
use vp_aws::s3::StoreError;
use vp_aws::s3::versions::{History, Version};
use vp_common::clock::unix_ms;
use vp_jobs::keys::SHARED;

use super::change::{Action, CONCURRENT_REQUESTS, Change, Request, already_damaged, format_time};
use crate::store::ClusterStore;
use crate::web::keys::{
    IDENTITIES, LIVE_INGEST, PREFIX, SETTINGS, STREAMS, is_discarded_by_restore, parse_user,
};
use crate::web::users::{Identity, User};
use crate::web::{settings::WebSettings, streams::Stream, tokens::Grant};
use crate::{Damaged, Error, Listing};

type Differs = fn(&User, &User) -> bool;
const REPORTED_FIELDS: [(&str, Differs); 6] = [
    ("password", |old, new| old.password != new.password),
    ("oidc", |old, new| old.oidc != new.oidc),
    ("removed", |old, new| old.removed != new.removed),
    ("admin", |old, new| old.admin != new.admin),
    ("quota_bytes", |old, new| old.quota_bytes != new.quota_bytes),
    ("keep_days", |old, new| old.keep_days != new.keep_days),
];

// An intruder chooses the size and the number of the versions.
const MAX_RECORD_BYTES: u64 = 4 << 20;
const MAX_COMPARED_VERSIONS: usize = 100;

/// Lists the changes, and the records that were already damaged at that time.
pub async fn plan(web: &ClusterStore, to_unix_s: u64) -> Result<Listing<Change>, Error> {
    let histories = web.objects.list_histories(&web.bucket, PREFIX, |_| true).await?;
    let mut users = histories.iter().filter(|history| parse_user(&history.key).is_some());
    if users.all(|user| user.at(to_unix_s).is_none()) {
        let problem = format!("there was no user yet at {} UTC", format_time(to_unix_s));
        return Err(Error::refused(problem, "choose a later time"));
    }

    let planner = Planner { web, to_unix_s, epoch: unix_ms() };
    let decisions = histories
        .iter()
        .filter_map(|history| choose_action(history, to_unix_s).map(|action| (history, action)));
    let (records, damaged): (Vec<_>, Vec<_>) = stream::iter(decisions)
        .map(|(history, action)| planner.prepare_change(history, action))
        .buffered(CONCURRENT_REQUESTS)
        .try_collect()
        .await?;
    Ok(Listing { records, damaged: damaged.into_iter().flatten().collect() })
}

fn choose_action(history: &History, to_unix_s: u64) -> Option<Action> {
    let key = &history.key;
    // The deployment writes this record, and is not rewound with the accounts.
    if key == LIVE_INGEST {
        return None;
    }

    let exists = history.current().is_some();
    if is_discarded_by_restore(key) {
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

struct Planner<'a> {
    web: &'a ClusterStore,
    to_unix_s: u64,
    /// The users' new epoch. It is the time, because the old epoch plus one may have been in use.
    epoch: u64,
}

impl Planner<'_> {
    async fn prepare_change(
        &self,
        history: &History,
        action: Action,
    ) -> Result<(Change, Option<Damaged>), Error> {
        let key = &history.key;
        let bucket = &self.web.bucket;
        let mut change =
            Change::new(bucket, history, self.to_unix_s, action, Some(Request::Delete));
        if action == Action::Delete || is_discarded_by_restore(key) {
            return Ok((change, None));
        }

        let tombstone = self.web.encode(key, &User::tombstone())?;
        let etag = history.current().and_then(|version| version.etag.clone());
        let put = |body| Some(Request::Put { body, etag });
        let Some(version) = history.at(self.to_unix_s) else {
            return Ok((Change { request: put(tombstone), ..change }, None));
        };

        let json = self.read(version).await?;
        let reason = match self.renew(history, &json, &mut change).await {
            Err(StoreError::Malformed { reason, .. }) => reason,
            body => return Ok((Change { request: put(body?), ..change }, None)),
        };

        if key == SETTINGS {
            // The present file may be an intruder's, and without one the defaults would apply.
            return Err(already_damaged(version));
        }
        if parse_user(key).is_some_and(|name| name != SHARED) {
            change.action = Action::RemoveUser;
            change.request = put(tombstone);
        } else {
            change.action = Action::Delete;
        }
        // A planted key could otherwise forge lines of the report.
        let place = format!("{bucket}/{}", key.escape_debug());
        Ok((change, Some(Damaged { place, reason })))
    }

    /// Returns the old record with its credentials revoked, and notes what that undoes.
    async fn renew(
        &self,
        history: &History,
        json: &[u8],
        change: &mut Change,
    ) -> Result<Vec<u8>, StoreError> {
        let key = &history.key;
        let malformed = |error| self.web.malformed(key, error);
        if parse_user(key).is_some() {
            let mut user: User = serde_json::from_slice(json).map_err(malformed)?;
            change.undoes = self.find_undone_fields(history, &user).await?;
            user.begin_epoch(self.epoch);
            return self.web.encode(key, &user);
        }
        if key.starts_with(STREAMS) {
            let mut stream: Stream = serde_json::from_slice(json).map_err(malformed)?;
            // An owner without a record gets no new epoch, so the key gets one that nobody has.
            stream.grant = Grant { epoch: self.epoch - 1, token: None };
            return self.web.encode(key, &stream);
        }
        if key == SETTINGS {
            WebSettings::parse(json).map_err(|reason| self.web.malformed(key, reason))?;
        }
        if key.starts_with(IDENTITIES) {
            serde_json::from_slice::<Identity>(json).map_err(malformed)?;
        }
        serde_json::from_slice::<IgnoredAny>(json).map_err(malformed)?;
        Ok(json.to_vec())
    }

    /// Compares all later versions, because an intruder's write may hide a genuine one.
    async fn find_undone_fields(
        &self,
        history: &History,
        restored: &User,
    ) -> Result<Vec<&'static str>, StoreError> {
        let later_versions = history.since(self.to_unix_s);
        let mut undone = REPORTED_FIELDS.map(|(name, _)| name).to_vec();
        if later_versions.len() > MAX_COMPARED_VERSIONS {
            return Ok(undone);
        }

        let mut unchanged = REPORTED_FIELDS.to_vec();
        for version in later_versions.iter().filter(|version| !version.is_delete_marker()) {
            let json = match self.read(version).await {
                // An intruder can write a version that nobody can read, for example into Glacier.
                Err(StoreError::Denied { .. } | StoreError::Refused { .. }) => return Ok(undone),
                json => json?,
            };
            let Ok(later) = serde_json::from_slice(&json) else { return Ok(undone) };
            unchanged.retain(|(_, differs)| !differs(restored, &later));
        }
        undone.retain(|field| unchanged.iter().all(|(name, _)| name != field));
        Ok(undone)
    }

    /// An object that is too large for a record reads as empty, and so counts as damaged.
    async fn read(&self, version: &Version) -> Result<Bytes, StoreError> {
        if version.size_bytes > MAX_RECORD_BYTES {
            return Ok(Bytes::new());
        }
        self.web.objects.get_version(&self.web.bucket, version).await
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
            ("web/live-ingest.json", &[(11, "a")], None),
            ("web/live-ingest.json", &[(9, "a"), (11, "-")], None),
            ("web/shares/1", &[(9, "a")], Some(Revoke)),
            ("web/session-key", &[(9, "a"), (11, "b")], Some(Revoke)),
        ] {
            let action = choose_action(&build_history(key, events), 10);
            assert_eq!(action, expected, "{key} {events:?}");
        }
    }
}
