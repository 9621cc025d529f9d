//! The leader's AWS calls behind a trait, so that the simulator can delay them or let them fail.

use std::collections::BTreeMap;

use vp_cloud::{
    autoscaling::Groups,
    ec2::{Compute, Instance, Volume},
    error::CloudError,
    s3::{ObjectStore, StoreError},
};
use vp_config::keys::BROKERS;

/// Size of a new volume.
pub const VOLUME_GIB: i32 = 20;

/// The only field of the published list that is read here.
#[derive(serde::Deserialize)]
struct Published {
    revision: u64,
}

/// One region. A failed call proves nothing about the state of the region.
#[tonic::async_trait]
pub trait Region: Send + Sync + 'static {
    /// The instances among `ids` that EC2 knows.
    async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError>;
    /// Terminates an instance through its group, which then starts a replacement.
    async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError>;
    /// The volumes among `ids` that EC2 knows.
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
    /// Detaches a volume from `instance` and from no other: a late call that finds it elsewhere
    /// does nothing.
    async fn detach_volume(&self, volume: &str, instance: &str) -> Result<(), CloudError>;
    /// Replaces the list of brokers, unless the stored one has a newer revision.
    async fn publish_brokers(&self, revision: u64, body: String) -> Result<(), StoreError>;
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
        self.groups.terminate_in_group(instance).await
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

    async fn detach_volume(&self, volume: &str, instance: &str) -> Result<(), CloudError> {
        self.compute.detach_volume(volume, instance).await
    }

    async fn publish_brokers(&self, revision: u64, body: String) -> Result<(), StoreError> {
        let there = self.store.find(&self.bucket, BROKERS).await?;
        let is_newer = there.as_ref().is_some_and(|(there, _)| {
            serde_json::from_slice::<Published>(there).is_ok_and(|there| there.revision > revision)
        });
        let etag = there.as_ref().map(|(_, etag)| etag.as_str());
        if is_newer || self.store.put_if(&self.bucket, BROKERS, etag, body.into()).await? {
            return Ok(());
        }
        // Another leader has written it meanwhile.
        Err(StoreError::PreconditionFailed { place: format!("{}/{BROKERS}", self.bucket) })
    }
}
