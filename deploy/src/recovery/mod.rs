//! Brings back a cluster whose instances were stopped. Auto Scaling replaces a stopped instance, so
//! the coordinators lose their logs, and their successors wait for a leader that never comes.

mod evidence;

pub use self::evidence::Restore;

use std::time::{Duration, Instant};

use serde::{Serialize, de::DeserializeOwned};
use vp_common::keys::{LATEST_SNAPSHOT, RECORD, STATUS};

use self::evidence::Evidence;
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::snapshot::SnapshotFile;

/// A leader writes its status at least every 10 s.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What must be done before the cluster can heal itself. The default is nothing.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Recovery {
    /// The stopped instances. They are terminated rather than started, because their groups would
    /// replace them anyway, and only a termination frees their volumes and addresses.
    pub terminate: Vec<String>,
    /// This is set if the coordinators' quorum cannot return.
    pub restore: Option<Restore>,
}

impl Recovery {
    pub fn is_needed(&self) -> bool {
        *self != Self::default()
    }
}

impl Deployment {
    /// Works out whether the running stack needs a recovery. It only reads.
    ///
    /// # Errors
    /// Fails if the quorum is lost and no snapshot is usable, or if it was paused on purpose.
    pub async fn plan_recovery(&self) -> Result<Recovery, DeployError> {
        let evidence = self.gather_evidence().await?;
        let terminate = evidence.list_stopped_instances();

        // An outdated snapshot may name voters that a working cluster has replaced since.
        let is_lost = evidence.is_quorum_lost() && !self.has_leader().await?;
        let restore = if is_lost { Some(evidence.plan_restore()?) } else { None };
        Ok(Recovery { terminate, restore })
    }

    /// Carries out a recovery, without waiting for the new instances or their leader.
    ///
    /// # Errors
    /// Returns [`DeployError::PlanOutdated`] if the restore is no longer the planned one, for
    /// example because the instances were started while the operator read the plan.
    pub async fn recover(&self, planned: &Recovery) -> Result<(), DeployError> {
        let evidence = self.gather_evidence().await?;
        if let Some(restore) = &planned.restore
            && !(evidence.is_quorum_lost() && evidence.plan_restore()? == *restore)
        {
            return Err(DeployError::PlanOutdated);
        }

        for instance in evidence.list_stopped_instances() {
            if planned.terminate.contains(&instance) {
                self.compute.terminate(&instance).await?;
            }
        }

        if planned.restore.is_some()
            && let Some(snapshot) = evidence.snapshot
            && !snapshot.write_draft(&self.store, &self.names.buckets().cluster).await?
        {
            return Err(DeployError::PlanOutdated);
        }
        Ok(())
    }

    /// Finds out through S3 whether a coordinator leads, which takes up to 15 s. It waits for the
    /// status to change instead of judging its age, because this computer's clock may be wrong.
    pub async fn has_leader(&self) -> Result<bool, DeployError> {
        let first_status = self.read_object(STATUS).await?;
        let started = Instant::now();
        while started.elapsed() < STATUS_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.read_object(STATUS).await? != first_status {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A damaged object counts as missing, so that it cannot block the update of a working cluster.
    async fn gather_evidence(&self) -> Result<Evidence, DeployError> {
        let status = self.read_or_default(STATUS).await?;
        let record = self.read_or_default(RECORD).await?;

        let latest = self.read_snapshot(LATEST_SNAPSHOT).await?;
        let mut snapshot = latest.filter(|snapshot| snapshot.is_from(&record));
        if snapshot.is_none()
            && let Some(restored) = &record.restored
        {
            snapshot = self.read_snapshot(&restored.key).await?;
        }

        // EC2 comes second, so that every instance named above was launched before the question.
        let instances = self.compute.instances_of(&self.names.cluster).await?;
        let mut kept = self.groups.list_kept_instances(&self.names.all_groups()).await?;
        let detached = instances.iter().filter(|instance| instance.group.is_none());
        kept.extend(detached.map(|instance| instance.id.clone()));

        let instances = instances.into_iter().map(|instance| (instance.id, instance.state));
        Ok(Evidence { record, snapshot, status, instances: instances.collect(), kept })
    }

    async fn read_snapshot(&self, key: &str) -> Result<Option<SnapshotFile>, DeployError> {
        Ok(SnapshotFile::parse(self.read_object(key).await?).ok())
    }

    async fn read_or_default<T>(&self, key: &str) -> Result<T, DeployError>
    where
        T: DeserializeOwned + Default,
    {
        Ok(serde_json::from_slice(&self.read_object(key).await?).unwrap_or_default())
    }

    /// Reads an object of the cluster bucket. A missing one has no bytes.
    async fn read_object(&self, key: &str) -> Result<Vec<u8>, DeployError> {
        let object = self.store.find(&self.names.buckets().cluster, key).await?;
        Ok(object.map(|(bytes, _)| bytes.to_vec()).unwrap_or_default())
    }
}
