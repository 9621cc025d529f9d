//! Client of Auto Scaling: reads groups, sets their size and terminates instances.

use aws_config::SdkConfig;
use aws_sdk_autoscaling::Client;
use aws_sdk_autoscaling::types::{self, Activity, ScalingActivityStatusCode};
pub use vp_cluster::InstanceLifecycle;

use crate::error::{CloudError, translate};

/// The lifecycle hook that delays the termination of a node until it has left
/// (deploy/cluster.yaml.j2).
pub const LEAVE_HOOK: &str = "vp-leave";

/// Maximum number of group names or instance ids in one call.
const NAMES_PER_CALL: usize = 50;

/// Client of Auto Scaling groups.
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
}

/// A group as AWS reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoScalingGroup {
    pub name: String,
    pub desired: u32,
    pub max_size: u32,
    /// Whether somebody has suspended the process `Launch`.
    pub launch_suspended: bool,
    pub instances: Vec<GroupInstance>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupInstance {
    pub id: String,
    pub lifecycle: InstanceLifecycle,
    /// Whether it is protected from scale-in.
    pub protected: bool,
}

/// An instance in any other state, such as `Standby`, still runs: it counts as in service.
fn read_lifecycle(state: &str) -> InstanceLifecycle {
    match state {
        "Terminating:Wait" => InstanceLifecycle::TerminatingWait,
        _ if state.starts_with("Terminat") => InstanceLifecycle::Terminating,
        _ if state.starts_with("Pending") => InstanceLifecycle::Pending,
        _ => InstanceLifecycle::InService,
    }
}

/// How a group uses its launch template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateUse {
    pub version: String,
    /// If there are any, these instance types replace that of the template.
    pub overrides: Vec<String>,
}

impl TemplateUse {
    /// A group with a mixed instances policy names its template only there.
    fn read(group: &types::AutoScalingGroup) -> Option<Self> {
        let Some(policy) = group.mixed_instances_policy() else {
            let version = group.launch_template()?.version.clone()?;
            return Some(Self { version, overrides: Vec::new() });
        };

        let template = policy.launch_template()?;
        let version = template.launch_template_specification()?.version.clone()?;
        let overrides = template.overrides().iter().filter_map(|entry| entry.instance_type.clone());
        Some(Self { version, overrides: overrides.collect() })
    }
}

impl Groups {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// Reads with which version of its launch template, and with which types, a group launches.
    pub async fn describe_template_use(&self, name: &str) -> Result<TemplateUse, CloudError> {
        let operation = "DescribeAutoScalingGroups";
        let call = self.client.describe_auto_scaling_groups().auto_scaling_group_names(name).send();
        let answer = call.await.map_err(|e| translate(operation, e))?;
        let template = answer.auto_scaling_groups().first().and_then(TemplateUse::read);
        template.ok_or_else(|| CloudError::NotFound {
            operation,
            code: String::new(),
            reason: format!("there is no group {name} with a launch template"),
        })
    }

    /// Suspends one of a group's processes, for example `Launch`.
    pub async fn suspend(&self, name: &str, process: &str) -> Result<(), CloudError> {
        let call = self.client.suspend_processes().auto_scaling_group_name(name);
        let answer = call.scaling_processes(process).send().await;
        answer.map(drop).map_err(|e| translate("SuspendProcesses", e))
    }

    /// The groups with these names, in any order, without those that do not exist.
    pub async fn describe(&self, names: &[String]) -> Result<Vec<AutoScalingGroup>, CloudError> {
        let mut found = Vec::with_capacity(names.len());
        for part in names.chunks(NAMES_PER_CALL) {
            let call = self.client.describe_auto_scaling_groups();
            let call = call.set_auto_scaling_group_names(Some(part.to_vec()));
            let groups = call.into_paginator().items().send().try_collect().await;
            let groups = groups.map_err(|e| translate("DescribeAutoScalingGroups", e))?;
            found.extend(groups.iter().filter_map(read_group));
        }
        Ok(found)
    }

    /// Lists the instances that their groups would not replace, because they are on standby or
    /// somebody has suspended a process that a replacement needs. It takes at most 50 names.
    pub async fn list_kept_instances(&self, names: &[String]) -> Result<Vec<String>, CloudError> {
        let call = self.client.describe_auto_scaling_groups();
        let answer = call.set_auto_scaling_group_names(Some(names.to_vec())).send().await;
        let answer = answer.map_err(|e| translate("DescribeAutoScalingGroups", e))?;
        Ok(answer.auto_scaling_groups().iter().flat_map(read_kept_instances).collect())
    }

    /// AWS's error text, if the group's newest launch failed.
    pub async fn last_error(&self, name: &str) -> Result<Option<String>, CloudError> {
        let call = self.client.describe_scaling_activities().auto_scaling_group_name(name).send();
        let answer = call.await.map_err(|e| translate("DescribeScalingActivities", e))?;
        Ok(launch_error(answer.activities()))
    }

    /// Sets the desired capacity and its limit in one call.
    pub async fn set_capacity(
        &self,
        name: &str,
        desired: u32,
        max_size: u32,
    ) -> Result<(), CloudError> {
        let call = self.client.update_auto_scaling_group().auto_scaling_group_name(name);
        // With a higher minimum, which somebody may have set, AWS would refuse the capacity.
        let call = call.min_size(0).desired_capacity(signed(desired)).max_size(signed(max_size));
        call.send().await.map(drop).map_err(|e| translate("UpdateAutoScalingGroup", e))
    }

