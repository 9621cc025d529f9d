//! Client of EC2 for instances and volumes. Every call can be repeated.

use std::collections::BTreeMap;

use aws_config::SdkConfig;
use aws_sdk_ec2::Client;
use aws_sdk_ec2::config::retry::RetryConfig;
pub use aws_sdk_ec2::types::VolumeState;
use aws_sdk_ec2::types::{self, Filter, ResourceType, Tag, TagSpecification, VolumeType};
pub use vp_cluster::{Launch, instance_types::InstanceType};

use crate::CLUSTER_TAG;
use crate::error::{CloudError, required_id, translate};

mod images;
mod inventory;
mod launch;

/// Tag that Auto Scaling adds to the instances of a group.
pub const GROUP_TAG: &str = "aws:autoscaling:groupName";

/// Tag with the slot that a volume was created for.
pub const SLOT_TAG: &str = "vp:slot";

/// Tag with the token of the call that created a volume. If the outcome of the call is unknown, the
/// volume is found by it.
const TOKEN_TAG: &str = "vp:token";

/// Maximum number of values in one filter; the API allows 200.
const FILTER_VALUES: usize = 100;

/// Client of EC2.
#[derive(Debug, Clone)]
pub struct Compute {
    client: Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstanceState {
    Pending,
    Running,
    ShuttingDown,
    Stopping,
    Stopped,
    /// The only state that proves that no process of the instance runs any more.
    Terminated,
    /// A state that this binary does not know. It proves nothing.
    Unknown,
}

impl InstanceState {
    fn read(state: Option<&types::InstanceState>) -> Self {
        match state.and_then(types::InstanceState::name) {
            Some(types::InstanceStateName::Pending) => Self::Pending,
            Some(types::InstanceStateName::Running) => Self::Running,
            Some(types::InstanceStateName::ShuttingDown) => Self::ShuttingDown,
            Some(types::InstanceStateName::Stopping) => Self::Stopping,
            Some(types::InstanceStateName::Stopped) => Self::Stopped,
            Some(types::InstanceStateName::Terminated) => Self::Terminated,
            _ => Self::Unknown,
        }
    }

    /// EC2's name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::ShuttingDown => "shutting-down",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Terminated => "terminated",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub id: String,
    pub state: InstanceState,
    /// Private IPv4 address; `None` after the termination.
    pub address: Option<String>,
    /// A local region has none.
    pub public_address: Option<String>,
    pub zone: String,
    /// E.g. `t3.small`.
    pub kind: String,
    /// The id of its image.
    pub image: String,
    /// Its Auto Scaling group.
    pub group: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub id: String,
    pub state: VolumeState,
    /// The instance to which it is attached, is being attached, or from which it is being detached.
    pub attached_to: Option<String>,
    /// Whether no attachment or detachment is in progress.
    pub settled: bool,
}

/// A volume that a leader has created for a slot.
#[derive(Debug, Clone)]
pub struct SlotVolume {
    pub volume: Volume,
    pub slot: String,
    pub zone: String,
    pub size_gib: u32,
    pub created_unix_ms: u64,
}

/// A machine image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub name: String,
    /// For example `x86_64`.
    pub architecture: String,
}

impl Compute {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// One instance. The error `NotFound` does not prove that the instance is terminated.
    pub async fn describe_instance(&self, id: &str) -> Result<Instance, CloudError> {
        let found = self.describe_instances(&[id.to_owned()]).await?;
        found.into_iter().next().ok_or_else(|| CloudError::NotFound {
            operation: "DescribeInstances",
            code: String::new(),
            reason: format!("{id} does not exist"),
        })
    }

    /// The instances with these ids, in any order, without those that EC2 does not know. It knows
    /// terminated ones for a while.
    pub async fn describe_instances(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        let mut found = Vec::with_capacity(ids.len());
        for part in ids.chunks(FILTER_VALUES) {
            let call = self.client.describe_instances().filters(filter("instance-id", part));
            let answer = call.into_paginator().items().send().try_collect().await;
            let reservations = answer.map_err(|e| translate("DescribeInstances", e))?;
            let instances = reservations.iter().flat_map(types::Reservation::instances);
            found.extend(instances.filter_map(read_instance));
        }
        Ok(found)
    }

