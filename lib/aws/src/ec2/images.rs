//! Machine images of this account, and their snapshots.

use aws_sdk_ec2::types::{
    ArchitectureValues, BlockDeviceMapping, BootModeValues, EbsBlockDevice, ImdsSupportValues,
    SnapshotState,
};

use super::{CLUSTER_TAG, Compute, filter};
use crate::error::{CloudError, required_id, translate};

/// The name that `deploy/cluster.yaml.j2` gives the root volume.
const ROOT_DEVICE: &str = "/dev/xvda";

impl Compute {
    /// The ids of the images with this name, in which `*` stands for any text.
    pub async fn find_images(&self, name: &str) -> Result<Vec<String>, CloudError> {
        let call = self.client.describe_images().owners("self").filters(filter("name", [name]));
        let found = call.send().await.map_err(|e| translate("DescribeImages", e))?;
        Ok(found.images().iter().filter_map(|image| image.image_id.clone()).collect())
    }

    /// Returns the snapshot of any image that [`Self::find_images`] finds.
    pub async fn find_image_snapshot(&self, name: &str) -> Result<Option<String>, CloudError> {
        let call = self.client.describe_images().owners("self").filters(filter("name", [name]));
        let listed = call.send().await.map_err(|e| translate("DescribeImages", e))?;
        let mut disks = listed.images().iter().flat_map(|image| image.block_device_mappings());
        Ok(disks.find_map(|disk| disk.ebs()?.snapshot_id.clone()))
    }

    /// Returns the id of the image `name`, and registers it if it does not exist. Only a local
    /// region boots an image without a snapshot.
    pub async fn ensure_image(
        &self,
        name: &str,
        snapshot: Option<&str>,
    ) -> Result<String, CloudError> {
        if let Some(id) = self.find_images(name).await?.pop() {
            return Ok(id);
        }
        let root = |snapshot| {
            let disk = EbsBlockDevice::builder().snapshot_id(snapshot).delete_on_termination(true);
            vec![BlockDeviceMapping::builder().device_name(ROOT_DEVICE).ebs(disk.build()).build()]
        };
        let call = self.client.register_image().name(name).architecture(ArchitectureValues::X8664);
        let call = call.virtualization_type("hvm").boot_mode(BootModeValues::Uefi);
        let call = call.ena_support(true).imds_support(ImdsSupportValues::V20);
        let call = call.root_device_name(ROOT_DEVICE).set_block_device_mappings(snapshot.map(root));
        let made = call.send().await.map_err(|e| translate("RegisterImage", e))?;
        required_id("RegisterImage", made.image_id())
    }

    pub async fn deregister_image(&self, id: &str) -> Result<(), CloudError> {
        let answer = self.client.deregister_image().image_id(id).send().await;
        answer.map(drop).map_err(|e| translate("DeregisterImage", e))
    }

    /// The ids of a cluster's snapshots. Each has `Some(is_usable)` when EC2 has finished it.
    pub async fn snapshots(
        &self,
        cluster: &str,
    ) -> Result<Vec<(String, Option<bool>)>, CloudError> {
        let call = self.client.describe_snapshots().owner_ids("self");
        let call = call.filters(filter(&format!("tag:{CLUSTER_TAG}"), [cluster]));
        let found = call.send().await.map_err(|e| translate("DescribeSnapshots", e))?;
        let snapshots = found.snapshots().iter().filter_map(|snapshot| {
            let state = snapshot.state().filter(|state| **state != SnapshotState::Pending);
            Some((snapshot.snapshot_id.clone()?, state.map(|s| *s == SnapshotState::Completed)))
        });
        Ok(snapshots.collect())
    }

    pub async fn delete_snapshot(&self, id: &str) -> Result<(), CloudError> {
        let answer = self.client.delete_snapshot().snapshot_id(id).send().await;
        answer.map(drop).map_err(|e| translate("DeleteSnapshot", e))
    }
}
