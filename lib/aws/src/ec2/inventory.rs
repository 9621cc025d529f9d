//! Lists what a cluster has in EC2, and what a region offers to a deployment.

use std::collections::BTreeSet;

use aws_sdk_ec2::types::{self, LocationType};
use aws_smithy_types::base64;

use super::{
    CLUSTER_TAG, Compute, Instance, InstanceState, SLOT_TAG, SlotVolume, VolumeState, filter,
    read_instance, read_volume,
};
use crate::error::{CloudError, translate};

impl Compute {
    /// A cluster's instances that are not terminated.
    pub async fn instances_of(&self, cluster: &str) -> Result<Vec<Instance>, CloudError> {
        let tagged = filter(&format!("tag:{CLUSTER_TAG}"), [cluster]);
        let pages = self.client.describe_instances().filters(tagged).into_paginator();
        let found = pages.items().send().try_collect().await;
        let found = found.map_err(|e| translate("DescribeInstances", e))?;
        let all = found.iter().flat_map(types::Reservation::instances).filter_map(read_instance);
        Ok(all.filter(|instance| instance.state != InstanceState::Terminated).collect())
    }

    /// The ids of the volumes that a cluster's leader has created, and that are not deleted.
    pub async fn volumes_of(&self, cluster: &str) -> Result<Vec<String>, CloudError> {
        let mut found = self.find_volumes(filter(&format!("tag:{CLUSTER_TAG}"), [cluster])).await?;
        found.retain(|one| !matches!(one.state, VolumeState::Deleting | VolumeState::Deleted));
        Ok(found.into_iter().map(|volume| volume.id).collect())
    }

    /// The present and former volumes of a cluster's slots, without those that are deleted.
    pub async fn list_slot_volumes(&self, cluster: &str) -> Result<Vec<SlotVolume>, CloudError> {
        let tagged = filter(&format!("tag:{CLUSTER_TAG}"), [cluster]);
        let pages = self.client.describe_volumes().filters(tagged).into_paginator();
        let listed = pages.items().send().try_collect().await;
        let listed = listed.map_err(|e| translate("DescribeVolumes", e))?;
        let existing = listed
            .iter()
            .filter(|raw| !matches!(raw.state, Some(VolumeState::Deleting | VolumeState::Deleted)));
        Ok(existing.filter_map(read_slot_volume).collect())
    }

    /// The region's zones that offer an instance type. Without local zones.
    pub async fn zones_with(&self, instance_type: &str) -> Result<BTreeSet<String>, CloudError> {
        let call = self.client.describe_instance_type_offerings();
        let call = call.location_type(LocationType::AvailabilityZone);
        let found = call.filters(filter("instance-type", [instance_type])).send().await;
        let found = found.map_err(|e| translate("DescribeInstanceTypeOfferings", e))?;
        let zones = found.instance_type_offerings().iter().filter_map(|one| one.location.clone());
        // A local zone has a longer name, such as us-east-1-bos-1a.
        let region = self.client.config().region().map_or(0, |region| region.as_ref().len());
        Ok(zones.filter(|zone| zone.len() == region + 1).collect())
    }

    /// Fails with `Denied` unless the credentials may create a network. Creates nothing.
    pub async fn check_rights(&self) -> Result<(), CloudError> {
        let answer = self.client.create_vpc().cidr_block("10.0.0.0/16").dry_run(true).send().await;
        match answer.map_err(|e| translate("CreateVpc", e)) {
            Err(error) if error.code() == Some("DryRunOperation") => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// What an instance has written to its serial console.
    pub async fn console(&self, instance: &str) -> Result<String, CloudError> {
        let call = self.client.get_console_output().instance_id(instance).latest(true).send();
        let found = call.await.map_err(|e| translate("GetConsoleOutput", e))?;
        let bytes = base64::decode(found.output().unwrap_or_default()).unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn read_slot_volume(raw: &types::Volume) -> Option<SlotVolume> {
    let slot = raw.tags().iter().find(|tag| tag.key() == Some(SLOT_TAG))?.value()?;
    let created_unix_ms = raw.create_time().and_then(|time| time.to_millis().ok());
    Some(SlotVolume {
        volume: read_volume(raw)?,
        slot: slot.to_owned(),
        zone: raw.availability_zone().unwrap_or_default().to_owned(),
        size_gib: raw.size().unwrap_or(0).unsigned_abs(),
        created_unix_ms: created_unix_ms.unwrap_or(0).unsigned_abs(),
    })
}