    /// Starts the termination of an instance, without a shutdown of its operating system.
    pub async fn terminate(&self, instance: &str) -> Result<(), CloudError> {
        let call = self.client.terminate_instances().instance_ids(instance);
        // A shutdown can take minutes, and slots wait for the termination.
        let call = call.force(true).skip_os_shutdown(true).send();
        call.await.map(drop).map_err(|e| translate("TerminateInstances", e))
    }

    /// Creates a volume of `size_gib` in `zone`, or returns the one created with the same `token`.
    pub async fn create_volume(
        &self,
        zone: &str,
        size_gib: i32,
        tags: &BTreeMap<String, String>,
        token: &str,
    ) -> Result<String, CloudError> {
        let earlier = self.find_volumes(filter(&format!("tag:{TOKEN_TAG}"), [token])).await?;
        let gone = |v: &Volume| {
            matches!(v.state, VolumeState::Deleting | VolumeState::Deleted | VolumeState::Error)
        };
        if let Some(id) = earlier.into_iter().filter(|v| !gone(v)).map(|v| v.id).min() {
            return Ok(id);
        }
        let mut all = tags.clone();
        all.insert(TOKEN_TAG.to_owned(), token.to_owned());
        let answer = self
            .client
            .create_volume()
            .availability_zone(zone)
            .size(size_gib)
            .volume_type(VolumeType::Gp3)
            .encrypted(true)
            .client_token(token)
            .tag_specifications(tagged(ResourceType::Volume, &all))
            .send()
            .await
            .map_err(|e| translate("CreateVolume", e))?;
        required_id("CreateVolume", answer.volume_id())
    }

    /// The volumes with these ids, without those that EC2 does not know.
    pub async fn describe_volumes(&self, ids: &[String]) -> Result<Vec<Volume>, CloudError> {
        let mut found = Vec::with_capacity(ids.len());
        for part in ids.chunks(FILTER_VALUES) {
            found.extend(self.find_volumes(filter("volume-id", part)).await?);
        }
        Ok(found)
    }

    async fn find_volumes(&self, filter: Filter) -> Result<Vec<Volume>, CloudError> {
        let call = self.client.describe_volumes().filters(filter);
        let found = call.into_paginator().items().send().try_collect().await;
        let found = found.map_err(|e| translate("DescribeVolumes", e))?;
        Ok(found.iter().filter_map(read_volume).collect())
    }

    /// Attaches a volume. Succeeds if it is already attached to this instance. Fails with `Invalid`
    /// (`VolumeInUse`) if it is attached to another one.
    pub async fn attach_volume(
        &self,
        volume: &str,
        instance: &str,
        device: &str,
    ) -> Result<(), CloudError> {
        let call = self.client.attach_volume().volume_id(volume).instance_id(instance);
        let Err(error) = call.device(device).send().await else { return Ok(()) };
        let error = translate("AttachVolume", error);
        if error.code() == Some("VolumeInUse") {
            let now = self.describe_volumes(&[volume.to_owned()]).await?;
            if now.iter().any(|v| v.attached_to.as_deref() == Some(instance)) {
                return Ok(());
            }
        }
        Err(error)
    }

    /// Detaches a volume from `instance`; does nothing if it is not attached there. The SDK does
    /// not retry this call: the caller's check that the volume may be detached could be outdated by
    /// then. With `force`, the instance gets no chance to flush its writes.
    pub async fn detach_volume(
        &self,
        volume: &str,
        instance: &str,
        force: bool,
    ) -> Result<(), CloudError> {
        let once = aws_sdk_ec2::Config::builder().retry_config(RetryConfig::disabled());
        let call = self.client.detach_volume().volume_id(volume).instance_id(instance);
        let answer = call.force(force).customize().config_override(once).send().await;
        answer.map(drop).or_else(|error| if_detached(translate("DetachVolume", error)))
    }

    /// Deletes a volume. Succeeds if it does not exist.
    pub async fn delete_volume(&self, volume: &str) -> Result<(), CloudError> {
        let answer = self.client.delete_volume().volume_id(volume).send().await;
        match answer.map_err(|e| translate("DeleteVolume", e)) {
            Err(CloudError::NotFound { .. }) => Ok(()),
            answer => answer.map(drop),
        }
    }
}

