//! Brings back a region that was stopped or killed. The control API keeps its state in memory, so
//! only the buckets outlive it. `up` deploys a new cluster over them, as `vpctl cloud up` does
//! after `vpctl cloud down`.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::Context;
use vp_aws::Session;
use vp_common::files::allow_missing;
use vp_deploy::{Deployment, Names};
use vp_store::Damaged;

use super::checks;
use super::down::end_processes;
use super::error::RegionError;
use super::handle::Region;
use super::options::{UpOptions, new_record};
use super::progress::{Report, Step};
use super::record::Record;
use super::services::{self, S3};

/// These belong to the old cluster. Without `images`, machines boot the latest build.
const DISCARDED_DIRECTORIES: [&str; 4] = ["instances", "volumes", "images", "tmp"];

/// Removes what is left of the old cluster, and returns the record for a new one. It can be
/// repeated after an interruption.
pub(super) async fn prepare(
    old: Record,
    options: &UpOptions,
    progress: Report<'_>,
) -> Result<Record, RegionError> {
    let step = Step::begin(progress, "cleanup");
    let state = &options.state;
    end_processes(state, Some(&old), &mut |_| ()).await?;

    // The old network keeps bookmarks valid, but another region may have taken it.
    let preferred = UpOptions { network: options.network.or(Some(old.network)), ..options.clone() };
    let network = checks::network(&preferred).or_else(|_| checks::network(options))?;

    discard_files(state, &old)
        .with_context(|| format!("removing the earlier cluster from {}", state.display()))?;
    step.done(progress, true);

    Ok(Record {
        first_user: old.first_user,
        web_password: old.web_password,
        is_strict: old.is_strict,
        aws_region: old.aws_region,
        access_key_id: old.access_key_id,
        secret_access_key: old.secret_access_key,
        ..new_record(options, network)
    })
}

fn discard_files(state: &Path, record: &Record) -> io::Result<()> {
    for directory in DISCARDED_DIRECTORIES {
        allow_missing(fs::remove_dir_all(state.join(directory)))?;
    }

    // A root certificate is useless without its sealing key, which only the control API had.
    // `vpctl cloud up` may have deployed clusters with other names than the region's.
    let suffix = Names { cluster: String::new(), ..record.names() }.buckets().cluster;
    for bucket in fs::read_dir(state.join("s3"))? {
        let bucket = bucket?;
        if bucket.file_name().to_string_lossy().ends_with(&suffix) {
            allow_missing(fs::remove_file(bucket.path().join(vp_common::keys::ROOT)))?;
        }
    }

    // The Lambda service would repeat the event of every write in this log.
    let log = services::log(state, S3);
    allow_missing(fs::rename(&log, log.with_extension("previous.log"))).map(drop)
}

impl Region {
    /// Repeats the events that were lost with the queues, which does no harm if none were. Jobs
    /// continue soonest if this is called once Kafka runs.
    pub async fn resume_jobs(&self) -> Result<Vec<Damaged>, RegionError> {
        let session = Session::load(self.record.endpoints()).await;
        let deployment = Deployment::new(self.record.names(), &session);
        deployment.resume_jobs().await?;
        Ok(deployment.register_missed_uploads().await?)
    }
}
