//! `user` manages the web app's users. docs/reference/storage.md describes their records.

use serde_json::json;
use vp_common::clock::unix_ms;
use vp_jobs::keys::{SHARED, is_owner};
use vp_store::ClusterStore;
use vp_store::web::tokens::{DAY_MS, generate_secret};
use vp_store::web::users::UserChanges;

use crate::arguments::UserCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, confirm_deletion};
use crate::view;

pub async fn run(context: &Context, screen: &Screen, command: UserCommand) -> Exit {
    let web = context.cluster_store().await?;
    match command {
        UserCommand::Add { name, quota_gb, keep_days, admin, password_stdin } => {
            let changes = UserChanges { quota_gb, keep_days, admin: Some(admin) };
            let password = choose_password(password_stdin)?;
            web.add_user(&name, &password, &changes).await?;
            show_password(screen, &name, (!password_stdin).then_some(&password))
        }
        UserCommand::Password { name, keep_links, password_stdin } => {
            let password = choose_password(password_stdin)?;
            web.set_password(&name, &password, keep_links).await?;

            screen.note(if keep_links {
                "this ends the user's sessions and tokens; share links and stream keys stay"
            } else {
                "this ends the user's sessions, tokens, share links and stream keys"
            });
            show_password(screen, &name, (!password_stdin).then_some(&password))
        }
        UserCommand::Set { name, quota_gb, keep_days, admin, openid } => {
            let changes = UserChanges { quota_gb, keep_days, admin };
            let user = web.change_user(&name, &changes, openid.as_deref()).await?;

            let output = json!({
                "user": name,
                "quota_bytes": user.quota_bytes,
                "keep_days": user.keep_days,
                "admin": user.admin,
            });
            let text = format!("user {name} is changed; this takes effect within 30 s\n");
            view::show(screen, &output, &text)
        }
        UserCommand::Token { name, purpose, days } => {
            let expires_unix_ms = unix_ms() + days * DAY_MS;
            let token = web.create_token(&name, &purpose, expires_unix_ms).await?;

            let output = json!({"user": name, "token": token, "expires_unix_ms": expires_unix_ms});
            view::show(screen, &output, &format!("{token}\n"))
        }
        UserCommand::List => list(&web, screen).await,
        UserCommand::Remove { name, delete_videos, yes } => {
            let losses =
                if delete_videos { "links, streams and videos" } else { "links and streams" };
            let question = format!("This removes {name}, with all tokens, {losses}.");
            confirm_deletion(screen, &question, yes).await?;

            web.remove_user(&name, delete_videos).await?;
            let videos = if delete_videos {
                "the web app deletes each video within about 10 minutes after its job has ended"
            } else {
                "the videos stay, `--delete-videos` deletes them"
            };
            let text = format!("user {name} is removed and signed out within a minute; {videos}\n");
            view::show(screen, &json!({"user": name}), &text)
        }
        UserCommand::Restore { name } => {
            web.restore_user(&name).await?;
            view::show(screen, &json!({"user": name}), &format!("user {name} can sign in again\n"))
        }
    }
}

async fn list(web: &ClusterStore, screen: &Screen) -> Exit {
    let users = web.list_users().await?;
    screen.report_damaged(&users.damaged);

    let mut output = Vec::new();
    let mut text = String::new();
    for (name, user) in &users.records {
        let is_removed = user.removed.is_some();
        output.push(json!({"user": name, "admin": user.admin, "removed": is_removed}));

        let admin_note = if user.admin { "  (administrator)" } else { "" };
        let removed_note = if is_removed { "  (removed)" } else { "" };
        text.extend([name.as_str(), admin_note, removed_note, "\n"]);
    }
    view::show(screen, &output, &text)
}

/// Only warns, because the owner of videos needs no account.
pub async fn warn_of_unknown_owner(web: &ClusterStore, screen: &Screen, owner: Option<&str>) {
    let Some(name) = owner.filter(|name| *name != SHARED && is_owner(name)) else { return };
    let problem = match web.read_user(name).await {
        Ok(None) => "does not exist",
        Ok(Some(user)) if user.removed.is_some() => "was removed",
        // An error is ignored, because uploaders may have no access to the cluster bucket.
        Ok(Some(_)) | Err(_) => return,
    };
    screen.note(&format!("warning: user {name} {problem}; `vpctl user list` lists the users"));
}

/// `generated` is `None` if the operator has chosen the password.
fn show_password(screen: &Screen, name: &str, generated: Option<&str>) -> Exit {
    let text = match generated {
        Some(password) => format!("user {name}, password {password}\n"),
        None => format!("user {name} has the new password\n"),
    };
    view::show(screen, &json!({"user": name, "password": generated}), &text)
}

fn choose_password(reads_stdin: bool) -> Result<String, Failure> {
    if !reads_stdin {
        return Ok(generate_secret());
    }
    let text = std::io::read_to_string(std::io::stdin())
        .map_err(Failure::file("standard input".as_ref()))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
