//! `user`: manages the users of the web page. Their records are in docs/reference/storage.md.

use argon2::Argon2;
use argon2::password_hash::PasswordHasher;
use argon2::password_hash::phc::PasswordHash;
use icu_normalizer::ComposingNormalizerBorrowed;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vp_cloud::s3::ObjectStore;
use vp_config::clock::unix_ms;
use vp_jobs::keys::{self, SHARED, is_owner};
use vp_jobs::live::Grant;

use crate::arguments::UserCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const USERS: &str = "web/users/";
/// The user of each person at the OpenID provider, by hash (web/service/accounts.ts).
const IDENTITIES: &str = "web/identities/";
const JSON: &str = "application/json";
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Lifetime of the sign-in token that `dev up` prints.
const TOKEN_MS: u64 = DAY_MS;

pub async fn user(context: &Context, screen: &Screen, command: UserCommand) -> Exit {
    let (store, bucket) = context.cluster_bucket().await?;
    let users = Users { store, bucket };
    match command {
        UserCommand::Add { name, quota_gb, keep_days, password_stdin } => {
            let given = if password_stdin { Some(password_from_stdin()?) } else { None };
            let password = given.clone().unwrap_or_else(random);
            let hash = hashed(&password)?;
            let add = |found: Option<Value>| {
                let mut user = not_removed(&name, found.unwrap_or_else(|| json!({})))?;
                if user.get("password").or(user.get("oidc")).is_some() {
                    revoke_credentials(&mut user);
                }
                user["password"] = json!(hash);
                limit(&mut user, quota_gb, keep_days);
                Ok(user)
            };
            users.change(&name, add).await?;
            users.delete_tokens(&name).await?;
            let generated = given.is_none().then_some(&password);
            let text = match generated {
                Some(password) => format!("user {name}, password {password}\n"),
                None => format!("user {name} has the new password\n"),
            };
            view::show(screen, &json!({"user": name, "password": generated}), &text)
        }
        UserCommand::Set { name, quota_gb, keep_days, openid } => {
            let user = users.set(&name, quota_gb, keep_days, openid.as_deref()).await?;
            let answer = json!({
                "user": name,
                "quota_bytes": user["quota_bytes"],
                "keep_days": user["keep_days"],
            });
            let text = format!("user {name} is changed; this takes effect within 30 s\n");
            view::show(screen, &answer, &text)
        }
        UserCommand::Token { name, purpose, days } => {
            let expires = unix_ms() + days * DAY_MS;
            let token = users.token(&name, &purpose, expires).await?;
            let answer = json!({"user": name, "token": token, "expires_unix_ms": expires});
            view::show(screen, &answer, &format!("{token}\n"))
        }
        UserCommand::List => list(&users, screen).await,
        UserCommand::Remove { name, delete_videos } => {
            users.remove(&name, delete_videos).await?;
            let videos = if delete_videos {
                "the page deletes each video within about 10 minutes after its job has ended"
            } else {
                "the videos stay, `--delete-videos` deletes them"
            };
            let text = format!("user {name} is removed and signed out within a minute; {videos}\n");
            view::show(screen, &json!({"user": name}), &text)
        }
        UserCommand::Restore { name } => {
            let restore = |found: Option<Value>| {
                let mut user = found.ok_or_else(|| unknown(&name))?;
                if let Some(fields) = user.as_object_mut() {
                    fields.remove("removed");
                }
                Ok(user)
            };
            users.change(&name, restore).await?;
            view::show(screen, &json!({"user": name}), &format!("user {name} can sign in again\n"))
        }
    }
}

async fn list(users: &Users, screen: &Screen) -> Exit {
    let mut answer = Vec::new();
    let mut text = String::new();
    for one in users.store.list(&users.bucket, USERS).await? {
        let name = one.key.strip_prefix(USERS).and_then(|file| file.strip_suffix(".json"));
        let Some(name) = name else { continue };
        let removed = users.read(name).await?.get("removed").is_some();
        answer.push(json!({"user": name, "removed": removed}));
        text.extend([name, if removed { "  (removed)\n" } else { "\n" }]);
    }
    view::show(screen, &answer, &text)
}

struct Users {
    store: ObjectStore,
    bucket: String,
}

impl Users {
    async fn read(&self, name: &str) -> Result<Value, Failure> {
        self.store.read(&self.bucket, &key(name)?).await?.ok_or_else(|| unknown(name))
    }

    /// The page changes the record too. So this writes only over the version that it has read.
    async fn change(
        &self,
        name: &str,
        change: impl Fn(Option<Value>) -> Result<Value, Failure>,
    ) -> Result<Value, Failure> {
        let key = key(name)?;
        loop {
            let (text, etag) = self.store.find(&self.bucket, &key).await?.unzip();
            let found = text.map(|text| serde_json::from_slice(&text).map(Value::Object));
            let found = found.transpose().map_err(|error| Failure::malformed(&key, error))?;
            let user = change(found)?;
            let body = user.to_string().into();
            if self.store.put_if(&self.bucket, &key, etag.as_deref(), body).await? {
                return Ok(user);
            }
        }
    }

