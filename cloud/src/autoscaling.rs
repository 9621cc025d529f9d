//! Client of Auto Scaling: creates groups, and terminates instances that their group then replaces.

use std::collections::BTreeMap;

use aws_config::SdkConfig;
use aws_sdk_autoscaling::Client;
use aws_sdk_autoscaling::types::{LaunchTemplateSpecification, Tag};

use crate::error::{CloudError, translate};

/// Client of Auto Scaling groups.
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
}

#[derive(Debug, Clone)]
pub struct NewGroup {
    pub name: String,
    pub launch_template: String,
    pub min: u32,
    pub max: u32,
    pub desired: u32,
    /// Subnet ids. They determine the group's zones.
    pub subnets: Vec<String>,
    /// Tags of the group and of every instance that it launches.
    pub tags: BTreeMap<String, String>,
}

impl Groups {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    pub async fn exists(&self, name: &str) -> Result<bool, CloudError> {
        let call = self.client.describe_auto_scaling_groups().auto_scaling_group_names(name).send();
        let answer = call.await.map_err(|e| translate("DescribeAutoScalingGroups", e))?;
        Ok(answer.auto_scaling_groups().iter().any(|g| g.auto_scaling_group_name() == Some(name)))
    }

    /// Creates a group. Does nothing if a group of that name exists.
    pub async fn create(&self, wanted: &NewGroup) -> Result<(), CloudError> {
        let template = LaunchTemplateSpecification::builder()
            .launch_template_name(&wanted.launch_template)
            .version("$Latest")
            .build();
        let tag = |(key, value): (&String, &String)| {
            let tag = Tag::builder().key(key).value(value).propagate_at_launch(true);
            tag.resource_type("auto-scaling-group").resource_id(&wanted.name).build()
        };
        let call = self
            .client
            .create_auto_scaling_group()
            .auto_scaling_group_name(&wanted.name)
            .launch_template(template)
            .min_size(signed(wanted.min))
            .max_size(signed(wanted.max))
            .desired_capacity(signed(wanted.desired))
            .vpc_zone_identifier(wanted.subnets.join(","))
            .set_tags(Some(wanted.tags.iter().map(tag).collect()));
        match call.send().await.map_err(|e| translate("CreateAutoScalingGroup", e)) {
            Err(error) if error.code().is_some_and(|c| c.starts_with("AlreadyExists")) => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Starts the termination of an instance. Its group launches a replacement. For an instance
    /// without a group use `Compute::terminate`.
    pub async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError> {
        let call = self.client.terminate_instance_in_auto_scaling_group();
        let call = call.instance_id(instance).should_decrement_desired_capacity(false).send();
        call.await.map(drop).map_err(|e| translate("TerminateInstanceInAutoScalingGroup", e))
    }
}

fn signed(value: u32) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}
