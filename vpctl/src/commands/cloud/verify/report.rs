//! The report of a verification. Every text in it is masked, so that it can be published.

use std::net::Ipv4Addr;
use std::sync::LazyLock;
use std::time::Duration;

use regex::{Captures, Regex};
use serde::Serialize;
use serde_json::{Value, json};
use vp_common::clock::unix_ms;
use vp_deploy::cluster::Cluster;
use vp_deploy::rollout::Cloud;
use vp_proto::status::{ClusterStatus, Event, PlanReport};

use crate::arguments::Check;
use crate::failure::Failure;
use crate::terminal::{Screen, Style};
use crate::view::render_lines;
use crate::view::units::{format_duration, to_millis};

const FILE: &str = "verify-report.json";
const MASK: &str = "[masked]";

/// These patterns find what vpctl cannot know by its value, in messages from AWS and from roles.
static SENSITIVE: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        // A URL with a query may be presigned, or have a stream key.
        r"\w+://\S+\?\S+",
        // The ARN of an identity often names a person.
        r"arn:aws:(iam|sts):\S+",
        r"A[KS]IA[A-Z0-9]{16}",
        // vp's passwords and tokens are hex, and longer than the ids of jobs and instances.
        r"[0-9a-f]{24,}",
        r"[A-Za-z0-9+/]{40,}",
        r"[\w.-]+\.(elb|compute)[\w.-]*\.amazonaws\.com",
        r"\d+\.\d+\.\d+\.\d+",
    ];
    Regex::new(&patterns.join("|")).expect("the patterns are valid")
});

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
    Interrupted,
}

#[derive(Serialize)]
struct CheckRecord {
    name: String,
    outcome: Outcome,
    took_ms: u64,
    detail: String,
}

/// The output of `vpctl cloud verify`.
#[derive(Default, Serialize)]
pub struct Report {
    version: &'static str,
    region: String,
    /// Whether the cluster runs in a local region, so that the report says nothing about AWS.
    is_emulated: bool,
    started_unix_ms: u64,
    /// Whether the run has checked something, and has come to its end without a failure.
    pub passed: bool,
    checks: Vec<CheckRecord>,
    /// The commands that undo what the run has left changed.
    pub not_undone: Vec<String>,
    status: Option<ClusterStatus>,
    plan: Option<PlanReport>,
    events: Vec<Event>,
}

