//! Calls the web app's HTTP API, as a script of the first user would.

use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::Region;

/// `path` follows `/api/`.
pub fn post(region: &Region, path: &str, body: &Value) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&call(region, path, &["--data", &body.to_string()])?)?)
}

/// `path` follows `/api/`.
pub fn get(region: &Region, path: &str) -> anyhow::Result<String> {
    call(region, path, &[])
}

fn call(region: &Region, path: &str, curl_options: &[&str]) -> anyhow::Result<String> {
    let token = region.json(&["user", "token", &region.record().first_user])?;
    let url = format!("{}/api/{path}", region.env("VP_WEB_URL")?.trim_end_matches('/'));

    let mut curl = Command::new("curl");
    curl.args(["--fail-with-body", "--noproxy", "*", &url]).args(curl_options);
    curl.args(["--oauth2-bearer", token["token"].as_str().context("there is no token")?]);
    let output = curl.output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
