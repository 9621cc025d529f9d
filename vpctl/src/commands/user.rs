//! `user` manages the web app's users. docs/reference/storage.md describes their records.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use icu_normalizer::ComposingNormalizerBorrowed;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vp_aws::s3::ObjectStore;
use vp_common::clock::unix_ms;
use vp_jobs::keys::{self, SHARED, is_owner};
use vp_jobs::live::Grant;

use crate::arguments::UserCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub const USERS: &str = "web/users/";
/// These records map the hash of an OpenID identity to its user (web/service/accounts.ts).
const IDENTITIES: &str = "web/identities/";
const JSON: &str = "application/json";
const DAY_MS: u64 = 24 * 3600 * 1000;
/// The sign-in token that `dev up` prints is valid for this long.
const INVITATION_LIFETIME_MS: u64 = DAY_MS;

pub async fn run(context: &Context, screen: &Screen, command: UserCommand) -> Exit {
    let (store, bucket) = context.cluster_bucket().await?;
    let users = Users { store, bucket };
    match command {
        UserCommand::Add { name, quota_gb, keep_days, admin, password_stdin } => {
            // A new password without `--admin` does not demote an administrator.
            let settings = Settings { quota_gb, keep_days, admin: admin.then_some(true) };
            let password = if password_stdin { read_password()? } else { generate_secret() };
            users.add(&name, &password, settings).await?;

            if password_stdin {
                let text = format!("user {name} has the new password\n");
                return view::show(screen, &json!({"user": name, "password": null}), &text);
            }
            let text = format!("user {name}, password {password}\n");
            view::show(screen, &json!({"user": name, "password": password}), &text)
        }
        UserCommand::Set { name, quota_gb, keep_days, admin, openid } => {
            let settings = Settings { quota_gb, keep_days, admin };
            let user = users.set(&name, settings, openid.as_deref()).await?;

            let output = json!({
                "user": name,
                "quota_bytes": user["quota_bytes"],
                "keep_days": user["keep_days"],
                "admin": user["admin"] == true,
            });
            let text = format!("user {name} is changed; this takes effect within 30 s\n");
            view::show(screen, &output, &text)
        }
        UserCommand::Token { name, purpose, days } => {
            let expires_unix_ms = unix_ms() + days * DAY_MS;
            let token = users.create_token(&name, &purpose, expires_unix_ms).await?;

            let output = json!({"user": name, "token": token, "expires_unix_ms": expires_unix_ms});
            view::show(screen, &output, &format!("{token}\n"))
        }
        UserCommand::List => list(&users, screen).await,
        UserCommand::Remove { name, delete_videos } => {
            users.remove(&name, delete_videos).await?;
            let videos = if delete_videos {
                "the web app deletes each video within about 10 minutes after its job has ended"
            } else {
                "the videos stay, `--delete-videos` deletes them"
            };
            let text = format!("user {name} is removed and signed out within a minute; {videos}\n");
            view::show(screen, &json!({"user": name}), &text)
        }
        UserCommand::Restore { name } => {
            users.restore(&name).await?;
            view::show(screen, &json!({"user": name}), &format!("user {name} can sign in again\n"))
        }
    }
}

async fn list(users: &Users, screen: &Screen) -> Exit {
    let mut output = Vec::new();
    let mut text = String::new();
    for object in users.store.list(&users.bucket, USERS).await? {
        let name = object.key.strip_prefix(USERS).and_then(|file| file.strip_suffix(".json"));
        let Some(name) = name else { continue };
        let user = users.read(name).await?;
        let is_admin = user["admin"] == true;
        let is_removed = user.get("removed").is_some();
        output.push(json!({"user": name, "admin": is_admin, "removed": is_removed}));

        let admin_note = if is_admin { "  (administrator)" } else { "" };
        let removed_note = if is_removed { "  (removed)" } else { "" };
        text.extend([name, admin_note, removed_note, "\n"]);
    }
    view::show(screen, &output, &text)
}

/// The records of all users, in the cluster bucket.
pub struct Users {
    pub store: ObjectStore,
    pub bucket: String,
}

impl Users {
    async fn read(&self, name: &str) -> Result<Value, Failure> {
        self.store
            .read(&self.bucket, &to_record_key(name)?)
            .await?
            .ok_or_else(|| unknown_user(name))
    }

    /// Updates a record with a conditional write and retries, because the web app changes it too.
    async fn change(
        &self,
        name: &str,
        change: impl Fn(Option<Value>) -> Result<Value, Failure>,
    ) -> Result<Value, Failure> {
        let key = to_record_key(name)?;
        loop {
            let (text, etag) = self.store.find(&self.bucket, &key).await?.unzip();
            let existing = text.map(|text| serde_json::from_slice(&text).map(Value::Object));
            let existing = existing.transpose().map_err(|error| Failure::malformed(&key, error))?;

            let user = change(existing)?;
            let body = user.to_string().into();
            if self.store.put_if(&self.bucket, &key, etag.as_deref(), body).await? {
                return Ok(user);
            }
        }
    }