/// Matches the objects whose attribute `name` has one of the values.
fn filter(name: &str, values: impl IntoIterator<Item: Into<String>>) -> Filter {
    let values = values.into_iter().map(Into::into).collect();
    Filter::builder().name(name).set_values(Some(values)).build()
}

fn tagged(resource: ResourceType, tags: &BTreeMap<String, String>) -> TagSpecification {
    let list = tags.iter().map(|(k, v)| Tag::builder().key(k).value(v).build()).collect();
    TagSpecification::builder().resource_type(resource).set_tags(Some(list)).build()
}

fn read_instance(raw: &types::Instance) -> Option<Instance> {
    let group = raw.tags().iter().find(|tag| tag.key() == Some(GROUP_TAG));
    let zone = raw.placement().and_then(types::Placement::availability_zone);
    Some(Instance {
        id: raw.instance_id()?.to_owned(),
        state: InstanceState::read(raw.state()),
        address: raw.private_ip_address().filter(|a| !a.is_empty()).map(str::to_owned),
        public_address: raw.public_ip_address().filter(|a| !a.is_empty()).map(str::to_owned),
        zone: zone.unwrap_or_default().to_owned(),
        kind: raw.instance_type().map(|t| t.as_str().to_owned()).unwrap_or_default(),
        image: raw.image_id().unwrap_or_default().to_owned(),
        group: group.and_then(|tag| tag.value.clone()),
    })
}

fn read_volume(raw: &types::Volume) -> Option<Volume> {
    use types::VolumeAttachmentState::{Attaching, Busy, Detached, Detaching};
    let attachment = raw.attachments().iter().find(|a| a.state() != Some(&Detached));
    Some(Volume {
        id: raw.volume_id()?.to_owned(),
        state: raw.state.clone().unwrap_or_else(|| "unknown".into()),
        attached_to: attachment.and_then(|a| a.instance_id.clone()),
        settled: !attachment.is_some_and(|a| matches!(a.state, Some(Attaching | Busy | Detaching))),
    })
}

/// Turns EC2's error for a volume that is not attached into success.
fn if_detached(error: CloudError) -> Result<(), CloudError> {
    if matches!(error.code(), Some("IncorrectState" | "InvalidAttachment.NotFound")) {
        Ok(())
    } else {
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_for_a_volume_that_is_not_attached_are_ignored() {
        let missing = |code: &str| CloudError::NotFound {
            operation: "DetachVolume",
            code: code.to_owned(),
            reason: String::new(),
        };
        let refused = |code: &str| CloudError::Invalid {
            operation: "DetachVolume",
            code: code.to_owned(),
            reason: String::new(),
        };
        assert!(if_detached(missing("InvalidAttachment.NotFound")).is_ok());
        assert!(if_detached(refused("IncorrectState")).is_ok());
        assert!(if_detached(missing("InvalidInstanceID.NotFound")).is_err());
        assert!(
            if_detached(CloudError::Unreachable {
                operation: "DetachVolume",
                reason: String::new()
            })
            .is_err()
        );
    }

    #[test]
    fn an_instance_without_a_state_is_unknown_and_its_group_comes_from_the_tag() {
        let tag = Tag::builder().key(GROUP_TAG).value("dev-nodes").build();
        let raw = types::Instance::builder().instance_id("i-1").tags(tag).build();
        let read = read_instance(&raw).expect("an instance with an id is read");
        assert_eq!(read.state, InstanceState::Unknown);
        assert_eq!(read.group.as_deref(), Some("dev-nodes"));
        assert_eq!(read.address, None);
    }

    #[test]
    fn a_detached_attachment_holds_no_volume() {
        let attachment = types::VolumeAttachment::builder()
            .instance_id("i-1")
            .state(types::VolumeAttachmentState::Detached)
            .build();
        let raw = types::Volume::builder().volume_id("vol-1").attachments(attachment).build();
        assert_eq!(read_volume(&raw).and_then(|v| v.attached_to), None);
    }
}
