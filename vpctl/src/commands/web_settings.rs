//! `web-settings` shows or replaces the web app's settings (web/service/shared-settings.ts).

use std::num::NonZeroU32;
use std::path::Path;

use serde::Deserialize;
use vp_common::keys::PAGE_SETTINGS;

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// These types only validate a file, so that its errors appear here and not in the web app's log.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    webhook: Option<Webhook>,
    oidc: Option<Oidc>,
    limits: Option<Limits>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only read to check the file")]
struct Limits {
    quota_gb: Option<u32>,
    open_uploads: Option<NonZeroU32>,
    open_jobs: Option<NonZeroU32>,
    streams: Option<u32>,
    broadcast_hours: Option<f64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only read to check the file")]
struct Webhook {
    url: String,
    secret: String,
    #[serde(default)]
    allow_private: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only read to check the file")]
struct Oidc {
    issuer: String,
    client_id: String,
    client_secret: String,
    name: Option<String>,
    user_claim: Option<String>,
    #[serde(default)]
    groups: Vec<String>,
    groups_claim: Option<String>,
    #[serde(default)]
    domains: Vec<String>,
    scope: Option<String>,
}

/// Prints the settings, or replaces them with those in `file`.
pub async fn run(context: &Context, screen: &Screen, file: Option<&Path>) -> Exit {
    let (store, bucket) = context.cluster_bucket().await?;
    let Some(file) = file else {
        let text =
            store.find(&bucket, PAGE_SETTINGS).await?.map_or("{}\n".into(), |(text, _)| text);
        screen.print_text(&String::from_utf8_lossy(&text));
        return Ok(0);
    };

    let text = std::fs::read_to_string(file).map_err(Failure::file(file))?;
    validate(&text).map_err(|problem| Failure::Usage(format!("{}: {problem}", file.display())))?;
    store.put(&bucket, PAGE_SETTINGS, text.into(), "application/json").await?;
    screen.print_text("the web app uses the new settings within 30 s\n");
    Ok(0)
}

fn validate(text: &str) -> Result<(), String> {
    let settings: Settings = serde_json::from_str(text).map_err(|error| error.to_string())?;

    let is_weak = |secret: &str| !secret.starts_with("whsec_") || secret.len() < 38;
    if settings.webhook.is_some_and(|webhook| is_weak(&webhook.secret)) {
        return Err("webhook.secret: create one with: echo whsec_$(openssl rand -base64 32)".into());
    }

    let hours = settings.limits.and_then(|limits| limits.broadcast_hours);
    if hours.is_some_and(|hours| hours <= 0.0 || hours > 48.0) {
        return Err("limits.broadcast_hours: above 0 and up to 48 is allowed".into());
    }

    if settings.oidc.is_some_and(|oidc| oidc.groups.is_empty() && oidc.domains.is_empty()) {
        return Err("oidc: nobody could sign in; name `groups` or mail `domains` that may".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_key_and_a_weak_secret_are_reported() {
        let settings = |secret: &str| {
            format!(r#"{{"webhook": {{"url": "https://example.org", "secret": "{secret}"}}}}"#)
        };
        assert_eq!(validate(&settings(&format!("whsec_{}", "A".repeat(32)))), Ok(()));
        assert!(validate(&settings("short")).expect_err("too short").contains("openssl rand"));
        assert!(
            validate(r#"{"webhok": {}}"#)
                .expect_err("misspelt")
                .contains("expected one of `webhook`, `oidc`, `limits`")
        );
    }

    #[test]
    fn openid_needs_a_group_or_a_domain() {
        let client = r#""issuer": "https://id.example", "client_id": "a", "client_secret": "b""#;
        let settings = |extra_keys: &str| format!(r#"{{"oidc": {{{client}{extra_keys}}}}}"#);
        assert!(validate(&settings("")).expect_err("admits nobody").contains("`groups`"));
        for extra_keys in [r#", "groups": ["video"]"#, r#", "domains": ["example.org"]"#] {
            assert_eq!(validate(&settings(extra_keys)), Ok(()));
        }
    }
}