    /// Creates a user, or gives an existing one a new password and revokes all credentials.
    async fn add(&self, name: &str, password: &str, settings: Settings) -> Result<(), Failure> {
        let hash = hash_password(password)?;
        let add = |existing: Option<Value>| {
            let mut user = require_not_removed(name, existing.unwrap_or_else(|| json!({})))?;
            let could_sign_in = user.get("password").is_some() || user.get("oidc").is_some();
            if could_sign_in {
                revoke_credentials(&mut user);
            }
            user["password"] = json!(hash);
            settings.apply(&mut user);
            Ok(user)
        };
        self.change(name, add).await?;
        self.delete_tokens(name).await
    }

    /// Creates or revives a user whose password nobody knows, and returns a token for one day.
    pub async fn add_temporary(&self, name: &str) -> Result<String, Failure> {
        let user = json!({"password": hash_password(&generate_secret())?});
        self.store.write_once(&self.bucket, &to_record_key(name)?, &user).await?;
        self.restore(name).await?;
        self.create_token(name, "temporary", unix_ms() + DAY_MS).await
    }

    async fn restore(&self, name: &str) -> Result<Value, Failure> {
        let restore = |existing: Option<Value>| {
            let mut user = existing.ok_or_else(|| unknown_user(name))?;
            if let Some(fields) = user.as_object_mut() {
                fields.remove("removed");
            }
            Ok(user)
        };
        self.change(name, restore).await
    }

    async fn set(
        &self,
        name: &str,
        settings: Settings,
        identity: Option<&str>,
    ) -> Result<Value, Failure> {
        let set = |existing: Option<Value>| {
            // `shared` is not a real user, so it has no record before its first limit is set.
            let blank = (name == SHARED).then(|| json!({}));
            let mut user = existing.or(blank).ok_or_else(|| unknown_user(name))?;
            settings.apply(&mut user);
            if let Some(identity) = identity {
                if user.get("oidc").is_some_and(|old| old != identity) {
                    revoke_credentials(&mut user);
                }
                user["oidc"] = json!(identity);
            }
            Ok(user)
        };
        let user = self.change(name, set).await?;
        if let Some(identity) = identity {
            let key = format!("{IDENTITIES}{}.json", hex::encode(Sha256::digest(identity)));
            let record = json!({"user": name}).to_string();
            self.store.put(&self.bucket, &key, record.into(), JSON).await?;
        }
        Ok(user)
    }

    async fn create_token(
        &self,
        name: &str,
        purpose: &str,
        expires_unix_ms: u64,
    ) -> Result<String, Failure> {
        let user = require_not_removed(name, self.read(name).await?)?;
        let secret = generate_secret();
        let record = json!({
            "name": purpose,
            "epoch": Grant::from_user(&user).epoch,
            "created_unix_ms": unix_ms(),
            "expires_unix_ms": expires_unix_ms,
        });
        let key = keys::api_token(name, &hex::encode(Sha256::digest(&secret)));
        self.store.put(&self.bucket, &key, record.to_string().into(), JSON).await?;
        Ok(format!("{name}~{secret}"))
    }

    /// Marks a user as removed. The record stays, because the next person with this name would
    /// otherwise get the videos.
    pub async fn remove(&self, name: &str, delete_videos: bool) -> Result<(), Failure> {
        let remove = |existing: Option<Value>| {
            let mut user = existing.ok_or_else(|| unknown_user(name))?;
            let delete_videos = delete_videos || user["removed"]["delete_videos"] == true;
            user["removed"] = json!({"delete_videos": delete_videos});
            // Revoking keeps the old credentials invalid even after `restore`.
            revoke_credentials(&mut user);
            Ok(user)
        };
        self.change(name, remove).await?;
        self.store.delete_all(&self.bucket, &keys::stream(name, "")).await?;
        self.delete_tokens(name).await
    }

    /// Revoked tokens would otherwise stay in the user's list.
    async fn delete_tokens(&self, name: &str) -> Result<(), Failure> {
        Ok(self.store.delete_all(&self.bucket, &keys::api_token(name, "")).await?)
    }
}

/// Ends all sessions, tokens, stream keys and share links, also those that are being made now.
fn revoke_credentials(user: &mut Value) {
    user["epoch"] = json!(Grant::from_user(user).epoch + 1);
}

/// Returns the record, or fails if it is that of a removed user.
pub fn require_not_removed(name: &str, user: Value) -> Result<Value, Failure> {
    if user.get("removed").is_none() {
        return Ok(user);
    }
    Err(Failure::with_advice(
        format!("user {name} was removed, and the name stays reserved"),
        format!("choose another name; for the same person, run `vpctl user restore {name}`"),
    ))
}

/// Creates a cluster's first user, who is an administrator, unless that user exists.
pub async fn create_first_user(
    store: &ObjectStore,
    bucket: &str,
    name: &str,
    password: &str,
) -> Result<(), Failure> {
    let user = json!({"password": hash_password(password)?, "admin": true});
    store.write_once(bucket, &to_record_key(name)?, &user).await?;
    Ok(())
}

