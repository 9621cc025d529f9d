//! Lists and deletes the volumes that slots have left behind. They are found by their tags in EC2,
//! so the list also has those that the replicated state never recorded.

use tonic::Status;
use tracing::info;
use vp_aws::ec2::{Compute, SlotVolume};
use vp_cluster::{
    NodeId, VolumeId,
    planner::{VolumeUse, classify_volume},
};
use vp_proto::v1;

use super::{not_done, translate_cloud_error};
use crate::leader::Leader;

/// Returns the volumes that no slot owns, oldest first.
pub async fn list(leader: &Leader, compute: &Compute) -> Result<v1::KeptVolumes, Status> {
    let mut volumes = read_volumes(leader, compute).await?;
    volumes.retain(|(_, usage)| *usage != VolumeUse::Owned);
    volumes.sort_by_key(|(listed, _)| listed.created_unix_ms);

    let volumes = volumes.into_iter().map(|(listed, usage)| v1::KeptVolume {
        in_use: describe_use(&listed.slot, usage),
        volume: listed.volume.id,
        slot: listed.slot,
        zone: listed.zone,
        size_gib: listed.size_gib,
        created_unix_ms: listed.created_unix_ms,
        attached_to: listed.volume.attached_to,
    });
    Ok(v1::KeptVolumes { volumes: volumes.collect() })
}

/// Deletes a volume, or starts to detach it from the node on which its slot left it.
///
/// # Errors
/// The volume is in use, this coordinator does not lead, or a call to EC2 has failed.
pub async fn delete(
    leader: &Leader,
    compute: &Compute,
    id: &str,
    by: &str,
) -> Result<v1::VolumeDeletion, Status> {
    let volumes = read_volumes(leader, compute).await?;
    let Some((listed, usage)) = volumes.iter().find(|(listed, _)| listed.volume.id == id) else {
        return Ok(v1::VolumeDeletion { done: true });
    };
    if let Some(reason) = describe_use(&listed.slot, *usage) {
        return Err(Status::failed_precondition(format!("{id} is not deleted: {reason}")));
    }

    if let Some(node) = &listed.volume.attached_to {
        if listed.volume.settled {
            compute.detach_volume(id, node, false).await.map_err(translate_cloud_error)?;
        }
        return Ok(v1::VolumeDeletion { done: false });
    }

    compute.delete_volume(id).await.map_err(translate_cloud_error)?;
    info!(volume = id, slot = listed.slot, by, "kept volume deleted");
    Ok(v1::VolumeDeletion { done: true })
}

async fn read_volumes(
    leader: &Leader,
    compute: &Compute,
) -> Result<Vec<(SlotVolume, VolumeUse)>, Status> {
    let cluster = &leader.settings.user_data.cluster;
    let volumes = compute.list_slot_volumes(cluster).await.map_err(translate_cloud_error)?;
    // With an older state, a volume that was created meanwhile would seem unused.
    let state = leader.current().await.map_err(|error| not_done(leader, error))?;

    let classified = volumes.into_iter().filter_map(|listed| {
        let id = VolumeId(listed.volume.id.clone());
        let attached_to = listed.volume.attached_to.clone().map(NodeId);
        let usage = classify_volume(&state, &id, &listed.slot.parse().ok()?, attached_to.as_ref());
        Some((listed, usage))
    });
    Ok(classified.collect())
}

fn describe_use(slot: &str, usage: VolumeUse) -> Option<String> {
    match usage {
        VolumeUse::Owned => Some(format!("{slot} keeps its data there")),
        VolumeUse::NotReplaced => Some(format!("{slot} is not healthy on a new volume yet")),
        VolumeUse::AttachedElsewhere => Some("it is attached outside the cluster".to_owned()),
        VolumeUse::Unused => None,
    }
}
