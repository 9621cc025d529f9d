//! An operator who calls `vpctl` for coordinators in a simulated region.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_chaos::{
    coordinators::{BUCKET, Coordinators},
    region::Region,
    root::now_s,
};
use vp_pki::Rank;

use crate::region::binaries;

#[derive(Clone)]
pub struct Operator {
    pub certificate: PathBuf,
    /// Addresses of the coordinators that are asked, with commas.
    pub coordinators: String,
    s3: String,
}

impl Operator {
    /// An operator who asks the first three coordinators. The certificate is stored in `directory`.
    pub fn new(
        region: &Region,
        coordinators: &Coordinators,
        rank: Rank,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let certificate = directory.join(format!("certificate-{rank}"));
        coordinators.root().operator(rank, "ada", now_s())?.save(&certificate)?;
        let addresses = [0, 1, 2].map(|member| coordinators.address(member).ip().to_string());
        Ok(Self { certificate, coordinators: addresses.join(","), s3: region.endpoint() })
    }

    /// Calls `vpctl` and waits for its end, whatever its exit code.
    pub fn call(&self, words: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(binaries().join("vpctl"));
        command
            .args(["--coordinators", &self.coordinators, "--certificate"])
            .arg(&self.certificate)
            .args(words)
            .env("AWS_ENDPOINT_URL_S3", &self.s3)
            .env("VP_CLUSTER_BUCKET", BUCKET)
            .env("AWS_ACCESS_KEY_ID", "core")
            .env("AWS_SECRET_ACCESS_KEY", "core")
            .env("AWS_REGION", "us-east-1")
            .env("AWS_EC2_METADATA_DISABLED", "true");
        command.output().context("vpctl cannot be run")
    }

    /// The output of a command that must succeed.
    pub fn must_succeed(&self, words: &[&str]) -> anyhow::Result<String> {
        let answer = self.call(words)?;
        ensure!(answer.status.success(), "vpctl {words:?}: {answer:?}");
        Ok(String::from_utf8_lossy(&answer.stdout).into_owned())
    }

    /// The answer in JSON. The exit code may say that the cluster is not healthy.
    pub fn json(&self, words: &[&str]) -> anyhow::Result<Value> {
        let answer = self.call(&[words, &["-o", "json"]].concat())?;
        serde_json::from_slice(&answer.stdout).with_context(|| format!("{words:?}: {answer:?}"))
    }
}

/// Whether `vpctl` was refused with this reason.
pub fn refused(output: &Output, reason: &str) -> bool {
    output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(reason)
}
