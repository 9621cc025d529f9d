//! Deploys a cluster as one CloudFormation stack (`cluster.yaml.j2`), on AWS and in a local region.
//!
//! ```text
//! prepare   creates the stack with only its buckets, the sealing key and the root certificate
//! upload    stores the disk and the zips of a `Release`, which a local region does not need
//! apply     updates the stack to the full cluster that `StackSettings` describes
//! recover   restores the coordinators after all instances were stopped
//! down      reduces the stack to its buckets again
//! ```
//!
//! Each step first reads what exists, so it can be repeated after an interruption.

mod batch_access;
mod changes;
pub mod config;
mod cost;
mod down;
mod keys;
mod names;
mod permissions;
pub mod recipes;
mod recovery;
mod release;
mod roles;
mod settings;
mod snapshot;
mod ssh;
mod stack;
pub mod template;
mod trust;

pub use changes::Change;
pub use config::Config;
pub use cost::{Usage, WorkerPrice, find_hourly_price};
pub use keys::Keys;
pub use names::{Names, ZONES};
pub use permissions::list_required_actions;
pub use recovery::{Recovery, Restore};
pub use release::Release;
pub use roles::sum_role_memory_mib;
pub use settings::{GROUPS, Launches, StackSettings, default_roles};
pub use snapshot::SnapshotFile;
pub use ssh::read_public_key;
pub use stack::{ClusterStack, Progress};
pub use trust::{Trust, is_renewal_due};

use std::collections::BTreeMap;

use vp_aws::autoscaling::Groups;
use vp_aws::ec2::Compute;
use vp_aws::error::CloudError;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_aws::{Session, queues::Queues, secrets::Secrets, snapshots::Snapshots};
use vp_common::ports::{RTMP_PORT, RTMPS_PORT, SRT_PORT};
use vp_jobs::keys::BATCH_ACCESS;
use vp_store::web::{WebStore, keys::LIVE_INGEST, streams::LiveIngest};

use crate::settings::Capacity;

/// Why a deployment failed.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    #[error(transparent)]
    Cloud(#[from] CloudError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Recipe(#[from] vp_jobs::recipe::RecipeError),
    #[error("no cluster {0} runs in this account and region")]
    NotRunning(String),
    #[error("the removal of the cluster was interrupted; `vpctl cloud down` must finish it first")]
    HalfRemoved,
    #[error("most coordinators are gone, and there is no intact snapshot of this cluster")]
    SnapshotMissing,
    #[error("most coordinators are gone, and their latest snapshot is outdated")]
    SnapshotOutdated,
    #[error("the coordinator on {0} is stopped, and Auto Scaling was told not to replace it")]
    Paused(String),
    #[error("the coordinators have changed since the plan was made")]
    PlanOutdated,
    /// An operation failed. `reasons` has AWS's text for each resource that failed.
    #[error("the stack {name} is {status}: {}", reasons.join("; "))]
    Stack { name: String, status: String, reasons: Vec<String> },
    /// A resource has failed, and CloudFormation has not finished undoing the operation.
    #[error("the stack {name} is being rolled back: {}", reasons.join("; "))]
    RollingBack { name: String, reasons: Vec<String> },
    /// Something that the deployment needs is invalid.
    #[error("{what}: {reason}")]
    Unusable { what: String, reason: String },
}

impl DeployError {
    fn unusable(what: impl Into<String>, error: &dyn std::error::Error) -> Self {
        Self::Unusable { what: what.into(), reason: vp_common::with_causes(error) }
    }
}

/// One cluster in one account and region.
#[derive(Debug, Clone)]
pub struct Deployment {
    pub names: Names,
    pub stack: ClusterStack,
    pub compute: Compute,
    pub store: ObjectStore,
    groups: Groups,
    queues: Queues,
    secrets: Secrets,
    snapshots: Snapshots,
}

impl Deployment {
    /// Creates the clients without calling AWS.
    pub fn new(names: Names, session: &Session) -> Self {
        Self {
            stack: ClusterStack::new(&names.cluster, session),
            names,
            compute: Compute::new(session.shared()),
            store: ObjectStore::new(session),
            groups: Groups::new(session.shared()),
            queues: Queues::new(session.shared()),
            secrets: Secrets::new(session.shared()),
            snapshots: Snapshots::new(session.shared()),
        }
    }

