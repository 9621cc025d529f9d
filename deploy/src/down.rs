//! Removes a cluster, and lets a later one continue with the same buckets.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use vp_aws::ec2::Instance;
use vp_aws::s3::StoreError;
use vp_aws::topics::HEARTBEAT_INTERVAL;
use vp_common::keys::{STATUS, alarm_webhook, sealing_key};
use vp_common::user_data::Buckets;
use vp_jobs::{event, keys};
use vp_store::jobs::{self, restart};
use vp_store::{Damaged, Store};

use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A volume may still be attached shortly after the termination of its instance.
const DETACH_TIMEOUT: Duration = Duration::from_secs(120);

impl Deployment {
    /// Removes everything that costs money, except the buckets. Returns the resources that
    /// CloudFormation could not delete in an earlier call, each with its reason.
    pub async fn down(&self, progress: Progress<'_>) -> Result<Vec<String>, DeployError> {
        tokio::select! {
            removed = Box::pin(self.remove_cluster(progress)) => removed,
            never = self.send_heartbeats() => match never {},
        }
    }

    /// Stands in for the coordinators, which end minutes before the alarm about their silence is
    /// deleted. If `down` is interrupted, that alarm still fires, as it should.
    async fn send_heartbeats(&self) -> Infallible {
        loop {
            // The topic disappears on the way, and a missed heartbeat costs only a false alarm.
            if let Ok([topic]) = self.stack.outputs(["Heartbeats"]).await {
                let _ = self.topics.publish(&topic, "heartbeat", "The cluster is removed.").await;
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn remove_cluster(&self, progress: Progress<'_>) -> Result<Vec<String>, DeployError> {
        let cluster = &self.names.cluster;
        let mut failed_deletions = Vec::new();
        if self.stack.describe().await?.is_some() {
            // An interrupted `up` may still be creating or changing groups, which would hang
            // without their instances. Its cleanup, however, may hang until the instances are gone.
            self.stack.wait_until(cluster, |stack, _| stack.is_cleaning_up(), progress).await?;
            self.terminate_all(progress).await?;
            // The volumes go before the slow stack update. If that were interrupted, a new cluster
            // would not know them.
            self.delete_volumes().await?;

            self.stack.wait(cluster, progress).await?;
            if self.stack.launches().await?.is_some() {
                self.stack
                    .set_parameters([("Running".to_owned(), false.to_string())], progress)
                    .await?;
            }
            failed_deletions = self.stack.list_failed_deletions().await?;
        }

        progress("deleting images");
        for image in self.compute.find_images(&self.image_name("*")).await? {
            self.compute.deregister_image(&image).await?;
        }
        for (snapshot, _) in self.compute.snapshots(cluster).await? {
            self.compute.delete_snapshot(&snapshot).await?;
        }
        Ok(failed_deletions)
    }

    async fn delete_volumes(&self) -> Result<(), DeployError> {
        for volume in self.compute.volumes_of(&self.names.cluster).await? {
            let started = Instant::now();
            while let Err(error) = self.compute.delete_volume(&volume).await {
                if error.code() != Some("VolumeInUse") || started.elapsed() > DETACH_TIMEOUT {
                    return Err(error.into());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn suspend_launches(&self, group: String) -> Result<(), DeployError> {
        let Err(error) = self.groups.suspend(&group, "Launch").await else { return Ok(()) };

        // A rollback may be deleting the group, for which it first sets the capacity to zero.
        let remaining = self.groups.describe(&[group]).await?;
        if remaining.iter().all(|group| group.max_size == 0) { Ok(()) } else { Err(error.into()) }
    }

    /// Terminates all instances, because CloudFormation would wait in vain for those that are
    /// protected from scale-in.
    async fn terminate_all(&self, progress: Progress<'_>) -> Result<(), DeployError> {
        for group in self.groups.describe(&self.names.all_groups()).await? {
            self.suspend_launches(group.name).await?;
        }

        let coordinators = self.names.coordinator_groups();
        loop {
            let mut instances = self.compute.instances_of(&self.names.cluster).await?;
            if instances.is_empty() {
                return Ok(());
            }
            progress(&format!("terminating instances, {} left", instances.len()));

            // The coordinators go first, because the leader would create new volumes for the slots
            // of terminated nodes.
            let is_coordinator = |instance: &Instance| {
                instance.group.as_ref().is_some_and(|group| coordinators.contains(group))
            };
            if instances.iter().any(is_coordinator) {
                instances.retain(is_coordinator);
            }
            for instance in instances {
                self.compute.terminate(&instance.id).await?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the buckets with all versions of all objects, the stack and the secrets. Call
    /// [`Self::down`] first.
    pub async fn delete_buckets(&self, progress: Progress<'_>) -> Result<(), DeployError> {
        let Buckets { uploads, results, cluster } = self.names.buckets();
        for bucket in [uploads, results, cluster] {
            progress(&format!("deleting {bucket}"));
            let delete = async {
                self.store.abort_uploads(&bucket, "", u64::MAX).await?;
                self.store.purge(&bucket, "").await?;
                self.store.delete_bucket(&bucket).await
            };
            match delete.await {
                Err(StoreError::NotFound { .. }) => {}
                deleted => deleted?,
            }
        }
        if self.stack.describe().await?.is_some() {
            self.stack.delete(progress).await?;
        }
        self.secrets.delete(&alarm_webhook(&self.names.cluster)).await?;
        Ok(self.secrets.delete(&sealing_key(&self.names.cluster)).await?)
    }

    /// Deletes what an earlier cluster has written about itself. With it, new coordinators would
    /// wait for the old ones, and the old driver's generation would fence the new driver.
    pub(crate) async fn forget_earlier_cluster(
        &self,
        progress: Progress<'_>,
    ) -> Result<(), DeployError> {
        let Buckets { results, cluster, .. } = self.names.buckets();
        for prefix in ["coordinators/", "kafka/", STATUS] {
            self.store.delete_all(&cluster, prefix).await?;
        }
        // A local S3 would still list a generation of which only delete markers are left.
        self.store.purge(&results, "driver/").await?;

        for damaged in restart::release_claims(&self.records()).await? {
            progress(&format!("{damaged}; the driver writes it again"));
        }
        Ok(())
    }

    /// Repeats the events of open jobs, because `down` deletes the queues and Kafka's records.
    pub async fn resume_jobs(&self) -> Result<Vec<Damaged>, DeployError> {
        let store = self.records();
        let open_jobs = jobs::list_open(&store.objects, &store.results).await?;
        let uploads = restart::list_uploads(&store, &open_jobs).await?;

        let upload_keys = uploads.records.into_iter().map(|upload| upload.key).collect();
        let result_keys = open_jobs.iter().map(keys::result).collect();
        self.repeat_events("ResultEvents", &store.results, result_keys).await?;
        self.repeat_events("UploadEvents", &store.uploads, upload_keys).await?;
        // An import has a reference in the place of an upload. One that is missing is ignored.
        let reference_keys = open_jobs.iter().map(keys::reference).collect();
        self.repeat_events("UploadEvents", &store.results, reference_keys).await?;
        Ok(uploads.damaged)
    }

    /// Repeats the event of each upload that has no job. This reads a record of every job, so it
    /// suits only a local region.
    pub async fn register_missed_uploads(&self) -> Result<Vec<Damaged>, DeployError> {
        let store = self.records();
        let missed = restart::list_missed_uploads(&store).await?;
        self.repeat_events("UploadEvents", &store.uploads, missed.records).await?;
        Ok(missed.damaged)
    }

    async fn repeat_events(
        &self,
        queue_output: &str,
        bucket: &str,
        keys: Vec<String>,
    ) -> Result<(), DeployError> {
        let [queue] = self.stack.outputs([queue_output]).await?;
        for key in keys {
            self.queues.send(&queue, &event::body(bucket, &key), None).await?;
        }
        Ok(())
    }

    pub fn records(&self) -> Store {
        let Buckets { uploads, results, cluster } = self.names.buckets();
        Store { objects: self.store.clone(), uploads, results, cluster: Some(cluster) }
    }
}