    async fn set(
        &self,
        name: &str,
        quota_gb: Option<u64>,
        keep_days: Option<u64>,
        identity: Option<&str>,
    ) -> Result<Value, Failure> {
        let set = |found: Option<Value>| {
            // `shared` is not a real user, so it has no record before its first limit is set.
            let nobody = (name == SHARED).then(|| json!({}));
            let mut user = found.or(nobody).ok_or_else(|| unknown(name))?;
            limit(&mut user, quota_gb, keep_days);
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

    async fn token(&self, name: &str, purpose: &str, expires: u64) -> Result<String, Failure> {
        let user = not_removed(name, self.read(name).await?)?;
        let secret = random();
        let record = json!({
            "name": purpose,
            "epoch": Grant::from_user(&user).epoch,
            "created_unix_ms": unix_ms(),
            "expires_unix_ms": expires,
        });
        let key = keys::api_token(name, &hex::encode(Sha256::digest(&secret)));
        self.store.put(&self.bucket, &key, record.to_string().into(), JSON).await?;
        Ok(format!("{name}~{secret}"))
    }

    /// Keeps the record. Otherwise the next person with this name would get the videos.
    async fn remove(&self, name: &str, delete_videos: bool) -> Result<(), Failure> {
        let remove = |found: Option<Value>| {
            let mut user = found.ok_or_else(|| unknown(name))?;
            let delete_videos = delete_videos || user["removed"]["delete_videos"] == true;
            user["removed"] = json!({"delete_videos": delete_videos});
            // They stay invalid after `restore`.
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
pub fn not_removed(name: &str, user: Value) -> Result<Value, Failure> {
    if user.get("removed").is_none() {
        return Ok(user);
    }
    Err(Failure::not_now(
        format!("user {name} was removed, and the name stays reserved"),
        format!("choose another name; for the same person, run `vpctl user restore {name}`"),
    ))
}

pub async fn create_if_absent(
    store: &ObjectStore,
    bucket: &str,
    name: &str,
    password: &str,
) -> Result<(), Failure> {
    store.write_once(bucket, &key(name)?, &json!({"password": hashed(password)?})).await?;
    Ok(())
}

/// Creates the user if it does not exist, and returns a token that signs in one visitor.
pub async fn invite(
    store: &ObjectStore,
    bucket: &str,
    name: &str,
    password: &str,
) -> Result<String, Failure> {
    create_if_absent(store, bucket, name, password).await?;
    let token = random();
    let user: Value = store.read(bucket, &key(name)?).await?.unwrap_or_default();
    let epoch = Grant::from_user(&user).epoch;
    let invitation = json!({"user": name, "epoch": epoch, "expires_unix_ms": unix_ms() + TOKEN_MS});
    // Only the hash is stored: reading the bucket does not reveal the token.
    let key = format!("web/tokens/{}.json", hex::encode(Sha256::digest(&token)));
    store.put(bucket, &key, invitation.to_string().into(), JSON).await?;
    Ok(token)
}

fn key(name: &str) -> Result<String, Failure> {
    if !is_owner(name) {
        return Err(Failure::Usage(format!(
            "user {name:?}: letters, digits, - and _ are allowed, and dots inside; 64 at most"
        )));
    }
    Ok(keys::user(name))
}

fn unknown(name: &str) -> Failure {
    Failure::missing("user", name, "vpctl user list")
}

/// Normalises the password as the page does (web/service/passwords.ts).
fn hashed(password: &str) -> Result<String, Failure> {
    let password = ComposingNormalizerBorrowed::new_nfkc().normalize(password);
    let hashed: Result<PasswordHash, _> = Argon2::default().hash_password(password.as_bytes());
    hashed
        .map(|hash| hash.to_string())
        .map_err(|error| Failure::Usage(format!("this password cannot be hashed: {error}")))
}

/// Changes the limits that are given. 0 removes a limit.
fn limit(user: &mut Value, quota_gb: Option<u64>, keep_days: Option<u64>) {
    let limit = |value: u64| if value == 0 { Value::Null } else { json!(value) };
    if let Some(gigabytes) = quota_gb {
        user["quota_bytes"] = limit(gigabytes.saturating_mul(1_000_000_000));
    }
    if let Some(days) = keep_days {
        user["keep_days"] = limit(days);
    }
}

fn password_from_stdin() -> Result<String, Failure> {
    let text = std::io::read_to_string(std::io::stdin())
        .map_err(Failure::file("standard input".as_ref()))?;
    let password = text.trim_end_matches(['\r', '\n']).to_owned();
    if password.chars().count() < 8 {
        return Err(Failure::Usage("a password has at least 8 characters".to_owned()));
    }
    Ok(password)
}

fn random() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

#[cfg(test)]
mod tests {
    use argon2::password_hash::PasswordVerifier;

    use super::*;

    #[test]
    fn a_user_name_cannot_be_a_path() {
        assert_eq!(key("ada.l").expect("a name"), "web/users/ada.l.json");
        for wrong in ["", "..", "a/b", "ä"] {
            assert_eq!(key(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }

    /// The format that the page's service reads (web/service/passwords.ts). Its test has the same
    /// password.
    #[test]
    fn a_password_is_normalised_and_stored_as_an_argon2id_hash_in_phc_format() {
        let text = hashed("12 m² cafe\u{301}").expect("a hash");
        assert!(text.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{text}");
        let hash = PasswordHash::new(&text).expect("a PHC string");
        Argon2::default().verify_password("12 m2 café".as_bytes(), &hash).expect("NFKC");
    }

    #[test]
    fn zero_removes_a_limit_and_other_limits_stay() {
        let mut user = json!({"password": "x", "quota_bytes": 5, "keep_days": 7});
        limit(&mut user, Some(2), None);
        assert_eq!(
            user,
            json!({"password": "x", "quota_bytes": 2_000_000_000_u64, "keep_days": 7})
        );
        limit(&mut user, None, Some(0));
        assert_eq!(user["keep_days"], Value::Null);
    }
}
