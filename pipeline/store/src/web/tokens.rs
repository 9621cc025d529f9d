//! What gives access besides a password: API tokens, invitations and share links. Of the first two
//! only hashes are stored, so reading the bucket does not reveal them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::hash;

use super::keys;
use super::users::{User, check_name, require_user};
use crate::Error;
use crate::store::ClusterStore;

pub const DAY_MS: u64 = 24 * 3600 * 1000;

/// A token for scripts, which present it as `USER~SECRET`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ApiToken {
    /// What the token is for.
    pub name: String,
    #[serde(default)]
    pub epoch: u64,
    pub created_unix_ms: u64,
    pub expires_unix_ms: u64,
}

/// A token that signs in one visitor.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Invitation {
    pub user: String,
    #[serde(default)]
    pub epoch: u64,
    pub expires_unix_ms: u64,
}

/// A share link. It is kept in the cluster's bucket, because workers can write to the results.
#[derive(Debug, JsonSchema)]
pub struct Share {
    pub owner: String,
    /// Anybody who has this part of the link can watch the video.
    pub secret: String,
    /// Without this, the link does not expire.
    pub expires_unix_ms: Option<u64>,
    /// Ties a job's link to one submission, because a video that is uploaded again can get the same
    /// id. The link of a stream has none.
    pub submitted_unix_ms: Option<u64>,
    /// Whether the link of a stream also plays its archive.
    #[serde(default)]
    pub includes_archive: bool,
    /// The link ends with any of these: the one that has made it, and those that have widened it.
    pub grants: Vec<Grant>,
}

/// The credentials with which a stream key or a share link was created. Revoking them also revokes
/// the key or the link.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// The user's epoch at that time. It rises with a new password, and when the user is removed.
    pub epoch: u64,
    /// The id of the token, if a script made the call. It must still exist, or be kept.
    pub token: Option<String>,
}

/// Returns the 32 hex digits of a UUID, of which the first 12 are fully random.
pub fn generate_secret() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

impl ClusterStore {
    /// Returns a new API token of this user.
    pub async fn create_token(
        &self,
        name: &str,
        purpose: &str,
        expires_unix_ms: u64,
    ) -> Result<String, Error> {
        check_name(name)?;
        let user = require_user(name, self.read_user(name).await?)?;
        let epoch = user.require_not_removed(name)?.epoch;

        let secret = generate_secret();
        let token = ApiToken {
            name: purpose.to_owned(),
            epoch,
            created_unix_ms: unix_ms(),
            expires_unix_ms,
        };
        self.write(&keys::api_token(name, &hash::digest(secret.as_bytes())), &token).await?;
        Ok(format!("{name}~{secret}"))
    }

    /// Creates or revives a user whose password nobody knows, and returns a token for one day.
    pub async fn add_temporary_user(&self, name: &str) -> Result<String, Error> {
        self.ensure_user(name, &generate_secret(), false).await?;
        self.restore_user(name).await?;
        self.create_token(name, "temporary", unix_ms() + DAY_MS).await
    }

    /// Returns a token that signs in one visitor as this user, within a day.
    pub async fn invite(&self, name: &str) -> Result<String, Error> {
        let epoch = require_user(name, self.read_user(name).await?)?.epoch;
        let invitation =
            Invitation { user: name.to_owned(), epoch, expires_unix_ms: unix_ms() + DAY_MS };

        let secret = generate_secret();
        self.write(&keys::invitation(&hash::digest(secret.as_bytes())), &invitation).await?;
        Ok(secret)
    }

    pub(super) async fn is_revoked(
        &self,
        name: &str,
        user: &User,
        grant: &Grant,
    ) -> Result<bool, StoreError> {
        if !user.honours_epoch(grant.epoch) {
            return Ok(true);
        }
        let Some(token) = &grant.token else { return Ok(false) };
        if user.kept_tokens.contains(token) {
            return Ok(false);
        }
        Ok(self.objects.find(&self.bucket, &keys::api_token(name, token)).await?.is_none())
    }
}
