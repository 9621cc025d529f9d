//! `user`: manages the users of the web page. Their records are in docs/contracts.md §5.

use argon2::Argon2;
use argon2::password_hash::PasswordHasher;
use argon2::password_hash::phc::PasswordHash;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vp_cloud::s3::ObjectStore;
use vp_config::clock::unix_ms;
use vp_jobs::keys::{SHARED, is_owner};

use crate::arguments::UserCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

const USERS: &str = "web/users/";
/// Tokens for scripts, by user and hash (web/service/tokens.ts).
const TOKENS: &str = "web/api-tokens/";
const JSON: &str = "application/json";
/// Lifetime of the sign-in token that `dev up` prints.
const TOKEN_MS: u64 = 24 * 3600 * 1000;

pub async fn user(context: &Context, screen: &Screen, command: UserCommand) -> Exit {
    let (store, bucket) = context.cluster_bucket().await?;
    match command {
        UserCommand::Add { name, quota_gb, keep_days, password_stdin } => {
            let given = if password_stdin { Some(password_from_stdin()?) } else { None };
            let password = given.clone().unwrap_or_else(random);
            let mut user = read(&store, &bucket, &name).await?.unwrap_or_else(|| json!({}));
            user["password"] = json!(hashed(&password)?);
            limit(&mut user, quota_gb, keep_days);
            store.put(&bucket, &key(&name)?, user.to_string().into(), JSON).await?;
            let generated = given.is_none().then_some(&password);
            let text = match generated {
                Some(password) => format!("user {name}, password {password}\n"),
                None => format!("user {name} has the new password\n"),
            };
            view::show(screen, &json!({"user": name, "password": generated}), &text)
        }
        UserCommand::Set { name, quota_gb, keep_days } => {
            let found = read(&store, &bucket, &name).await?;
            // `shared` is not a real user, so it has no record before its first limit is set.
            let nobody = (name == SHARED).then(|| json!({}));
            let mut user = found.or(nobody).ok_or_else(|| unknown(&name))?;
            limit(&mut user, quota_gb, keep_days);
            store.put(&bucket, &key(&name)?, user.to_string().into(), JSON).await?;
            let answer = json!({
                "user": name,
                "quota_bytes": user["quota_bytes"],
                "keep_days": user["keep_days"],
            });
            let text = format!("user {name} is changed; this takes effect within 30 s\n");
            view::show(screen, &answer, &text)
        }
        UserCommand::Token { name, purpose } => {
            read(&store, &bucket, &name).await?.ok_or_else(|| unknown(&name))?;
            let secret = random();
            let record = json!({"name": purpose, "created_unix_ms": unix_ms()});
            let key = format!("{TOKENS}{name}/{}", hex::encode(Sha256::digest(&secret)));
            store.put(&bucket, &key, record.to_string().into(), JSON).await?;
            let token = format!("{name}~{secret}");
            view::show(screen, &json!({"user": name, "token": token}), &format!("{token}\n"))
        }
        UserCommand::List => {
            let listed = store.list(&bucket, USERS).await?;
            let names: Vec<&str> = listed
                .iter()
                .filter_map(|one| one.key.strip_prefix(USERS)?.strip_suffix(".json"))
                .collect();
            view::show(screen, &names, &view::lines("", &names))
        }
        UserCommand::Remove { name } => {
            read(&store, &bucket, &name).await?.ok_or_else(|| unknown(&name))?;
            // Deletes the tokens before the user, so that a new user of this name cannot get them.
            for token in store.list(&bucket, &format!("{TOKENS}{name}/")).await? {
                store.delete(&bucket, &token.key).await?;
            }
            store.delete(&bucket, &key(&name)?).await?;
            let text =
                format!("user {name} is removed and signed out within 30 s; the videos stay\n");
            view::show(screen, &json!({"user": name}), &text)
        }
    }
}

/// Creates the user if it does not exist, and returns a token that signs in one visitor.
pub async fn invite(
    store: &ObjectStore,
    bucket: &str,
    name: &str,
    password: &str,
) -> Result<String, Failure> {
    let user = json!({"password": hashed(password)?});
    store.write_once(bucket, &key(name)?, &user).await?;
    let token = random();
    let invitation = json!({"user": name, "expires_unix_ms": unix_ms() + TOKEN_MS});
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
    Ok(format!("{USERS}{name}.json"))
}

async fn read(store: &ObjectStore, bucket: &str, name: &str) -> Result<Option<Value>, Failure> {
    Ok(store.read(bucket, &key(name)?).await?)
}

fn unknown(name: &str) -> Failure {
    Failure::missing("user", name, "vpctl user list")
}

fn hashed(password: &str) -> Result<String, Failure> {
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
    use super::*;

    #[test]
    fn a_user_name_cannot_be_a_path() {
        assert_eq!(key("ada.l").expect("a name"), "web/users/ada.l.json");
        for wrong in ["", "..", "a/b", "ä"] {
            assert_eq!(key(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }

    /// The format that the page's service reads (web/service/accounts.ts).
    #[test]
    fn a_password_is_stored_as_an_argon2id_hash_in_phc_format() {
        let text = hashed("correct horse").expect("a hash");
        assert!(text.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{text}");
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