impl Report {
    pub fn new(cloud: &Cloud) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION"),
            region: cloud.config.region.clone(),
            is_emulated: cloud.session.s3_endpoint_url().is_some(),
            started_unix_ms: unix_ms(),
            ..Self::default()
        }
    }

    /// Records and prints the result of a check.
    pub fn add(
        &mut self,
        screen: &Screen,
        check: Check,
        outcome: Outcome,
        detail: String,
        duration: Duration,
    ) {
        let label = match outcome {
            Outcome::Passed => screen.paint_stderr(Style::Good, "passed "),
            Outcome::Failed => screen.paint_stderr(Style::Bad, "FAILED "),
            Outcome::Skipped => screen.paint_stderr(Style::Dim, "skipped"),
            Outcome::Interrupted => screen.paint_stderr(Style::Warn, "stopped"),
        };
        let name = check.to_string();
        let took_ms = to_millis(duration);
        screen.note(&format!("  {name:<12} {label} {:>10}  {detail}", format_duration(took_ms)));
        self.checks.push(CheckRecord { name, outcome, took_ms, detail });
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.checks.iter().filter(|check| check.outcome == outcome).count()
    }

    pub fn has_failure(&self) -> bool {
        self.count(Outcome::Failed) > 0 || !self.not_undone.is_empty()
    }

    /// Adds the verdict and, as far as the cluster responds, its state and its recent events.
    pub async fn finish(&mut self, cluster: &Cluster) {
        self.passed = self.count(Outcome::Passed) > 0
            && !self.has_failure()
            && self.count(Outcome::Interrupted) == 0;
        self.status = cluster.status().await.ok();
        self.plan = cluster.plan().await.ok();

        let Ok(mut events) = cluster.events(0, false).await else { return };
        while let Ok(Some(event)) = events.message().await {
            self.events.push(event);
        }
    }

    /// Writes the masked report into the operator's directory, and returns it.
    pub fn save(&self, cloud: &Cloud) -> Result<Value, Failure> {
        let keys = &cloud.keys;
        let mut secrets = vec![keys.access_key.as_str(), &keys.secret_key];
        secrets.extend(keys.token.as_deref());
        secrets.push(&cloud.deployment.names.account);
        let mut report = json!(self);
        mask_json(&mut report, &secrets);

        let path = cloud.directory.join(FILE);
        std::fs::write(&path, format!("{report:#}\n")).map_err(Failure::file(&path))?;
        Ok(report)
    }

    pub fn render_summary(&self, cloud: &Cloud) -> String {
        let mut text = format!(
            "\n{} passed, {} failed, {} skipped. The report is in {}.\n\
             It has no secrets or public addresses, so you can attach it to a bug report.\n",
            self.count(Outcome::Passed),
            self.count(Outcome::Failed),
            self.count(Outcome::Skipped),
            cloud.directory.join(FILE).display()
        );
        if !self.passed {
            text += "`vpctl cloud status` shows the cluster's health, and `--only CHECK` repeats \
                     a check.\n";
        }
        if !self.not_undone.is_empty() {
            text += "Some changes could not be undone. Run this in `vpctl cloud shell`:\n";
            text += &render_lines("  ", &self.not_undone);
        }
        text
    }
}

fn mask_json(value: &mut Value, secrets: &[&str]) {
    match value {
        Value::String(text) => *text = mask_text(text, secrets),
        Value::Array(items) => items.iter_mut().for_each(|item| mask_json(item, secrets)),
        Value::Object(fields) => fields.values_mut().for_each(|field| mask_json(field, secrets)),
        _ => {}
    }
}

fn mask_text(text: &str, secrets: &[&str]) -> String {
    let mut text = text.to_owned();
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, MASK);
    }

    // Private addresses stay, because they tell the nodes apart and lead nowhere.
    let is_private = |address: Ipv4Addr| address.is_private() || address.is_loopback();
    let replace = |captures: &Captures| {
        let matched = &captures[0];
        if matched.parse().is_ok_and(is_private) { matched.to_owned() } else { MASK.to_owned() }
    };
    SENSITIVE.replace_all(&text, replace).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_public_addresses_are_masked_at_any_depth() {
        for sensitive in [
            "known/secret",
            "123456789012",
            "https://b.s3.amazonaws.com/k?X-Amz-Credential=a%2Fb&X-Amz-Signature=1",
            "rtmp://host:1935/ada/1?key=2",
            "arn:aws:sts::123456789012:assumed-role/lab/ada@example.com",
            "ASIAIOSFODNN7EXAMPLE",
            "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
            "0123456789abcdef01234567",
            "vp-WebBa-1x-42.eu-west-1.elb.amazonaws.com",
            "vp-LiveB-1x-42.elb.eu-west-1.amazonaws.com",
            "ec2-203-0-113-7.compute-1.amazonaws.com",
            "203.0.113.7",
        ] {
            let mut report = json!({"checks": [{"detail": format!("at {sensitive} now")}]});
            mask_json(&mut report, &["known/secret", "123456789012"]);
            assert_eq!(report["checks"][0]["detail"], "at [masked] now", "{sensitive}");
        }
    }

    #[test]
    fn what_a_bug_report_needs_stays() {
        let text = "i-0123456789abcdef0 at 10.20.1.7:9092, job 0123456789abcdef0123, vp 0.1.0";
        assert_eq!(mask_text(text, &[""]), text);
    }
}
