//! The clients for one cluster's resources, and the creation and update of its stack.

use std::collections::BTreeMap;

use vp_aws::autoscaling::Groups;
use vp_aws::ec2::Compute;
use vp_aws::s3::ObjectStore;
use vp_aws::topics::Topics;
use vp_aws::{Session, queues::Queues, secrets::Secrets, snapshots::Snapshots};
use vp_common::ports::{RTMP_PORT, RTMPS_PORT, SRT_PORT};
use vp_jobs::keys::BATCH_ACCESS;
use vp_store::ClusterStore;
use vp_store::web::{keys::LIVE_INGEST, streams::LiveIngest};

use crate::error::DeployError;
use crate::names::Names;
use crate::progress::Progress;
use crate::settings::{self, Capacity, StackSettings};
use crate::stack::ClusterStack;
use crate::template;
use crate::trust::Trust;

/// One cluster in one account and region.
#[derive(Debug, Clone)]
pub struct Deployment {
    pub names: Names,
    pub stack: ClusterStack,
    pub compute: Compute,
    pub store: ObjectStore,
    pub(crate) groups: Groups,
    pub(crate) queues: Queues,
    pub(crate) secrets: Secrets,
    pub(crate) snapshots: Snapshots,
    pub(crate) topics: Topics,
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
            topics: Topics::new(session.shared()),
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
        self.cluster_store().write(BATCH_ACCESS, &settings.batch_access).await?;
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

    pub fn cluster_store(&self) -> ClusterStore {
        ClusterStore { objects: self.store.clone(), bucket: self.names.buckets().cluster }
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
        Ok(self.cluster_store().write(LIVE_INGEST, &LiveIngest { rtmp, srt }).await?)
    }
}
