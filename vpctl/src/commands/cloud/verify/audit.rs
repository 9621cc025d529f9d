//! Follows a refused request through the load balancer, the web app and its node to the audit log.

use reqwest::StatusCode;
use vp_common::clock::unix_ms;
use vp_log_shipper::audit::Entry;
use vp_pki::http::load_roots;

use super::verification::{CheckResult, Verification, fail};
use super::web::{Clients, to_failure};
use crate::commands::audit::{self, Row};
use crate::commands::log_archive::Query;
use crate::failure::Failure;

/// RFC 5737 reserves this address for documentation.
const FORGED_ADDRESS: &str = "203.0.113.7";
/// This allows for a difference between the clocks of this computer and the node.
const SEARCH_PERIOD_MS: u64 = 600_000;

pub async fn check_audit(run: &Verification<'_>) -> CheckResult {
    let job = &uuid::Uuid::new_v4().simple().to_string()[..20];
    let url = format!("{}/api/jobs/{job}", run.cloud.find_web_url().await?.trim_end_matches('/'));
    let client = Clients::new(&load_roots())?.balancer;
    let provoke_refusal = async || {
        let request = client.delete(&url).header("x-forwarded-for", FORGED_ADDRESS);
        match request.send().await.map_err(to_failure("calling the web app"))?.status() {
            StatusCode::UNAUTHORIZED => Ok(()),
            status => fail(format!("{status} instead of 401")),
        }
    };
    run.retry("deleting without a sign-in", run.grace_period(), provoke_refusal).await?;

    let search = async || find_entry(run, job).await;
    let entry = run.retry("reading the audit log", run.grace_period(), search).await?;
    if entry.proxy.is_none() {
        return fail("the entry has the load balancer's address; check VP_WEB_PROXIES");
    }
    if entry.address.as_deref() == Some(FORGED_ADDRESS) {
        return fail("the entry has the address that the client has forged");
    }
    Ok("a refused request was recorded with the client's address".to_owned())
}

async fn find_entry(run: &Verification<'_>, job: &str) -> Result<Entry, Failure> {
    let deployment = &run.cloud.deployment;
    let bucket = deployment.names.buckets().cluster;
    let query = Query::for_audit(unix_ms() - SEARCH_PERIOD_MS, None)?;

    let mut result = fail("the entry is not archived yet");
    let select = |Row { entry, .. }| {
        if entry.details.get("job").is_some_and(|id| id == job) {
            result = Ok(entry);
        }
    };
    audit::read(&deployment.store, &bucket, &query, &run.screen, select).await?;
    result
}
