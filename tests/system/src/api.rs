//! Calls the web app's HTTP API, as a script of the first user would.

use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::Region;

/// `path` follows `/api/`.
pub fn post(region: &Region, path: &str, body: &Value) -> anyhow::Result<Value> {
    let token = region.json(&["user", "token", &region.record().first_user])?;
    let url = format!("{}/api/{path}", region.env("VP_WEB_URL")?.trim_end_matches('/'));

    let mut curl = Command::new("curl");
    curl.args(["--fail-with-body", "--noproxy", "*", "--data", &body.to_string(), &url]);
    curl.args(["--oauth2-bearer", token["token"].as_str().context("there is no token")?]);
    let output = curl.output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}
