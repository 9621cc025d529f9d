//! Operations on a cluster's stack. Each waits until CloudFormation has finished, or until a
//! resource has failed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vp_aws::Session;
use vp_aws::ec2::Launch;
use vp_aws::stacks::{Stack, StackEvent, Stacks};

use crate::error::DeployError;
use crate::progress::Progress;
use crate::settings::{Launches, parse_launches, to_launch_parameters};
use crate::template;

/// A local operation takes seconds, one on AWS minutes, so the interval grows with the time waited.
const POLL_INTERVAL: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(5);

/// A client for the CloudFormation stack of one cluster.
#[derive(Debug, Clone)]
pub struct ClusterStack {
    name: String,
    stacks: Stacks,
}

impl ClusterStack {
    /// Creates the client without calling AWS.
    pub fn new(cluster: &str, session: &Session) -> Self {
        Self { name: cluster.to_owned(), stacks: Stacks::new(session.shared()) }
    }

    /// Reads the stack, or returns `None` if it does not exist.
    pub async fn describe(&self) -> Result<Option<Stack>, DeployError> {
        Ok(self.stacks.describe(&self.name).await?)
    }

    /// Reads AWS's reason for each resource that has failed in the latest operation.
    pub async fn read_failures(&self) -> Result<Vec<String>, DeployError> {
        Ok(list_failures(&self.stacks.events(&self.name).await?))
    }

    /// Reads what each group launches, or returns `None` if the stack has only its buckets.
    pub async fn launches(&self) -> Result<Option<Launches>, DeployError> {
        Ok(self.describe().await?.and_then(|stack| parse_launches(&stack.parameters)))
    }

    /// Reads the named outputs of the stack.
    ///
    /// # Errors
    /// Returns [`DeployError::NotRunning`] if one is missing, because only a running cluster has
    /// them.
    pub async fn outputs<const N: usize>(
        &self,
        keys: [&str; N],
    ) -> Result<[String; N], DeployError> {
        let mut outputs = self.describe().await?.unwrap_or_default().outputs;
        let values: Vec<String> = keys.iter().filter_map(|key| outputs.remove(*key)).collect();
        values.try_into().map_err(|_| DeployError::NotRunning(self.name.clone()))
    }

    /// Whether the stack has the template of this binary.
    pub async fn has_this_template(&self) -> Result<bool, DeployError> {
        Ok(self.stacks.template(&self.name).await? == template::render()?)
    }

    /// Changes what one of [`crate::GROUPS`] launches, and nothing else.
    pub async fn set_launch(
        &self,
        group: &str,
        launch: &Launch,
        progress: Progress<'_>,
    ) -> Result<(), DeployError> {
        self.set_parameters(to_launch_parameters(group, launch), progress).await
    }

    /// Changes some parameters. It keeps the stack's template, which may belong to another version
    /// of vp than this binary.
    pub(crate) async fn set_parameters(
        &self,
        changed: impl IntoIterator<Item = (String, String)>,
        progress: Progress<'_>,
    ) -> Result<(), DeployError> {
        let stack = self.wait(&self.name, progress).await?;
        let mut parameters: BTreeMap<_, _> =
            stack.parameters.into_keys().map(|key| (key, None)).collect();
        parameters.extend(changed.into_iter().map(|(key, value)| (key, Some(value))));

        if self.stacks.update(&self.name, None, parameters).await? {
            self.finish(&stack.id, progress).await?;
        }
        Ok(())
    }

    /// Creates the stack from the bootstrap template, unless it exists. Returns whether it is new.
    pub(crate) async fn create(&self, progress: Progress<'_>) -> Result<bool, DeployError> {
        if self.describe().await?.is_some() {
            // This status means that the creation failed. Such a stack is empty and can only be
            // deleted.
            if self.wait(&self.name, progress).await?.status != "ROLLBACK_COMPLETE" {
                return Ok(false);
            }
            self.delete(progress).await?;
        }

        self.stacks.create(&self.name, template::BOOTSTRAP).await?;
        self.finish(&self.name, progress).await?;
        Ok(true)
    }

