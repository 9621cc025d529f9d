//! A Lambda's zip, unpacked. `vpctl dev up` uploads none: its Lambdas are the clone's binaries.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use tokio::process::Command;
use vp_aws::s3::ObjectStore;

use crate::deployed::Lambda;

/// The directory that `vpctl dev up` names instead of one with zips.
pub const LOCAL: &str = "lambdas/local";
/// Where Lambda unpacks a zip.
const TASK_ROOT: &str = "/var/task";

pub struct Code(TempDir);

impl Code {
    /// `None`: the Lambda has no zip.
    pub async fn fetch(store: &ObjectStore, lambda: &Lambda) -> anyhow::Result<Option<Self>> {
        if Path::new(&lambda.code).starts_with(LOCAL) {
            return Ok(None);
        }
        // Not in the region's directory, which a Lambda's user may be unable to search.
        let mut directory = tempfile::Builder::new();
        directory.prefix("vp-lambda-").permissions(Permissions::from_mode(0o755));
        let directory = directory.tempdir_in("/tmp")?;
        let zip = tempfile::NamedTempFile::new()?;
        store.get_to_file(&lambda.bucket, &lambda.code, None, zip.path()).await?;
        let mut unzip = Command::new("unzip");
        let status = unzip.arg("-q").arg(zip.path()).current_dir(&directory).status().await;
        ensure!(status.context("running unzip")?.success(), "{} is no zip", lambda.code);
        Ok(Some(Self(directory)))
    }

    /// The binary `bootstrap`, with the template's variables. They replace those of the region.
    pub fn command(&self, lambda: &Lambda, region: &BTreeMap<String, String>) -> Command {
        let root = self.0.path().display().to_string();
        let mut command = Command::new(self.0.path().join("bootstrap"));
        command.env_clear().envs(region).env("LAMBDA_TASK_ROOT", &root);
        for (name, value) in &lambda.environment {
            command.env(name, value.replace(TASK_ROOT, &root));
        }
        command
    }
}