/// Creates the first user if it does not exist, and returns a token that signs in one visitor.
pub async fn invite(
    store: &ObjectStore,
    bucket: &str,
    name: &str,
    password: &str,
) -> Result<String, Failure> {
    create_first_user(store, bucket, name, password).await?;

    let token = generate_secret();
    let user: Value = store.read(bucket, &to_record_key(name)?).await?.unwrap_or_default();
    let epoch = Grant::from_user(&user).epoch;
    let expires_unix_ms = unix_ms() + INVITATION_LIFETIME_MS;
    let invitation = json!({"user": name, "epoch": epoch, "expires_unix_ms": expires_unix_ms});

    // Only the hash is stored, so reading the bucket does not reveal the token.
    let key = format!("web/tokens/{}.json", hex::encode(Sha256::digest(&token)));
    store.put(bucket, &key, invitation.to_string().into(), JSON).await?;
    Ok(token)
}

fn to_record_key(name: &str) -> Result<String, Failure> {
    if !is_owner(name) {
        return Err(Failure::Usage(format!(
            "user {name:?}: letters, digits, - and _ are allowed, and dots inside; 64 at most"
        )));
    }
    Ok(keys::user(name))
}

fn unknown_user(name: &str) -> Failure {
    Failure::missing("user", name, "vpctl user list")
}

/// Normalises the password as the web app does (web/service/passwords.ts).
fn hash_password(password: &str) -> Result<String, Failure> {
    let password = ComposingNormalizerBorrowed::new_nfkc().normalize(password);
    let hash: Result<PasswordHash, _> = Argon2::default().hash_password(password.as_bytes());
    hash.map(|hash| hash.to_string())
        .map_err(|error| Failure::Usage(format!("this password cannot be hashed: {error}")))
}

/// Whether a user's record has the hash of this password.
pub fn has_password(user: &Value, password: &str) -> bool {
    let password = ComposingNormalizerBorrowed::new_nfkc().normalize(password);
    let hash = PasswordHash::new(user["password"].as_str().unwrap_or_default());
    hash.is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

/// Changes to a user's record. `None` keeps a setting, and 0 removes a limit.
#[derive(Clone, Copy, Default)]
struct Settings {
    quota_gb: Option<u64>,
    keep_days: Option<u64>,
    admin: Option<bool>,
}

impl Settings {
    fn apply(self, user: &mut Value) {
        let to_limit = |value: u64| if value == 0 { Value::Null } else { json!(value) };
        if let Some(gigabytes) = self.quota_gb {
            user["quota_bytes"] = to_limit(gigabytes.saturating_mul(1_000_000_000));
        }
        if let Some(days) = self.keep_days {
            user["keep_days"] = to_limit(days);
        }
        if let Some(admin) = self.admin {
            user["admin"] = json!(admin);
        }
    }
}

fn read_password() -> Result<String, Failure> {
    let text = std::io::read_to_string(std::io::stdin())
        .map_err(Failure::file("standard input".as_ref()))?;
    let password = text.trim_end_matches(['\r', '\n']).to_owned();
    if password.chars().count() < 8 {
        return Err(Failure::Usage("a password has at least 8 characters".to_owned()));
    }
    Ok(password)
}

fn generate_secret() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_name_cannot_be_a_path() {
        assert_eq!(to_record_key("ada.l").expect("a name"), "web/users/ada.l.json");
        for wrong in ["", "..", "a/b", "ä"] {
            assert_eq!(to_record_key(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }

    /// The web app reads this format (web/service/passwords.ts), and its test has the same
    /// password.
    #[test]
    fn a_password_is_normalised_and_stored_as_an_argon2id_hash_in_phc_format() {
        let text = hash_password("12 m² cafe\u{301}").expect("a hash");
        assert!(text.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{text}");
        let hash = PasswordHash::new(&text).expect("a PHC string");
        Argon2::default().verify_password("12 m2 café".as_bytes(), &hash).expect("NFKC");
    }

    #[test]
    fn a_user_has_only_the_password_whose_hash_is_stored() {
        let user = json!({"password": hash_password("from the old key").expect("a hash")});
        assert!(has_password(&user, "from the old key"));
        assert!(!has_password(&user, "from the new key"));
        assert!(!has_password(&json!({"removed": true}), ""));
    }

    #[test]
    fn zero_removes_a_limit_and_other_limits_stay() {
        let mut user = json!({"password": "x", "quota_bytes": 5, "keep_days": 7});
        Settings { quota_gb: Some(2), ..Settings::default() }.apply(&mut user);
        assert_eq!(
            user,
            json!({"password": "x", "quota_bytes": 2_000_000_000_u64, "keep_days": 7})
        );
        Settings { keep_days: Some(0), ..Settings::default() }.apply(&mut user);
        assert_eq!(user["keep_days"], Value::Null);
    }
}
