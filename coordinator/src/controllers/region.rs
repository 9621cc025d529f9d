//! The leader's AWS calls behind a trait, so that the simulator can delay them or let them fail.

use std::collections::BTreeMap;

use vp_aws::{
    autoscaling::{AutoScalingGroup, Groups},
    ec2::{Compute, Instance, InstanceType, Launch, Volume},
    error::CloudError,
    s3::{ObjectStore, StoreError},
};
use vp_cluster::status::BrokerList;
use vp_common::keys::BROKERS;

/// The size of a new volume.
pub const VOLUME_GIB: i32 = 20;

/// One region. A failed call proves nothing about the state of the region.
#[tonic::async_trait]
pub trait Region: Send + Sync + 'static {
    /// Describes the instances among `ids` that EC2 knows.
    async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError>;
    /// Terminates an instance at once. The desired capacity of its group stays.
    async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError>;
    /// Describes the Auto Scaling groups among `names` that exist.
    async fn describe_groups(&self, names: &[String]) -> Result<Vec<AutoScalingGroup>, CloudError>;
    /// Returns AWS's error text, if the group's newest launch failed.
    async fn last_error(&self, group: &str) -> Result<Option<String>, CloudError>;
    /// Sets a group's desired capacity and its limit.
    async fn set_capacity(&self, group: &str, desired: u32, max: u32) -> Result<(), CloudError>;
    /// Protects instances from scale-in.
    async fn protect(&self, group: &str, instances: &[String]) -> Result<(), CloudError>;
    /// Lets a termination continue that waits for the lifecycle hook.
    async fn complete_termination(&self, group: &str, instance: &str) -> Result<(), CloudError>;
    /// Returns what an Auto Scaling group launches. Its launch template has the same name.
    async fn launch_template(&self, name: &str) -> Result<Launch, CloudError>;
    /// Returns `None` if EC2 does not offer this type.
    async fn instance_type(&self, name: &str) -> Result<Option<InstanceType>, CloudError>;
    /// Describes the volumes among `ids` that EC2 knows.
    async fn describe_volumes(&self, ids: &[String]) -> Result<Vec<Volume>, CloudError>;
    /// Creates a volume, or returns the one that was created with the same token.
    async fn create_volume(
        &self,
        zone: &str,
        tags: &BTreeMap<String, String>,
        token: &str,
    ) -> Result<String, CloudError>;
    async fn attach_volume(
        &self,
        volume: &str,
        instance: &str,
        device: &str,
    ) -> Result<(), CloudError>;
    /// Detaches a volume from `instance` and from no other, so a late call that finds it elsewhere
    /// does nothing. With `force`, EC2 does not wait for the instance to let go of it.
    async fn detach_volume(
        &self,
        volume: &str,
        instance: &str,
        force: bool,
    ) -> Result<(), CloudError>;
    /// Replaces the list of brokers, unless the stored one has a newer revision.
    async fn publish_brokers(&self, revision: u64, body: String) -> Result<(), StoreError>;
}

/// Reads what an Auto Scaling group launches. That need not be the latest version of its launch
/// template, because the stack changes the group some seconds after the template.
pub async fn read_launch(
    compute: &Compute,
    groups: &Groups,
    name: &str,
) -> Result<Launch, CloudError> {
    let template = groups.describe_template_use(name).await?;
    let mut launch = compute.launch_template(name, &template.version).await?;
    if !template.overrides.is_empty() {
        launch.instance_type = template.overrides.join(",");
    }
    Ok(launch)
}

pub struct Aws {
    pub compute: Compute,
    pub groups: Groups,
    pub store: ObjectStore,
    pub bucket: String,
}

#[tonic::async_trait]
impl Region for Aws {
    async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        self.compute.describe_instances(ids).await
    }

    async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError> {
        let in_group = self.groups.terminate_in_group(instance).await;
        // The group would first wait for its lifecycle hook, and with it the proof of fencing.
        self.compute.terminate(instance).await.and(in_group)
    }

    async fn describe_groups(&self, names: &[String]) -> Result<Vec<AutoScalingGroup>, CloudError> {
        self.groups.describe(names).await
    }

    async fn last_error(&self, group: &str) -> Result<Option<String>, CloudError> {
        self.groups.last_error(group).await
    }

    async fn set_capacity(&self, group: &str, desired: u32, max: u32) -> Result<(), CloudError> {
        self.groups.set_capacity(group, desired, max).await
    }

    async fn protect(&self, group: &str, instances: &[String]) -> Result<(), CloudError> {
        self.groups.protect(group, instances).await
    }

    async fn complete_termination(&self, group: &str, instance: &str) -> Result<(), CloudError> {
        self.groups.complete_termination(group, instance).await
    }

    async fn launch_template(&self, name: &str) -> Result<Launch, CloudError> {
        read_launch(&self.compute, &self.groups, name).await
    }

    async fn instance_type(&self, name: &str) -> Result<Option<InstanceType>, CloudError> {
        self.compute.instance_type(name).await
    }

    async fn describe_volumes(&self, ids: &[String]) -> Result<Vec<Volume>, CloudError> {
        self.compute.describe_volumes(ids).await
    }

    async fn create_volume(
        &self,
        zone: &str,
        tags: &BTreeMap<String, String>,
        token: &str,
    ) -> Result<String, CloudError> {
        self.compute.create_volume(zone, VOLUME_GIB, tags, token).await
    }

    async fn attach_volume(
        &self,
        volume: &str,
        instance: &str,
        device: &str,
    ) -> Result<(), CloudError> {
        self.compute.attach_volume(volume, instance, device).await
    }

    async fn detach_volume(
        &self,
        volume: &str,
        instance: &str,
        force: bool,
    ) -> Result<(), CloudError> {
        self.compute.detach_volume(volume, instance, force).await
    }

    async fn publish_brokers(&self, revision: u64, body: String) -> Result<(), StoreError> {
        let stored = self.store.find(&self.bucket, BROKERS).await?;
        let is_newer = stored.as_ref().is_some_and(|(stored, _)| {
            serde_json::from_slice::<BrokerList>(stored).is_ok_and(|list| list.revision > revision)
        });
        let etag = stored.as_ref().map(|(_, etag)| etag.as_str());
        if is_newer || self.store.put_if(&self.bucket, BROKERS, etag, body.into()).await? {
            return Ok(());
        }
        // Another leader has written it meanwhile.
        Err(StoreError::PreconditionFailed { place: format!("{}/{BROKERS}", self.bucket) })
    }
}
