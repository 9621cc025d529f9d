//! `user` manages the web app's users. docs/reference/storage.md describes their records.

use serde_json::json;
use vp_common::clock::unix_ms;
use vp_store::ClusterStore;
use vp_store::web::tokens::{DAY_MS, generate_secret};
use vp_store::web::users::UserChanges;

use crate::arguments::UserCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(context: &Context, screen: &Screen, command: UserCommand) -> Exit {
    let web = context.cluster_store().await?;
    match command {
        UserCommand::Add { name, quota_gb, keep_days, admin, password_stdin } => {
            // A new password without `--admin` does not demote an administrator.
            let changes = UserChanges { quota_gb, keep_days, admin: admin.then_some(true) };
            let password = if password_stdin { read_password()? } else { generate_secret() };
            web.add_user(&name, &password, &changes).await?;

            if password_stdin {
                let text = format!("user {name} has the new password\n");
                return view::show(screen, &json!({"user": name, "password": null}), &text);
            }
            let text = format!("user {name}, password {password}\n");
            view::show(screen, &json!({"user": name, "password": password}), &text)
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
        UserCommand::Remove { name, delete_videos } => {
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

fn read_password() -> Result<String, Failure> {
    let text = std::io::read_to_string(std::io::stdin())
        .map_err(Failure::file("standard input".as_ref()))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
