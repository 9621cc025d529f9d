//! Deploys a cluster as one CloudFormation stack (`cluster.yaml`), on AWS and in a local region.
//!
//! ```text
//! prepare   the stack with only its buckets, the sealing key and the root certificate
//! upload    the disk and the zips of a `Release`; a local region needs none
//! apply     the stack with everything, for a `Wanted`
//! down      the stack with only its buckets again
//! ```
//!
//! Each step first reads what exists. So it can be repeated after an interruption.

mod changes;
mod config;
mod cost;
mod down;
mod keys;
mod names;
mod release;
mod rights;
mod ssh;
mod stack;
mod trust;
mod wanted;

pub use changes::Change;
pub use config::Config;
pub use cost::Usage;
pub use keys::Keys;
pub use names::{Names, ZONES};
pub use release::Release;
pub use rights::needed_rights;
pub use ssh::public_key;
pub use stack::{ClusterStack, Report};
pub use trust::{Trust, expires_soon};
pub use wanted::{GROUPS, Launches, Wanted, default_roles};

use vp_cloud::autoscaling::Groups;
use vp_cloud::ec2::Compute;
use vp_cloud::error::CloudError;
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_cloud::{Session, queues::Queues, secrets::Secrets, snapshots::Snapshots};
use vp_config::ports::{RTMP_PORT, SRT_PORT};
use vp_jobs::{keys::LIVE_INGEST, live::LiveIngest};

/// Why a deployment failed.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    #[error(transparent)]
    Cloud(#[from] CloudError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("no cluster {0} runs in this account and region")]
    NotRunning(String),
    #[error("the removal of the cluster was interrupted; `vpctl cloud down` must finish it first")]
    HalfRemoved,
    /// An operation failed. `reasons` has AWS's text for each resource that failed.
    #[error("the stack {name} is {status}: {}", reasons.join("; "))]
    Stack { name: String, status: String, reasons: Vec<String> },
    /// Something that the deployment needs is invalid.
    #[error("{what}: {reason}")]
    Unusable { what: String, reason: String },
}

impl DeployError {
    fn unusable(what: impl Into<String>, error: &dyn std::error::Error) -> Self {
        Self::Unusable { what: what.into(), reason: vp_config::with_causes(error) }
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
    /// Makes no call.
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

    /// What the stack has now; `None`: it has at most its buckets.
    pub async fn running(&self) -> Result<Option<Wanted>, DeployError> {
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
        wanted::launches(&stack.parameters).map(|_| Wanted::read(&stack.parameters)).transpose()
    }

    /// Creates what must exist before the first instance. Also returns whether the stack is new.
    pub async fn prepare(&self, progress: Report<'_>) -> Result<(Trust, bool), DeployError> {
        let is_new = self.stack.create(progress).await?;
        self.create_trust().await?;
        Ok((self.trust().await?, is_new))
    }

    /// Makes the stack match `wanted`, and returns whether it changed. Instances that run stay as
    /// they are: the leader replaces them in a resize.
    pub async fn apply(
        &self,
        wanted: &Wanted,
        trust: &Trust,
        progress: Report<'_>,
    ) -> Result<bool, DeployError> {
        let was_running = self.stack.launches().await?.is_some();
        if !was_running {
            self.forget_earlier_cluster().await?;
        }
        let changed = self.stack.update(wanted.parameters(&self.names, trust)?, progress).await?;
        // AWS would terminate workers that have tasks. A template cannot say this.
        self.groups.suspend(&self.names.workers_group(), "AZRebalance").await?;
        self.publish_live_ingest(wanted).await?;
        if !was_running {
            // The leader would do this too, but only after the coordinators have booted.
            for (group, size, limit) in wanted.first_capacities(&self.names) {
                self.groups.set_capacity(&group, size, limit).await?;
            }
        }
        Ok(changed)
    }

    /// Tells the page and `vpctl` where senders of live streams connect, if anywhere.
    async fn publish_live_ingest(&self, wanted: &Wanted) -> Result<(), DeployError> {
        let bucket = self.names.buckets().cluster;
        if !wanted.has_live() {
            return Ok(self.store.delete(&bucket, LIVE_INGEST).await?);
        }
        let [host] = self.stack.outputs(["Live"]).await?;
        let [rtmp, srt] = [RTMP_PORT, SRT_PORT].map(|port| format!("{host}:{port}"));
        let record = serde_json::to_vec(&LiveIngest { rtmp, srt });
        let record = record.map_err(|error| DeployError::unusable(LIVE_INGEST, &error))?;
        self.store.put(&bucket, LIVE_INGEST, record.into(), "application/json").await?;
        Ok(())
    }
}