    /// Protects instances from scale-in.
    pub async fn protect(&self, name: &str, instances: &[String]) -> Result<(), CloudError> {
        for part in instances.chunks(NAMES_PER_CALL) {
            let call = self.client.set_instance_protection().auto_scaling_group_name(name);
            let call = call.set_instance_ids(Some(part.to_vec())).protected_from_scale_in(true);
            call.send().await.map_err(|e| translate("SetInstanceProtection", e))?;
        }
        Ok(())
    }

    /// Lets a termination continue that waits for [`LEAVE_HOOK`]. Succeeds if none waits.
    pub async fn complete_termination(&self, name: &str, instance: &str) -> Result<(), CloudError> {
        let call = self.client.complete_lifecycle_action().auto_scaling_group_name(name);
        let call = call.lifecycle_hook_name(LEAVE_HOOK).instance_id(instance);
        let answer = call.lifecycle_action_result("CONTINUE").send().await;
        match answer.map_err(|e| translate("CompleteLifecycleAction", e)) {
            // Only the message distinguishes this from other validation errors.
            Err(error) if error.to_string().contains("No active Lifecycle Action") => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Starts the termination of an instance. The desired capacity stays: the group launches a
    /// replacement if it then has too few. Without a group use `Compute::terminate`.
    pub async fn terminate_in_group(&self, instance: &str) -> Result<(), CloudError> {
        let call = self.client.terminate_instance_in_auto_scaling_group();
        let call = call.instance_id(instance).should_decrement_desired_capacity(false).send();
        call.await.map(drop).map_err(|e| translate("TerminateInstanceInAutoScalingGroup", e))
    }
}

fn signed(value: u32) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}

fn unsigned(value: Option<i32>) -> u32 {
    value.and_then(|value| u32::try_from(value).ok()).unwrap_or(0)
}

fn read_group(raw: &types::AutoScalingGroup) -> Option<AutoScalingGroup> {
    let instance = |raw: &types::Instance| {
        Some(GroupInstance {
            id: raw.instance_id()?.to_owned(),
            lifecycle: read_lifecycle(raw.lifecycle_state().map_or("", |s| s.as_str())),
            protected: raw.protected_from_scale_in().unwrap_or(false),
        })
    };
    let suspended = raw.suspended_processes();
    Some(AutoScalingGroup {
        name: raw.auto_scaling_group_name()?.to_owned(),
        desired: unsigned(raw.desired_capacity()),
        max_size: unsigned(raw.max_size()),
        launch_suspended: suspended.iter().any(|p| p.process_name() == Some("Launch")),
        instances: raw.instances().iter().filter_map(instance).collect(),
    })
}

fn read_kept_instances(group: &types::AutoScalingGroup) -> Vec<String> {
    let mut suspended = group.suspended_processes().iter().filter_map(|p| p.process_name());
    let is_paused = suspended
        .any(|name| matches!(name, "Launch" | "Terminate" | "HealthCheck" | "ReplaceUnhealthy"));

    let is_kept = |instance: &&types::Instance| {
        is_paused || instance.lifecycle_state == Some(types::LifecycleState::Standby)
    };
    let kept = group.instances().iter().filter(is_kept);
    kept.filter_map(|instance| instance.instance_id.clone()).collect()
}

/// AWS lists the newest activities first. Only the description shows that one is a launch.
fn launch_error(activities: &[Activity]) -> Option<String> {
    let is_launch = |a: &&Activity| a.description().is_some_and(|d| d.starts_with("Launching"));
    let newest = activities.iter().find(is_launch)?;
    let failed = matches!(
        newest.status_code(),
        Some(ScalingActivityStatusCode::Failed | ScalingActivityStatusCode::Cancelled)
    );
    failed.then(|| newest.status_message().unwrap_or("the launch failed").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_launch_gives_an_error() {
        let activity = |description: &str, status: &str| {
            let activity = Activity::builder().description(description).status_code(status.into());
            activity.status_message("no capacity").build()
        };
        let failed = activity("Launching a new EC2 instance.  Status Reason: ...", "Failed");
        let launched = activity("Launching a new EC2 instance: i-1", "Successful");
        let terminated = activity("Terminating EC2 instance: i-2", "Successful");
        let error = launch_error(&[terminated, failed.clone(), launched.clone()]);
        assert_eq!(error.as_deref(), Some("no capacity"));
        assert_eq!(launch_error(&[launched, failed]), None);
    }

    #[test]
    fn only_a_termination_that_waits_can_be_completed() {
        let read = read_lifecycle;
        assert_eq!(read("Terminating:Wait"), InstanceLifecycle::TerminatingWait);
        assert_eq!(read("Terminating:Proceed"), InstanceLifecycle::Terminating);
        assert_eq!(read("Terminated"), InstanceLifecycle::Terminating);
        assert_eq!(read("Pending:Wait"), InstanceLifecycle::Pending);
        assert_eq!(read("Standby"), InstanceLifecycle::InService);
    }
}