    /// Deploys a template from S3. Returns whether something differed.
    pub(crate) async fn update(
        &self,
        template_url: &str,
        parameters: BTreeMap<String, String>,
        progress: Progress<'_>,
    ) -> Result<bool, DeployError> {
        let stack = self.wait(&self.name, progress).await?;
        let parameters = parameters.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let changed = self.stacks.update(&self.name, Some(template_url), parameters).await?;
        if changed {
            self.finish(&stack.id, progress).await?;
        }
        Ok(changed)
    }

    /// Deletes the stack, which retains its buckets.
    pub(crate) async fn delete(&self, progress: Progress<'_>) -> Result<(), DeployError> {
        let stack = self.wait(&self.name, progress).await?;
        self.stacks.delete(&self.name).await?;
        self.finish(&stack.id, progress).await
    }

    /// Lists the resources that the latest operation could not delete, each with its reason.
    pub(crate) async fn list_failed_deletions(&self) -> Result<Vec<String>, DeployError> {
        let mut events = self.stacks.events(&self.name).await?;
        events.retain(|event| event.status.starts_with("DELETE_"));
        Ok(list_failures(&events))
    }

    /// Waits for the operation that was just begun, and fails unless it has succeeded. It does not
    /// wait for a rollback, which would hide the reason for up to 40 minutes.
    async fn finish(&self, name_or_id: &str, progress: Progress<'_>) -> Result<(), DeployError> {
        let stack =
            self.wait_until(name_or_id, |_, events| is_rolling_back(events), progress).await?;
        self.check_outcome(stack).await
    }

    /// Waits for the end of the operation that runs, such as a rollback.
    ///
    /// # Errors
    /// Returns [`DeployError::Stack`] if it was rolled back, or could not delete a resource.
    pub async fn follow(&self, progress: Progress<'_>) -> Result<(), DeployError> {
        self.check_outcome(self.wait(&self.name, progress).await?).await
    }

    async fn check_outcome(&self, stack: Stack) -> Result<(), DeployError> {
        let name = self.name.clone();
        let reasons = list_failures(&self.stacks.events(&stack.id).await?);
        if stack.is_busy() {
            return Err(DeployError::RollingBack { name, reasons });
        }

        // An update is complete even if it could not delete a resource, which then costs money.
        let status = stack.status;
        if reasons.is_empty() && status.ends_with("_COMPLETE") && !status.contains("ROLLBACK") {
            return Ok(());
        }
        Err(DeployError::Stack { name, status, reasons })
    }

    /// Waits until no operation runs, also one of an earlier command.
    pub(crate) async fn wait(
        &self,
        name_or_id: &str,
        progress: Progress<'_>,
    ) -> Result<Stack, DeployError> {
        self.wait_until(name_or_id, |_, _| false, progress).await
    }

    /// Like [`Self::wait`], but returns early once the stack and its events meet `condition`.
    pub(crate) async fn wait_until(
        &self,
        name_or_id: &str,
        condition: fn(&Stack, &[StackEvent]) -> bool,
        progress: Progress<'_>,
    ) -> Result<Stack, DeployError> {
        let started = Instant::now();
        loop {
            let stack = self.stacks.describe(name_or_id).await?;
            let stack = stack.ok_or_else(|| DeployError::NotRunning(self.name.clone()))?;
            if !stack.is_busy() {
                return Ok(stack);
            }
            let events = self.stacks.events(&stack.id).await?;
            if condition(&stack, &events) {
                return Ok(stack);
            }

            progress(&summarize_progress(&events));
            let interval = (started.elapsed() / 10).clamp(POLL_INTERVAL.start, POLL_INTERVAL.end);
            tokio::time::sleep(interval).await;
        }
    }
}

/// Whether an operation that still runs has failed to create or update a resource.
fn is_rolling_back(events: &[StackEvent]) -> bool {
    // Just after an operation has begun, AWS may still list the events of the previous one.
    let is_end =
        |event: &StackEvent| event.resource.is_none() && !event.status.ends_with("_IN_PROGRESS");
    !events.iter().any(is_end) && events.iter().any(causes_rollback)
}

fn causes_rollback(event: &StackEvent) -> bool {
    // The first failure cancels all that is in progress.
    matches!(event.status.as_str(), "CREATE_FAILED" | "UPDATE_FAILED")
        && !event.reason.ends_with("cancelled")
}