    /// Reads the settings of the running cluster, or returns `None` if no cluster runs.
    ///
    /// # Errors
    /// Returns [`DeployError::HalfRemoved`] if [`Self::down`] was interrupted.
    pub async fn read_settings(&self) -> Result<Option<StackSettings>, DeployError> {
        if self.stack.describe().await?.is_none() {
            return Ok(None);
        }

        // An operation of an interrupted command may still be rolled back.
        let stack = self.stack.wait(&self.names.cluster, &mut |_| ()).await?;
        let groups = self.groups.describe(&self.names.all_groups()).await?;
        // `down` suspends all of them before it terminates an instance.
        if !groups.is_empty() && groups.iter().all(|group| group.launch_suspended) {
            return Err(DeployError::HalfRemoved);
        }

        if settings::parse_launches(&stack.parameters).is_none() {
            return Ok(None);
        }
        StackSettings::from_parameters(&stack.parameters).map(Some)
    }

    /// Creates what must exist before the first instance. Also returns whether the stack is new.
    pub async fn prepare(&self, progress: Progress<'_>) -> Result<(Trust, bool), DeployError> {
        let is_new = self.stack.create(progress).await?;
        // This comes before the template enables versioning, because S3 may report new objects as
        // missing for some minutes after that.
        self.create_trust().await?;
        let trust = self.load_trust().await?;

        // Only the bootstrap template has no parameters.
        if self.stack.describe().await?.is_some_and(|stack| stack.parameters.is_empty()) {
            self.deploy_template(BTreeMap::new(), progress).await?;
        }
        Ok((trust, is_new))
    }

    /// Makes the stack match `settings`, and returns whether it changed. Instances that run stay as
    /// they are: the leader replaces them in a resize.
    pub async fn apply(
        &self,
        settings: &StackSettings,
        trust: &Trust,
        progress: Progress<'_>,
    ) -> Result<bool, DeployError> {
        let was_running = self.stack.launches().await?.is_some();
        if !was_running {
            self.forget_earlier_cluster(progress).await?;
        }

        let changed =
            self.deploy_template(settings.to_parameters(&self.names, trust)?, progress).await?;
        // Rebalancing would terminate busy workers, and a template cannot turn it off.
        self.groups.suspend(&self.names.workers_group(), "AZRebalance").await?;
        self.publish_live_ingest(settings).await?;
        self.publish(BATCH_ACCESS, &settings.batch_access).await?;
        if !was_running {
            // The leader would do this too, but only after the coordinators have booted.
            for Capacity { group, desired, max } in settings.initial_capacities(&self.names) {
                self.groups.set_capacity(&group, desired, max).await?;
            }
        }
        Ok(changed)
    }

    /// Stores this binary's template in S3, and deploys it. Returns whether something differed.
    async fn deploy_template(
        &self,
        parameters: BTreeMap<String, String>,
        progress: Progress<'_>,
    ) -> Result<bool, DeployError> {
        let template = template::render()?;
        let bucket = self.names.buckets().cluster;
        let key = format!("templates/{}.yaml", vp_jobs::hash::digest(template.as_bytes()));
        self.store.put(&bucket, &key, template.into(), "application/yaml").await?;

        let url = format!("https://{bucket}.s3.{}.amazonaws.com/{key}", self.names.region);
        self.stack.update(&url, parameters, progress).await
    }

    pub fn web_store(&self) -> WebStore {
        WebStore { objects: self.store.clone(), bucket: self.names.buckets().cluster }
    }

    /// Tells the web app and `vpctl` where the publishers of live streams connect, if anywhere.
    async fn publish_live_ingest(&self, settings: &StackSettings) -> Result<(), DeployError> {
        let bucket = self.names.buckets().cluster;
        if !settings.has_live() {
            return Ok(self.store.delete(&bucket, LIVE_INGEST).await?);
        }

        let [host] = self.stack.outputs(["LiveIngestHost"]).await?;
        let rtmp = if settings.certificate.is_some() {
            format!("rtmps://{host}:{RTMPS_PORT}")
        } else {
            format!("rtmp://{host}:{RTMP_PORT}")
        };
        let srt = format!("srt://{host}:{SRT_PORT}");
        self.publish(LIVE_INGEST, &LiveIngest { rtmp, srt }).await
    }

    /// Writes a record to the cluster bucket.
    async fn publish(&self, key: &str, record: &impl serde::Serialize) -> Result<(), DeployError> {
        let json =
            serde_json::to_vec(record).map_err(|error| DeployError::unusable(key, &error))?;
        self.store.put(&self.names.buckets().cluster, key, json.into(), "application/json").await?;
        Ok(())
    }
}