/// Finds the latest event of each resource.
fn find_latest_events(events: &[StackEvent]) -> BTreeMap<&str, &StackEvent> {
    events.iter().filter_map(|event| Some((event.resource.as_deref()?, event))).collect()
}

fn summarize_progress(events: &[StackEvent]) -> String {
    // A rollback or cleanup counts its own resources, not those of the phase before it.
    let phase = events.rsplit(|event| event.resource.is_none()).next().unwrap_or_default();
    let (busy, done): (Vec<_>, Vec<_>) = find_latest_events(phase)
        .into_iter()
        .partition(|(_, event)| event.status.ends_with("_IN_PROGRESS"));
    match busy.as_slice() {
        [] => format!("{} resources done", done.len()),
        [(name, _)] => format!("{} resources done; waiting for {name}", done.len()),
        [(name, _), others @ ..] => {
            format!("{} resources done; waiting for {name} and {} more", done.len(), others.len())
        }
    }
}

/// Lists the causes of a failed operation, without the failures that merely followed from them.
fn list_failures(events: &[StackEvent]) -> Vec<String> {
    let latest = find_latest_events(events);
    let describe_failure = |event: &StackEvent| {
        let name = event.resource.as_deref();
        let has_failed = match (name, event.status.as_str()) {
            // CloudFormation tries a deletion three times.
            (Some(name), "DELETE_FAILED") => std::ptr::eq(latest[name], event),
            (Some(_), _) => causes_rollback(event),
            // Only this event tells why an operation has failed before its first resource.
            (None, status) => latest.is_empty() && status.ends_with("ROLLBACK_IN_PROGRESS"),
        };
        has_failed.then(|| format!("{}: {}", name.unwrap_or("template"), event.reason))
    };
    events.iter().filter_map(describe_failure).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(lines: &[(&str, &str, &str)]) -> Vec<StackEvent> {
        let event = |(name, status, reason): &(&str, &str, &str)| StackEvent {
            resource: Some((*name).to_owned()).filter(|name| !name.is_empty()),
            status: (*status).to_owned(),
            reason: (*reason).to_owned(),
        };
        lines.iter().map(event).collect()
    }

    #[test]
    fn the_cause_of_a_failure_is_reported_without_its_effects() {
        let rolled_back = events(&[
            ("Role", "CREATE_FAILED", "not authorized"),
            ("Vpc", "CREATE_FAILED", "Resource creation cancelled"),
            ("", "UPDATE_ROLLBACK_IN_PROGRESS", "The following resource(s) failed"),
            ("Role", "DELETE_COMPLETE", ""),
        ]);
        assert_eq!(list_failures(&rolled_back), ["Role: not authorized"]);
        assert_eq!(summarize_progress(&rolled_back), "1 resources done");
        let refused = events(&[("", "ROLLBACK_IN_PROGRESS", "Validation failed")]);
        assert_eq!(list_failures(&refused), ["template: Validation failed"]);
    }

    #[test]
    fn a_resource_that_is_left_is_a_failure_and_one_that_was_deleted_later_is_none() {
        let cleanup = events(&[
            ("Subnet1", "DELETE_FAILED", "has dependencies"),
            ("Vpc", "DELETE_FAILED", "has dependencies"),
            ("Subnet1", "DELETE_COMPLETE", ""),
        ]);
        assert_eq!(list_failures(&cleanup), ["Vpc: has dependencies"]);
    }

    #[test]
    fn a_rollback_is_certain_from_the_first_failed_change_of_the_current_operation() {
        let refused = ("WebBalancer", "CREATE_FAILED", "not permitted");
        for (lines, expected) in [
            (vec![("Vpc", "CREATE_IN_PROGRESS", "")], false),
            (vec![("Vpc", "CREATE_IN_PROGRESS", ""), refused], true),
            (vec![("WorkersGroup", "UPDATE_FAILED", "no such image")], true),
            (vec![refused, ("", "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS", "")], true),
            (vec![refused, ("", "UPDATE_ROLLBACK_COMPLETE", "")], false),
            (vec![("Vpc", "CREATE_FAILED", "Resource creation cancelled")], false),
            (vec![("Subnet1", "DELETE_FAILED", "has dependencies")], false),
        ] {
            assert_eq!(is_rolling_back(&events(&lines)), expected, "{lines:?}");
        }
    }
}
